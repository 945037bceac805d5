"""The settings, faults and workload that a seed selects before its run (swarm testing).

Each kind of fault is on or off for a whole seed, and those that are on have their own rates. A run
with all faults at once would hide what a run with two faults shows. Settings are drawn too: small
windows, batches and segments make rare paths common.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from zraft.core.model import Settings
from zraft.machine.kv.history import Bounds
from zraft.machine.levels import NEWEST, WITH_KEYS
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.setup import STEADY_MS
from zraft.testing.rng import RandomStream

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

HOST_FAULTS = ("host-power", "cut-wire", "firewall")
HOSTS_SHARE = 0.4
"""The share of worlds that spread their nodes over several hosts."""

GUARDED_SHARE = 0.3
"""The share of worlds whose disks are rolled back. The others run without watermarks."""

WINDOW_DIGITS = (3, 6, 8)
"""Seeds that end in one of these have a window, so any ten in a row include three such worlds."""

GUARDED_PUTS_FROM = 100
"""Odd seeds from here on have guarded puts. Tests rely on what the lower ones find and reach."""

GATEWAYS_FROM = 100
"""From here on, for the same reason, the multiples of three have gateways."""

LIMITS_FROM = 210
"""From here on, for the same reason, worlds with a window have small backlogs and failing reads."""

RESTORING_SEEDS = range(1_000_000, 2_000_000)
"""In the worlds of these seeds, members on restored disks take part and go on."""

PROGRESS_SEEDS = range(2_000_000, 3_000_000)
"""The worlds of these seeds check the progress of clients. In the odd ones, commits are slow."""

USERS_FROM = 240
"""From here on, even seeds have users. Tests rely on what the lower ones find and reach."""

RIGHTS_SEEDS = range(3_000_000, 4_000_000)
"""The worlds of these seeds have only the load of users, and always snapshots and restarts."""

FAULT_GROUPS = (
    (("backlog", "hand-back"), 0.4, 1.5),
    (("slow-client", "cut-client"), 0.3, 0.7),
    (("idle",), 0.2, 0.5),
    (("bulk-delete",), 0.2, 0.8),
)
"""Kinds of faults that are on or off together, their share of the worlds, and their mean weight."""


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
    inbox_frames: int  # taken in one turn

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
    turn_us: int = 50  # how long a turn of a node takes, besides its disk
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


def draw_plan(seed: int, *, nodes: int | None = None, progress: bool = True) -> Plan:
    """Draw the plan of `seed`; `nodes` overrides the number of members.

    Without `progress`, the `PROGRESS_SEEDS` give ordinary worlds, as a user's machine needs.
    """
    draws = RandomStream(seed, "plan")
    drawn_nodes = draws.weighted(((3, 46.0), (5, 38.0), (1, 4.0), (2, 4.0), (4, 4.0), (7, 4.0)))
    if seed in RESTORING_SEEDS:
        drawn_nodes = 5 if drawn_nodes > 4 and seed % 2 else 3
    elif progress and seed in PROGRESS_SEEDS:
        drawn_nodes = 5 if seed % 5 == 0 else 3
    elif seed in RIGHTS_SEEDS:
        drawn_nodes = 3
    count = drawn_nodes if nodes is None else nodes
    settings = _draw_settings(draws)
    clean_links = draws.chance(0.4)
    drifts = draws.chance(0.5)
    jitter = draws.pick((50, 200, 1000, 4000))
    limit_ms = settings.election_max_ms
    plan = Plan(
        seed=seed,
        nodes=count,
        settings=settings,
        limits=Limits(
            max_waiting_requests=draws.pick((10_000, 10_000, 200, 5)),
            max_parked_requests=draws.pick((1000, 10)),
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
        faults=_draw_faults(draws),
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
    )
    plan = _draw_sessions(_draw_members(_draw_reads(plan, draws), draws), draws)
    plan = _draw_snapshots(plan, draws)
    every = draws.pick((1024, 64, 16))
    plan = replace(plan, limits=plan.limits._replace(digest_interval=every))
    revisions = RandomStream(seed, "plan of the past").pick((16, 200, 1_000_000))
    plan = replace(plan, limits=plan.limits._replace(store_bounds=Bounds(revisions)))
    plan = _draw_thrift(plan, RandomStream(seed, "plan of thrift"))
    plan = _draw_wipes(plan, RandomStream(seed, "plan of wipes"))
    plan = _draw_endings(plan, RandomStream(seed, "plan of endings"))
    plan = replace(plan, watchers=RandomStream(seed, "plan of the store").pick((0, 0, 2, 3)))
    plan = replace(plan, guarded_puts=seed >= GUARDED_PUTS_FROM and seed % 2 == 1)
    plan = replace(plan, turn_us=RandomStream(seed, "plan of turns").pick((100, 300, 1000, 2000)))
    old_level = RandomStream(seed, "plan of versions").pick(range(WITH_KEYS, NEWEST.number))
    plan = replace(plan, old_level=old_level)
    upgrade_us = RandomStream(seed, "plan of upgrades").pick((0, 300_000, 1_000_000, 3_000_000))
    plan = _draw_hosts(replace(plan, upgrade_us=upgrade_us), RandomStream(seed, "plan of hosts"))
    # Locks need level 4, and their leases are too short for distant hosts.
    if plan.watchers and not plan.upgrade_us and not plan.hosts:
        plan = replace(plan, lockers=RandomStream(seed, "plan of locks").pick((3, 0, 3)))
    plan = _draw_delays(plan, RandomStream(seed, "plan of delays"))
    mixes = RandomStream(seed, "plan of mixed timeouts").chance(0.4)
    plan = replace(plan, mixes_settings=mixes and plan.settings.lease)
    plan = _draw_turn_stalls(plan, RandomStream(seed, "plan of turn stalls"))
    plan = _draw_window(plan, RandomStream(seed, "plan of the window"))
    plan = _draw_gateways(plan, RandomStream(seed, "plan of gateways"))
    plan = _draw_rollbacks(plan, RandomStream(seed, "plan for restored disks"))
    if seed in RESTORING_SEEDS and (nodes is None or nodes >= 3):
        return _with_restores(plan)
    if progress and seed in PROGRESS_SEEDS:
        return _draw_progress(plan, RandomStream(seed, "plan of progress"))
    if seed in RIGHTS_SEEDS:
        return _with_users_alone(plan)
    if seed >= USERS_FROM and seed % 2 == 0:  # half start upgraded, since users need their level
        plan = replace(plan, users=True, upgrade_us=plan.upgrade_us if seed % 4 else 0)
    return _draw_limits(plan, RandomStream(seed, "plan of limits"))


def _with_users_alone(plan: Plan) -> Plan:
    """Return a world that spends its time on users, snapshots and restarts."""
    snapshots = plan.limits.snapshots._replace(min_log_bytes=600, size_percent=1)
    faults = [fault for fault in plan.faults if fault[0] not in {"kill", "idle", "bulk-delete"}]
    kills = "kill", sum(weight for _, weight in faults)
    plan = replace(plan, limits=plan.limits._replace(snapshots=snapshots), faults=(*faults, kills))
    plan = replace(plan, clients=0, watchers=0, lockers=0, gateways=False)
    return replace(plan, users=True, upgrade_us=0, fault_gap_us=500_000, down_us=200_000)


def _with_restores(plan: Plan) -> Plan:
    """Return a world with fixed members and fewer faults, whose only load is that of `Restores`."""
    of_clients = {"slow-client", "cut-client", "idle", "bulk-delete"}
    left_out = {*of_clients, "wipe", "sleep", "roll-back", "shorten"}
    faults = [fault for fault in plan.faults if fault[0] not in left_out]
    return replace(
        plan,
        restores=True,
        guarded=True,
        codec=True,  # the header filter compares boot counts
        faults=(*faults, ("roll-back", 0.3), ("shorten", 0.3)),
        fault_gap_us=5_000 * plan.settings.election_max_ms,
        spares=0,
        change_gap_us=0,
        hosts=plan.hosts[: plan.nodes],
        upgrade_us=0,
        clients=0,
        watchers=0,
        lockers=0,
        gateways=False,
    )


def _draw_progress(plan: Plan, draws: RandomStream) -> Plan:
    """Draw a world with little load, whose faults and commits outlast a client's timers.

    A slow commit is a round trip of 1 to 3 s. Windows and limits are the defaults, so that a healed
    cluster needs no longer than that.
    """
    commit_ms = draws.between(1000, 3000) if plan.seed % 2 else 1
    election_ms = max(1500, 3 * commit_ms)
    kinds = {*FAULTS, "slow-client", "cut-client"}
    return replace(
        plan,
        progress=True,
        settings=Settings(
            election_min_ms=election_ms,
            election_max_ms=2 * election_ms,
            heartbeat_ms=election_ms // 3,
        ),
        limits=Limits(park_ms=4 * election_ms),
        latency_us=500 * commit_ms,
        fifo=True,
        slow_sync=0.0,
        faults=(*(fault for fault in plan.faults if fault[0] in kinds), ("pause", 1.0)),
        fault_gap_us=3_000_000,
        fault_us=3_000_000,
        clients=1,
        processes=2,
        heals_all=draws.chance(0.3),
        think_us=1_000_000,
        timeout_ms=draws.pick((2500, 10_000)),
        sessions=1.0,
        lease_reads=0.0,
        mixes_settings=False,
        spares=0,
        change_gap_us=0,
        hosts=(),
        far_us=0,
        loss=0.0,
        upgrade_us=0,
        watchers=0,
        lockers=0,
        guarded=False,
        gateways=False,
    )


def _draw_limits(plan: Plan, draws: RandomStream) -> Plan:
    """Draw how small a backlog makes a follower withhold acknowledgements, and how reads fail."""
    if plan.seed < LIMITS_FROM or plan.settings.window_bytes is None:
        return plan
    snapshots = plan.limits.snapshots._replace(
        min_log_bytes=draws.pick((300, 3000)), size_percent=1
    )
    limits = plan.limits._replace(
        max_uncommitted_bytes=draws.pick((500, 4000)), snapshots=snapshots
    )
    settings = plan.settings._replace(
        trailing_entries=400, trailing_bytes=1 << 20, held_bytes=1 << 20
    )
    return replace(plan, limits=limits, settings=settings, read_faults=draws.pick((0.02, 0.2)))


def _draw_gateways(plan: Plan, draws: RandomStream) -> Plan:
    """Give the nodes gateways. Most start upgraded, since an older one's asks no witnesses."""
    if plan.seed < GATEWAYS_FROM or plan.seed % 3:
        return plan
    return replace(plan, gateways=True, upgrade_us=plan.upgrade_us if draws.chance(0.3) else 0)


