"""Lists that take many pages: their content, their memory, and their turn."""

import asyncio
import json
import tracemalloc
from random import Random
from types import SimpleNamespace

import psutil
import pytest
from google.protobuf.json_format import MessageToDict

from tests.etcd.node_bench import LEASE, Node, backend_of
from zraft import clock
from zraft.config import KIB, MIB
from zraft.etcd.rpc import errors
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.keys import memory_bytes
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.etcd.rpc.long_response import Listing, LongResponse, encoded_bytes, encoded_parts
from zraft.etcd.rpc.messages import SortOrder, SortTarget, pb
from zraft.etcd.services import ranges
from zraft.etcd.services.draft import Draft
from zraft.etcd.services.kv import KvService
from zraft.etcd.services.leases import LeaseService
from zraft.etcd.wire import body
from zraft.etcd.wire.json_api import json_parts
from zraft.machine.kv import pins
from zraft.machine.kv.commands import (
    Range,
    Set,
    Txn,
    encode_bounds,
    encode_grant,
    encode_put,
    encode_txn,
)
from zraft.machine.kv.history import Bounds

pytestmark = pytest.mark.slow

ALL = {"key": b"k/", "range_end": b"k0"}
TINY_PAGES = {
    "machine.kv.txn.MAX_PAGE_ITEMS": 3,
    "machine.kv.txn.MAX_TXN_ITEMS": 4,
    "machine.kv.past.MAX_PAGE_ITEMS": 3,
    "machine.kv.store.MAX_PAGE_ITEMS": 3,
    "etcd.rpc.long_response.HEAP_BYTES": 100,
    "etcd.rpc.long_response.LEAST_MAPPED_BYTES": 1,
    "etcd.services.selection.INLINE_BYTES": 700,
    "etcd.services.draft.INLINE_BYTES": 700,
    "etcd.services.selection.MAX_PAGE_ITEMS": 2,
    "etcd.services.selection.FAN_IN": 3,
    "etcd.services.leases.MAX_PAGE_ITEMS": 2,
}


def use_tiny_pages(monkeypatch):
    for name, value in TINY_PAGES.items():
        monkeypatch.setattr(f"zraft.{name}", value)


def key_of(number):
    return b"k/%04d" % number


def varied_node():
    """Return a node whose keys have ties in every field."""
    node, random = Node(), Random(1)
    for _ in range(12):
        numbers = random.sample(range(30), 6)
        values = [b"", b"a", b"b", bytes(200)]
        puts = [Set(key_of(n), random.choice(values), random.choice([0, LEASE])) for n in numbers]
        node.write(encode_txn(Txn([], puts)))
    return node


def filled_node(count, value):
    node = Node()
    for begin in range(0, count, 100):
        puts = [Set(key_of(number), value) for number in range(begin, min(count, begin + 100))]
        node.write(encode_txn(Txn([], puts)))
    return node


def decoded(response, kind):
    size_bytes, data = encoded_bytes(response), b"".join(encoded_parts(response))
    assert len(data) == size_bytes
    return kind.FromString(data)


def random_range(random, revision):
    return pb.RangeRequest(
        key=random.choice([b"k/", key_of(4)]),
        range_end=random.choice([b"k0", b"\0", key_of(25), b""]),
        limit=random.choice([0, 0, 1, 4, 13]),
        revision=random.choice([0, 0, revision]),
        sort_order=random.choice([*SortOrder]),
        sort_target=random.choice([SortTarget.KEY, *SortTarget]),
        keys_only=random.random() < 0.3,
        count_only=random.random() < 0.1,
        min_mod_revision=random.choice([0, 0, 9]),
    )


def random_calls(revision):
    """Yield each call's service, method, request, and type of response."""
    random = Random(2)
    for _ in range(40):
        yield KvService, "range", random_range(random, revision), pb.RangeResponse
    for _ in range(12):
        first, second, third = random.sample(range(0, 30, 5), 3)
        gone = pb.DeleteRangeRequest(key=key_of(first), range_end=key_of(first + 5), prev_kv=True)
        steps = [pb.RequestOp(request_range=random_range(random, revision)) for _ in range(3)]
        steps.append(pb.RequestOp(request_delete_range=gone))
        for number in (*range(second, second + 3), third + 4):
            steps.append(pb.RequestOp(request_put=pb.PutRequest(key=key_of(number), value=b"a")))
        random.shuffle(steps)
        steps[2:5] = [pb.RequestOp(request_txn=pb.TxnRequest(success=steps[2:5]))]
        yield KvService, "txn", pb.TxnRequest(success=steps), pb.TxnResponse
    gone = pb.DeleteRangeRequest(key=b"k", range_end=b"\0", prev_kv=True)
    yield KvService, "delete_range", gone, pb.DeleteRangeResponse


