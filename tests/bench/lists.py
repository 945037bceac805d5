"""`scripts/bench list`: what one list of a given size costs, on zraft and on etcd.

Each system is a single member. curl reads the list, in gRPC and then in JSON, and discards it.
During a second such list, another client gets one key, again and again. CPU time and memory are
those of the server: for zraft, of the node and its gateway together.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

from google.protobuf.json_format import MessageToJson

import zraft
from tests.bench.command import positive, tell, write
from tests.bench.compare.contenders import STEP_MS, free_addresses
from tests.bench.place import Place, open_place
from tests.cluster.harness import wait_until
from tests.etcd import json_client
from tests.etcd.grpc_client import GrpcClient
from zraft.config import MIB
from zraft.etcd.rpc.messages import SortOrder, SortTarget, pb

ROOM_BYTES = 8 << 30  # the quota of both stores
PAUSE_S = 0.005  # between two gets
COLUMNS = (
    "system",
    "form",
    "answer, MB",
    "time, s",
    "CPU, s",
    "more memory, MB",
    "longest get, ms",
    "most CPU during a get, ms",
)

Server = tuple[str, list[int]]
"""A URL, and the processes behind it."""


def parser(arguments: argparse.ArgumentParser) -> None:
    """Add the arguments of `list`."""
    add = arguments.add_argument
    add("--megabytes", type=positive, default=100, help="of keys and values (100)")
    add("--value-bytes", type=int, default=10_000, help="(10,000)")
    add("--sorted", action="store_true", help="by value, descending")
    add("--only", choices=("zraft", "etcd"), help="(both)")
    add("--dir", help="where the data goes: a disk (default $TMPDIR, else build/)")


def main(options: argparse.Namespace) -> int:
    """Fill each system, list it, and print a table."""
    if shutil.which("curl") is None:
        tell("this needs curl: apt install curl")
        return 2
    request = pb.RangeRequest(key=b"k/", range_end=b"k0")
    if options.sorted:
        request.sort_target, request.sort_order = SortTarget.VALUE, SortOrder.DESCEND
    count = round(options.megabytes * 1e6 / (len(_key(0)) + options.value_bytes))
    write(f"{count:,} keys with values of {options.value_bytes:,} bytes\n")
    _write_row(*COLUMNS)
    _write_row(*["---"] * len(COLUMNS))
    for name, start in {"zraft": _zraft, "etcd": _etcd}.items():
        if options.only not in {None, name}:
            continue
        if name == "etcd" and shutil.which("etcd") is None:
            tell("etcd is left out: apt install etcd-server")
            continue
        with open_place(options.dir) as place, start(place) as (url, pids):
            _fill(url, count, options.value_bytes)
            _wait_until_idle(pids)
            idle_bytes = _memory_bytes(pids, "VmRSS")
            for form in ("gRPC", "JSON"):
                command = _curl(place, url, form, request)
                _write_row(name, form, *_measure(command, (url, pids), idle_bytes))
    return 0


def _write_row(*cells: str) -> None:
    write(f"| {' | '.join(cells)} |")


@contextlib.contextmanager
def _zraft(place: Place) -> Iterator[Server]:
    with zraft.start(
        nodes=1,
        etcd=True,
        settings={"store": {"max_bytes": ROOM_BYTES}},
        directory=place.make("list") / "cluster",
        environ=place.environ(),
    ) as cluster:
        [row] = cluster.up().table().values()
        yield cluster.etcd_urls[0], [row.pid, row.etcd.pid]


@contextlib.contextmanager
def _etcd(place: Place) -> Iterator[Server]:
    url, peer = (f"http://{address}" for address in free_addresses(2))
    command = ["etcd", "--name", "e", "--data-dir", str(place.make("etcd"))]
    command += ["--listen-client-urls", url, "--advertise-client-urls", url]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
    command += ["--initial-cluster", f"e={peer}", "--quota-backend-bytes", str(ROOM_BYTES)]

    def is_ready() -> bool | None:
        with contextlib.suppress(OSError):
            return json_client.get(url, "/health")[0] == 200 or None
        return None

    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until("etcd is ready", is_ready, timeout_ms=STEP_MS)
            yield url, [process.pid]
        finally:
            process.kill()


def _key(number: int) -> bytes:
    return b"k/%09d" % number


def _fill(url: str, count: int, value_bytes: int) -> None:
    batch, random = max(1, min(128, MIB // (value_bytes + 32))), Random(1)
    with GrpcClient(url) as client:
        for begin in range(0, count, batch):
            txn = pb.TxnRequest()
            for number in range(begin, min(count, begin + batch)):
                put = txn.success.add().request_put
                put.key, put.value = _key(number), random.randbytes(value_bytes)
            client.call(txn)


def _wait_until_idle(pids: list[int]) -> None:
    """Wait for the end of snapshots, which would count as the list's work."""
    while True:
        before_s = _cpu_s(pids)
        time.sleep(2)
        if _cpu_s(pids) - before_s < 0.05:
            return


