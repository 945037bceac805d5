"""`zraft.start`: a cluster that a program starts, and that is gone when the program is."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import zraft
from examples.bank import Bank
from tests.cluster.harness import check_nothing_left, wait_until
from tests.cluster.supervised import Home, home
from zraft.cluster.connect.supervisors.record import find_supervisor

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DEPOSIT = b'{"type":"deposit","account":"ada","amount":%d}'
PROGRAM = """
import os, threading
import zraft

class Count(zraft.StateMachine):
    number = 0
    def apply(self, ctx, command): self.number += 1; return b"%d" % self.number
    def query(self, ctx, request): return b"%d" % self.number
    def snapshot(self): return [b"%d" % self.number]
    def restore(self, chunks): self.number = int(b"".join(chunks))

def main():
    cluster = zraft.start(Count, nodes=1)
    thread = threading.Thread(target=cluster.up)
    thread.start()
    thread.join()
    print(cluster.client().command(b"").decode(), flush=True)
    input()
"""
GUARDED = PROGRAM + "if __name__ == '__main__': main()\n"


def run(place: Home, file: Path, text: str) -> subprocess.Popen[str]:
    """Run a program of a user's."""
    file.write_text(text)
    return subprocess.Popen(
        [sys.executable, str(file)],
        env=place.environ,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def begun(place: Home) -> None:
    """Wait until there is something of a cluster."""
    wait_until("it begins", lambda: any(place.state.iterdir()) or None, timeout_ms=20_000)


def gone(place: Home) -> None:
    """Wait until no process and no file of any cluster is left."""
    wait_until("it is gone", lambda: not any(place.state.iterdir()) or None, timeout_ms=20_000)
    check_nothing_left(place.state, place.run)


@pytest.mark.thorough
def test_a_program_breaks_its_cluster_and_stops_it() -> None:
    """Nodes by role, as on the command line; afterwards there is no process and no file."""
    with home() as place, zraft.start(Bank, environ=place.environ) as cluster:
        assert cluster.nodes == ["n1", "n2", "n3"]
        with cluster.client() as client:
            assert client.command(DEPOSIT % 5) == b'{"ada":5}'
            (killed,) = cluster.kill("leader")
            assert client.once().command(DEPOSIT % 2) == b'{"ada":7}'
            assert cluster.restart("down") == [killed]
            leader = cluster.leader()
            assert [leader] in cluster.partition("leader")
            cluster.wait(f"leader!={leader}")
            cluster.heal()
            cluster.wait("converged", "up=3")
            assert client.query(b"ada") == b"7"
        won = [event["node"] for event in cluster.events("election.won") if not event["pre_vote"]]
        assert len(set(won)) > 1
        cluster.stop()
        gone(place)


@pytest.mark.thorough
@pytest.mark.portable
def test_it_ends_with_its_program_whatever_ends_that() -> None:
    """kill -9, SIGTERM, an end without `stop`; the thread that started it may end before."""
    with home() as place:
        for end in (signal.SIGKILL, signal.SIGTERM, None):
            with run(place, place.base / "count.py", GUARDED) as program:
                assert program.stdout is not None
                assert program.stdin is not None
                assert program.stdout.readline() == "1\n"
                if end is None:
                    program.stdin.close()
                else:
                    program.send_signal(end)
                program.wait(20)
            gone(place)


@pytest.mark.thorough
def test_a_program_that_every_node_would_start_again_is_refused() -> None:
    """It says what to write; and no node has started a cluster of its own."""
    with home() as place:
        with run(place, place.base / "count.py", PROGRAM + "main()\n") as program:
            _, said = program.communicate(timeout=60)
        assert program.returncode == 1
        assert "count starts a cluster when it is imported" in said
        assert 'put zraft.start below if __name__ == "__main__":' in said
        gone(place)


@pytest.mark.thorough
def test_a_directory_keeps_the_data_for_the_next_start() -> None:
    """Also when the supervisor was killed in between: the next one is ours, too."""
    with home() as place:
        data = place.base / "data"
        with zraft.start(Bank, nodes=1, directory=data, environ=place.environ) as cluster:
            with cluster.client() as client:
                client.command(DEPOSIT % 5)
            other = zraft.start(Bank, nodes=1, directory=data, environ=place.environ)
            with pytest.raises(zraft.ZraftError, match="runs already"):
                other.up()
            holder = find_supervisor(data)
            assert holder is not None
            os.kill(holder.pid, signal.SIGKILL)
            cluster.restart("n1")
        with pytest.raises(zraft.ZraftError, match=r"replicates examples\.bank:Bank"):
            zraft.start(directory=data, environ=place.environ)
        again = zraft.start(Bank, nodes=1, directory=data, environ=place.environ)
        with again, again.client() as client:
            assert again.name == cluster.name
            assert client.query(b"ada") == b"5"


@pytest.mark.thorough
def test_asyncio_waits_without_blocking_and_a_cancelled_start_leaves_nothing() -> None:
    """The loop turns while the cluster starts."""

    async def use(place: Home) -> None:
        turns = 0

        async def turn() -> None:
            nonlocal turns
            while True:
                await asyncio.sleep(0.01)
                turns += 1

        turning = asyncio.create_task(turn())
        async with zraft.start(nodes=1, environ=place.environ) as cluster:
            assert turns > 2
            async with cluster.async_client() as client:
                await client.kv.put("x", "1")
                assert await client.kv.get("x") == b"1"
        turning.cancel()

        async def start() -> None:
            async with zraft.start(nodes=1, environ=place.environ):
                raise AssertionError("it was cancelled before")

        starting = asyncio.create_task(start())
        await asyncio.to_thread(begun, place)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
        gone(place)

    with home() as place:
        asyncio.run(use(place))
