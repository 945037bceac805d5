"""What verbs wait for, and what they refuse at once: a cluster of answers."""

import os
from collections.abc import Sequence
from types import SimpleNamespace

import msgspec
import pytest

from tests.unit.cluster.health.test_conditions import view
from zraft.cluster.connect.view import NotYet
from zraft.cluster.control import Cluster
from zraft.cluster.health.conditions import Statuses
from zraft.cluster.members import membership
from zraft.cluster.members.membership import MemberEvent, MembershipOperation
from zraft.errors import MembershipRefused, Unavailable
from zraft.protocol.node import ControlFailure, NodeReply, NodeRequest, NodeStatus, PeerStatus
from zraft.protocol.supervisor import MemberReply, MemberRequest, NodeRow
from zraft.topology.paths import ClusterFile, MemberRecord, state_root
from zraft.transport.deadlines import Deadline

VOTERS = ["n1", "n2", "n3", "n4", "n5"]
ID_OF = {name: f"{number:016x}" for number, name in enumerate(VOTERS, start=1)}


class Answers(Cluster):
    """A cluster whose nodes answer from a script; n1 leads, and a change is done at once."""

    def __init__(self, away: dict[str, NodeRow], looks: int) -> None:
        """`away`: the nodes that do not answer the first `looks` questions, as `table` has them."""
        members = [MemberRecord(name=name, member_id=ID_OF[name]) for name in VOTERS]
        file = ClusterFile(1, "t", "0" * 16, "ipc", "/", 0, False, members, {})
        super().__init__(state_root(os.environ) / "t", file, {})
        self.away = away
        self.looks = looks
        self.voters = VOTERS
        self.refusals: list[ControlFailure] = []  # what the leader answers first

    def reload(self) -> ClusterFile:
        """There is no file."""
        return self.file

    def table(self) -> dict[str, NodeRow]:
        """Return what the supervisor would say."""
        rows = {name: NodeRow(name=name, desired="up", state="running") for name in VOTERS}
        return rows | self.away

    def statuses(self, *, timeout_ms: int = 1_000) -> dict[str, NodeStatus | None]:
        """Return what each node says now."""
        self.looks -= 1
        peers = [PeerStatus(name, connected=True, member_id=ID_OF[name]) for name in VOTERS[1:]]
        found = {
            name: msgspec.structs.replace(view(name, "n1", 2), voters=self.voters, peers=peers)
            for name in VOTERS
        }
        return {
            name: None if name in self.away and self.looks >= 0 else status
            for name, status in found.items()
        }

    def ask_all(
        self, names: Sequence[str], request: NodeRequest, *, timeout_ms: int = 1_000
    ) -> dict[str, NodeReply | None]:
        """Take the change, or refuse it."""
        if self.refusals:
            return dict.fromkeys(names, self.refusals.pop())
        self.voters = [name for name in self.voters if name != "n5"]
        return dict.fromkeys(names)


def drop(request: MemberRequest, _timeout_ms: int) -> MemberReply:
    """Be the supervisor."""
    return MemberReply(name=request.name, member_id=request.member_id, changed=True)


def row(name: str, **more: object) -> NodeRow:
    """Return the row of a node that was killed, and whatever else is so."""
    return msgspec.convert({"name": name, "desired": "down", "state": "down", **more}, NodeRow)


@pytest.mark.parametrize(
    "why",
    [
        {"until_ms": 300},
        {"desired": "up", "state": "starting"},
        {"desired": "up", "state": "backoff", "retry_ms": 100},
        {"desired": "paused", "state": "paused", "until_ms": 300},
    ],
)
def test_voters_that_come_back_by_themselves_are_waited_for(why: dict[str, object]) -> None:
    """Two of five are away for a moment: removing a third waits, within the caller's time."""
    cluster = Answers({name: row(name, **why) for name in ("n3", "n4")}, looks=4)
    steps: list[MemberEvent] = []
    result = MembershipOperation(cluster, drop, 10_000, steps.append).remove(
        "n5", purge=False, force=False
    )
    assert result.voters == ["n1", "n2", "n3", "n4"]
    assert [step.kind for step in steps][-2:] == ["out", "stopped"]
    assert steps[0].kind == "waiting"
    assert "only n1, n2 answer, and 3 have to" in steps[0].message


