"""A real etcd, spoken to in the store's own commands and answers.

It runs alone, in memory if there is a file system for that, and answers over its JSON gateway.
"""

import base64
import json
import shutil
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any, Literal

from tests.cluster.harness import wait_until
from zraft.machine.kv.commands import (
    Compare,
    Delete,
    DeleteRange,
    Get,
    Operation,
    Put,
    Range,
    RangeFlag,
    Relation,
    Set,
    Take,
    Target,
    Txn,
)
from zraft.machine.kv.results import Event, KeyValue, RangeResult, Response, TxnResult

MEMORY = Path("/dev/shm")
FIELDS = {
    Target.VALUE: "value",
    Target.VERSION: "version",
    Target.CREATE_REVISION: "create_revision",
    Target.MOD_REVISION: "mod_revision",
    Target.LEASE: "lease",
}
TARGETS = {**FIELDS, Target.CREATE_REVISION: "create", Target.MOD_REVISION: "mod"}
Answer = dict[str, Any]


class Refused(Exception):
    """Etcd answered with an error."""


@contextmanager
def etcd(*, snapshot: Path | None = None, place: Path | None = None) -> Iterator[Etcd]:
    """Start an etcd, empty or from a snapshot, and end it. Its data goes below `place`."""
    place = place or (MEMORY if MEMORY.is_dir() else None)
    with tempfile.TemporaryDirectory(dir=place) as directory:
        clients, peers = free_ports()
        urls = f"http://127.0.0.1:{clients}", f"http://127.0.0.1:{peers}"
        member = ["--data-dir", f"{directory}/data", "--initial-cluster", f"default={urls[1]}"]
        member += ["--initial-advertise-peer-urls", urls[1]]
        if snapshot is not None:
            restore(snapshot, member)
        command = ["etcd", *member, "--listen-peer-urls", urls[1]]
        command += ["--listen-client-urls", urls[0], "--advertise-client-urls", urls[0]]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(command, stdout=quiet, stderr=quiet) as process:
            try:
                wait_until("etcd answers", lambda: answers(clients) or None, timeout_ms=60_000)
                with closing(Etcd(clients)) as server:
                    yield server
            finally:
                process.kill()


