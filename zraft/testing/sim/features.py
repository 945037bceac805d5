"""The features of simulated worlds, and how a seed or a test chooses among them.

Each feature draws from a random stream of its own name. So a new feature changes nothing in a
world that does not have it, and a world that a test has named never gets it.

A world is named by its features, with commas between them:

    ""                 those that the seed draws
    "users,hosts"      only these, and those that they need
    "+users"           those that the seed draws, and this one
    "plain"            none

To add a fault or a load, write a function that adds it to a plan, and enter it in `FEATURES`.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, replace
from functools import partial
from itertools import combinations
from typing import TYPE_CHECKING, Any

from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import Settings
from zraft.errors import ControlError
from zraft.machine.levels import NEWEST, WITH_HISTORY, WITH_KEYS
from zraft.node.server.iteration import INBOX_FRAMES
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.setup import STEADY_MS
from zraft.testing.rng import RandomStream

if TYPE_CHECKING:
    from zraft.testing.sim.plan import Plan

PLAIN = "plain"
"""The name of the world without features."""

TILL = "Till"
"""The name of the class that is edited: see `zraft.testing.sim.env.code`."""

HOST_FAULTS = ("host-power", "cut-wire", "firewall")
HOSTS_SHARE = 0.4
"""The share of worlds that spread their nodes over several hosts."""


@dataclass(frozen=True, slots=True)
class Feature:
    """A fault, a load or a setting that a world has or lacks."""

    name: str
    share: float  # of the worlds that can have it; 0: only those that name it
    add: Callable[[Plan, RandomStream], Plan]
    needs: tuple[str, ...] = ()  # earlier features
    nodes: Container[int] = range(1, 10)  # always includes 3
    only_with: tuple[str, ...] | None = None  # a world of its own has no features but these

    def fits(self, other: Feature) -> bool:
        """Return whether one world can have both features."""
        return self._admits(other) and other._admits(self)

    def _admits(self, other: Feature) -> bool:
        return other is self or self.only_with is None or other.name in self.only_with


def with_faults(plan: Plan, *faults: tuple[str, float]) -> Plan:
    """Return the plan with more kinds of faults, each with its weight."""
    return replace(plan, faults=(*plan.faults, *faults))


def _add_fault_group(kinds: tuple[str, ...], mean: float, plan: Plan, draws: RandomStream) -> Plan:
    """Add kinds of faults that are on or off together, with this mean weight."""
    return with_faults(plan, *((kind, mean * (0.5 + draws.random())) for kind in kinds))


# Reads and sessions


def _setting(**values: Any) -> Callable[[Plan, RandomStream], Plan]:
    """Return the `add` of a feature that only sets fields of the plan, and draws nothing."""
    return lambda plan, _draws: replace(plan, **values)


def _add_leases(plan: Plan, draws: RandomStream) -> Plan:
    """Let leaders answer reads under a lease.

    Leases rely on clocks and, if configured, on peer-down hints. So `SimNemesis` makes no clock
    jumps in a world with leases, and `hint_ends_promise` is off if hints can be wrong.
    """
    return replace(
        plan,
        settings=plan.settings._replace(lease=True, check_quorum=True),
        limits=plan.limits._replace(lease_reads=True),
        lease_reads=draws.pick((0.3, 0.7)),
    )


def _add_sessions(plan: Plan, draws: RandomStream) -> Plan:
    """Let clients use sessions, resolve unknown outcomes and close their sessions.

    Some sessions expire between two attempts.
    """
    terms = plan.limits.session_terms._replace(ttl_ms=draws.pick((400, 2000, 1_800_000)))
    return replace(
        plan,
        limits=plan.limits._replace(session_terms=terms),
        sessions=draws.pick((0.5, 1.0)),
        resolves=draws.pick((0.0, 0.5, 1.0, 1.0)),
        closes=draws.pick((0.0, 0.0, 0.01, 0.1)),
    )


# The log


def _add_thrift(plan: Plan, draws: RandomStream) -> Plan:
    """Make leaders thrifty. Clients here write rarely, so most bursts start early."""
    commits = draws.pick((0, 0, 2, 8))
    return replace(plan, settings=plan.settings._replace(thrifty=True, burst_commits=commits))


def _add_snapshots(plan: Plan, draws: RandomStream) -> Plan:
    """Draw when snapshots are taken, how much log is kept, and how they are sent.

    Usually a few dozen entries cause one, little log is kept, and the chunks are small.
    """
    trailing, trailing_bytes, held_bytes = draws.pick(
        ((0, 0, 0), (0, 0, 0), (3, 1 << 20, 1 << 20), (40, 1 << 20, 1 << 20), (0, 0, 2000))
    )
    limits = SnapshotLimits(
        min_log_bytes=draws.pick((300, 1000, 3000, 20_000)),
        size_percent=draws.pick((1, 100)),
        slice_ms=draws.pick((0, 5)),
        chunk_bytes=draws.pick((200, 1_000, 64 << 10, 64 << 10)),
        window_chunks=draws.pick((1, 4)),
        max_bytes_per_s=draws.pick((64 << 20, 64 << 20, 20_000)),
    )
    settings = plan.settings._replace(
        trailing_entries=trailing, trailing_bytes=trailing_bytes, held_bytes=held_bytes
    )
    return replace(plan, settings=settings, limits=plan.limits._replace(snapshots=limits))


def _add_window(plan: Plan, draws: RandomStream) -> Plan:
    """Keep only one applied entry in memory, or a few."""
    return replace(plan, settings=plan.settings._replace(window_bytes=draws.pick((0, 200, 1000))))


def _add_backpressure(plan: Plan, draws: RandomStream) -> Plan:
    """Draw how small a backlog makes a follower withhold acknowledgements, and how reads fail."""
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


# Members and hosts


def _add_members(plan: Plan, draws: RandomStream) -> Plan:
    """Draw which nodes may join, and how often the membership changes."""
    spares = draws.between(1, 2)
    gap_us = draws.pick((200_000, 500_000, 1_500_000))
    if "hosts" in plan.features:
        spares = 2  # a stale member must miss more than one join
    drifts = any(plan.drifts_ppm)
    more = tuple(draws.between(-50_000, 50_000) if drifts else 0 for _ in range(spares))
    return replace(plan, spares=spares, change_gap_us=gap_us, drifts_ppm=(*plan.drifts_ppm, *more))


def _add_wipes(plan: Plan, draws: RandomStream) -> Plan:
    """Let members lose their disks; operators replace them."""
    return with_faults(plan, ("wipe", 1.0 + draws.random()))


def _add_hosts(plan: Plan, draws: RandomStream) -> Plan:
    """Draw which nodes share a host, and how far the hosts are from each other.

    Over TCP a refused connection does not prove that a process is dead, so `hint_ends_promise` is
    off, and a learner must respond for a while before it is promoted. With the timeouts of
    `configs/wan.toml`, hosts can be farther apart.
    """
    # A stale member must miss the joins of all spares, so none is left to replace a lost disk.
    has_stale_members = plan.spares > 0 and "wipes" not in plan.features
    shares_hosts = draws.chance(1 / 3) and plan.nodes > 2 and not has_stale_members
    on_each = 2 if shares_hosts else 1
    settings = plan.settings._replace(hint_ends_promise=False, steady_ms=STEADY_MS)
    fault_us = plan.fault_us
    if draws.chance(0.25) and not has_stale_members:
        settings = settings._replace(election_min_ms=750, election_max_ms=1500, heartbeat_ms=250)
        fault_us = 3_000_000
    plan = replace(
        plan,
        settings=settings,
        fault_us=fault_us,
        fifo=True,  # a connection keeps the order
        hosts=tuple(index // on_each for index in range(plan.nodes + plan.spares)),
        # A round trip takes at most a tenth of the minimal timeout.
        far_us=draws.pick((200, 1000, settings.election_min_ms * 1000 // 20)),
        loss=draws.pick((0.0, 0.0001, 0.002)),
    )
    kinds = [(kind, 0.5 + draws.random()) for kind in HOST_FAULTS if draws.chance(0.7)]
    plan = with_faults(plan, *kinds)
    return _with_stale_members(plan) if has_stale_members else plan


def _with_stale_members(plan: Plan) -> Plan:
    """Add the fault that keeps a member down while all the spares join.

    That takes time. With a voter down, any other fault can cost the cluster its leader, so other
    faults are rarer and shorter here.
    """
    return replace(with_faults(plan, ("sleep", 6.0)), fault_gap_us=1_000_000, fault_us=300_000)


def _add_upgrades(plan: Plan, draws: RandomStream) -> Plan:
    """Let the nodes begin with an older version, which their first restart after a while ends."""
    lowest = WITH_HISTORY if "locks" in plan.features else WITH_KEYS
    return replace(
        plan,
        upgrade_us=draws.pick((300_000, 1_000_000, 3_000_000)),
        old_level=draws.pick(range(lowest, NEWEST.number)),
    )


def _add_rollbacks(plan: Plan, draws: RandomStream) -> Plan:
    """Let members guard against lost data, and roll back and shorten their disks."""
    faults = ("roll-back", 1.0 + 2 * draws.random()), ("shorten", draws.random())
    return replace(with_faults(plan, *faults), guarded=True)


# Loads


def _add_store(plan: Plan, draws: RandomStream) -> Plan:
    return replace(plan, watchers=draws.pick((2, 3)))


def _add_users(plan: Plan, _draws: RandomStream) -> Plan:
    return with_faults(replace(plan, users=True), ("back-alone", 1.5))


def _add_bulk_deletes(plan: Plan, draws: RandomStream) -> Plan:
    """Add deletes that take several iterations."""
    plan = _add_fault_group(("bulk-delete",), 0.8, plan, draws)
    return replace(plan, step_us=draws.pick((10_000, 30_000)))


def _add_progress(plan: Plan, draws: RandomStream) -> Plan:
    """Slow the world down, so that its faults and commits outlast a client's timers.

    A slow commit is a round trip of 1 to 3 s. Batches, chunks and what may be in flight have their
    default sizes, so that a healed cluster needs no longer than that.
    """
    commit_ms = draws.between(1000, 3000) if draws.chance(0.5) else 1
    election_ms = max(1500, 3 * commit_ms)
    usual = Settings()
    settings = plan.settings._replace(
        election_min_ms=election_ms,
        election_max_ms=2 * election_ms,
        heartbeat_ms=election_ms // 3,
        pre_vote=True,
        check_quorum=True,
        max_inflight_messages=usual.max_inflight_messages,
        max_inflight_bytes=usual.max_inflight_bytes,
        max_batch_bytes=usual.max_batch_bytes,
    )
    snapshots = plan.limits.snapshots
    limits = Limits(
        park_ms=4 * election_ms,
        max_uncommitted_bytes=plan.limits.max_uncommitted_bytes,
        digest_interval=plan.limits.digest_interval,
        store_bounds=plan.limits.store_bounds,
        lease_reads=plan.limits.lease_reads,
        snapshots=SnapshotLimits(snapshots.min_log_bytes, snapshots.size_percent),
    )
    return replace(
        with_faults(plan, ("pause", 1.0)),
        progress=True,
        settings=settings,
        limits=limits,
        latency_us=500 * commit_ms,
        fifo=True,
        slow_sync=0.0,
        fault_gap_us=3_000_000,
        fault_us=3_000_000,
        change_gap_us=plan.change_gap_us and 3_000_000,
        clients=1,
        processes=2,
        padding_bytes=0,
        heals_all=draws.chance(0.3),
        think_us=1_000_000,
        timeout_ms=draws.pick((2500, 10_000)),
        sessions=1.0,
    )


def _add_dead_connections(plan: Plan, draws: RandomStream) -> Plan:
    """Let connections of clients, gateways and forwarding followers fall silent permanently."""
    plan = _add_fault_group(("dead-client", "dead-forward"), 3.0, plan, draws)
    return replace(plan, dead_connections=True)


def _add_slowness(plan: Plan, draws: RandomStream) -> Plan:
    """Make all syncs take up to 2 s, or round trips up to 400 ms, under the default timeouts."""
    usual = Settings()
    settings = plan.settings._replace(
        election_min_ms=usual.election_min_ms,
        election_max_ms=usual.election_max_ms,
        heartbeat_ms=usual.heartbeat_ms,
    )
    sync_us, latency_us = plan.sync_us, draws.between(150_000, 200_000)
    if draws.chance(0.6):
        sync_us, latency_us = draws.between(200_000, 1_333_000), 500  # a sync varies by half
    return replace(
        plan,
        is_slow=True,
        settings=settings,
        limits=plan.limits._replace(park_ms=Limits().park_ms),
        sync_us=sync_us,
        latency_us=latency_us,
        inbox_frames=INBOX_FRAMES,  # heartbeats pile up during a sync
    )


# Worlds of their own


def _add_restores(plan: Plan, _draws: RandomStream) -> Plan:
    """Return a world with fixed members and fewer faults, whose only load is that of `Restores`."""
    return replace(
        with_faults(plan, ("roll-back", 0.3), ("shorten", 0.3)),
        restores=True,
        guarded=True,
        codec=True,  # the header filter compares boot counts
        fault_gap_us=5_000 * plan.settings.election_max_ms,
        clients=0,
    )


def _add_users_alone(plan: Plan, _draws: RandomStream) -> Plan:
    """Return a world that spends its time on users, snapshots and restarts."""
    snapshots = plan.limits.snapshots._replace(min_log_bytes=600, size_percent=1)
    faults = [fault for fault in plan.faults if fault[0] != "kill"]
    kills = "kill", sum(weight for _, weight in faults)
    return replace(
        plan,
        limits=plan.limits._replace(snapshots=snapshots),
        faults=(*faults, kills),
        fault_gap_us=500_000,
        down_us=200_000,
        clients=0,
    )


def _add_edits(plan: Plan, draws: RandomStream) -> Plan:
    """Return a world whose only load is a class that gets edited, with spares for repairs.

    The class lives beside the store, or replaces it. A deploy is a long row of restarts, so the
    other faults are rarer and shorter here.
    """
    is_beside_store = draws.chance(0.5)
    spares = 4
    return replace(
        plan,
        edits=True,
        machine=BUILT_IN_MACHINE if is_beside_store else TILL,
        objects=TILL if is_beside_store else "",
        clients=0,
        old_level=NEWEST.number,  # also of the spares: a hold needs it
        spares=spares,
        drifts_ppm=(*plan.drifts_ppm, *[0] * spares),
        change_gap_us=plan.change_gap_us or 100_000,
        fault_gap_us=plan.fault_gap_us * draws.pick((1, 3, 10)),
        fault_us=min(plan.fault_us, draws.pick((200_000, 2_000_000))),
    )


def _add_long_entries(plan: Plan, draws: RandomStream) -> Plan:
    """Return a world with long commands beside the store, and with holders of leases."""
    return replace(
        plan,
        long_entries=draws.pick((0.2, 0.6)),
        long_entry_us=draws.pick((100_000, 600_000, 2_000_000)),
        mixes_builds=draws.chance(0.5),
        clients=1,
        processes=4,
        old_level=NEWEST.number,  # also of the spares, which must load the class
        fault_gap_us=plan.fault_gap_us * draws.pick((1, 3)),
    )


def _add_long_edits(plan: Plan, draws: RandomStream) -> Plan:
    """Let some commands of the edited class take long, so that they meet restarts and holds."""
    return replace(plan, long_entries=0.05, long_entry_us=draws.pick((100_000, 600_000)))


def _add_slow_queries(plan: Plan, draws: RandomStream) -> Plan:
    """Let the queries of the edited class take time, and come in bursts.

    No clock drifts here, because the check of deadlines compares a node's two clocks.
    """
    drifts_ppm = (0,) * len(plan.drifts_ppm)
    return replace(plan, query_us=draws.pick((5_000, 40_000)), drifts_ppm=drifts_ppm)


_OF_NODES = ("leases", "mixed-timeouts", "turn-stalls", "thrift", "snapshots", "window", "backlogs")
"""The features that need no clients and no operators."""

OF_ANY_MACHINE = (
    *_OF_NODES,
    *("sessions", "backpressure", "members", "wipes", "hosts", "rollbacks", "slow-clients", "idle"),
)
"""The features that a world with a user's class can have."""