def lease_calls(_):
    keys = pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True)
    yield LeaseService, "time_to_live", keys, pb.LeaseTimeToLiveResponse
    yield LeaseService, "leases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse


def responses(directory, calls):
    """Return each response on a new node, with its type."""

    async def run():
        async with backend_of(node, directory) as backend:
            return [
                (
                    await getattr(service(backend), method)(Call(MemoryBudget(1 << 30)), request),
                    kind,
                )
                for service, method, request, kind in calls(node.store.revision - 3)
            ]

    node = varied_node()
    for lease in range(10, 20):
        node.write(encode_grant(100_000 - lease % 4 * 1000, lease))
    return asyncio.run(run())


@pytest.mark.parametrize("calls", [random_calls, lease_calls])
def test_the_size_of_pages_changes_no_response(tmp_path, monkeypatch, calls):
    expected = [decoded(*pair) for pair in responses(tmp_path, calls)]
    use_tiny_pages(monkeypatch)
    found = responses(tmp_path, calls)
    assert isinstance(found[-1][0], LongResponse)
    assert [decoded(*pair) for pair in found] == expected
    documents = [json.loads(b"".join(json_parts(one))) for one, _ in responses(tmp_path, calls)]
    assert documents == [MessageToDict(one, preserving_proto_field_name=True) for one in expected]


def test_leases_are_listed_in_the_order_of_their_expiry(tmp_path, monkeypatch):
    use_tiny_pages(monkeypatch)
    listed = decoded(*responses(tmp_path, lease_calls)[-1])
    assert [one.ID for one in listed.leases] == [LEASE, 11, 15, 19, 10, 14, 18, 13, 17, 12, 16]


@pytest.mark.parametrize("order", [{}, {"sort_order": SortOrder.DESCEND}], ids=["plain", "sorted"])
def test_a_list_holds_little_more_than_its_encoding(tmp_path, monkeypatch, order):
    """Its pages are a hundredth of it, as with 100,000 keys."""
    node = filled_node(3_000, bytes(200))
    for module in ("machine.kv.txn", "etcd.services.selection"):
        monkeypatch.setattr(f"zraft.{module}.MAX_PAGE_ITEMS", 30)

    async def run():
        async with backend_of(node, tmp_path) as backend:
            call, service = Call(MemoryBudget(1 << 30)), KvService(backend)
            await service.range(call, pb.RangeRequest(key=b"k"))
            tracemalloc.start()
            try:
                response = await service.range(call, pb.RangeRequest(**ALL, **order))
                return encoded_bytes(response), tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    size_bytes, peak_bytes = asyncio.run(run())
    assert 600_000 < size_bytes < peak_bytes < 1.5 * size_bytes