def restore(snapshot: Path, member: list[str]) -> None:
    """Make a member's data directory from a snapshot. Since 3.6, only etcdutl can."""
    beside_etcd = Path(shutil.which("etcd") or "etcd").with_name("etcdutl")
    command = [beside_etcd if beside_etcd.exists() else "etcdctl", "snapshot", "restore", snapshot]
    done = subprocess.run([*command, *member], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def free_ports() -> tuple[int, int]:
    """Return two ports that nobody uses."""
    with socket.socket() as first, socket.socket() as second:
        for one in (first, second):
            one.bind(("127.0.0.1", 0))
        return first.getsockname()[1], second.getsockname()[1]


def answers(port: int) -> bool:
    """Tell whether it takes requests."""
    with closing(Etcd(port)) as server:
        try:
            server.call("kv/range", {"key": text(b"k")})
        except (OSError, Refused) as error:
            return "user name is empty" in str(error)
        return True


def text(data: bytes) -> str:
    """Return bytes as the gateway takes them."""
    return base64.b64encode(data).decode()


def bounds(start: bytes, end: bytes | None) -> Answer:
    """Return a range in etcd's words: a zero byte stands for no limit."""
    if end is None:
        return {"key": text(start)}
    return {"key": text(start or b"\0"), "range_end": text(end or b"\0")}


class Etcd:
    """A connection."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        self._port = port
        connection = partial(HTTPSConnection, context=tls) if tls else HTTPConnection
        self._connection = connection("127.0.0.1", port, timeout=60)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def watch(self) -> EtcdWatch:
        """Watch it, over another connection."""
        return EtcdWatch(self._port)

    def call(self, path: str, body: Answer, token: str = "") -> Answer:
        """Send a request; Refused with etcd's reason."""
        headers = {"Authorization": token} if token else {}
        self._connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
        response = self._connection.getresponse()
        answer: Answer = json.loads(response.read())
        if response.status != 200:
            raise Refused(answer.get("message"))  # not every etcd repeats it as "error"
        return answer

    def txn(self, txn: Txn) -> TxnResult:
        """Run a transaction."""
        answer = self.call("kv/txn", txn_body(txn))
        return txn_result(txn, answer, int(answer["header"]["revision"]))

    def range(self, query: Range, revision: int) -> RangeResult:
        """Read a range at a revision."""
        answer = self.call("kv/range", range_body(query) | {"revision": revision})
        return range_result(answer, int(answer["header"]["revision"]))


class EtcdWatch:
    """A watch of all keys, from revision 2 on."""

    def __init__(self, port: int) -> None:
        self._connection = HTTPConnection("127.0.0.1", port, timeout=60)
        request = {"create_request": bounds(b"", b"") | {"start_revision": 2}}
        self._connection.request("POST", "/v3/watch", json.dumps(request))
        self._response = self._connection.getresponse()

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def until(self, revision: int) -> list[Event]:
        """Return the events since the last call, up to a revision that has some."""
        found: list[Event] = []
        while not found or found[-1].revision < revision:
            message = json.loads(self._response.readline())["result"]
            found += [event(told) for told in message.get("events", ())]
        return found


def event(told: Answer) -> Event:
    """Return an event in our words."""
    key, value, created, changed, version, lease = item(told["kv"])
    kind: Literal["put", "delete"] = "delete" if told.get("type") == "DELETE" else "put"
    return Event(kind, key, value, changed, created, version, lease)


def txn_body(txn: Txn) -> Answer:
    """Return a transaction as the gateway takes it."""
    return {
        "compare": [compare_body(compare) for compare in txn.compares],
        "success": [operation_body(operation) for operation in txn.then],
        "failure": [operation_body(operation) for operation in txn.otherwise],
    }


def compare_body(compare: Compare) -> Answer:
    """Return a condition as the gateway takes it."""
    operand = compare.operand
    return {
        **bounds(compare.key, compare.end),
        "target": TARGETS[compare.target].upper(),
        "result": Relation(compare.relation).name,
        FIELDS[compare.target]: text(operand) if isinstance(operand, bytes) else operand,
    }


def operation_body(operation: Operation) -> Answer:
    """Return an operation as the gateway takes it."""
    match operation:
        case Put():
            return {"request_put": {"key": text(operation.key), "value": text(operation.value)}}
        case Set(key, value, lease, previous):
            body: Answer = {"key": text(key), "prev_kv": previous}
            body |= {"ignore_value": True} if value is None else {"value": text(value)}
            body |= {"ignore_lease": True} if lease is None else {"lease": lease}
            return {"request_put": body}
        case Get():
            return {"request_range": {"key": text(operation.key)}}
        case Delete():
            return {"request_delete_range": {"key": text(operation.key)}}
        case DeleteRange():
            return {"request_delete_range": bounds(*operation)}
        case Take():
            return {"request_delete_range": bounds(*operation) | {"prev_kv": True}}
        case Range():
            return {"request_range": range_body(operation)}
        case Txn():
            return {"request_txn": txn_body(operation)}


def range_body(query: Range) -> Answer:
    """Return a question about a range as the gateway takes it."""
    return {
        **bounds(query.start, query.end),
        "limit": query.limit,
        "keys_only": bool(query.flags & RangeFlag.KEYS_ONLY),
        "count_only": bool(query.flags & RangeFlag.COUNT_ONLY),
    }


def item(found: Mapping[str, str]) -> KeyValue:
    """Return a key as the store has it. The gateway leaves out what is zero or empty."""
    return KeyValue(
        key=base64.b64decode(found["key"]),
        value=base64.b64decode(found.get("value", "")),
        create_revision=int(found.get("create_revision", 0)),
        mod_revision=int(found.get("mod_revision", 0)),
        version=int(found.get("version", 0)),
        lease=int(found.get("lease", 0)),
    )


def range_result(answer: Answer, revision: int) -> RangeResult:
    """Return a page as the store gives it."""
    items = [item(found) for found in answer.get("kvs", [])]
    total = int(answer.get("count", 0))
    return RangeResult(revision, items, total, total > len(items))


def txn_result(txn: Txn, answer: Answer, revision: int) -> TxnResult:
    """Return what a transaction did, as the store tells it."""
    succeeded = answer.get("succeeded", False)
    branch = txn.then if succeeded else txn.otherwise
    responses = answer.get("responses", [])
    told = [response(*pair, revision) for pair in zip(branch, responses, strict=True)]
    return TxnResult(revision, succeeded, told)


def response(operation: Operation, answer: Answer, revision: int) -> Response:
    """Return what an operation did, as the store tells it."""
    (found,) = answer.values()
    match operation:
        case Put() | Set():
            return item(found["prev_kv"]) if "prev_kv" in found else None
        case Get():
            return item(found["kvs"][0]) if "kvs" in found else None
        case Delete() | DeleteRange():
            return int(found.get("deleted", 0))
        case Take():
            items = [item(one) for one in found.get("prev_kvs", [])]
            return RangeResult(revision, items, len(items), more=False)
        case Range():
            return range_result(found, revision)
        case Txn():
            return txn_result(operation, found, revision)