FEATURES = {
    feature.name: feature
    for feature in (
        Feature("leases", 0.45, _add_leases),
        Feature("mixed-timeouts", 0.4, _setting(mixes_settings=True), needs=("leases",)),
        # Only leases rely on when an iteration reads the clock.
        Feature(
            "turn-stalls", 0.4, partial(_add_fault_group, ("stall-turn",), 2.0), needs=("leases",)
        ),
        Feature("sessions", 0.67, _add_sessions),
        Feature("thrift", 0.7, _add_thrift),
        Feature("snapshots", 0.8, _add_snapshots),
        Feature("window", 0.4, _add_window),
        Feature("backpressure", 0.6, _add_backpressure, needs=("window",)),
        Feature("members", 0.45, _add_members, nodes=range(3, 6)),
        Feature("wipes", 0.5, _add_wipes, needs=("members",)),
        Feature("hosts", HOSTS_SHARE, _add_hosts, nodes=range(2, 10)),
        Feature("upgrades", 0.35, _add_upgrades),
        Feature("rollbacks", 0.3, _add_rollbacks, nodes=range(2, 10)),
        Feature("backlogs", 0.4, partial(_add_fault_group, ("backlog", "hand-back"), 1.5)),
        Feature("slow-clients", 0.3, partial(_add_fault_group, ("slow-client", "cut-client"), 0.7)),
        Feature("idle", 0.2, partial(_add_fault_group, ("idle",), 0.5)),
        Feature("bulk-deletes", 0.2, _add_bulk_deletes),
        Feature("store", 0.5, _add_store),
        Feature("guarded-puts", 0.5, _setting(guarded_puts=True), needs=("store",)),
        Feature("locks", 0.4, _setting(lockers=3), needs=("store",)),
        Feature("gateways", 0.33, _setting(gateways=True)),
        Feature("users", 0.4, _add_users),
        Feature("progress", 0.2, _add_progress, nodes=(3, 5)),
        Feature("dead-connections", 0.4, _add_dead_connections, needs=("progress",)),
        Feature("slowness", 0.3, _add_slowness, needs=("progress",)),
        Feature("restores", 0.08, _add_restores, nodes=(3, 5), only_with=(*_OF_NODES, "hosts")),
        Feature(
            "edits",
            0.1,
            _add_edits,
            nodes=(3, 5),
            only_with=(
                *_OF_NODES,
                "sessions",
                "members",
                "slow-clients",
                "idle",
                "database",
                "worker",
                "long-edits",
                "slow-queries",
            ),
        ),
        Feature("database", 0.5, _setting(edits_database=True), needs=("edits",)),
        Feature("worker", 0.7, _setting(has_worker=True), needs=("edits", "database")),
        Feature("long-edits", 0.4, _add_long_edits, needs=("edits",)),
        Feature("slow-queries", 0.5, _add_slow_queries, needs=("edits",)),
        Feature(
            "long-entries",
            0.1,
            _add_long_entries,
            nodes=(3, 5),
            only_with=(*_OF_NODES, "sessions", "backpressure", "members", "hosts", "slow-clients"),
        ),
        Feature(
            "users-alone",
            0.0,
            _add_users_alone,
            needs=("snapshots", "users"),
            nodes=(3,),
            only_with=(*_OF_NODES, "users", "members", "hosts", "slow-clients"),
        ),
    )
}
"""All features by name, in the order in which they change a plan."""


