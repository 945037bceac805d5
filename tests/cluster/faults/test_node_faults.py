"""Faults of disks and clocks on real processes, from the command line and from Python."""

import asyncio
import os
import signal

import pytest

import zraft
from tests.cluster.cli.test_cli import InProcessShell, Shell
from tests.cluster.harness import live_cluster, wait_until
from tests.cluster.machines import CODE, machines
from zraft.checked import CheckedCluster
from zraft.errors import ControlError, RequestError
from zraft.local import up_spec
from zraft.protocol.node import FaultRule, SetFaults
from zraft.web.verbs import DashboardAction, perform_action

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAIT_MS = 30_000
LEASE_READS = {
    "reads": {"lease": True},
    "timing": {"heartbeat_ms": 15, "election_min_ms": 1_000, "election_max_ms": 1_300},
}


@pytest.fixture(scope="module")
def shared():
    with live_cluster(3) as live:
        live.converged()
        yield live


@pytest.fixture
def live(shared):
    """Three nodes, and afterwards the same without faults."""
    yield shared
    shared.cluster.faults.heal()
    shared.converged()


@pytest.fixture
def client(live):
    with zraft.Client(live.cluster.name, environ=live.environ, timeout=30) as client:
        yield client


def row_once(live, name, state):
    def look():
        row = live.cluster.table()[name]
        return row if row.state == state else None

    return wait_until(f"{name} is {state}", look, timeout_ms=WAIT_MS)


def follower_of(live):
    leader = live.leader()
    return next(name for name in live.names if name != leader)


def test_a_slow_disk_costs_the_leader_its_role_and_is_listed_counted_and_logged(live, client):
    shell, old = InProcessShell(live), live.leader()
    fault = shell.json("fault", "disk-slow", old, "--ms", "1500", "--for", "30s")
    assert f"cost {old} its leadership" in fault["note"]
    (listed,) = shell.json("cluster", "status")["faults"]
    assert (listed["id"], listed["nodes"], listed["delay_ms"]) == (fault["id"], [old], 1500)
    client.kv.put("slow", "1")
    live.cluster.wait_for([f"leader!={old}"])
    wait_until("a hit", lambda: live.cluster.faults.list()[0].hits or None, timeout_ms=WAIT_MS)
    shell.run("fault", "heal", "--kind", "disk-slow")
    live.cluster.wait_for(["up=3", "faults=0"])
    logged = live.events(old, "fault.injected", "fault.cleared")
    assert [event["rule"] for event in logged[-2:]] == [f"disk-slow {old} 1500ms on sync"] * 2


def test_status_names_the_disk_that_blocks_a_node_and_a_heal_frees_it_at_once(live, client):
    shell, name = Shell(live), follower_of(live)
    fault = live.cluster.faults.disk_slow(name, 60_000)
    client.kv.put("blocked", "1", at=live.leader())
    status = shell.json("cluster", "status")
    assert [listed["id"] for listed in status["faults"]] == [fault.id]
    (note,) = [node["note"] for node in status["nodes"] if node["name"] == name]
    assert note == f"running, but does not answer; its disk is slow (fault {fault.id})"
    (healed,) = live.cluster.faults.heal()
    assert healed.missed == []


@pytest.mark.portable
def test_a_node_that_a_fault_stops_advises_to_heal_it(live, client):
    name = follower_of(live)
    fault = live.cluster.faults.disk_full(name)
    client.kv.put("full", "1", at=live.leader())
    advice = f"try: zraft -C t fault heal {fault.id}"
    assert row_once(live, name, "fatal").last_exit.stderr_tail.rstrip().endswith(advice)
    (start,) = live.cluster.act("start", [name])
    assert start.failure.why.rstrip().endswith(advice)
    live.cluster.faults.heal()


@pytest.mark.thorough
def test_a_start_that_a_slow_disk_blocks_names_the_fault(live):
    name = follower_of(live)
    live.cluster.act("kill", [name])
    fault = live.cluster.faults.disk_slow(name, 60_000)
    (start,) = live.cluster.act("start", [name])
    assert start.failure.message.endswith(f"; its disk is slow (fault {fault.id})")
    home = live.environ["ZRAFT_HOME"]  # which is not that of this process
    assert start.failure.try_[0] == f"ZRAFT_HOME={home} zraft -C t fault heal {fault.id}"
    live.cluster.faults.heal()


