"""The order of a deploy's steps, and what it refuses before the first one."""

import msgspec
import pytest

from tests.unit.cluster.lifecycle.scripted import Scripted
from zraft import clock
from zraft.cluster.code.rolling_deploy import Deploy
from zraft.cluster.connect.advising import advising
from zraft.cluster.members.membership import MemberResult
from zraft.errors import ConfigError, ControlError, DivergedError, StorageError, Unavailable
from zraft.machine.build import Build
from zraft.machine.snapshot_checks import LOSES_STATE
from zraft.protocol.node import (
    Accepted,
    ControlFailure,
    GetClasses,
    GetStatus,
    HoldClasses,
    HoldStatus,
    LoggedClasses,
    PeerStatus,
    RunningEntry,
)
from zraft.protocol.supervisor import ClassesReply, LastExit, NodeRow
from zraft.transport.deadlines import IdleTimeout

HOUR_MS = 3_600_000
CHECKED = f"{Build({}).fingerprint:014x}"


@advising
class Deployed(Scripted):
    """It records its steps. A hold is ready one look after it was applied."""

    def __init__(self, count):
        super().__init__(count)
        self.steps = []
        self.checked_ms = None
        self.on_copy = None  # what a trial gives, if a migration converts rows
        self.installed = CHECKED
        self.everywhere(build="01d", newest_level=8)

    def everywhere(self, **fields):
        for name in self.nodes:
            self.change(name, **fields)

    def ask_all(self, names, request, *, timeout_ms=1_000):
        if isinstance(request, GetStatus):
            return {name: self.nodes[name] for name in names}
        if isinstance(request, GetClasses):
            return dict.fromkeys(names, LoggedClasses([], {"module plugin": "#1"}))
        (leader,) = names
        if not isinstance(request, HoldClasses):
            self.steps.append("release")
            self.everywhere(hold=None)
        elif self.nodes[leader].hold is None:
            self.steps.append("hold")
            self.everywhere(hold=HoldStatus(index=9, elapsed_ms=0, is_ready=False))
            self._due += [lambda: None, self.finish_snapshots]
        return {leader: Accepted(index=self.nodes[leader].applied, term=2)}

    def finish_snapshots(self):
        self.everywhere(hold=HoldStatus(index=9, elapsed_ms=0, is_ready=True))

    def act(self, action, names, **options):
        assert self.nodes[names[0]].hold.is_ready
        self.steps.append("+".join(names))
        for name in names:
            self.change(name, build=self.installed)
        return super().act(action, names, **options)

    def replace(self, name, is_learner, _timeout_ms):
        self.steps.append(f"replace {name}" + " as a learner" * is_learner)
        self.rows[name] = NodeRow(name=name, desired="up", state="running")
        self.change(name, member_id=f"{int(name[1:]):016x}", leader=[*self.nodes][-1])
        self.change(name, build=self.installed)
        return MemberResult(action="replace", name=name, member_id="", role="voter", changed=True)

    def trial(self, *_arguments):
        self.steps.append("trial")
        if isinstance(self.on_copy, Exception):
            raise self.on_copy
        return self.on_copy

    def stop_for_the_edit(self, name):
        self.exit(name, reason="changed_result")
        self.after_restart[name] = [lambda: self.exit(name, reason="changed_result")]

    def run(self, *, hold_only=False, timeout_ms=3_000):
        def ask(requests, _timeout_ms):
            self.checked_ms = clock.now_ms()
            return dict.fromkeys(requests, ClassesReply(is_ahead=self.on_copy is not None))

        deploy = Deploy(
            self,
            ask=ask,
            act=self.act,
            replace=self.replace,
            trial=self.trial,
            timeout_ms=timeout_ms,
        )
        return deploy.run(hold_only=hold_only)


@pytest.fixture(autouse=True)
def no_handover(monkeypatch):
    monkeypatch.setattr("zraft.cluster.restart.rolling.RollingRestart._hand_over", lambda *_: None)


def test_a_node_that_cannot_replay_is_replaced_under_the_hold_and_not_restarted_again():
    cluster = Deployed(3)
    cluster.stop_for_the_edit("n2")
    result = cluster.run()
    assert cluster.steps == ["hold", "n2", "replace n2", "n1", "n3", "release"]
    assert (result.repaired, result.restarted) == (["n2"], ["n1", "n3"])


def test_a_node_that_has_diverged_is_replaced_without_a_start_from_its_own_snapshot():
    cluster = Deployed(3)
    last = LastExit(pid=7, code=70, reason=DivergedError.code)
    row = NodeRow(name="n1", desired="up", state="fatal", last_exit=last)
    cluster.after_restart["n1"] = [lambda: cluster.rows.update(n1=row)]
    with pytest.raises(Exception, match="to replace n1 and go on: zraft -C t cluster deploy"):
        cluster.run()
    cluster.steps.clear()
    assert cluster.run().repaired == ["n1"]
    assert cluster.steps == ["hold", "replace n1", "n2", "n3", "release"]