def _draw_window(plan: Plan, draws: RandomStream) -> Plan:
    """Draw how much of the applied log stays in memory: one entry, or a few."""
    if plan.seed % 10 not in WINDOW_DIGITS:
        return plan
    return replace(plan, settings=plan.settings._replace(window_bytes=draws.pick((0, 200, 1000))))


def _draw_rollbacks(plan: Plan, draws: RandomStream) -> Plan:
    """Draw whether members guard against lost data, and disks are rolled back and shortened."""
    if not draws.chance(GUARDED_SHARE) or plan.nodes == 1:
        return plan
    added = ("roll-back", 1.0 + 2 * draws.random()), ("shorten", draws.random())
    upgrade_us = plan.upgrade_us if draws.chance(0.4) else 0  # 0.5.0 keeps no watermarks
    return replace(plan, guarded=True, faults=(*plan.faults, *added), upgrade_us=upgrade_us)


def _draw_turn_stalls(plan: Plan, draws: RandomStream) -> Plan:
    """Draw whether turns stall before they receive. Only leases rely on when the clock is read."""
    stalls, weight = draws.chance(0.4), 1.0 + 2 * draws.random()
    if not stalls or not plan.settings.lease:
        return plan
    return replace(plan, faults=(*plan.faults, ("stall-turn", weight)))


