"""A guard of speed that no busy machine can fail: it counts system calls, and takes no times.

Heartbeats are a minute apart here, so the count does not grow with the time that the writes take.
The limits hold for the worst case, a machine so slow that every turn is a full one and the leader
is never thrifty. A faster machine saves calls.
"""

import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.bare_nodes import BareNodes, bare_nodes
from tests.cluster.harness import wait_until
from zraft import Client
from zraft.protocol.node import Campaign

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("strace")]

WRITES = 50
LEADER_CALLS = 66  # per write, in the thread of the loop
FOLLOWER_CALLS = 35

AT_ONCE = 2_000
TOGETHER = {
    "blocking": """
with zraft.Client(endpoints=endpoint, timeout=60) as client:
    for _ in rounds():
        for _ in range(count):
            client.submit(body, Consistency.WRITE)
        while client.outstanding:
            assert all(finished.outcome.code == Code.OK for finished in client.wait())
""",
    "asyncio": """
async def main():
    async with zraft.AsyncClient(endpoints=endpoint, timeout=60) as client:
        for _ in rounds():
            await asyncio.gather(*(client.call(body, Consistency.WRITE) for _ in range(count)))
asyncio.run(main())
""",
}
PRELUDE = """
import asyncio, sys, zraft
from zraft.protocol.client import Code, Consistency
from zraft.machine.kv.commands import encode_put
endpoint, count, body = sys.argv[1], int(sys.argv[2]), encode_put(b"key", b"value")
def rounds():
    for _ in sys.stdin:
        yield
        print("done", flush=True)
"""


@contextmanager
def counted(pid: int, directory: Path) -> Iterator[Counter[str]]:
    """Count the system calls of a process's main thread by name; the counts come at the end."""
    calls, path = Counter[str](), directory / str(pid)
    # A clock is read without a system call, except on machines with an unusual clock source.
    command = ["strace", "-e", "trace=!clock_gettime", "-o", str(path), "-p", str(pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
        try:
            assert strace.stderr is not None
            assert "attached" in strace.stderr.readline()
            yield calls
        finally:
            strace.send_signal(signal.SIGINT)
            strace.communicate()
    calls.update(line.partition("(")[0] for line in path.read_text().splitlines())


def connected(nodes: BareNodes) -> bool | None:
    """Return True once no message would be lost: nothing is sent again within a minute."""
    return all(peer.connected for name in nodes.names for peer in nodes.status(name).peers) or None


def test_a_write_costs_a_bounded_number_of_system_calls(tmp_path: Path) -> None:
    """One write at a time, on three nodes: each takes one sync, and asks no idle socket."""
    timing = {"heartbeat_ms": 60_000, "election_min_ms": 300_000, "election_max_ms": 600_000}
    with bare_nodes(3, {"timing": {**timing}}) as nodes:
        nodes.start_all()
        wait_until("all lanes are connected", lambda: connected(nodes), timeout_ms=60_000)
        nodes.ask("n1", Campaign())
        assert nodes.leader() == "n1"
        with Client(endpoints=f"ipc://{nodes.sockets}/n1.client", timeout=60) as client:
            for _ in range(2 * WRITES):  # meanwhile the nodes fill their logs with zeros
                client.kv.put("key", "value")
            with (
                counted(nodes.runs["n1"].pid, tmp_path) as leader,
                counted(nodes.runs["n2"].pid, tmp_path) as follower,
            ):
                for _ in range(WRITES):
                    client.kv.put("key", "value")
    assert WRITES <= leader["fdatasync"] < 1.5 * WRITES
    assert leader.total() <= LEADER_CALLS * WRITES, leader
    assert follower.total() <= FOLLOWER_CALLS * WRITES, follower


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("shell", TOGETHER)
def test_a_client_makes_no_system_call_per_request(
    one: BareNodes, shell: str, tmp_path: Path
) -> None:
    """It pays for frames, which requests share."""
    endpoint = f"ipc://{one.sockets}/n1.client"
    command = [sys.executable, "-c", PRELUDE + TOGETHER[shell], endpoint, str(AT_ONCE)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as client:

        def write_all() -> None:
            assert client.stdin is not None
            assert client.stdout is not None
            client.stdin.write(b"go\n")
            assert client.stdout.readline() == b"done\n"

        write_all()  # connects
        with counted(client.pid, tmp_path) as calls:
            write_all()
    assert 0 < calls.total() < AT_ONCE, calls
