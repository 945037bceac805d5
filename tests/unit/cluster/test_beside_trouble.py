"""Operations beside a broken link, a snapshot's transfer or a restart, on canned answers."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.support.restores import RecordingReporter
from tests.support.statuses import answer, row
from tests.unit.cluster.test_waiting import ID_OF, Answers, drop
from zraft.cluster.backup import save, snapshots
from zraft.cluster.backup.save import commit_barrier
from zraft.cluster.backup.snapshot_files import SnapshotListing
from zraft.cluster.health.quorum import missing_links
from zraft.cluster.members.leadership import transfer
from zraft.cluster.members.membership import MembershipOperation
from zraft.errors import MembershipRefused, NotRunning, OutcomeUnknown, Unavailable
from zraft.protocol.node import Accepted, PeerStatus, TakeSnapshot, TransferLeadership
from zraft.transport.deadlines import Deadline

VOTERS = ["n1", "n2", "n5"]


class Three(Answers):
    """n5 leads n1 and n2. It accepts each request, and does nothing."""

    def __init__(self):
        super().__init__({}, 0)
        self.requests = []
        self.answers = {}
        for name in VOTERS:
            others = [other for other in VOTERS if other != name]
            peers = [PeerStatus(o, True, state="replicate", member_id=ID_OF[o]) for o in others]
            self.answers[name] = answer(name, voters=VOTERS, peers=peers, member_id=ID_OF[name])

    def change(self, name, **fields):
        self.answers[name] = replace(self.answers[name], **fields)

    def change_peer(self, name, peer, **fields):
        peers = self.answers[name].peers
        self.change(name, peers=[replace(p, **fields) if p.name == peer else p for p in peers])

    def statuses(self, *, timeout_ms=0):
        return {name: None if name in self.away else one for name, one in self.answers.items()}

    def overview(self):
        return self.answers, self.table()

    def whoami(self, name, *, timeout_ms=0):
        if name in self.away:
            raise NotRunning(f"{name} is not running")
        return self.answers[name]

    def ask_all(self, names, request, *, timeout_ms=0):
        self.requests.append(request)
        return dict.fromkeys(names, Accepted(index=57, term=4, message=""))


def test_links_are_missing_only_if_no_node_reaches_a_majority():
    cluster = Three()
    cluster.change_peer("n2", "n1", connected=False)
    assert missing_links(VOTERS, VOTERS, cluster.answers) == ""
    assert missing_links(VOTERS, ["n1", "n5"], cluster.answers) == ""
    assert missing_links(VOTERS, ["n1", "n2"], cluster.answers) == "n1 and n2 are not connected"
    assert missing_links(VOTERS, ["n1", "n2"], cluster.answers | {"n1": None}) == ""


def test_the_only_node_that_both_others_reach_is_not_removed():
    cluster = Three()
    cluster.change_peer("n2", "n1", connected=False)
    with pytest.raises(Unavailable) as refusal:
        MembershipOperation(cluster, drop, 50).remove("n5", purge=False, force=False)
    assert "n1 and n2 are not connected" in refusal.value.why
    assert cluster.requests == []


def test_no_sound_voter_is_removed_while_the_third_waits_for_a_snapshot():
    cluster = Three()
    cluster.change_peer("n5", "n1", state="snapshot")
    with pytest.raises(Unavailable, match="a snapshot is on its way to n1"):
        MembershipOperation(cluster, drop, 50).remove("n2", purge=False, force=False)
    assert cluster.requests == []


def test_a_paused_voter_is_to_be_resumed_and_a_dead_one_started():
    cluster = Three()
    cluster.away = {"n1": row("n1", state="paused")}
    with pytest.raises(MembershipRefused) as refusal:
        MembershipOperation(cluster, drop, 5_000).remove("n5", purge=False, force=False)
    assert refusal.value.try_[0] == "zraft -C t node resume n1"
    cluster.away["n2"] = row("n2", desired="down", state="down")
    with pytest.raises(Unavailable) as failure:
        cluster.wait_for_leader(Deadline(5_000))
    assert failure.value.try_ == ("zraft -C t node resume n1", "zraft -C t node start n2")


@pytest.mark.parametrize(
    ("to", "state_of_n2", "begins"),
    [
        ("", "probe", False),
        ("n1", "replicate", False),
        ("", "replicate", True),
        ("n2", "probe", True),
    ],
)
def test_no_transfer_begins_to_a_node_that_waits_for_a_snapshot(to, state_of_n2, begins):
    cluster = Three()
    cluster.change_peer("n5", "n1", state="snapshot")
    cluster.change_peer("n5", "n2", state=state_of_n2)
    with pytest.raises(Unavailable) as failure:
        transfer(cluster, to, 50, wait=True)
    assert cluster.requests == [TransferLeadership(to=to)] * begins
    assert ("a snapshot is on its way to n1" in failure.value.why) != begins


def take_with_restarts(cluster, restarts, monkeypatch):
    """Take a snapshot of n1, which forgets so many requests."""

    def snapshots_of(_cluster, name):
        if len(cluster.requests) > restarts:
            return [SnapshotListing(name, None, Accepted(index=57, term=4, message=""), None)]
        cluster.change(name, incarnation=1 + len(cluster.requests))
        return []

    monkeypatch.setattr(snapshots, "snapshots_of", snapshots_of)
    return snapshots.take_snapshots(cluster, ["n1"], Deadline(20_000), print)


def test_a_restarted_node_is_asked_for_its_snapshot_again(monkeypatch):
    cluster = Three()
    (taken,) = take_with_restarts(cluster, 1, monkeypatch)
    assert (taken.node, cluster.requests) == ("n1", [TakeSnapshot()] * 2)


def test_a_snapshot_that_ends_its_node_twice_is_given_up(monkeypatch):
    with pytest.raises(Unavailable, match="n1 was restarted while it took a snapshot"):
        take_with_restarts(Three(), 2, monkeypatch)


def test_a_snapshot_does_not_wait_for_a_node_that_stays_down(monkeypatch):
    cluster = Three()
    cluster.away = {"n1": row("n1", desired="down", state="down")}
    with pytest.raises(NotRunning):
        take_with_restarts(cluster, 0, monkeypatch)


def test_a_backup_turns_to_a_node_that_has_the_entry_and_can_be_read(monkeypatch, tmp_path):
    tried = []

    def write(_view, spec, _report):
        tried.append(spec.node)
        raise Unavailable(f"the supervisor of {spec.node} does not answer")

    monkeypatch.setattr(save, "_write", write)
    cluster = Three()
    cluster.change("n1", applied=56)
    spec = save.SaveSpec(path=tmp_path / "b", node="n5", index=57, begun_ms=0)
    for cluster.away in ({}, {"n2": row("n2", state="unknown")}):
        with pytest.raises(Unavailable):
            save.save_cluster(cluster, spec, RecordingReporter())
    assert tried == ["n5", "n2", "n5"]


def test_a_backup_repeats_its_empty_entry_after_a_failover_while_it_has_time():
    def client():
        failures = [OutcomeUnknown("the leader died")]

        def noop(**_):
            if failures:
                raise failures.pop()
            return "the answer"

        return SimpleNamespace(noop=noop)

    assert commit_barrier(client(), 60_000) == "the answer"
    with pytest.raises(OutcomeUnknown):
        commit_barrier(client(), 0)
