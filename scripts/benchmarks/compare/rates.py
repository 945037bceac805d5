"""The parts that measure rates with zraft's own client."""

import contextlib
from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from scripts.benchmarks.command import tell
from scripts.benchmarks.compare import gateway, h2load, syncobj
from scripts.benchmarks.compare.contenders import (
    NODES,
    ROOT,
    Contender,
    bare_loop,
    check_out,
    version_at,
    versions,
    zraft,
)
from scripts.benchmarks.compare.rounds import Entrant, Plan, Result, alternate, reads, writes
from scripts.benchmarks.compare.servers import start_etcd
from scripts.benchmarks.place import open_place
from tests.cluster.harness import STEADY
from zraft.testing.bench.generator import Load

NODE_COUNTS = (1, 3, 5, 7, 9)
STEADY_AGE = 250_000  # writes, after which the history is full and a snapshot was taken
CONTROL = "control"
LARGE_WRITES = "writes × 64, 64 KiB"


def _lasting(plan: Plan, stack: contextlib.ExitStack, contender: Contender) -> Contender:
    """Start a contender now, and keep its cluster for all rounds."""
    place = stack.enter_context(open_place(str(plan.place.data)))
    measure = stack.enter_context(contender(place))
    return lambda _place: contextlib.nullcontext(measure)


def before(plan: Plan) -> Result:
    """This checkout against an earlier commit, and that against itself."""
    earlier = partial(zraft, source=check_out(plan.before, plan.place))
    contenders: dict[str, Contender] = {"zraft": zraft, "before": earlier, CONTROL: earlier}
    loads = writes(1, 64, 1000) | reads(1)
    result = alternate(plan, [(name, one, loads) for name, one in contenders.items()])
    result.notes.append(f"`before` and `control` are commit {plan.before}.")
    return result


def cost(plan: Plan) -> Result:
    """Processor time per put against a release, on clusters whose history is full."""
    release = check_out(plan.release, plan.place)
    sources = {"zraft": ROOT, "before": check_out(plan.before, plan.place)}
    sources |= {"release": release, CONTROL: release}
    with contextlib.ExitStack() as stack:
        entrants: list[Entrant] = []
        for name, source in sources.items():
            tell(f"{name}: {STEADY_AGE:,} writes first")
            aged = _lasting(plan, stack, partial(zraft, source=source, age=STEADY_AGE))
            entrants.append((name, aged, writes(1, 64, 1000)))
        result = alternate(plan, entrants)
    result.notes.append(
        f"`release` and `control` are commit {plan.release}; `before` is {plan.before}."
    )
    return result


def _with_peers(
    plan: Plan, entrants: list[Entrant], of_etcd: Mapping[str, Load], of_syncobj: Mapping[str, Load]
) -> Result:
    """Run the entrants beside those of etcd and PySyncObj that are installed."""
    missing = []
    if versions("etcd", "h2load"):
        entrants.append(("etcd", partial(gateway.contender, start_etcd), of_etcd))
    else:
        missing.append("etcd or h2load")
    if syncobj.version():
        for name, period_ms in syncobj.SETTINGS.items():
            contender = partial(syncobj.contender, period_ms=period_ms)
            entrants.append((f"PySyncObj, {name}", contender, of_syncobj))
    else:
        missing.append("PySyncObj")
    notes = [
        f"{versions('etcd', 'h2load') or h2load.MISSING}.",
        f"{syncobj.version() or f'PySyncObj is missing: `{syncobj.INSTALL}`'}.",
    ]
    tell("\n".join(notes))
    return replace(alternate(plan, entrants), notes=notes, missing=missing)


def peers(plan: Plan) -> Result:
    """zraft, a release, etcd, PySyncObj and the bare loop."""
    small = writes(1, 64, 1000)
    loads = small | reads(1, 128) | {LARGE_WRITES: Load(size_bytes=65_536)}
    entrants: list[Entrant] = [
        ("zraft", zraft, loads),
        ("release", partial(zraft, source=check_out(plan.release, plan.place)), loads),
        ("bare loop", bare_loop, writes(64, 1000)),
    ]
    return replace(_with_peers(plan, entrants, loads, small), release=version_at(plan.release))


def bare(plan: Plan, *, nodes: int = NODES, loads: Mapping[str, Load] | None = None) -> Result:
    """zraft and the bare loop alone. Long election timeouts let it run on a busy machine too."""
    loads = loads or writes(1, 64, 1000)
    theirs, ours = partial(bare_loop, nodes=nodes), partial(zraft, nodes=nodes, settings=STEADY)
    return alternate(plan, [("bare loop", theirs, loads), ("zraft", ours, loads)])


def tcp(plan: Plan) -> Result:
    """Unix sockets, and tcp on loopback, which is encrypted."""
    loads = writes(1, 64, 1000) | reads(1, 128)
    return alternate(
        plan, [(name, partial(zraft, transport=name), loads) for name in ("ipc", "tcp")]
    )


def nodes(plan: Plan) -> Result:
    """Clusters of 1 to 9 voters."""
    return alternate(
        plan, [(str(count), partial(zraft, nodes=count), writes(64)) for count in NODE_COUNTS]
    )
