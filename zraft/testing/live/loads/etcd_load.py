"""The load process for single-key operations through the etcd gateways.

    python -m zraft.testing.live.loads.etcd_load SPEC          SPEC: a LoadSpec as JSON

etcd has no increment. So the counter's value is the version of its key, and an increment is a put.
One that is applied twice skips a number, which no order of the operations explains.

Operations, input and output are those of `zraft.testing.live.loads.load`.
"""

import asyncio
import sys
from contextlib import closing
from pathlib import Path

import msgspec

from zraft import clock
from zraft.errors import RequestError
from zraft.testing.checker.history import HistoryWriter, Value
from zraft.testing.live.loads.etcd_client import EtcdClient, from_base64, to_base64
from zraft.testing.live.loads.etcd_connections import Json
from zraft.testing.live.loads.load import (
    COUNTER,
    REPORT_EVERY_MS,
    STDIN,
    LoadClient,
    LoadSpec,
    PendingOperation,
    RegisterClients,
)


async def perform(client: EtcdClient, call: PendingOperation, node: str) -> Value | None:
    """Run an operation and return its output; RequestError if it fails."""
    key = {"key": to_base64(call.key)}
    put = {**key, "value": to_base64(call.value or "")}
    match call.op:
        case "get":
            return _value(call.key, await client.call("kv/range", key, node))
        case "put":
            await client.call("kv/put", put, node)
            return None
        case "delete":
            return int((await client.call("kv/deleterange", key, node)).get("deleted", 0)) > 0
        case "incr":
            steps = [{"request_put": put}, {"request_range": key}]
            response = await client.call("kv/txn", {"success": steps}, node)
            return _value(call.key, response["responses"][1]["response_range"])
        case _:
            compare: Json = {**key, "target": "VERSION", "version": 0}
            if call.expected is not None:
                compare = {**key, "target": "VALUE", "value": to_base64(call.expected)}
            request = {"compare": [compare], "success": [{"request_put": put}]}
            return bool((await client.call("kv/txn", request, node)).get("succeeded"))


def _value(key: str, response: Json) -> Value | None:
    if "kvs" not in response:
        return None
    (item,) = response["kvs"]
    return int(item["version"]) if key == COUNTER else from_base64(item["value"])


async def _work(
    spec: LoadSpec, clients: RegisterClients, caller: LoadClient, stop: asyncio.Event
) -> None:
    with closing(EtcdClient(spec.etcd_urls, caller.number, spec.timeout_ms)) as client:
        while not stop.is_set():
            due_ms = clock.now_ms() + spec.interval_ms
            call = clients.draw(caller)
            node = call.node or client.node
            try:
                clients.record(call, await perform(client, call, node), {"node": node})
            except RequestError as error:
                clients.record_failure(call, error, node)
            await asyncio.sleep(max(0, due_ms - clock.now_ms()) / 1000)


async def run(spec: LoadSpec, history: HistoryWriter) -> None:
    """Run all clients until stdin closes, then until every operation has finished."""
    loop, stop = asyncio.get_running_loop(), asyncio.Event()

    def end() -> None:
        loop.remove_reader(STDIN)
        stop.set()

    loop.add_reader(STDIN, end)
    clients = RegisterClients(spec, history)
    async with asyncio.TaskGroup() as tasks:
        working = [tasks.create_task(_work(spec, clients, one, stop)) for one in clients.callers]
        while not all(task.done() for task in working):
            await asyncio.wait(working, timeout=REPORT_EVERY_MS / 1000)
            clients.report()


def main() -> None:
    """Run the `LoadSpec` given on the command line."""
    spec = msgspec.json.decode(sys.argv[1], type=LoadSpec)
    with HistoryWriter(Path(spec.path)) as history:
        asyncio.run(run(spec, history))


if __name__ == "__main__":
    main()
