"""Programs that were written for the client of 0.1.0."""

import asyncio
import inspect

import pytest

import zraft
from zraft.machine.kv.commands import (
    Compare,
    Put,
    Range,
    Relation,
    Target,
    Txn,
    encode_get,
    encode_put,
)
from zraft.machine.session_ops import Fate
from zraft.protocol.client import Code, Consistency, Flag

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore::DeprecationWarning")]


@pytest.fixture(scope="module")
def cluster():
    with zraft.start(nodes=1) as started:
        yield started


@pytest.fixture
def client(cluster):
    with zraft.Client(cluster.name, environ=cluster.environ, timeout_s=20) as found:
        yield found


@pytest.mark.slow
def test_an_entry_is_its_key(client):
    revision = client.kv.put("entry", "v").revision
    assert not client.kv.entry("absent")
    assert client.kv.entry("absent").revision == revision
    assert not hasattr(client.kv.entry("absent"), "value")
    entry = client.kv.entry("entry")
    assert entry
    fields = (b"entry", b"v", revision, revision, 1, 0)
    assert tuple(entry) == tuple(getattr(entry, name) for name in zraft.KeyValue._fields) == fields


@pytest.mark.slow
def test_results_unpack(client):
    (revision,) = written = client.kv.put("tuple", "v")
    assert written[0] == revision == written.revision
    assert written._asdict() == {"revision": revision}
    at, succeeded, current = client.kv.compare_and_set("tuple", expect="no", set="w")
    assert (at, succeeded, current.value) == (revision, False, b"v")
    compare = Compare(Target.VERSION, Relation.EQUAL, b"tuple", 1)
    txn = Txn([compare], [Put(b"tuple", b"w"), Range(b"tuple", b"tuplf")])
    at, succeeded, (_, (_, items, total, more)) = client.kv.transact(txn)
    assert (at, succeeded, items[0].value, total, more) == (revision + 1, True, b"w", 1, False)


@pytest.mark.slow
def test_info_is_about_the_last_answer(client):
    assert client.info is None
    written = client.kv.put("info", "v")
    node, via, member_id, cluster_id, term, index, revision, staleness_ms = client.info
    assert (node, via, term, staleness_ms) == ("n1", "n1", written.term, 0)
    assert (index, revision) == (written.index, written.revision)
    file = client._found.file
    assert (member_id, cluster_id) == (file.member_id("n1"), file.cluster_id)
    leading = client.barrier(timeout_s=20, at="n1")
    assert leading == client.info
    assert (leading.node, leading.revision) == ("n1", 0)
    assert leading.index > index


@pytest.mark.slow
def test_sessions_and_raw_calls(client):
    body = encode_put(b"raw", b"v")
    with client.session() as session:
        session.command(body, timeout_s=20)
        index, request_id = session.info.index, f"{session.session_id:x}-1"
        fate, applied_at, code, _ = client.resolve(request_id, timeout_s=20)
        assert (fate, applied_at, code) == (Fate.APPLIED, index, Code.OK)
        repeat = client.repeat(request_id)
        assert repeat.session_id == session.session_id
        assert repeat.call(body, Consistency.WRITE, timeout_s=20).index == index
        assert session.call(b"", Consistency.WRITE, flags=Flag.BARRIER).body == b""
        session.close(timeout_s=20)
    reply = client.call(encode_get(b"raw"), Consistency.STALE, timeout_s=20)
    assert (reply.code, reply.delay_ms) == (Code.OK, 0)
    assert reply.leader == reply.member_id == client.info.member_id


@pytest.mark.slow
def test_the_asyncio_client(cluster):
    from zraft.client.aio import AsyncClient

    async def program():
        async with AsyncClient(cluster.name, environ=cluster.environ, timeout_s=20) as client:
            assert client.timeout == client.timeout_s == 20
            (revision,) = await client.kv.put("async", "v")
            assert client.info.revision == revision
            assert (await client.kv.entry("async")).value == b"v"
            assert (await asyncio.create_task(client.barrier())).node == "n1"

    asyncio.run(program())


OLD_TIMEOUTS = {
    "command": lambda client: client.command(b"", timeout_s=0.01),
    "query": lambda client: client.query(b"", timeout_s=0.01),
    "resolve": lambda client: client.resolve("1f-3", timeout_s=0.01),
    "call": lambda client: client.call(b"", Consistency.STALE, timeout_s=0.01),
    "barrier": lambda client: client.barrier(timeout_s=0.01),
    "session.command": lambda client: client.session().command(b"", timeout_s=0.01),
    "session.call": lambda client: client.session().call(b"", Consistency.WRITE, timeout_s=0.01),
    "attribute": lambda client: (setattr(client, "timeout_s", 0.01), client.kv.get("k"))[1],
}


@pytest.mark.parametrize("call", OLD_TIMEOUTS.values(), ids=OLD_TIMEOUTS)
def test_the_old_timeout_counts_and_is_reported_at_the_callers_line(call, tmp_path):
    """The client's own would outlast this test."""
    nowhere = f"ipc://{tmp_path}/none"

    async def program():
        async with zraft.AsyncClient(endpoints=nowhere, timeout=1000) as client:
            await call(client)

    with zraft.Client(endpoints=nowhere, timeout=1000) as client:
        for run in (lambda: call(client), lambda: asyncio.run(program())):
            with pytest.deprecated_call() as warned, pytest.raises(zraft.Unavailable):
                run()
            assert {warning.filename for warning in warned} == {inspect.getfile(program)}


def test_submit_and_wait_take_the_old_timeout(tmp_path):
    from zraft.client.sync import Client

    with Client(endpoints=f"ipc://{tmp_path}/none", timeout=1000) as client:
        client.submit(b"", Consistency.STALE)
        assert client.wait(timeout_s=0.01) == []
        short = client.submit(b"", Consistency.STALE, timeout_s=0.01)
        assert [finished.request_id for finished in client.wait()] == [short]


def test_a_tcp_endpoint_is_refused_with_the_way_out():
    with pytest.raises(zraft.ZraftError, match="needs keys") as refused:
        zraft.Client(endpoints="tcp://127.0.0.1:1")
    assert "no tcp without keys" in refused.value.why
    assert any("zraft key add" in step for step in refused.value.try_)