def test_a_repaired_learner_stays_a_learner_and_a_hold_alone_restarts_no_sound_node():
    cluster = Deployed(4)
    cluster.everywhere(voters=["n2", "n3", "n4"], learners=["n1"])
    cluster.stop_for_the_edit("n1")
    assert cluster.run(hold_only=True).is_held
    assert cluster.steps == ["hold", "n1", "replace n1 as a learner"]


def test_a_replacement_that_a_killed_deploy_had_begun_is_finished():
    cluster = Deployed(3)
    cluster.change("n1", member_id="f" * 16, leader=None)
    cluster.run()
    assert cluster.steps == ["hold", "replace n1", "n2", "n3", "release"]


def test_the_commands_are_held_again_if_the_leader_has_released_them_too_early():
    cluster = Deployed(3)
    cluster.after_restart["n1"] = [lambda: cluster.everywhere(hold=None)]
    cluster.run()
    assert cluster.steps == ["hold", "n1", "hold", "n2", "n3", "release"]


def test_nothing_is_held_while_two_of_three_voters_are_not_connected(monkeypatch):
    monkeypatch.setattr("zraft.cluster.code.rolling_deploy.GRACE_MS", 50)
    cluster = Deployed(3)
    cluster.change("n1", peers=[PeerStatus("n2", connected=False)])
    with pytest.raises(Unavailable, match="n1 and n2 are not connected, so restarting n3"):
        cluster.run()
    assert cluster.steps == []


class Busy(Deployed):
    """Its nodes can run a long entry. Each pause of the deploy takes ten seconds."""

    def __init__(self, monkeypatch):
        super().__init__(3)
        self.now_ms = 0
        self.ends_ms = None
        self.is_new_leader = False
        monkeypatch.setattr(clock, "now_ms", lambda: self.now_ms)
        monkeypatch.setattr(clock, "pause", self.pause)

    def begin_entry(self, duration_ms, *, is_committed=True):
        self.ends_ms = self.now_ms + duration_ms
        index = self.nodes["n3"].applied + 1
        self.everywhere(running_entry=RunningEntry(index, "some work", 5_000))
        if is_committed:
            self.everywhere(commit=index, last_index=index)

    def pause(self, _ms):
        self.now_ms += 10_000
        assert self.now_ms < 2 * HOUR_MS, "the deploy waits without end"
        if self.ends_ms is not None and self.now_ms >= self.ends_ms:
            self.ends_ms = None
            self.everywhere(running_entry=None, applied=self.nodes["n3"].commit)

    def ask_all(self, names, request, *, timeout_ms=1_000):
        if isinstance(request, GetStatus):
            return {name: self.nodes[name] for name in names}
        (leader,) = names
        if self.ends_ms is None:
            return super().ask_all(names, request)
        if self.is_new_leader:
            return {leader: ControlFailure("control", "the leadership is changing", passes=True)}
        return {leader: Accepted(index=self.nodes[leader].commit + 1, term=2)}


@pytest.mark.parametrize("is_new_leader", [False, True])
@pytest.mark.parametrize("is_committed", [False, True])  # when the last node is to catch up
def test_a_deploy_waits_for_a_long_migration(monkeypatch, is_committed, is_new_leader):
    cluster = Busy(monkeypatch)
    cluster.is_new_leader = is_new_leader
    cluster.after_restart["n3"] = [lambda: cluster.begin_entry(HOUR_MS, is_committed=is_committed)]
    assert cluster.run(timeout_ms=IdleTimeout(60_000)).held_ms >= HOUR_MS
    assert cluster.steps == ["hold", "n1", "n2", "n3", "release"]


def test_a_second_deploy_checks_and_restarts_nothing_during_the_migration_of_the_first(monkeypatch):
    """A restart would begin it again, and the check has to see the scripts that it records."""
    cluster = Busy(monkeypatch)
    cluster.finish_snapshots()
    cluster.begin_entry(HOUR_MS)
    cluster.run(timeout_ms=IdleTimeout(60_000))
    assert cluster.checked_ms >= HOUR_MS
    assert cluster.steps == ["n1", "n2", "n3", "release"]


def test_a_deploy_names_an_endless_command_and_does_not_wait_for_it(monkeypatch):
    cluster = Busy(monkeypatch)
    cluster.begin_entry(10 * HOUR_MS)
    with pytest.raises(Unavailable, match=r"n3 has run entry \d+ \(some work\)"):
        cluster.run(timeout_ms=IdleTimeout(60_000))