def test_a_long_list_returns_its_memory_while_it_is_sent_and_not_all_at_its_end():
    for _ in range(2):  # from then on, glibc takes blocks of this size from its heap
        bytearray(2 * MIB)
    listing, process = Listing(pb.RangeResponse, "kvs"), psutil.Process()
    block = pb.RangeResponse(kvs=[{"value": bytes(MIB // 2)}])
    for _ in range(80):
        listing.add(block)
    levels = [process.memory_info().rss for _ in listing.take_encoded()]
    assert levels[0] - levels[60] > 13 * MIB  # half of what it has freed


PUT_AND_LIST_TWICE = pb.TxnRequest(
    success=[
        pb.RequestOp(request_range=pb.RangeRequest(key=b"k/", range_end=key_of(15))),
        pb.RequestOp(request_put=pb.PutRequest(key=key_of(20), value=b"mine")),
        pb.RequestOp(request_range=pb.RangeRequest(key=key_of(15), range_end=b"k0")),
    ]
)


@pytest.mark.parametrize(
    ("method", "request_", "kind"),
    [
        ("range", pb.RangeRequest(**ALL), pb.RangeResponse),
        ("txn", PUT_AND_LIST_TWICE, pb.TxnResponse),
        ("delete_range", pb.DeleteRangeRequest(**ALL, prev_kv=True), pb.DeleteRangeResponse),
    ],
    ids=["range", "txn", "delete"],
)
def test_automatic_compaction_fails_no_list(tmp_path, monkeypatch, method, request_, kind):
    async def run(node):
        async with backend_of(node, tmp_path) as backend:
            service = getattr(KvService(backend), method)
            return decoded(await service(Call(MemoryBudget(1 << 30)), request_), kind)

    def overwrite():
        reads.append(None)
        for number in range(20 if len(reads) > 3 else 0):  # once the pins have arrived
            busy.write(encode_put(key_of(number + len(reads)), b"later"))

    quiet, busy, reads = filled_node(30, b"old"), filled_node(30, b"old"), []
    monkeypatch.setattr(busy.store, "maintenance_command", lambda *_: None)
    busy.write(encode_bounds(Bounds(revisions=16)))
    busy.after_read = overwrite
    use_tiny_pages(monkeypatch)
    assert asyncio.run(run(busy)) == asyncio.run(run(quiet))
    assert busy.store._keys.history.compacted > quiet.store.revision


def test_a_reader_that_pauses_between_pages_keeps_its_pin(tmp_path, monkeypatch):
    node, reads = filled_node(9, b"old"), asyncio.Queue()
    use_tiny_pages(monkeypatch)
    monkeypatch.setattr(node.store, "maintenance_command", lambda *_: None)
    monkeypatch.setattr(ranges, "PIN_EVERY_S", 0)
    monkeypatch.setattr(pins, "IDLE_BYTES", 5_000)
    node.write(encode_bounds(Bounds(revisions=16)))
    node.after_read = lambda: reads.put_nowait(None)

    async def run():
        async with backend_of(node, tmp_path) as backend, asyncio.timeout(60):
            call, query, values = Call(MemoryBudget(1 << 30)), Range(b"k/", b"k0"), []
            async for page, _ in ranges.pages(backend, call, query, 0, serializable=False):
                for number in range(0 if values else 60):
                    node.write(encode_put(key_of(number % 9), b"new"))
                    await reads.get()
                values += [item.value for item in page.items]
            return values

    assert asyncio.run(run()) == [b"old"] * 9


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)


def test_lists_wait_their_turn_and_small_calls_do_not(tmp_path):
    node, budget = filled_node(200, bytes(10 * KIB)), MemoryBudget(6 * MIB)

    async def run():
        async with backend_of(node, tmp_path) as backend:
            service = KvService(backend)

            def begin(call):
                return asyncio.create_task(service.range(call, pb.RangeRequest(**ALL)))

            lists = {begin(call): call for call in [Call(budget) for _ in range(4)]}
            await until(lambda: budget.lists.waiting == 3 and any(one.done() for one in lists))
            assert budget.used_bytes == 0, "those that wait hold nothing"
            given_up = begin(Call(budget))
            await until(lambda: budget.lists.waiting == 4)
            given_up.cancel()
            small = Call(budget)
            await service.put(small, pb.PutRequest(key=b"other", value=bytes(100 * KIB)))
            assert (await service.range(small, pb.RangeRequest(key=key_of(0)))).count == 1
            small.release()
            while lists:
                await until(lambda: any(one.done() for one in lists))
                await until(lambda: budget.lists.waiting == len(lists) - 1)
                [done] = [one for one in lists if one.done()]
                assert len(decoded(done.result(), pb.RangeResponse).kvs) == 200
                lists.pop(done).release()

    asyncio.run(run())
    assert (budget.used_bytes, budget.lists.waiting) == (0, 0)


@pytest.mark.parametrize("fields", [{}, {"min_mod_revision": 1}])
@pytest.mark.parametrize("later", [b"v", bytes(400)], ids=["equal", "larger"])
def test_a_list_reserves_memory_for_each_page_that_it_holds(tmp_path, monkeypatch, fields, later):
    node, budget, pages, spare_bytes = filled_node(4_000, later), MemoryBudget(1 << 30), [], []
    for number in range(1_000):
        node.write(encode_put(key_of(number), b"v"))
    decode = ranges.decode_range_result

    def decode_and_keep(data):
        page = decode(data)
        if page.items:
            pages.append(page)
        return page

    async def step():  # as behind other lists: the next page arrives before this one is encoded
        await until(lambda: len(pages) == min(4, len(spare_bytes) + 2))
        spare_bytes.append(budget.used_bytes - sum(memory_bytes(page.items) for page in pages))

    async def run():
        async with backend_of(node, tmp_path) as backend:
            await KvService(backend).range(Call(budget), pb.RangeRequest(**ALL, **fields))

    monkeypatch.setattr(ranges, "decode_range_result", decode_and_keep)
    monkeypatch.setattr(budget.lists, "step", step)
    asyncio.run(run())
    assert len(spare_bytes) == 4
    assert min(spare_bytes[later != b"v" :]) >= 0  # the first page cannot tell of larger ones


def test_a_list_reserves_the_page_that_it_reads_ahead_before_it_begins(tmp_path, monkeypatch):
    """Otherwise lists that wait for that memory would each hold two pages."""
    budget, pages_from, spare_bytes = MemoryBudget(1 << 30), ranges._pages_from, []

    def note_and_read(*arguments):
        spare_bytes.append(budget.used_bytes - 2 * memory_bytes(arguments[-1].items))
        return pages_from(*arguments)

    async def run():
        async with backend_of(filled_node(2_000, b"v"), tmp_path) as backend:
            await KvService(backend).range(Call(budget), pb.RangeRequest(**ALL, min_mod_revision=1))

    monkeypatch.setattr(ranges, "_pages_from", note_and_read)
    asyncio.run(run())
    assert spare_bytes == [0]


def test_a_call_of_twelve_turns_waits_for_at_most_three_steps_of_all_lists():
    lists, steps = MemoryBudget(1 << 30).lists, []

    async def work():
        while True:
            await lists.step()
            steps.append(None)

    async def run():
        async with asyncio.TaskGroup() as tasks:
            workers = [tasks.create_task(work()) for _ in range(3)]
            for _ in range(12):
                await asyncio.sleep(0)
            for worker in workers:
                worker.cancel()

    asyncio.run(run())
    assert 1 <= len(steps) <= 3


def test_a_list_that_waits_keeps_its_deadline():
    budget = MemoryBudget(MIB)
    assert budget.lists.try_grow("another", 2 * MIB)
    with pytest.raises(RpcError) as failed:
        asyncio.run(Draft(Call(budget, timeout_ms=20)).make_room(MIB))
    assert (failed.value.code, budget.lists.waiting) == (Code.DEADLINE_EXCEEDED, 0)


def test_lists_leave_room_for_short_lists_and_other_calls():
    budget = MemoryBudget(256 * MIB)
    lists = budget.lists
    for owner in range(20):
        for _ in range(300):
            lists.try_grow(owner, MIB)
        if owner == 1:  # the first has left the budget, and the second has all that it may take
            assert lists.try_grow("short", 4 * MIB)
    assert budget.used_bytes == 128 * MIB
    assert lists.try_grow("tiny", KIB)
    Call(budget).reserve(64 * MIB)


def test_no_list_exceeds_a_budget_that_unread_responses_fill():
    budget = MemoryBudget(MIB)

    class Reading:
        backlog_bytes, drained_ms, count_backlog = MIB, float("inf"), lambda _: None

    budget.used_bytes, budget.consumers = MIB, {Reading()}
    assert not budget.lists.try_grow("list", MIB)
    budget.consumers.clear()  # so waiting calls hold it, which only this list's end sets free
    assert budget.lists.try_grow("list", MIB)


def test_only_a_call_that_could_fit_is_told_to_try_again():
    budget = MemoryBudget(8 * MIB)
    Call(budget).reserve(MIB)
    for size_bytes, status in ((7 * MIB, errors.TOO_MANY_REQUESTS), (8 * MIB, errors.TOO_LARGE)):
        with pytest.raises(RpcError) as failed:
            Call(budget).reserve(size_bytes)
        assert failed.value.status == status


def test_a_call_that_is_not_read_on_a_busy_connection_ends_once_others_wait(monkeypatch):
    monkeypatch.setattr(body, "POLL_S", 0)
    lists, polls = SimpleNamespace(waiting=0), []

    async def drain():
        polls.append(None)
        lists.waiting = len(polls) // 5
        await asyncio.Event().wait()

    limits = SimpleNamespace(handshake_ms=0)
    connection = SimpleNamespace(count_backlog=list, drained_ms=float("inf"), limits=limits)
    exchange = SimpleNamespace(write=len, is_congested=True, drain=drain, connection=connection)
    with pytest.raises(RpcError) as failed:
        asyncio.run(body.send_parts(exchange, lists, [b"part"]))
    assert (failed.value.status, len(polls)) == (errors.TIMED_OUT, 5)


def test_a_connection_whose_lists_stall_twice_in_a_row_is_closed(monkeypatch):
    monkeypatch.setattr(body, "POLL_S", 0)
    monkeypatch.setattr(body, "STALLED_MS", 0)
    ends = []

    def end(how):
        ends.append(how)
        exchange.is_congested = False

    connection = SimpleNamespace(
        count_backlog=list,
        drained_ms=0,
        stalled_ms=float("-inf"),
        limits=SimpleNamespace(handshake_ms=3_600_000),
        evict=lambda: end("the call"),
        abort=lambda: end("the connection"),
    )
    exchange = SimpleNamespace(
        write=len, drain=lambda: asyncio.Event().wait(), connection=connection
    )
    for _ in range(2):
        exchange.is_congested, lists = True, MemoryBudget(MIB).lists
        lists.waiting = 1
        asyncio.run(body.send_parts(exchange, lists, [b"part"]))
    assert ends == ["the call", "the connection"]


@pytest.mark.parametrize("excess_bytes", [1, 1 << 40])
def test_the_lists_of_an_answer_have_less_than_2_gib_together(excess_bytes):
    draft = Draft(Call(MemoryBudget(MIB)))
    draft.add_list(1024 * MIB)
    draft.add_list(1024 * MIB - 1)
    with pytest.raises(RpcError, match="trying to send message larger than max") as failed:
        draft.add_list(excess_bytes)
    assert failed.value.code == 8


@pytest.mark.parametrize("excess_bytes", [1, 1 << 40])
@pytest.mark.parametrize(
    "sizes", [[4 * MIB] * 31 + [2 * MIB] * 2, [48 * MIB] * 2], ids=["half", "three eighths"]
)
def test_one_list_leaves_a_full_share_and_the_next_must_wait(sizes, excess_bytes):
    budget = MemoryBudget(256 * MIB)
    assert all(budget.lists.try_grow(owner, size) for owner, size in enumerate(sizes))
    assert budget.used_bytes == sum(sizes)
    assert budget.lists.try_grow(len(sizes) - 1, excess_bytes)
    assert budget.used_bytes == sum(sizes[:-1])
    assert not budget.lists.try_grow(len(sizes) - 2, sizes[-1] + excess_bytes)


@pytest.mark.parametrize(
    ("is_socket_read", "most_ms", "end"), [(False, 2_000, "evicted"), (True, 10_000, "timed out")]
)
def test_a_client_may_pause_for_so_long_while_lists_wait(monkeypatch, is_socket_read, most_ms, end):
    def outcome_after(pause_ms):
        ends = []

        async def drain():
            monkeypatch.setattr(clock, "now_ms", lambda: pause_ms)
            connection.drained_ms, exchange.is_congested = pause_ms * is_socket_read, False
            raise TimeoutError

        connection = SimpleNamespace(
            count_backlog=list,
            stalled_ms=float("-inf"),
            limits=Limits(),
            evict=lambda: ends.append("evicted"),
        )
        exchange = SimpleNamespace(write=len, is_congested=True, drain=drain, connection=connection)
        lists = MemoryBudget(MIB).lists
        lists.waiting = 1
        monkeypatch.setattr(clock, "now_ms", lambda: 0)
        try:
            asyncio.run(body.send_parts(exchange, lists, [b"part"]))
        except RpcError as error:
            ends.append("timed out" if error.status == errors.TIMED_OUT else error)
        return ends

    assert [*map(outcome_after, (most_ms - 1, most_ms + 1, 3_600_000))] == [[], [end], [end]]


@pytest.mark.parametrize("method", ["put", "txn"])
def test_a_write_has_at_most_1_5_mib(tmp_path, method):
    def request(value_bytes):
        put = pb.PutRequest(key=b"k", value=bytes(value_bytes))
        return put if method == "put" else pb.TxnRequest(success=[{"request_put": put}])

    async def run():
        async with backend_of(node, tmp_path) as backend:
            write = getattr(KvService(backend), method)
            for value_bytes in (most_bytes + 1, 16 * MIB):
                with pytest.raises(RpcError, match="request is too large"):
                    await write(Call(MemoryBudget(1 << 30)), request(value_bytes))
            assert node.store.revision == before
            await write(Call(MemoryBudget(1 << 30)), request(most_bytes))

    node, most_bytes = Node(), 1536 * KIB - (request(MIB).ByteSize() - MIB)
    before = node.store.revision
    asyncio.run(run())
    assert node.store.revision == before + 1
