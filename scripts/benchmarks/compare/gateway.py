"""The parts `gateway` and `memory`: zraft behind its gateways and etcd, under the same loads."""

import contextlib
import random
from collections.abc import Iterator
from functools import cache, partial

import psutil

from scripts.benchmarks.compare import h2load
from scripts.benchmarks.compare.channel import Channel
from scripts.benchmarks.compare.contenders import (
    WARM_UP,
    Measure,
    Sample,
    check_out,
    version_at,
    versions,
)
from scripts.benchmarks.compare.objects import KINDS, OUTSTANDING, Objects
from scripts.benchmarks.compare.rounds import Plan, Result, Task, alternate, in_turns, reads, writes
from scripts.benchmarks.compare.servers import STARTS, Servers, Start, revision, start_zraft
from scripts.benchmarks.place import Place, open_place
from tests.conformance import programs
from tests.conformance.processes import eventually
from zraft.etcd.rpc.messages import pb
from zraft.testing.bench.generator import Load

OBJECTS = 10_000
MEMORY_KEYS = 1_000_000
FILL_VALUE_BYTES = 1024
FILL_OUTSTANDING = 500


@contextlib.contextmanager
def contender(start: Start, place: Place, *, count: int = OBJECTS) -> Iterator[Measure]:
    """Start a cluster. h2load sends each `Load`; the first `Task` creates `count` objects."""
    with start(place) as servers:
        objects = cache(partial(Objects, servers, count))

        def measure(load: Load | Task) -> Sample:
            servers.settle()
            if isinstance(load, Task):
                return load.run(objects(), load.duration_ms)
            return h2load.measure(place, servers, load)

        _fill(servers, WARM_UP)
        yield measure


def gateway(plan: Plan) -> Result:
    """Puts and gets, and the requests of Kubernetes."""
    if not (installed := versions("etcd", "h2load")):
        return Result(notes=[f"{h2load.MISSING}."])
    count, guarded = plan.scaled(OBJECTS), f"guarded puts × {OUTSTANDING}, 3 KB"
    loads = {
        **writes(1, 64),
        **reads(1, 64),
        guarded: Task(Objects.update),
        f"{guarded}, {KINDS} watchers": Task(Objects.update_watched),
        f"paged lists of {count:,} keys": Task(Objects.list),
    }
    release = partial(start_zraft, source=check_out(plan.release, plan.place))
    starts = {"release": release, **STARTS}  # so that zraft runs next to each of the others
    entrants = [(name, partial(contender, one, count=count), loads) for name, one in starts.items()]
    result = alternate(plan, entrants)
    result.release = version_at(plan.release)
    with start_zraft(plan.place) as servers:
        sizes = [psutil.Process(pid).memory_info().rss for pid in servers.gateways]
    result.idle_mb = [round(size / 1e6, 1) for size in sizes]
    result.notes.append(f"{installed}.")
    return result


def memory(plan: Plan) -> Result:
    """The memory of the largest node, once all have applied a put for each of many keys."""
    programs.etcd()
    keys, result = plan.scaled(MEMORY_KEYS), Result(notes=[f"{versions('etcd')}."])
    for _, (name, start) in in_turns(plan, [*STARTS.items()]):
        with open_place(str(plan.place.data)) as place, start(place, is_patient=True) as servers:
            _fill(servers, keys)
            nodes = [psutil.Process(pid).memory_info() for pid in servers.nodes]
            gateways = [psutil.Process(pid).memory_info().rss for pid in servers.gateways]
        resident, anonymous = max(n.rss for n in nodes), max(n.rss - n.shared for n in nodes)
        result.add(f"a node with {keys:,} keys of 1 KB, MB", name, resident / 1e6)
        result.add("with its gateway, MB", name, (resident + max(gateways, default=0)) / 1e6)
        result.add("the node without mapped files, MB", name, anonymous / 1e6)
    return result


def _fill(servers: Servers, keys: int) -> None:
    """Use single puts: etcd keeps a number of entries in memory, however large they are."""
    value, url = random.Random(1).randbytes(FILL_VALUE_BYTES), servers.leader()
    calls = (
        (pb.PutRequest(key=key, value=value).SerializeToString(), pb.PutResponse.FromString)
        for key in map(Load(keys=keys).key, range(keys))
    )
    last = revision(url) + keys
    with contextlib.closing(Channel(url)) as channel:
        channel.call_all("KV/Put", calls, FILL_OUTSTANDING)
    eventually("all nodes have all keys", lambda: min(map(revision, servers.urls)) >= last)
