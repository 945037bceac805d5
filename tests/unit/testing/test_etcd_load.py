"""The clients of `check run --etcd`: how they record failures, and that they notice a repeat."""

import asyncio
import json
import socket
from contextlib import closing

import pytest

from zraft.cli.main import main
from zraft.errors import RequestError
from zraft.testing.checker.history import HistoryWriter, read_history
from zraft.testing.checker.linearizability import check_history
from zraft.testing.live.etcd_client import EtcdClient
from zraft.testing.live.etcd_load import perform
from zraft.testing.live.load import COUNTER, LoadSpec, RegisterClients


async def with_server(answer, use):
    """Run `use(client)` against a server that sends `answer()`, or hangs up if that is None."""

    async def serve(reader, writer):
        with closing(writer):
            await reader.readuntil(b"}")
            if (document := answer()) is not None:
                body = json.dumps(document).encode()
                writer.write(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n" + body)

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with closing(EtcdClient({"n1": url}, 0, 30_000)) as client:
            return await use(client)


@pytest.mark.parametrize(
    ("code", "message", "maybe_applied"),
    [
        (14, "etcdserver: no leader", False),
        (5, "etcdserver: requested lease not found", False),
        (14, "etcdserver: request timed out", True),
        (13, "a bug", True),
        (None, "connection lost", True),
    ],
)
def test_only_refusals_are_certain_failures(code, message, maybe_applied):
    failure = code and {"error": message, "code": code, "message": message}
    with pytest.raises(RequestError, match=message) as caught:
        asyncio.run(with_server(lambda: failure, lambda client: client.call("kv/put", {})))
    assert caught.value.maybe_applied is maybe_applied


def test_a_closed_port_is_a_certain_failure_and_the_client_moves_on():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        client = EtcdClient({"n1": url, "n2": url}, 0, 30_000)
        with pytest.raises(RequestError) as caught:
            asyncio.run(client.call("kv/put", {}))
    assert (caught.value.maybe_applied, client.node) == (False, "n2")


@pytest.mark.parametrize(("versions", "holds"), [([1, 2, 3], True), ([1, 3, 4], False)])
def test_an_increment_that_was_applied_twice_is_caught(versions, holds, tmp_path):
    path, answers = tmp_path / "history.jsonl", iter(versions)
    spec = LoadSpec(
        cluster="", nodes=["n1"], clients=[0], keys=1, seed=1, interval_ms=0, timeout_ms=0, path=""
    )

    def answer():
        found = {"response_range": {"kvs": [{"version": str(next(answers))}]}}
        return {"header": {}, "responses": [{"response_put": {}}, found]}

    async def count(client):
        with HistoryWriter(path) as history:
            clients = RegisterClients(spec, history)
            while history.count < len(versions):
                call = clients.draw(clients.callers[0])
                if (call.op, call.key) == ("incr", COUNTER):
                    clients.record(call, await perform(client, call, "n1"), {})

    asyncio.run(with_server(answer, count))
    assert (check_history(read_history(path)).verdict == "linearizable") is holds


def test_a_workload_that_needs_zrafts_recipes_is_refused(tmp_path, capsys):
    assert main(["check", "run", "--etcd", "--workload", "queue", "--out", str(tmp_path)]) == 2
    assert "--etcd --workload txn" in capsys.readouterr().err
    assert [*tmp_path.iterdir()] == []
