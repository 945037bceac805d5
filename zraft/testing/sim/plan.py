"""The settings, faults and workload that a seed selects before its run (swarm testing).

Each kind of fault is on or off for a whole seed, and those that are on have their own rates. A run
with all faults at once would hide what a run with two faults shows. Settings are drawn too: small
windows, batches and segments make rare paths common.

This module draws what every world has; `zraft.testing.sim.features` adds the rest.
"""

from collections.abc import Container
from dataclasses import dataclass

from zraft.core.model import Settings
from zraft.machine.kv.history import Bounds
from zraft.machine.levels import NEWEST
from zraft.node.server.ports import Limits
from zraft.testing.rng import RandomStream
from zraft.testing.sim.features import FEATURES, choose_features, named_features

FAULTS = (
    "kill",
    "power",
    "crash-at-step",
    "outage",
    "pause",
    "stall",
    "isolate",
    "partition",
    "one-way",
    "bridge",
    "cut-link",
    "bad-links",
    "clock-jump",
    "wrong-hint",
    "campaign",
    "step-down",
    "disk-error",
    "stop",
    "transfer",
)
"""The faults that every world draws from. A new one would change them all: make it a feature."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything that stays the same during one run. Probabilities are per message or per sync."""

    seed: int
    nodes: int
    settings: Settings
    limits: Limits
    stall_grace: bool
    pauses_io: bool  # a pause also stops the thread that reads the sockets
    codec: bool  # every frame passes through the production codec and header filter
    segment_bytes: int
    short_write_bytes: int | None
    prepares: bool
    inbox_frames: int  # taken in one iteration

    latency_us: int
    jitter_us: int
    drop: float
    duplicate: float
    reorder: float  # overtaken by up to twenty times the latency
    fifo: bool

    sync_us: int
    slow_sync: float
    slow_sync_us: int
    apply_us: int  # per clock read while applying

    drifts_ppm: tuple[int, ...]
    hint: float  # probability that a peer gets a peer-down hint after a crash
    late_hint: float

    faults: tuple[tuple[str, float], ...]  # kind and weight
    fault_gap_us: int  # mean
    aims_at_leader: float
    down_us: int  # mean time until a dead node is restarted
    fault_us: int  # mean length of a pause or a cut

    clients: int
    processes: int
    think_us: int  # mean
    timeout_ms: int
    scatter: float  # probability that an operation goes only to a random node
    keys: int
    padding_bytes: int  # the most padding in a value
    heals_all: bool

    sessions: float = 0.0  # share of clients that write in sessions and retry
    resolves: float = 0.0  # share of unknown outcomes that those clients resolve
    closes: float = 0.0  # probability that a client ends its session after an operation
    lease_reads: float = 0.0  # share of reads, if leases are on
    stale_reads: float = 0.0
    bounded: float = 0.0  # share of stale reads that have a staleness bound
    bound_ms: int = 1
    mixes_settings: bool = False  # each process has its own timeout and settings for leases

    spares: int = 0  # nodes that are not members at first
    change_gap_us: int = 0  # mean time between changes of membership; 0: none

    upgrade_us: int = 0  # nodes that start earlier run an older version
    old_level: int = NEWEST.number - 1  # the highest feature level of that version
    iteration_us: int = 50  # how long an iteration of a node takes, besides its disk
    step_us: int = 0  # the most that one step of a long entry takes

    hosts: tuple[int, ...] = ()  # the host of each member; none: all share one
    far_us: int = 0  # extra latency between hosts
    loss: float = 0.0  # probability that a packet between hosts is retransmitted

    watchers: int = 0  # store watchers; also enables transactions, leases and compactions
    lockers: int = 0  # processes that compete for a lock, in some worlds with watchers
    guarded: bool = False  # nodes keep watermarks, and disks may be rolled back
    machine: str = ""  # a user's `package.module:Class` to run instead of the store
    objects: str = ""  # classes to run beside it, as in the settings; `machine` names the store
    guarded_puts: bool = False  # the store's writers also write as Kubernetes does
    gateways: bool = False  # each node is the home of a client like that of its etcd gateway
    read_faults: float = 0.0  # share of the reads of entries that fail, or end the process
    restores: bool = False  # a member on an outdated disk goes on, unless it is stopped
    users: bool = False  # a client acts for users, whose rights change
    progress: bool = False  # the rules of `zraft.testing.sim.clients.progress` are checked
    dead_connections: bool = False  # connections stay open and carry nothing, until replaced
    is_slow: bool = False  # all disks or links are too slow for the settings' election timeouts

    edits: bool = False  # the nodes run `zraft.testing.sim.env.code`, which a user edits
    edits_database: bool = False  # that class is a `Database`
    has_worker: bool = False  # some queries of that database run in a worker
    query_us: int = 0  # the most that a query of that class takes
    long_entries: float = 0.0  # share of a class's commands that take inner iterations
    long_entry_us: int = 0  # the most that one of them takes
    mixes_builds: bool = False  # the members' builds differ, but compute the same
    features: tuple[str, ...] = ()  # the names of those that made this plan


