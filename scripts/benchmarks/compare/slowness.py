"""The slowest disks and the longest round trips at which zraft and etcd still take writes.

Each trial starts three healthy nodes with default settings, turns the delay on, and pauses the
leader for a moment, so that an election has to succeed under the delay. The four series mostly
sleep, so they run side by side. Each ends at its first failure.
"""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import cycle, product, takewhile
from multiprocessing import get_context
from pathlib import Path

from scripts.benchmarks.command import tell
from scripts.benchmarks.compare.contenders import NODES
from scripts.benchmarks.compare.delays import Relay, slow_syncs
from scripts.benchmarks.compare.rounds import Plan, Result
from scripts.benchmarks.compare.servers import Servers, start_etcd
from scripts.benchmarks.place import Place, open_cluster, open_place
from tests.support.etcd_server import Etcd, Refused
from tests.support.ports import own_address, reserved_ports
from zraft import clock
from zraft.topology.addresses import PORTS_PER_CLUSTER
from zraft.transport.deadlines import Deadline

SYNC, ROUND_TRIP = "highest sync time, ms", "highest round trip, ms"
DELAYS_MS = {
    SYNC: (500, 1000, 1500, 2000, 3000, 4000),
    ROUND_TRIP: (200, 400, 800, 1200, 1600, 2400),
}
LOOPBACK = "127.0.0.1"
PAUSE_MS = 3000  # longer than the election timeouts of both
WRITES = 5  # in a row and in one term
TRIAL_MS = 60_000
RETRY_MS = 200


def slowness(plan: Plan) -> Result:
    """The highest delay of each kind at which each contender elects a leader and keeps it."""
    result, series = Result(), [*product(DELAYS_MS, STARTS)]
    for _ in range(plan.rounds):
        with ProcessPoolExecutor(len(series), get_context("spawn")) as pool:
            highest = [
                pool.submit(
                    _highest_ms, plan.place.data, kind, name, plan.scaled(len(DELAYS_MS[kind]))
                )
                for kind, name in series
            ]
            for (kind, name), found in zip(series, highest, strict=True):
                result.add(kind, name, found.result())
    for kind, delays_ms in DELAYS_MS.items():
        result.notes.append(f"Tried for the {kind}: {', '.join(map(str, delays_ms))}.")
    return result


def _highest_ms(directory: Path, kind: str, name: str, steps: int) -> int:
    def serves(delay_ms: int) -> bool:
        began_ms = clock.now_ms()
        with open_place(str(directory)) as place:
            has_served = _serves(place, kind, name, delay_ms)
        outcome = "serves" if has_served else "does not serve"
        tell(f"{kind}: {name} {outcome} at {delay_ms} ({(clock.now_ms() - began_ms) // 1000} s)")
        return has_served

    return max(takewhile(serves, DELAYS_MS[kind][:steps]), default=0)


def _serves(place: Place, kind: str, name: str, delay_ms: int) -> bool:
    with contextlib.ExitStack() as stack:
        relay = stack.enter_context(contextlib.closing(Relay()))
        servers = stack.enter_context(STARTS[name](place, relay))
        leader = servers.nodes[servers.urls.index(servers.leader())]
        if kind == SYNC:
            stack.enter_context(slow_syncs(servers.nodes, delay_ms))
        else:
            relay.round_trip_ms = delay_ms
        os.kill(leader, signal.SIGSTOP)
        try:
            clock.pause(PAUSE_MS)
        finally:
            os.kill(leader, signal.SIGCONT)
        return _takes_writes(servers)


def _takes_writes(servers: Servers) -> bool:
    """Return whether `WRITES` puts in a row succeed in time. After a failure, try the next node."""
    deadline, urls = Deadline(TRIAL_MS), cycle(servers.urls)
    url, terms = next(urls), []
    while not deadline.over:
        try:
            with contextlib.closing(Etcd(int(url.rpartition(":")[2]))) as member:
                terms.append(member.call("kv/put", {"key": "aw=="})["header"]["raft_term"])
        except OSError, Refused:
            url, terms = next(urls), []
            clock.pause(RETRY_MS)
        if len(terms) >= WRITES and terms[-WRITES] == terms[-1]:
            return True
    return False


@contextlib.contextmanager
def _start_zraft(place: Place, relay: Relay) -> Iterator[Servers]:
    inner = own_address(2)
    with reserved_ports() as first, reserved_ports() as gateway_port:
        for port in range(first, first + PORTS_PER_CLUSTER):
            relay.add(LOOPBACK, inner, port)
        address = {"host": LOOPBACK, "port": first, "listen": inner}
        etcd = {"listen": f"{LOOPBACK}:{gateway_port}"}  # so that clients do not pass the relay
        with open_cluster(place, NODES, http="off", etcd=etcd, **address) as cluster:
            cluster.wait_for(["etcd"])
            rows = cluster.table().values()
            yield Servers([row.etcd.url for row in rows], [row.pid for row in rows])


def _start_etcd(place: Place, relay: Relay) -> contextlib.AbstractContextManager[Servers]:
    def through_relay(address: str) -> str:
        host, _, port = address.rpartition(":")
        return relay.add(own_address(1), host, int(port))

    return start_etcd(place, advertised=through_relay)


STARTS: dict[str, Callable[[Place, Relay], contextlib.AbstractContextManager[Servers]]] = {
    "zraft": _start_zraft,
    "etcd": _start_etcd,
}