def _curl(place: Place, url: str, form: str, request: object) -> list[str]:
    """Return a command that sends a range request, and prints the length of the answer."""
    body = place.make("request") / "body"
    command = ["curl", "--silent", "--show-error", "--fail", "--noproxy", "*"]
    command += ["--output", "/dev/null", "--write-out", "%{size_download} %header{grpc-message}"]
    if form == "JSON":
        body.write_text(MessageToJson(request, preserving_proto_field_name=True), "utf-8")
        return [*command, "--data-binary", f"@{body}", f"{url}/v3/kv/range"]
    message = request.SerializeToString()
    body.write_bytes(len(message).to_bytes(5) + message)
    command += ["--http2-prior-knowledge", "--header", "content-type: application/grpc"]
    return [*command, "--data-binary", f"@{body}", f"{url}/etcdserverpb.KV/Range"]


def _measure(command: list[str], server: Server, idle_bytes: int) -> list[str]:
    """Run a list alone, and then beside gets; return the figures of its row."""
    pids = server[1]
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5", "ascii")  # resets the peak
    began_s, began_cpu_s = time.monotonic(), _cpu_s(pids)
    curl = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    took_s, cpu_s = time.monotonic() - began_s, _cpu_s(pids) - began_cpu_s
    more_bytes = _memory_bytes(pids, "VmHWM") - idle_bytes
    size, _, error = curl.stdout.partition(" ")
    if curl.returncode or not int(size):
        return [f"failed: {error or f'curl exited with {curl.returncode}'}"]
    figures = [
        f"{int(size) / 1e6:,.0f}",
        f"{took_s:.2f}",
        f"{cpu_s:.2f}",
        f"{more_bytes / 1e6:,.0f}",
    ]
    return [*figures, *(f"{seconds * 1000:,.0f}" for seconds in _delays_s(command, server))]


def _delays_s(command: list[str], server: Server) -> tuple[float, float]:
    """Return the longest time of a get during a list, and the most CPU time used during one.

    Other programs on the machine lengthen the first, but hardly the second.
    """
    url, pids = server
    longest_s = most_cpu_s = 0.0
    with GrpcClient(url) as client:
        client.call(get := pb.RangeRequest(key=b"absent"))
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as curl:
            while curl.poll() is None:
                began_s, began_cpu_s = time.monotonic(), _cpu_s(pids)
                client.call(get)
                longest_s = max(longest_s, time.monotonic() - began_s)
                most_cpu_s = max(most_cpu_s, _cpu_s(pids) - began_cpu_s)
                time.sleep(PAUSE_S)
    return longest_s, most_cpu_s


def _cpu_s(pids: list[int]) -> float:
    """Return the processor time of processes, from their clocks: /proc has only 10 ms steps."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # as clock_getcpuclockid(3)


def _memory_bytes(pids: list[int], field: str) -> int:
    texts = [Path(f"/proc/{pid}/status").read_text("utf-8") for pid in pids]
    return sum(int(re.search(rf"{field}:\s*(\d+)", text)[1]) << 10 for text in texts)