def possible_pairs() -> list[tuple[str, str]]:
    """Return each pair of features that a seed can draw together."""
    drawn = [feature for feature in FEATURES.values() if feature.share]
    pairs = combinations(drawn, 2)
    return [(first.name, second.name) for first, second in pairs if _can_meet(first, second)]


def _can_meet(*features: Feature) -> bool:
    needed = [FEATURES[name] for feature in features for name in feature.needs]
    return all(first.fits(second) for first, second in combinations([*features, *needed], 2))


def named_features(world: str) -> list[Feature]:
    """Return the features that the name of a world lists, and those that they need.

    Raises:
        ControlError: a feature does not exist, or two do not fit together.
    """
    listed = world.removeprefix("+").replace(",", " ").split()
    names = [name for name in listed if name != PLAIN]
    for name in names:  # the list grows
        if name not in FEATURES:
            raise ControlError(
                f'no world has the feature "{name}"',
                why=f"the features are {', '.join(FEATURES)}",
                try_="--world users,hosts",
            )
        names += FEATURES[name].needs
    named = [feature for feature in FEATURES.values() if feature.name in names]
    for feature in named:
        for other in named:
            if not feature._admits(other):
                raise ControlError(
                    f'no world has both "{feature.name}" and "{other.name}"',
                    why=f'"{feature.name}" goes only with {", ".join(feature.only_with or ())}',
                    try_=f"--world +{feature.name}",
                )
    return named