def draw_plan(
    seed: int, *, nodes: int | None = None, world: str = "", among: Container[str] = FEATURES
) -> Plan:
    """Draw the plan of `seed`; `nodes` overrides the number of members.

    `world` names its features, as `zraft.testing.sim.features` describes. They are all `among`
    the given ones.

    Raises:
        ControlError: there is no such world.
    """
    draws = RandomStream(seed, "plan")
    count = draws.weighted(((3, 46.0), (5, 38.0), (1, 4.0), (2, 4.0), (4, 4.0), (7, 4.0)))
    if nodes is not None:
        count = nodes
    elif any(count not in feature.nodes for feature in named_features(world)):
        count = 3
    plan = _draw_common(seed, count, choose_features(seed, count, world, among), draws)
    for name in plan.features:
        plan = FEATURES[name].add(plan, RandomStream(seed, f"plan of {name}"))
    return plan


def _draw_common(seed: int, count: int, features: tuple[str, ...], draws: RandomStream) -> Plan:
    """Draw what every world has."""
    settings = _draw_settings(draws)
    clean_links = draws.chance(0.4)
    drifts = draws.chance(0.5)
    jitter = draws.pick((50, 200, 1000, 4000))
    limit_ms = settings.election_max_ms
    faults = _draw_faults(draws)
    hints_prove = draws.chance(0.5) and "wrong-hint" not in dict(faults)
    return Plan(
        seed=seed,
        features=features,
        nodes=count,
        settings=settings._replace(hint_ends_promise=hints_prove),
        limits=Limits(
            max_waiting_requests=draws.pick((10_000, 10_000, 200, 5)),
            max_parked_requests=draws.pick((1000, 10)),
            digest_interval=draws.pick((1024, 64, 16)),
            store_bounds=Bounds(draws.pick((16, 200, 1_000_000))),
        ),
        stall_grace=draws.chance(0.85),
        pauses_io=draws.chance(0.7),
        codec=draws.chance(0.35),
        segment_bytes=draws.pick((4096, 16384, 65536, 65536)),
        short_write_bytes=draws.pick((512, 1500)) if draws.chance(0.15) else None,
        prepares=draws.chance(0.5),
        inbox_frames=draws.pick((512, 512, 512, 4, 1)),
        latency_us=draws.pick((50, 150, 500, 2000)),
        jitter_us=jitter,
        drop=0.0 if clean_links else draws.pick((0.0, 0.005, 0.02, 0.1)),
        duplicate=0.0 if clean_links else draws.pick((0.0, 0.05, 0.3)),
        reorder=0.0 if clean_links else draws.pick((0.0, 0.01, 0.1)),
        fifo=draws.chance(0.6),
        sync_us=draws.pick((100, 300, 1000, 4000)),
        slow_sync=draws.pick((0.0, 0.0, 0.002, 0.01)),
        slow_sync_us=draws.pick((30_000, 150_000, 600_000)),
        apply_us=draws.pick((0, 0, 50, 300)),
        drifts_ppm=tuple(draws.between(-50_000, 50_000) if drifts else 0 for _ in range(count)),
        hint=draws.pick((0.0, 0.9, 1.0)),
        late_hint=draws.pick((0.0, 0.1, 0.5)),
        faults=faults,
        fault_gap_us=draws.between(150_000, 400_000),
        aims_at_leader=draws.pick((0.2, 0.5, 0.8)),
        down_us=draws.pick((20_000, 200_000, 800_000)),
        fault_us=draws.pick((limit_ms, 2 * limit_ms, 5 * limit_ms)) * 1000,
        clients=draws.between(2, 4),
        processes=draws.between(12, 18),
        think_us=draws.pick((35_000, 50_000)),
        timeout_ms=draws.pick((500, 1000, 3000)),
        scatter=draws.pick((0.0, 0.3, 0.8)),
        keys=draws.between(2, 6),
        padding_bytes=draws.pick((0, 0, 300, 3000)),
        heals_all=draws.chance(0.5),
        stale_reads=draws.pick((0.0, 0.1, 0.3)),
        bounded=draws.pick((0.3, 0.8)),
        bound_ms=draws.pick((20, 100, 500)),
        iteration_us=draws.pick((100, 300, 1000, 2000)),
    )


def _draw_settings(draws: RandomStream) -> Settings:
    low_ms, high_ms, beat_ms = draws.weighted(
        (
            ((150, 300, 50), 70.0),
            ((50, 100, 15), 10.0),
            ((100, 400, 20), 10.0),
            ((150, 165, 50), 10.0),
        )
    )
    safe = draws.chance(0.8)
    return Settings(
        election_min_ms=low_ms,
        election_max_ms=high_ms,
        heartbeat_ms=beat_ms,
        pre_vote=safe or draws.chance(0.5),
        check_quorum=safe or draws.chance(0.5),
        disconnect_hint=draws.chance(0.8),
        max_inflight_messages=draws.pick((64, 64, 4, 1)),
        max_inflight_bytes=draws.pick((1 << 20, 400)),
        max_batch_bytes=draws.pick((256 << 10, 256 << 10, 300, 1)),
        apply_batch_entries=draws.pick((1000, 1000, 7)),
    )


def _draw_faults(draws: RandomStream) -> tuple[tuple[str, float], ...]:
    chosen = [(kind, 0.2 + draws.random()) for kind in FAULTS if draws.chance(0.5)]
    while len(chosen) < 3:
        chosen = [(kind, 0.2 + draws.random()) for kind in FAULTS if draws.chance(0.5)]
    return tuple(chosen)
