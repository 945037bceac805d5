"""How the watches of one stream affect each other, with a node that answers when it is told to."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.watch import WatchService
from zraft.machine.kv.results import ChangesResult, Event

PROGRESS = pb.WatchRequest(progress_request=pb.WatchProgressRequest())


def create(**fields):
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k", **fields))


def changes(*revisions):
    events = [Event("put", b"k", b"", revision, 2, 1, 0) for revision in revisions]
    return ChangesResult(revisions[-1], events, revisions[-1])


class Bench:
    """The backend and the stream of a watch service. Its watches begin at revision 5."""

    is_congested = False

    def __init__(self):
        self.revision, self.sent = 5, []
        self.monitor = SimpleNamespace(leader_lost=asyncio.Event())
        self.requests, self.pushed, self.history = (asyncio.Queue() for _ in range(3))
        self.receive = self.requests.get
        self.task = asyncio.create_task(
            WatchService(self, 9).watch(Call(MemoryBudget(1 << 30)), self)
        )

    async def current_revision(self, call):
        return self.revision

    async def subscribe(self, position):
        while True:
            yield await self.pushed.get()

    async def read_local(self, call, query, decode):
        return await self.history.get()

    def page_slot(self, call, *, is_local):
        return nullcontext()

    def stamp(self, response, revision):
        return response.watch_id, revision

    def send(self, response):
        self.sent.append(response)

    async def drain(self):
        pass

    async def after(self, queue, item):
        """Return the watch and the revision of each response that an item causes."""
        queue.put_nowait(item)
        self.sent = []
        for _ in range(10):
            await asyncio.sleep(0)
        return self.sent


def test_a_watch_that_reads_the_history_delays_no_other():
    async def run():
        bench = Bench()
        await bench.after(bench.requests, create())
        await bench.after(bench.requests, create(start_revision=2))
        assert await bench.after(bench.pushed, changes(6)) == [(0, 6)]
        assert await bench.after(bench.history, changes(2, 6)) == [(1, 6)]

    asyncio.run(run())


def test_no_event_overtakes_a_progress_report():
    async def run():
        bench = Bench()
        await bench.after(bench.requests, create())
        bench.revision = 6
        await bench.after(bench.requests, PROGRESS)
        assert await bench.after(bench.pushed, changes(6, 7)) == []
        assert await bench.after(bench.history, changes(6, 7)) == [(0, 6), (-1, 6), (0, 7)]

    asyncio.run(run())


def test_a_notification_that_waited_for_a_report_does_not_go_back(monkeypatch):
    async def run():
        bench, revisions = Bench(), asyncio.Queue()
        bench.current_revision = lambda call: revisions.get()
        revisions.put_nowait(5)
        await bench.after(bench.requests, create(progress_notify=True))
        await bench.after(bench.requests, PROGRESS)
        assert await bench.after(revisions, 5) == []  # for the notification, which asked first
        assert await bench.after(revisions, 6) == []
        assert await bench.after(bench.history, ChangesResult(6, [], 6)) == [(-1, 6)]
        assert await bench.after(revisions, 6) == [(0, 6)]

    monkeypatch.setattr("zraft.etcd.services.watch.PROGRESS_INTERVAL_S", 0)
    asyncio.run(run())


def test_no_progress_is_reported_below_the_revision_at_which_a_watch_began():
    async def run():
        bench = Bench()
        await bench.after(bench.requests, create())
        bench.revision = 4  # a follower passed on the reply to a write, then lost its leader
        assert await bench.after(bench.requests, PROGRESS) == []
        bench.revision = 5
        assert await bench.after(bench.requests, PROGRESS) == [(-1, 5)]

    asyncio.run(run())
