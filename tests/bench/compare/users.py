"""The part `users`: a user with rights on ranges, and root, at the gateway of one cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial

from tests.bench.compare import h2load
from tests.bench.compare.contenders import Measure, Sample, versions
from tests.bench.compare.rounds import Plan, Result, alternate, reads, writes
from tests.bench.compare.servers import Servers, start_zraft
from tests.bench.place import Place
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.users import add_tenant, enable, grant, log_in, prefix_of
from zraft.bench.generator import Load

USERS = RANGES = 1_000  # of the cluster, and of the measured user: ten times those of a large one


def users(plan: Plan) -> Result:
    """Puts and gets, with a token."""
    if not versions("h2load"):
        return Result(notes=[f"{h2load.MISSING}."])
    count, ranges, loads = plan.scaled(USERS), plan.scaled(RANGES), writes(1, 64) | reads(1, 64)
    with start_zraft(plan.place) as servers, GrpcClient(servers.leader()) as client:
        for number in range(count):
            add_tenant(client, f"tenant-{number}", options={"no_password": True})
        add_tenant(client, "limited")
        for number in range(ranges):
            grant(client, "limited", "READWRITE", **prefix_of(f"tenant-{number}"))
        grant(client, "limited", "READWRITE", key=Load().key(0))
        enable(client)
        entrants = [
            (name, partial(_contender, servers._replace(token=log_in(client, name))), loads)
            for name in ("root", "limited")
        ]
        result = alternate(plan, entrants)
    result.notes.append(f"{count:,} other users; the limited one has {ranges:,} other ranges.")
    return result


@contextlib.contextmanager
def _contender(servers: Servers, place: Place) -> Iterator[Measure]:
    def measure(load: Load) -> Sample:
        servers.settle()
        return h2load.measure(place, servers, load)

    yield measure