@pytest.mark.thorough
def test_a_blocked_node_stops_cleanly_with_its_cluster():
    with live_cluster(1) as live, zraft.Client(live.cluster.name, environ=live.environ) as client:
        client.kv.put("x", "1")
        live.cluster.faults.disk_slow("n1", 60_000)
        with pytest.raises(zraft.OutcomeUnknown):
            client.kv.put("x", "2", timeout=0.5)
        assert live.cluster.down().killed == []


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("words", "error"),
    [(["disk-full"], "No space left"), (["disk-error", "--on", "sync"], "Input/output error")],
)
def test_a_node_with_a_failing_disk_stays_down_until_it_is_healed(live, client, words, error):
    name = follower_of(live)
    shell = InProcessShell(live)
    fault = shell.json("fault", words[0], name, *words[1:])
    client.kv.put("failing", error, at=live.leader())
    row = row_once(live, name, "fatal")
    assert f"fault {fault['id']}" in row.message
    assert error in row.last_exit.stderr_tail
    assert [one["id"] for one in shell.json("cluster", "status")["faults"]] == [fault["id"]]
    (start,) = live.cluster.act("start", [name])
    assert error in start.failure.why, "the fault acts on the start too"
    (healed,) = live.cluster.faults.heal(fault["id"])
    assert (healed.hits, healed.missed) == (2, [])
    live.converged()
    assert client.kv.get("failing", consistency="stale", at=name) == error.encode()


@pytest.mark.thorough
@pytest.mark.local_paths
def test_the_next_supervisor_knows_a_disk_fault_and_ends_it_on_time(live, client):
    name = follower_of(live)
    live.cluster.faults.disk_full(name, for_ms=5_000, owner="cli")
    client.kv.put("held", "1", at=live.leader())
    row_once(live, name, "fatal")
    os.kill(live.cluster.supervisor().pid, signal.SIGKILL)
    live.cluster.faults.heal(kind="clock")  # any change starts a supervisor
    row_once(live, name, "running")


@pytest.mark.thorough
def test_a_clock_runs_fast_and_its_jump_makes_a_leader_end_leases_early(live, client):
    with zraft.Client(live.cluster.name, environ=live.environ) as holder:
        holder.kv.put("leased", "1", ttl=600)
    name = follower_of(live)
    live.cluster.faults.isolate([name])  # so that the time since its last contact grows
    live.cluster.faults.clock(name, rate=2)
    first = live.status(name)

    def later():
        status = live.status(name)
        return status if status.now_ms > first.now_ms + 500 else None

    last = wait_until("half a second passes", later, timeout_ms=WAIT_MS)
    real_ms = last.now_ms - first.now_ms
    assert (last.last_contact_ms - first.last_contact_ms) / real_ms > 1.5
    assert (last.uptime_ms - first.uptime_ms) / real_ms < 1.5, "uptime is real time"
    live.cluster.faults.heal()

    def is_gone():
        live.cluster.faults.clock("leader", jump_ms=700_000)
        value = client.kv.get("leased")
        live.cluster.faults.heal()  # only a hundred faults can be active
        return value is None or None

    wait_until("the lease ends", is_gone, timeout_ms=WAIT_MS)


@pytest.mark.thorough
def test_a_jump_of_the_wall_clock_changes_nothing():
    """Timeouts are long here, so that no election can come from a busy machine."""
    timing = {"election_min_ms": 2_000, "election_max_ms": 2_500}
    with CheckedCluster(up_spec(settings={"timing": timing})) as cluster:
        client = cluster.client()
        with (
            zraft.Client(cluster.name, environ=cluster.environ) as holder,
            holder.lock("job", ttl=60) as lock,
        ):
            term = cluster.up().wait_for(["leader"]).term
            for jump_ms in (86_400_000, -3 * 86_400_000):
                cluster.faults.clock("all", jump_ms=jump_ms, only="wall")
                client.kv.incr("count")
                assert holder.kv.get(lock.key) is not None
            assert cluster.up().wait_for(["faults=2"]).term == term
        cluster.assert_linearizable()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("rate", "consistency", "is_stale"),
    [(0.05, "lease", True), (0.97, "lease", False), (0.05, "linearizable", False)],
)
def test_only_a_lease_read_beyond_the_allowed_drift_is_stale(rate, consistency, is_stale):
    with CheckedCluster(up_spec(settings=LEASE_READS)) as cluster:
        client, old = cluster.client(timeout=20), cluster.leader()
        client.kv.put("x", "old")
        cluster.faults.clock(old, rate=rate)
        cluster.partition(old)
        cluster.wait(f"leader!={old}")
        client.kv.put("x", "new", at=cluster.leader())
        if is_stale:
            assert client.kv.get("x", consistency=consistency, at=old) == b"old"
            with pytest.raises(AssertionError, match="linearizable"):
                cluster.assert_linearizable()
        else:
            with pytest.raises(RequestError):
                client.kv.get("x", consistency=consistency, at=old, timeout=1)
            cluster.assert_linearizable()


@pytest.mark.thorough
def test_a_node_with_a_rotten_log_refuses_to_start_and_replace_heals_the_cluster():
    with live_cluster(3) as live:
        shell = InProcessShell(live)
        with zraft.Client(live.cluster.name, environ=live.environ) as client:
            client.kv.put("kept", "1")
        live.converged()
        rot = ("fault", "disk-rot", "n1", "--file", "wal")
        assert "is running" in shell.error(*rot, "--yes", expect=5)["message"]
        cut = shell.json("node", "kill", "n1", "--power-cut")
        assert cut["lost_bytes"] == cut["results"][0]["power_loss"]["lost_bytes"]
        assert "confirmation" in shell.error(*rot, expect=2)["message"]
        flipped = Shell(live).json(*rot, "--yes", "--seed", "3")
        why = shell.error("node", "start", "n1", expect=65)["why"]
        assert flipped["path"] in why
        assert f"byte offset {flipped['offset'] // 512 * 512}" in why
        shell.run("node", "replace", "n1")
        live.cluster.reload()
        assert live.cluster.faults.list() == []
        assert len({status.state_hash for status in live.converged().values()}) == 1
        with zraft.Client(live.cluster.name, environ=live.environ) as client:
            assert client.kv.get("kept", consistency="stale", at="n1") == b"1"