def is_drawn(world: str) -> bool:
    """Return whether the seed draws features for a world of this name."""
    return world[:1] in {"", "+"}


def choose_features(seed: int, nodes: int, world: str, among: Container[str]) -> tuple[str, ...]:
    """Return the features of a world with so many members, in the order of `FEATURES`.

    Raises:
        ControlError: the named features do not exist, or do not fit.
    """
    chosen = named_features(world)
    for feature in chosen:
        if nodes not in feature.nodes or feature.name not in among:
            obstacle = f"{nodes} members" if feature.name in among else "a class of your own"
            raise ControlError(
                f'this world cannot have the feature "{feature.name}"',
                why=f"it does not work with {obstacle}",
                try_="leave out --nodes, --state-machine and --object",
            )
    # A world of its own is drawn first, since it rules out most other features.
    candidates = sorted(FEATURES.values(), key=lambda feature: feature.only_with is None)
    for feature in candidates if is_drawn(world) else ():
        if (
            feature not in chosen
            and feature.name in among
            and nodes in feature.nodes
            and all(FEATURES[name] in chosen for name in feature.needs)
            and all(feature.fits(other) for other in chosen)
            and RandomStream(seed, f"has {feature.name}").chance(feature.share)
        ):
            chosen.append(feature)
    return tuple(name for name, feature in FEATURES.items() if feature in chosen)