def _draw_delays(plan: Plan, draws: RandomStream) -> Plan:
    """Draw whether links have backlogs, clients have faults and rests, and entries take long."""
    added: list[tuple[str, float]] = []
    for kinds, share, weight in FAULT_GROUPS:
        weighted = [(kind, weight * (0.5 + draws.random())) for kind in kinds]
        if draws.chance(share):
            added += weighted
    step_us = draws.pick((10_000, 30_000)) if "bulk-delete" in dict(added) else 0
    return replace(plan, faults=(*plan.faults, *added), step_us=step_us)


def _draw_thrift(plan: Plan, draws: RandomStream) -> Plan:
    """Draw whether leaders are thrifty. Clients here write rarely, so most bursts start early."""
    thrifty, commits = draws.chance(0.7), draws.pick((0, 0, 2, 8))
    return replace(plan, settings=plan.settings._replace(thrifty=thrifty, burst_commits=commits))


def _draw_sessions(plan: Plan, draws: RandomStream) -> Plan:
    """Draw which clients use sessions; some sessions end between two attempts."""
    terms = plan.limits.session_terms._replace(ttl_ms=draws.pick((400, 2000, 1_800_000)))
    return replace(
        plan,
        sessions=draws.pick((0.0, 0.5, 1.0)),
        limits=plan.limits._replace(session_terms=terms),
    )