@pytest.mark.parametrize(("failing", "last_step"), [("n1", "release"), ("n2", "n2")])
def test_a_failed_deploy_releases_only_if_no_node_runs_the_new_code(failing, last_step):
    cluster = Deployed(3)
    cluster.after_restart[failing] = [lambda: cluster.exit(failing)]
    with pytest.raises(Exception, match=f"{failing} started, and then ended") as raised:
        cluster.run()
    assert cluster.steps[-1] == last_step
    assert ("may still be held" in str(raised.value)) == (last_step != "release")


@pytest.mark.parametrize(
    ("count", "down", "is_refused"),
    [(1, 0, False), (2, 0, True), (3, 1, True), (5, 1, False), (5, 2, True)],
)
def test_a_deploy_is_refused_before_the_hold_if_a_restart_would_lose_the_quorum(
    count, down, is_refused
):
    cluster = Deployed(count)
    names = [f"n{number + 1}" for number in range(down)]
    cluster.rows |= {name: NodeRow(name=name, desired="down", state="down") for name in names}
    if is_refused:
        with pytest.raises(Unavailable, match="would lose the quorum"):
            cluster.run()
        assert cluster.steps == []
    else:
        assert cluster.run().absent == names


@pytest.mark.parametrize(
    ("fields", "error", "said"),
    [
        ({"build": ""}, ControlError, "nothing to deploy"),
        ({"snapshot_failure": "the disk is full"}, StorageError, "the disk is full"),
        ({"snapshot_failure": LOSES_STATE}, StorageError, "would lose its state"),
    ],
)
def test_nothing_is_held_for_a_deploy_that_cannot_work(fields, error, said):
    cluster = Deployed(3)
    cluster.change("n3", **fields)
    with pytest.raises(error, match=said):
        cluster.run()
    assert cluster.steps == []


def test_a_snapshot_that_is_not_known_to_be_whole_gets_one_warning():
    cluster = Deployed(3)
    cluster.everywhere(snapshot_warning="it is too large")
    (warning,) = cluster.run().warnings
    assert warning.endswith("not known to be whole: it is too large")


def test_a_migration_that_fails_on_a_copy_changes_nothing():
    cluster = Deployed(3)
    cluster.on_copy = ["not unique"]
    result = cluster.run()
    assert (cluster.steps, result.failed_migrations) == (["trial"], ["not unique"])


def test_a_trial_that_cannot_run_only_warns():
    cluster = Deployed(1)
    cluster.on_copy = StorageError("there is no room")
    assert "there is no room" in cluster.run().warnings[0]
    assert cluster.steps == ["trial", "hold", "n1", "release"]


def test_a_failure_that_the_cluster_has_had_stops_a_deploy_too():
    cluster = Deployed(1)
    cluster.everywhere(failed_migrations=["not unique"])
    cluster.on_copy = ["not unique"]
    assert cluster.run().restarted == []


def test_there_is_no_trial_for_a_hold_or_under_one():
    cluster = Deployed(1)
    cluster.on_copy = ["not unique"]
    cluster.run(hold_only=True)
    cluster.run()
    assert cluster.steps == ["hold", "n1", "release"]


def test_nothing_is_held_while_a_member_catches_up():
    cluster = Deployed(3)
    cluster.change("n1", applied=0)
    with pytest.raises(Unavailable, match="n1 is catching up"):
        cluster.run(timeout_ms=50)
    assert cluster.steps == []


def test_a_member_that_is_cut_off_after_the_checks_is_not_awaited():
    cluster = Deployed(3)
    cluster.on_copy = []

    def trial(*_arguments):
        cluster.change("n1", applied=0, leader=None)
        return []

    cluster.trial = trial
    with pytest.raises(Unavailable, match="would lose the quorum; nothing was changed"):
        cluster.run()
    assert cluster.steps == []


@pytest.mark.parametrize(
    ("state", "advice"),
    [("down", "zraft -C t node start n1"), ("unknown", "on db1: zraft -C t cluster up")],
)
def test_a_deploy_without_a_spare_voter_advises_the_start_that_can_work(state, advice):
    cluster = Deployed(3)
    cluster.file = msgspec.structs.replace(cluster.file, host="db1")
    cluster.rows["n1"] = NodeRow(name="n1", desired="down", state=state)
    with pytest.raises(Unavailable, match="would lose the quorum") as refused:
        cluster.run()
    assert refused.value.try_[0] == advice


def test_five_nodes_restart_two_at_a_time():
    cluster = Deployed(5)
    cluster.run()
    assert cluster.steps == ["hold", "n1+n2", "n3+n4", "n5", "release"]