@pytest.mark.parametrize(
    "why", [{}, {"until_ms": 60_000}, {"desired": "up", "state": "fatal"}, {"state": "foreign"}]
)
def test_voters_that_need_help_are_not_waited_for(why: dict[str, object]) -> None:
    """The refusal comes at once and says whom to start."""
    cluster = Answers({name: row(name, **why) for name in ("n3", "n4")}, looks=1_000)
    with pytest.raises(MembershipRefused) as refused:
        MembershipOperation(cluster, drop, 10_000).remove("n5", purge=False, force=False)
    assert refused.value.try_[0] == "zraft -C t node start n3,n4"
    assert cluster.looks > 990, "it waited for nothing"
    assert cluster.voters == VOTERS


@pytest.mark.parametrize("passes", [True, False])
def test_a_refusal_that_passes_by_itself_is_no_answer(
    monkeypatch: pytest.MonkeyPatch, passes: bool
) -> None:
    """The leader says which one does; any other is believed."""
    monkeypatch.setattr(membership, "REFUSED_MS", 0)
    cluster = Answers({}, looks=0)
    cluster.refusals = [ControlFailure("membership_refused", "not now", passes=passes)] * 3
    members = MembershipOperation(cluster, drop, 10_000)
    if passes:
        assert "n5" not in members.remove("n5", purge=False, force=False).voters
    else:
        with pytest.raises(MembershipRefused, match="not now"):
            members.remove("n5", purge=False, force=False)


def test_waiting_tells_why_and_ends_with_the_last_reason() -> None:
    """There is one look at least; the refusal says what is missing."""
    cluster = Answers({"n2": row("n2")}, looks=3)

    def n2_answers(statuses: Statuses) -> str | NotYet:
        status = statuses["n2"]
        return NotYet(f"{cluster.looks} looks are left") if status is None else status.name

    told: list[NotYet] = []
    assert cluster.watch(n2_answers, Deadline(10_000), "n2 was away", waiting=told.append) == "n2"
    assert [one.why for one in told] == ["2 looks are left", "1 looks are left", "0 looks are left"]
    cluster.looks = 5
    with pytest.raises(Unavailable, match="n2 was away within 0 ms") as refused:
        cluster.watch(n2_answers, Deadline(0), "n2 was away")
    assert (refused.value.why, refused.value.exit_code) == ("4 looks are left", 6)
    assert refused.value.try_ == ("zraft -C t cluster status",)


def test_a_distant_node_that_misses_the_last_poll_does_not_become_the_reason() -> None:
    class Distant(Answers):
        def statuses(self, *, timeout_ms: int = 1_000) -> dict[str, NodeStatus | None]:
            deadline.left_ms, deadline.over = 0, timeout_ms < 100
            return super().statuses() | ({"n2": None} if timeout_ms < 100 else {})

    def runs_new_code(statuses: Statuses) -> NotYet:
        return NotYet("n2 runs other code" if statuses["n2"] else "n2 is down")

    deadline = SimpleNamespace(left_ms=1_000, timeout_ms=1_000, over=False, is_renewable=False)
    with pytest.raises(Unavailable) as refused:
        Distant({}, looks=0).watch(runs_new_code, deadline, "the release was not complete")
    assert refused.value.why == "n2 runs other code"


def test_a_leader_that_cannot_be_is_not_waited_for() -> None:
    """Three of five are down for good: the refusal says whom to start. Restarting, they count."""
    away = {name: row(name) for name in ("n2", "n3", "n4")}
    with pytest.raises(Unavailable) as refused:
        Answers(away, looks=1_000).wait_for_leader(Deadline(60_000))
    assert "2 of 5 voters answer" in refused.value.why
    assert refused.value.try_ == ("zraft -C t node start n2,n3,n4",)
    away["n2"] = row("n2", desired="up", state="starting")
    assert Answers(away, looks=3).wait_for_leader(Deadline(60_000)).name == "n1"


def test_a_voter_that_answers_but_is_cut_off_does_not_count(monkeypatch):
    """Without n5, the leader would be left with one follower of three."""
    cluster = Answers({}, looks=0)
    statuses = cluster.statuses()
    for name in ("n3", "n4"):
        statuses[name] = msgspec.structs.replace(statuses[name], leader=None)
    monkeypatch.setattr(cluster, "statuses", lambda **_: statuses)
    with pytest.raises(Unavailable, match="without n5 there was no quorum"):
        MembershipOperation(cluster, drop, 100).replace("n5", force=False, wait=True)


def test_a_start_is_not_advised_for_unusable_data() -> None:
    away = {name: row(name, last_exit={"pid": 1, "code": 65}) for name in ("n2", "n3")}
    with pytest.raises(Unavailable) as refused:
        Answers({**away, "n4": row("n4")}, looks=1_000).wait_for_leader(Deadline(60_000))
    start, doctor = refused.value.try_
    assert start == "zraft -C t node start n4"
    assert doctor.startswith("zraft doctor DIR")