@pytest.mark.thorough
def test_rot_needs_a_confirmation_and_is_listed_counted_and_healed(live, client):
    faults, name = live.cluster.faults, follower_of(live)
    client.kv.put("rot", b"x" * 100_000)  # so the first flip leaves intact batches for the second
    live.cluster.act("stop", [name])
    with pytest.raises(ControlError, match="confirmation"):
        faults.disk_rot(name)
    assert faults.list() == []
    for seed in (1, 2):
        faults.disk_rot(name, confirmed=True, seed=seed)
    (start,) = live.cluster.act("start", [name])
    assert start.failure.exit_code == 65
    other = faults.disk_slow(name, 1)
    listed = InProcessShell(live).json("cluster", "status")["faults"][-1]
    assert (listed["id"], listed["kind"], listed["hits"]) == (f"{name}-wal", "disk-rot", 2)
    assert [fault.id for fault in faults.heal(listed["id"])] == [listed["id"]]
    assert [fault.id for fault in faults.list()] == [other.id]
    (start,) = live.cluster.act("start", [name])
    assert start.failure is None


def test_the_dashboard_injects_what_its_commands_say(live):
    name = follower_of(live)

    def click(verb):
        action = DashboardAction(verb, node=name)
        return asyncio.run(perform_action(action, live.cluster.name, live.environ))

    assert click("slow").ok
    assert click("clock").ok
    slow, fast = live.cluster.faults.list()
    assert (slow.nodes, slow.delay_ms, fast.nodes, fast.clock_rate) == ([name], 400, [name], 1.5)
    assert click("heal").ok
    assert click("power").ok
    assert live.cluster.table()[name].last_exit.reason == "power cut"
    assert click("start").ok


@pytest.mark.thorough
def test_faults_reach_other_hosts():
    with machines(3) as (first, second, founder):
        code = CODE.search(founder.zraft("cluster", "up", "--host", founder.address))[0]
        for host in (first, second):
            host.zraft("cluster", "join", code, "--host", host.address)
        first.json("fault", "clock", "n3", "--rate", "1.1")
        assert [fault["hits"] for fault in second.json("fault", "list")["faults"]] == [1]
        cut = first.json("node", "kill", "n2,n3", "--power-cut")
        assert [one["power_loss"] is not None for one in cut["results"]] == [True, True]
        assert str(second.home) in first.json("fault", "disk-rot", "n3", "--yes")["path"]
        assert "byte offset" in first.zraft("node", "start", "n3", expect=65)
        assert first.json("fault", "heal", "n3-wal")["healed"] == ["n3-wal"]
        assert len(first.json("fault", "heal", "--kind", "clock")["healed"]) == 1
        first.zraft("cluster", "down")


def test_a_cluster_without_faults_refuses_every_kind():
    with zraft.start(nodes=1, settings={"testing": {"faults": "refused"}}) as cluster:
        faults, control = cluster.faults, cluster.up()
        pid = control.table()["n1"].pid
        rule = FaultRule(kind="clock", id="f1", links=[], nodes=["n1"], clock_rate=2)
        for inject in (
            lambda: faults.disk_slow("n1", 5),
            lambda: faults.disk_full("n1"),
            lambda: faults.disk_error("n1"),
            lambda: faults.disk_rot("n1"),
            lambda: faults.clock("n1", rate=2),
            lambda: faults.lose_reply("x"),
            lambda: faults.expire("x"),
            faults.record_calls,
            lambda: cluster.kill("n1", power_cut=True),
            lambda: control.act("kill", ["n1"], power_cut=True),
            lambda: control.ask("n1", SetFaults([], [rule])),
        ):
            with pytest.raises(ControlError, match=r"refuses? faults"):
                inject()
        assert control.table()["n1"].pid == pid


@pytest.mark.parametrize(
    "inject",
    [
        lambda faults: faults.disk_error("n1", on="fsync"),
        lambda faults: faults.disk_slow("n1", 0.5),
        lambda faults: faults.disk_full("n9"),
        lambda faults: faults.disk_full("down"),
        lambda faults: faults.clock("n1", rate=1.5, only="cpu"),
        lambda faults: faults.clock("n1"),
        lambda faults: faults.disk_rot("n1", "lock"),
        lambda faults: faults.power_cut("n1", track_ms=-1),
    ],
)
def test_invalid_input_is_refused(live, inject):
    with pytest.raises(ControlError):
        inject(live.cluster.faults)
    assert live.cluster.faults.list() == []