def test_under_a_hold_a_deploy_goes_on_without_a_spare_voter():
    cluster = Deployed(3)
    cluster.rows["n1"] = NodeRow(name="n1", desired="down", state="down")
    with pytest.raises(
        Unavailable, match="-C t cluster deploy --hold && zraft -C t cluster deploy"
    ):
        cluster.run()
    cluster.run(hold_only=True)
    assert cluster.run().absent == ["n1"]
    assert cluster.steps == ["hold", "n2", "n3", "release"]


def test_a_deploy_halts_at_a_node_that_starts_other_code_than_it_has_checked():
    cluster = Deployed(3)
    cluster.installed = "edited again"
    with pytest.raises(ConfigError, match="n1 started other code") as raised:
        cluster.run()
    assert "on n1 module plugin is now imported" in raised.value.why
    assert cluster.steps == ["hold", "n1"]


class Named(Deployed):
    """Its holds name the wanted builds, as from level 9 on."""

    def ask_all(self, names, request, *, timeout_ms=1_000):
        reply = super().ask_all(names, request)
        if isinstance(request, HoldClasses):
            assert request.builds == [Build({}).fingerprint]
            self._due.clear()
            self.finish_snapshots()
        return reply

    def finish_snapshots(self, later=0):
        index = self.nodes["n3"].applied + later
        self.everywhere(hold=HoldStatus(index=9, elapsed_ms=0, is_ready=True, rollout_index=index))


def test_a_node_that_keeps_crashing_takes_part_and_starts_again_with_the_hold_in_its_log():
    cluster = Named(3)
    cluster.exit("n2", code=None)
    result = cluster.run()
    assert cluster.steps == ["hold", "n2", "n1", "n2", "n3", "release"]
    assert (result.repaired, result.restarted) == (["n2"], ["n1", "n3"])


def test_a_deploy_that_another_has_taken_over_only_waits_for_the_release():
    cluster = Named(3)
    waits = [lambda: None] * 20
    finish = [lambda: cluster.everywhere(hold=None, build=CHECKED)]
    cluster.after_restart["n1"] = [lambda: cluster.finish_snapshots(later=1), *waits, *finish]
    assert "taken over" in cluster.run().warnings[0]
    assert cluster.steps == ["hold", "n1"]


@pytest.mark.parametrize("hold_only", [False, True])
@pytest.mark.parametrize("candidates", [["n1"], ["n1", "n2", "n3"]], ids=["one", "all"])
def test_an_election_during_the_checks_makes_no_member_count_as_down(candidates, hold_only):
    cluster = Deployed(3)
    overview, looks = cluster.overview, []

    def overview_with_one_election():
        statuses, rows = overview()
        looks.append(statuses)
        if len(looks) == 2:  # the first one looks for nodes to start
            for name in candidates:
                statuses[name] = msgspec.structs.replace(
                    statuses[name], role="candidate", leader=None, term=3
                )
        return statuses, rows

    cluster.overview = overview_with_one_election
    result = cluster.run(hold_only=hold_only)
    assert (result.absent, result.restarted) == ([], [] if hold_only else ["n1", "n2", "n3"])


class Clocked(Deployed):
    """Each look takes 10 ms of a clock of its own. `on_overview` may change what a look shows."""

    def __init__(self, monkeypatch, count):
        super().__init__(count)
        self.now_ms = 0
        self.overviews = 0
        monkeypatch.setattr(clock, "now_ms", lambda: self.now_ms)
        monkeypatch.setattr(clock, "pause", self.pause)

    def pause(self, ms):
        self.now_ms += ms
        assert self.now_ms < 60_000, "the deploy waits without end"

    def statuses(self, **options):
        self.pause(10)
        return super().statuses(**options)

    def overview(self):
        self.overviews += 1
        return self.on_overview(), self.table()


def test_the_wait_for_a_member_that_is_cut_off_during_the_checks_leaves_the_timeout(monkeypatch):
    cluster = Clocked(monkeypatch, 5)

    def cut_off():
        if cluster.overviews == 3:  # after the checks
            cluster.change("n1", leader=None)
        return cluster.statuses()

    cluster.on_overview = cut_off
    result = cluster.run(timeout_ms=8_000)
    assert (result.absent, result.restarted) == (["n1"], ["n2", "n3", "n4", "n5"])


def test_a_deploy_ends_at_its_timeout_if_no_leader_lasts_through_a_look(monkeypatch):
    cluster = Clocked(monkeypatch, 3)
    cluster.on_overview = lambda: {
        name: msgspec.structs.replace(status, role="candidate", leader=None)
        for name, status in cluster.statuses().items()
    }
    with pytest.raises(Unavailable, match="the leader keeps changing; nothing was changed"):
        cluster.run()
    assert cluster.steps == []