def _draw_endings(plan: Plan, draws: RandomStream) -> Plan:
    """Draw how often clients resolve unknown outcomes and close their sessions."""
    resolves, closes = draws.pick((0.0, 0.5, 1.0, 1.0)), draws.pick((0.0, 0.0, 0.01, 0.1))
    if not plan.sessions:
        return plan
    return replace(plan, resolves=resolves, closes=closes)


def _draw_reads(plan: Plan, draws: RandomStream) -> Plan:
    """Draw the consistency levels of reads.

    Leases rely on clocks and, if configured, on peer-down hints. So `Nemesis` makes no clock jumps
    in a world with leases, and `hint_ends_promise` is off if hints can be wrong.
    """
    lease = draws.chance(0.5) and plan.settings.check_quorum
    trusts_hints = draws.chance(0.5)
    kinds = {kind for kind, _ in plan.faults}
    hints_prove = trusts_hints and "wrong-hint" not in kinds
    return replace(
        plan,
        settings=plan.settings._replace(lease=lease, hint_ends_promise=hints_prove),
        limits=plan.limits._replace(lease_reads=lease),
        lease_reads=draws.pick((0.3, 0.7)) if lease else 0.0,
        stale_reads=draws.pick((0.0, 0.1, 0.3)),
        bounded=draws.pick((0.3, 0.8)),
        bound_ms=draws.pick((20, 100, 500)),
    )


def _draw_members(plan: Plan, draws: RandomStream) -> Plan:
    """Draw which nodes may join, and how often the membership changes."""
    spares, gap_us = draws.between(1, 2), draws.pick((200_000, 500_000, 1_500_000))
    if not draws.chance(0.4) or not 3 <= plan.nodes <= 5:
        return plan
    drifts = any(plan.drifts_ppm)
    more = tuple(draws.between(-50_000, 50_000) if drifts else 0 for _ in range(spares))
    return replace(plan, spares=spares, change_gap_us=gap_us, drifts_ppm=(*plan.drifts_ppm, *more))


