"""Probes need no credential, so any number of them must cost the node's control socket little."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from tests.unit.etcd.access.test_guards import settle
from zraft.etcd.rpc.errors import TIMED_OUT
from zraft.etcd.store import monitor as module
from zraft.protocol.node import BriefStatus, GetKnown, GetStatus


class Monitor(module.NodeMonitor):
    """Its node answers only when `answer` is called, with the request's number as the term."""

    def __init__(self):
        super().__init__("")
        self.requests, self._answers = [], asyncio.Semaphore(0)

    async def _exchange(self, request):
        self.requests.append(type(request).__name__)
        await self._answers.acquire()
        return SimpleNamespace(
            term=len(self.requests),
            level=6,
            store_bytes=0,
            grown_timeouts=None,
            leader="n1",
            staleness_ms=0,
            auth_version=0,
        )

    async def answer(self):
        self._answers.release()
        await settle()

    async def probe(self, count):
        probes = [asyncio.create_task(self.status()) for _ in range(count)]
        await settle()
        return probes


@pytest.fixture
def monitor(monkeypatch):
    monkeypatch.setattr(module, "NodeStatus", SimpleNamespace)
    monkeypatch.setattr(module, "REPLY_TIMEOUT_S", 600)
    yield (made := Monitor())
    made.close()


def test_probes_share_a_request_that_is_sent_after_they_have_asked(monitor):
    async def scenario():
        early, late = await monitor.probe(1), await monitor.probe(100)
        table = asyncio.create_task(monitor.ask(GetKnown()))
        late.pop(0).cancel()
        for _ in range(3):
            await monitor.answer()
        assert (monitor.requests, table.done()) == (["GetStatus", "GetStatus", "GetKnown"], True)
        assert [probe.result().term for probe in early + late] == [1] + [2] * 99

    asyncio.run(scenario())


def test_a_silent_node_fails_all_probes_and_is_asked_again(monitor, monkeypatch):
    async def scenario():
        table = asyncio.create_task(monitor.ask(GetKnown()))
        await settle()
        with monkeypatch.context() as patch:
            patch.setattr(module, "REPLY_TIMEOUT_S", 0)
            errors = await asyncio.gather(*await monitor.probe(3), return_exceptions=True)
        assert [error.status for error in errors] == [TIMED_OUT] * 3
        await monitor.answer()
        (probe,) = await monitor.probe(1)
        await monitor.answer()
        assert (table.done(), probe.result().term, monitor.health.answers) == (True, 2, True)

    asyncio.run(scenario())


@pytest.mark.parametrize("is_older_node", [False, True])
def test_the_poll_asks_for_the_brief_status_and_learns_of_new_rights(monitor, is_older_node):
    brief = BriefStatus(3, "n1", 9, 100, staleness_ms=0, auth_version=7, grown_timeouts=None)

    async def exchange(request):
        monitor.requests.append(request)
        return SimpleNamespace(**msgspec.structs.asdict(brief)) if is_older_node else brief

    async def scenario():
        polls = asyncio.create_task(monitor.run())
        await asyncio.wait_for(monitor.users_changed.wait(), 60)
        polls.cancel()

    monitor._exchange = exchange
    asyncio.run(scenario())
    assert monitor.requests == [GetStatus(brief=True)]
    assert (monitor.users_version, monitor.term, monitor.health) == (7, 3, (True, True))
