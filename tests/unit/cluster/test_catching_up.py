"""Commands wait for a member while its leader prepares a snapshot, and say so."""

import io
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.unit.cluster.test_waiting import ID_OF, VOTERS, Answers, drop, row
from zraft import clock
from zraft.cli.commands.cluster.join import JOIN_TIMEOUT_MS
from zraft.cli.commands.node.membership import TIMEOUT_MS, ProgressPrinter
from zraft.cli.output import Output
from zraft.cluster.members.membership import MemberEvent, MembershipOperation
from zraft.cluster.provision.join import JoinOperation, JoinSpec
from zraft.cluster.restart.rolling import RollingRestart
from zraft.errors import Unavailable
from zraft.protocol.node import Preparation

SCAN_MS = 1_000_000
SCANNING = "n1 is scanning its tables"


class Scanning(Answers):
    """n5 lacks all entries and its vote until n1 has scanned its tables."""

    def __init__(self):
        super().__init__({}, looks=0)
        self.hangs_at_ms = SCAN_MS

    def statuses(self, *, timeout_ms=1_000):
        found = super().statuses()
        now_ms = min(clock.now_ms(), self.hangs_at_ms)
        if now_ms < SCAN_MS:
            scan = Preparation("scanning its tables", now_ms)
            found["n1"] = replace(
                found["n1"], voters=VOTERS[:4], learners=["n5"], joining=["n5"], preparation=scan
            )
            found["n5"] = replace(found["n5"], applied=0)
        return found


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    pauses = []
    monkeypatch.setattr(clock, "now_ms", lambda: 10_000 * len(pauses))
    monkeypatch.setattr(clock, "monotonic_ms", lambda: 10_000 * len(pauses))
    monkeypatch.setattr(clock, "pause", pauses.append)
    monkeypatch.setattr("zraft.cluster.connect.view.rows_without_supervisor", lambda *_: {})
    return pauses


def promote(cluster, timeout_ms, tell):
    operation = MembershipOperation(cluster, drop, timeout_ms, lambda event: tell(event.message))
    operation.promote("n5", wait=True)


def restart(cluster, timeout_ms, tell):
    operation = RollingRestart(cluster, None, timeout_ms, lambda event: tell(event.message))
    operation._wait_until_caught_up("n5")


def join(cluster, timeout_ms, tell):
    spec = JoinSpec("t", None, timeout_ms=timeout_ms)
    operation = JoinOperation(spec, {"ZRAFT_HOME": "/t"}, lambda event: tell(event.text))
    node = SimpleNamespace(name="n5", member_id=ID_OF["n5"])
    operation._wait_until_voter(cluster, node, changed=True)


DEFAULTS = [
    (promote, TIMEOUT_MS),
    (restart, TIMEOUT_MS),
    (join, JOIN_TIMEOUT_MS),
    (join, JoinSpec("t", None).timeout_ms),
]


@pytest.mark.parametrize(("wait", "timeout_ms"), DEFAULTS)
def test_the_default_timeout_outlasts_a_scan(wait, timeout_ms):
    told = []
    wait(Scanning(), timeout_ms, told.append)
    assert clock.now_ms() == SCAN_MS
    assert SCANNING in told


@pytest.mark.parametrize(("wait", "timeout_ms"), DEFAULTS)
def test_a_hung_scan_ends_the_wait(wait, timeout_ms):
    cluster = Scanning()
    cluster.hangs_at_ms = 300_000
    with pytest.raises(Unavailable) as failed:
        wait(cluster, timeout_ms, [].append)
    assert clock.now_ms() == 300_000 + timeout_ms
    assert failed.value.why.endswith(f"; {SCANNING}")


@pytest.mark.parametrize("wait", [promote, restart, join])
def test_a_given_timeout_is_the_total_time(wait):
    with pytest.raises(Unavailable):
        wait(Scanning(), 120_000, [].append)
    assert clock.now_ms() == 120_000


class Loading(Answers):
    """n5 votes at once, but loads its snapshot for a minute."""

    def __init__(self, build, own_build=None):
        super().__init__({}, looks=0)
        self.build, self.own_build = build, own_build or build

    def statuses(self, *, timeout_ms=1_000):
        found = super().statuses()
        found["n1"] = replace(found["n1"], build=self.build)
        found["n5"] = replace(found["n5"], build=self.own_build)
        if clock.now_ms() < 60_000:
            found["n5"] = replace(found["n5"], applied=0)
        return found


@pytest.mark.parametrize("wait", [promote, join])
@pytest.mark.parametrize(("build", "waited_ms"), [("", 0), ("shop", 60_000)])
def test_with_classes_a_new_voter_is_awaited_until_it_has_applied_the_log(wait, build, waited_ms):
    wait(Loading(build), JOIN_TIMEOUT_MS, [].append)
    assert clock.now_ms() == waited_ms


@pytest.mark.parametrize(("own_build", "warnings"), [("shop", 0), ("edited", 1)])
def test_a_join_warns_if_the_new_voter_runs_other_code(own_build, warnings):
    told = []
    join(Loading("shop", own_build), JOIN_TIMEOUT_MS, told.append)
    assert sum(text.startswith("n5 runs other code than n1") for text in told) == warnings


def silence_n5(cluster, build):
    statuses = cluster.statuses

    def without_n5(**_):
        found = statuses()
        return found | {"n1": replace(found["n1"], build=build), "n5": None}

    cluster.statuses = without_n5
    return cluster


@pytest.mark.parametrize("build", ["", "shop"])
def test_promoting_a_voter_that_is_down_changes_nothing_at_once(build):
    cluster = silence_n5(Answers({"n5": row("n5")}, looks=0), build)
    result = MembershipOperation(cluster, drop, TIMEOUT_MS).promote("n5", wait=True)
    assert (result.role, result.changed, clock.now_ms()) == ("voter", False, 0)
    assert result.caught_up_ms is None
    assert result.message == "n5 was a voter already, and does not answer"


@pytest.mark.parametrize("state", ["starting", "running", "unknown"])
def test_a_voter_that_may_come_back_is_awaited_and_its_removal_is_not_called_an_undo(state):
    cluster = Answers({"n5": row("n5", desired="up", state=state)}, looks=0)
    with pytest.raises(Unavailable, match="n5 does not answer") as failed:
        promote(silence_n5(cluster, "shop"), TIMEOUT_MS, [].append)
    assert failed.value.try_[-1].endswith("node remove n5    only if it is to leave the cluster")


def test_a_join_fails_at_once_if_a_class_stops_the_new_voter():
    cluster = silence_n5(Answers({"n5": row("n5", state="fatal")}, looks=0), "shop")
    with pytest.raises(Unavailable, match="n5 has joined, but stopped before it had caught up"):
        join(cluster, JOIN_TIMEOUT_MS, [].append)
    assert clock.now_ms() == 0


def test_a_line_of_progress_is_printed_only_if_it_has_news():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode="table")
    show = ProgressPrinter(SimpleNamespace(out=out))
    for event in [
        *(MemberEvent(kind="catching-up", name="n4", match=0, last=last) for last in (7, 8)),
        *2 * [MemberEvent(kind="waiting", name="n4", message=SCANNING)],
        MemberEvent(kind="catching-up", name="n4", match=5, last=9),
    ]:
        clock.pause(1)
        show(event)
    assert out.stderr.getvalue().splitlines() == [
        "n4 has reached index 0 of 7",
        f"n4 is waiting: {SCANNING}",
        "n4 has reached index 5 of 9",
    ]