def _draw_wipes(plan: Plan, draws: RandomStream) -> Plan:
    """Draw whether members lose their disks, if operators can replace them.

    This uses its own random stream, so that it does not affect the rest of the plan.
    """
    wipes, weight = draws.chance(0.6), 1.0 + draws.random()
    if not wipes or not plan.spares:
        return plan
    return replace(plan, faults=(*plan.faults, ("wipe", weight)))


def _draw_hosts(plan: Plan, draws: RandomStream) -> Plan:
    """Draw which nodes share a host, and how far the hosts are from each other.

    Over TCP a refused connection does not prove that a process is dead, so `hint_ends_promise` is
    off, and a learner must respond for a while before it is promoted. With the timeouts of
    `configs/wan.toml`, hosts can be farther apart.
    """
    on_each = draws.pick((1, 1, 2))
    if not draws.chance(HOSTS_SHARE) or plan.nodes <= on_each:
        return plan
    if plan.spares == 1:  # a stale member must miss more than one join
        plan = replace(plan, spares=2, drifts_ppm=(*plan.drifts_ppm, plan.drifts_ppm[0]))
    settings = plan.settings._replace(hint_ends_promise=False, steady_ms=STEADY_MS)
    fault_us = plan.fault_us
    if draws.chance(0.25):
        settings = settings._replace(election_min_ms=750, election_max_ms=1500, heartbeat_ms=250)
        fault_us = 3_000_000
    # A round trip takes at most a tenth of the minimal timeout.
    far_us = draws.pick((200, 1000, settings.election_min_ms * 1000 // 20))
    kinds = [(kind, 0.5 + draws.random()) for kind in HOST_FAULTS if draws.chance(0.7)]
    plan = replace(
        plan,
        settings=settings,
        fault_us=fault_us,
        fifo=True,  # a connection keeps the order
        hosts=tuple(index // on_each for index in range(plan.nodes + plan.spares)),
        far_us=far_us,
        loss=draws.pick((0.0, 0.0001, 0.002)),
        faults=(*plan.faults, *kinds),
        upgrade_us=0,  # older versions support only one host
    )
    has_stale_members = plan.spares and on_each == 1 and settings.election_min_ms < 750
    return _with_stale_members(plan) if has_stale_members else plan


def _with_stale_members(plan: Plan) -> Plan:
    """Add the fault that keeps a member down while all the spares join.

    That takes time. With a voter down, any other fault can cost the cluster its leader, so other
    faults are rarer and shorter here.
    """
    others = tuple(fault for fault in plan.faults if fault[0] != "wipe")
    return replace(plan, faults=(*others, ("sleep", 6.0)), fault_gap_us=1_000_000, fault_us=300_000)


def _draw_snapshots(plan: Plan, draws: RandomStream) -> Plan:
    """Draw when snapshots are taken, how much log is kept, and how they are sent.

    Usually a few dozen entries cause one, little log is kept, and the chunks are small.
    """
    takes = draws.chance(0.8)
    min_log_bytes = draws.pick((300, 1000, 3000, 20_000))
    trailing, trailing_bytes, held_bytes = draws.pick(
        ((0, 0, 0), (0, 0, 0), (3, 1 << 20, 1 << 20), (40, 1 << 20, 1 << 20), (0, 0, 2000))
    )
    limits = SnapshotLimits(
        min_log_bytes=min_log_bytes if takes else 64 << 20,
        size_percent=draws.pick((1, 100)),
        slice_ms=draws.pick((0, 5)),
        chunk_bytes=draws.pick((200, 1_000, 64 << 10, 64 << 10)),
        window_chunks=draws.pick((1, 4)),
        max_bytes_per_s=draws.pick((64 << 20, 64 << 20, 20_000)),
    )
    return replace(
        plan,
        settings=plan.settings._replace(
            trailing_entries=trailing, trailing_bytes=trailing_bytes, held_bytes=held_bytes
        ),
        limits=plan.limits._replace(snapshots=limits),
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
