"""Hosts of the simulated world: what goes with them, and what their wires do."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.support.sim_worlds import three_nodes
from zraft.core.model import MemberId
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.checks.reads import ReadChecks
from zraft.testing.sim.faults.hosts import ACK_TIMEOUT_US, BOOT_US, LAST_US, WINDOW_US
from zraft.testing.sim.features import HOST_FAULTS
from zraft.testing.sim.plan import Plan, draw_plan
from zraft.testing.sim.runner import Simulation
from zraft.testing.sim.trace import Violation
from zraft.testing.sim.world import World

pytestmark = pytest.mark.slow

SECOND_US = 1_000_000


def make_plan(hosts: tuple[int, ...]) -> Plan:
    """Return a plan without any luck: three voters with leases, and spares, on these hosts."""
    plan = three_nodes(seed=1, inbox_frames=512, apply_us=0, reorder=0.0, hint=1.0)
    settings = plan.settings._replace(
        election_min_ms=150,
        election_max_ms=300,
        heartbeat_ms=50,
        pre_vote=True,
        check_quorum=True,
        disconnect_hint=True,
        lease=True,
        hint_ends_promise=False,
        max_inflight_messages=64,
        max_inflight_bytes=1 << 20,
        max_batch_bytes=256 << 10,
    )
    return replace(
        plan,
        nodes=3,
        spares=len(hosts) - 3,
        settings=settings,
        limits=plan.limits._replace(lease_reads=True),
        lease_reads=1.0,
        drop=0.0,
        jitter_us=200,
        sync_us=300,
        slow_sync=0.0,
        drifts_ppm=(0,) * len(hosts),
        hint=1.0,
        late_hint=0.0,
        change_gap_us=100_000 if len(hosts) > 3 else 0,
        faults=(("sleep", 1.0),),
        upgrade_us=0,
        fifo=True,
        hosts=hosts,
        far_us=1_000,
    )


def make_world(hosts: tuple[int, ...]) -> World:
    """Return such a world after a second: there is a leader, and clients are busy."""
    world = World(make_plan(hosts), steps=100_000)
    world.start()
    world.scheduler.run_until(SECOND_US)
    assert world.nodes.leader() is not None
    return world


def run(world: World, length_us: int) -> None:
    """Let time pass."""
    world.scheduler.run_until(world.scheduler.now_us + length_us)


def leader_id(world: World) -> MemberId:
    """Return the leader's id."""
    leader = world.nodes.leader()
    assert leader is not None
    return leader.member_id


def host_of(world: World, member: MemberId) -> int:
    """Return the host that a node runs on."""
    return world.scene.topology.host_of[member]


def test_a_share_of_the_worlds_has_hosts() -> None:
    """The others have one host for all, and none of the faults of hosts."""
    plans = [draw_plan(seed) for seed in range(200)]
    spread = [plan for plan in plans if plan.hosts]
    assert 40 < len(spread) < 100
    for plan in plans:
        kinds = {kind for kind, _ in plan.faults}
        assert plan.hosts or not kinds.intersection((*HOST_FAULTS, "sleep"))
    for plan in spread:
        assert len(plan.hosts) == plan.nodes + plan.spares
        assert not plan.settings.hint_ends_promise
    assert any(len({*plan.hosts}) < len(plan.hosts) for plan in spread)


@pytest.mark.thorough
def test_nodes_of_a_host_end_together_and_come_back_together() -> None:
    """Nobody is told that they ended, before the host is back and refuses their connections."""
    world = make_world((0, 1, 1))
    assert world.hosts.lose_power(1, 300_000)
    assert not world.hosts.lose_power(1, 300_000), "it is dark already"
    run(world, LAST_US + 1)
    assert [node.member_id for node in world.nodes.up()] == [1]
    run(world, BOOT_US + 290_000)
    assert [node.member_id for node in world.nodes.up()] == [1]
    lines = world.scene.trace.lines()
    assert not any(line.startswith("peer-down") for line in lines)
    run(world, 50_000)
    assert len(world.nodes.up()) == 3
    run(world, SECOND_US)
    assert leader_id(world)
    lines = world.scene.trace.lines()
    assert {"peer-down 1 2", "peer-down 1 3"} <= {*lines}


@pytest.mark.thorough
def test_a_cut_wire_carries_the_other_direction_until_the_window_is_full() -> None:
    """Then nothing goes either way, and after a second the connections are given up."""
    world = make_world((0, 1, 2))
    me = leader_id(world)
    world.hosts.cut_wire(host_of(world, me), 10 * SECOND_US)
    links = [x for x in world.network.all_links() if me in {x.src, x.dst}]
    blocked = [link for link in links if link.kept is not None]
    other = [link for x in blocked for link in links if (link.src, link.dst) == (x.dst, x.src)]
    assert blocked
    assert all(link.carries for link in other)
    run(world, WINDOW_US[0] - 1)
    assert all(link.carries for link in other)
    run(world, WINDOW_US[1] - WINDOW_US[0] + 1)
    assert not any(link.carries for link in other)
    run(world, ACK_TIMEOUT_US)
    assert all(link.cuts == 1 and link.kept is None for link in blocked + other)
    run(world, 9 * SECOND_US)
    assert all(link.carries for link in links)


