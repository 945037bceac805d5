"""Small simulated worlds that a test directs."""

import re
from dataclasses import replace
from functools import cache

from zraft.core.model import Settings
from zraft.node.server.ports import Limits
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.plan import Plan, draw_plan
from zraft.testing.sim.runner import Simulation
from zraft.testing.sim.world import World

MS = 1_000
SEARCHED_SEEDS = range(40)
"""A search ends at its first find, so only a failing test pays for all of these."""


THREE_NODES = Plan(
    seed=0,
    nodes=3,
    settings=Settings(),
    limits=Limits(),
    stall_grace=True,
    pauses_io=True,
    codec=True,
    segment_bytes=4096,
    short_write_bytes=512,
    prepares=True,
    inbox_frames=1,
    latency_us=150,
    jitter_us=1000,
    drop=0.005,
    duplicate=0.0,
    reorder=0.1,
    fifo=True,
    sync_us=1000,
    slow_sync=0.002,
    slow_sync_us=30 * MS,
    apply_us=300,
    drifts_ppm=(0,) * 9,
    hint=0.9,
    late_hint=0.0,
    faults=(("power", 1.0), ("crash-at-step", 1.0), ("cut-link", 1.0), ("stop", 1.0)),
    fault_gap_us=340 * MS,
    aims_at_leader=0.5,
    down_us=200 * MS,
    fault_us=3000 * MS,
    clients=4,
    processes=12,
    think_us=50 * MS,
    timeout_ms=3000,
    scatter=0.0,
    keys=4,
    padding_bytes=0,
    heals_all=False,
    sessions=0.5,
    resolves=0.5,
    stale_reads=0.3,
    bounded=0.3,
    bound_ms=500,
    iteration_us=300,
    watchers=2,
)
"""Written out, so that no change to what the seeds draw moves the tests that begin with it."""


def three_nodes(**changes):
    """Return the plan of three up-to-date nodes on one host, with default settings."""
    return replace(THREE_NODES, **changes)


def make_plan(**changes):
    """Return a plan of three nodes with default settings and light load, without any luck."""
    calm = three_nodes(
        far_us=0,
        clients=1,
        processes=3,
        think_us=30 * MS,
        timeout_ms=1000,
        watchers=0,
        lockers=0,
        scatter=0.0,
        lease_reads=0.0,
        stale_reads=0.0,
        padding_bytes=0,
        drop=0.0,
        duplicate=0.0,
        reorder=0.0,
        latency_us=100,
        jitter_us=100,
        sync_us=100,
        slow_sync=0.0,
        iteration_us=50,
        inbox_frames=512,
        down_us=20 * MS,
        fault_us=500 * MS,
        fault_gap_us=200 * MS,
        heals_all=True,
    )
    return replace(calm, **changes)


def make_world(listener=None, **changes):
    """Return such a world once it has a leader."""
    world = World(make_plan(**changes), steps=10, listener=listener)
    world.start()
    run(world, 600)
    return world


def run(world, length_ms):
    world.scheduler.run_until(world.scheduler.now_us + length_ms * MS)


def roles(world):
    """Return the leader and the two followers."""
    leader = world.nodes.leader()
    return leader, *(node for node in world.nodes.values() if node is not leader)


def hand_over(world, old, new):
    assert old.server.transfer(new.member_id, now_ms=old.now_ms()) is None
    old.maybe_iteration()
    run(world, 20)
    assert world.nodes.leader() is new


def named(world, *, nodes=None, faults=(), **changes):
    """Return a function that draws the plan of a seed in this world.

    `faults` names the only kinds of faults, which then have equal weights. `changes` are fields of
    the plan, of its settings or of its limits.
    """

    def changed(record):
        fields = {name: value for name, value in changes.items() if name in record._fields}
        return record._replace(**fields)

    def draw(seed):
        plan = draw_plan(seed, nodes=nodes, world=world)
        nested = {*Settings._fields, *Limits._fields} - {*vars(Plan)}
        return replace(
            plan,
            settings=changed(plan.settings),
            limits=changed(plan.limits),
            faults=tuple((kind, 1.0) for kind in faults) or plan.faults,
            **{name: value for name, value in changes.items() if name not in nested},
        )

    return draw


def busy_with(*faults, world="plain", nodes=3, **changes):
    """Return a world with little load, in which these faults follow each other closely."""
    usual = {"clients": 2, "processes": 4, "padding_bytes": 0, "aims_at_leader": 0.8}
    usual |= {"down_us": 20 * MS, "fault_gap_us": 150 * MS, "fault_us": 400 * MS}
    return named(world, nodes=nodes, faults=faults, **usual | changes)


def sound_runs(draw, *, time_s):
    """Run one seed after the other, and yield each simulation. None may break a rule."""
    for seed in SEARCHED_SEEDS:
        simulation = Simulation(draw(seed), time_s=time_s)
        assert simulation.run().violations == [], f"seed {seed}"
        yield simulation


def reach(marks, draw, *, time_s):
    """Run sound seeds until they have reached all these situations together."""
    unreached = set(marks)
    for simulation in sound_runs(draw, time_s=time_s):
        unreached -= simulation.outcome.marks.keys()
        if not unreached:
            return
    raise AssertionError(f"never reached: {sorted(unreached)}")


@cache
def _violations_without_a_bug(plan, time_s):
    return Simulation(plan, time_s=time_s).run().violations


def find_bug(bug, draw, complaint, *, time_s):
    """Search for a seed that complains of a planted bug, and check that it is sound without it."""
    others = []
    for seed in SEARCHED_SEEDS:
        with planted(bug):
            said = "".join(Simulation(draw(seed), time_s=time_s).run().violations)
        if re.search(complaint, said):
            assert _violations_without_a_bug(draw(seed), time_s) == [], f"seed {seed}"
            return
        others += [said] if said else []
    raise AssertionError(f"{bug} was not found; other complaints: {others}")
