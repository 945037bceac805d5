"""One order of operations explains every answer, whatever happens between the hosts.

The quick form does each kind of harm once. At length, each kind has ten minutes of its own, and so
has an outage of the name server, whose quick form is in `test_names.py`.
"""

import contextlib
import itertools
import random
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator

import msgspec
import pytest

from tests.hosts.clusters import AT_LENGTH, PATIENT, HostCluster, give_access
from tests.hosts.network import Host, hosts
from zraft import clock
from zraft.testing.checker.history import Operation, read_history
from zraft.testing.checker.linearizability import check_history
from zraft.testing.live.loads.load import LoadSpec

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

LASTS_MS = 600_000 if AT_LENGTH else 0
HARM_MS = (300, 2_000)
OUTAGE_MS = (2_000, 20_000)
KEYS = 12
CLIENTS = 6
ENOUGH_PER_S = 5
STOPS_S = 30
JUDGE_MS = 300_000

Harm = Callable[[HostCluster, random.Random], None]


def kill(cluster: HostCluster, rng: random.Random) -> None:
    """Kill a node; its supervisor starts it again."""
    cluster.kill(rng.choice(["n1", "n2", "n3"]))


def power_off(cluster: HostCluster, rng: random.Random) -> None:
    """Take the power away, and give it back."""
    host = rng.choice(cluster.hosts)
    host.power_off()
    clock.pause(rng.uniform(*HARM_MS))
    host.power_on()
    host.zraft("cluster up")


def cut_one_way(cluster: HostCluster, rng: random.Random) -> None:
    """Swallow what one host sends to another."""
    source, target = rng.sample(cluster.hosts, 2)
    source.way_to(target, gate="drop")
    clock.pause(rng.uniform(*HARM_MS))
    source.way_to(target)


def delay(cluster: HostCluster, rng: random.Random) -> None:
    """Make a host slow to hear, by up to a tenth of a second."""
    slow = rng.choice(cluster.hosts)
    others = [host for host in cluster.hosts if host is not slow]
    for other in others:
        other.way_to(slow, delay_ms=rng.uniform(0, 100), jitter_ms=20, loss=0.01)
    clock.pause(rng.uniform(*HARM_MS))
    for other in others:
        other.way_to(slow)


def move(cluster: HostCluster, rng: random.Random) -> None:
    """Give a host another address."""
    host = rng.choice(cluster.hosts)
    taken = {other.address for other in cluster.hosts}
    free = {f"10.77.0.{number}" for number in range(10, 50)} - taken
    host.move(rng.choice(sorted(free)))
    host.zraft("cluster down --here")
    host.zraft(f"cluster up --host {host.address}")


def silence_names(cluster: HostCluster, rng: random.Random) -> None:
    """Let no name be looked up for a while, and kill a node, which must find the others anyway."""
    for host in cluster.hosts:
        host.know({})
    kill(cluster, rng)
    clock.pause(rng.uniform(*OUTAGE_MS))
    cluster.tell_names()


HARMS: list[Harm] = [kill, power_off, cut_one_way, delay, move]
RUNS = {one.__name__: [one] for one in (*HARMS, silence_names)} if AT_LENGTH else {"all": HARMS}


@pytest.mark.parametrize("harms", RUNS.values(), ids=list(RUNS))
def test_every_answer_has_an_explanation(harms: list[Harm]) -> None:
    """Clients on a machine of their own ask all nodes while the hosts are harmed."""
    rng = random.Random(5)
    with hosts(4, PATIENT) as made:
        *members, laptop = made
        cluster = HostCluster(members, by_name=silence_names in harms)
        laptop.know({host.full_name: host.address for host in members})
        give_access(cluster, laptop)
        begun_ms = clock.now_ms()
        with loaded(laptop) as history:
            for harm in itertools.cycle(harms):
                harm(cluster, rng)
                cluster.whole(busy=True)
                clock.pause(500)  # traffic that meets what the harm left behind
                if clock.now_ms() >= begun_ms + LASTS_MS and (AT_LENGTH or harm is harms[-1]):
                    break
        took_s = (clock.now_ms() - begun_ms) / 1000
        succeeded = sum(operation.status == "ok" for operation in history)
        sys.stdout.write(f"{succeeded} operations in {took_s:.0f} s\n")
        assert check_history(history, timeout_ms=JUDGE_MS).verdict == "linearizable"
        assert succeeded >= ENOUGH_PER_S * took_s


@contextlib.contextmanager
def loaded(machine: Host) -> Iterator[list[Operation]]:
    """Run clients on a machine; their history is there when the block ends."""
    history: list[Operation] = []
    path = machine.directory / "history.jsonl"
    spec = LoadSpec(
        cluster="default",
        nodes=["n1", "n2", "n3"],
        clients=list(range(CLIENTS)),
        keys=KEYS,
        seed=5,
        interval_ms=5,
        timeout_ms=800,
        path=str(path),
    )
    words = [
        sys.executable,
        "-m",
        "zraft.testing.live.loads.load",
        msgspec.json.encode(spec).decode(),
    ]
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL}
    with machine.running(shlex.join(words), **options) as process:
        yield history
        assert process.stdin is not None
        process.stdin.close()
        assert process.wait(STOPS_S) == 0
    history += read_history(path)