@pytest.mark.thorough
def test_what_a_kernel_kept_arrives_after_a_short_cut() -> None:
    """It is old then, and comes at once; that must not confuse anybody."""
    world = make_world((0, 1, 2))
    for _ in range(20):
        world.hosts.cut_wire(host_of(world, leader_id(world)), 300_000)
        run(world, SECOND_US)
    assert world.scene.marks.counts["kept_frames_arrived"] > 5


def wall_off_leader(world: World) -> None:
    """A firewall answers with RST for the leader's host, for a second."""
    world.hosts.wall_off(host_of(world, leader_id(world)), SECOND_US)
    run(world, 2 * SECOND_US)


@pytest.mark.thorough
def test_a_refused_connection_proves_nothing_between_hosts(monkeypatch) -> None:
    """The leader lives and holds its lease: the others wait until it is over.

    If a refusal ends their promise, one of them leads while the old leader still answers reads.
    """
    world = make_world((0, 1, 2))
    before = leader_id(world)
    wall_off_leader(world)
    assert leader_id(world) != before
    assert world.scene.marks.counts["lease_behind_firewall"] > 0
    with planted("refusal-ends-promise"):
        world = make_world((0, 1, 2))
        with pytest.raises(Violation, match=r"promise of .* before the lease"):
            wall_off_leader(world)
        monkeypatch.setattr(ReadChecks, "_check_promise", lambda *_: None)  # to see the consequence
        world = make_world((0, 1, 2))
        with pytest.raises(Violation, match="has a lease, and"):
            wall_off_leader(world)


@pytest.mark.parametrize("seed", range(3))
def test_a_killed_leader_far_away_is_replaced_in_one_term(seed: int) -> None:
    """The others hear of it at once, and give each other time: 50 ms one way are no split vote."""
    plan = make_plan((0, 1, 2, 3, 4))
    settings = plan.settings._replace(lease=False)
    limits = plan.limits._replace(lease_reads=False)
    calm = replace(plan, seed=seed, nodes=5, spares=0, settings=settings, limits=limits)
    world = World(replace(calm, lease_reads=0.0, far_us=50_000, down_us=60 * SECOND_US), steps=10)
    world.start()
    for client in world.clients:
        client.quiesce()  # with equal logs, the first candidate can win
    run(world, 3 * SECOND_US)
    leader = world.nodes.leader()
    assert leader is not None
    leader.crash(power=False)
    run(world, SECOND_US // 2)
    after = world.nodes.leader()
    assert after is not None
    assert after.raft.term == leader.raft.term + 1


def renumber(world: World) -> None:
    """Give a follower's host another address while it has no power."""
    me = leader_id(world) % 3 + 1
    world.hosts.lose_power(host_of(world, me), 100_000)
    run(world, 50_000)
    world.scene.topology.renumber(host_of(world, me))
    run(world, 3 * SECOND_US)
    assert world.nodes[me].raft.leader_id == leader_id(world)
    assert world.scene.topology.infos[me] in world.members.newest.members


def sleep_through_changes(world: World) -> None:
    """Let a follower sleep until its leader is one that it does not know; it must find back."""
    me = leader_id(world) % 3 + 1
    world.operators.start()
    assert world.stale_members.inject(world.nodes[me])
    while world.stale_members.current is not None:
        run(world, 1_000)
    world.operators.end()  # or they may remove that leader, and one that it knows takes over
    run(world, 3 * SECOND_US)
    assert world.scene.marks.counts["sleeper_found_back"] == 1


@pytest.mark.parametrize("happens", [renumber, sleep_through_changes])
@pytest.mark.thorough
def test_members_that_cannot_be_reached_are_found(happens: Callable[[World], None]) -> None:
    """They say where they are, and learn who there is; without that, nobody finds them."""
    hosts = (0, 1, 2, 3, 4)
    happens(make_world(hosts))
    with planted("nobody-hears-of-moves"):
        world = make_world(hosts)
        with pytest.raises(AssertionError):
            happens(world)


def test_faults_of_hosts_end_with_the_safety_phase() -> None:
    """A host that is dark when everything is healed has its nodes back; wires are whole."""
    plan = replace(
        make_plan((0, 0, 1)),
        faults=tuple((kind, 1.0) for kind in HOST_FAULTS),
        fault_gap_us=100_000,
        fault_us=2_000_000,
        heals_all=True,
    )
    outcome = Simulation(plan, time_s=5.0).run()
    assert outcome.violations == []
    assert all(outcome.faults[kind] for kind in HOST_FAULTS)
