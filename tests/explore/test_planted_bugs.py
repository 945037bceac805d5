"""The standard set finds each bug of the zoo that makes the core unsafe without a clock.

To save time, each test searches only a profile of the set that finds its bug.
"""

import pytest

from zraft.core import reconfiguration, replication, snapshots, transfer
from zraft.core.progress import ProgressState
from zraft.testing.explore.profiles import STANDARD, named
from zraft.testing.explore.runner import explore
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.rafttest import sending
from zraft.testing.rafttest.playing import play

pytestmark = pytest.mark.slow

FOUND = {  # the profile, the number of moves, and the violation
    "quorum-off-by-one": ("all-pairs", 0, "a leader without a quorum of votes"),
    "answered-at-own-sync": ("all-pairs", 0, "a commit without a quorum"),
    "truncate-on-every-append": ("log-delays", 2, "an invariant fails in check_indices"),
    "stale-read-without-quorum": ("all-pairs", 1, "a read that can be stale"),
    "double-vote-after-restart": ("all-pairs", 1, "memory and disk differ"),
    "vote-before-sync": ("all-pairs", 0, "leaves before its sync"),
    "reply-before-sync": ("all-pairs", 0, "leaves before its sync"),
    "transfer-before-caught-up": ("transfers-members", 2, "a premature TimeoutNow"),
    "configuration-counts-when-committed": ("all-pairs", 1, "a commit without a quorum"),
    "learners-confirm-reads": ("quorums-learners", 1, "a read that can be stale"),
    "no-up-to-date-check": ("log-leaders", 2, "Leader Completeness"),
    "joint-by-one-majority": ("members-leaders", 2, "a leader without a quorum of votes"),
    "witnessed-during-a-change": ("members-leaders", 2, "a stale client-confirmed read"),
    "duplicate-reply-counted-twice": ("all-four", 2, "a leader without a quorum of votes"),
    "commit-past-match": ("log-leaders", 3, "State Machine Safety"),
    "acknowledge-own-last-index": ("log-leaders", 3, "a false match index"),
    "commit-old-term-by-counting": ("log-leaders", 3, "Leader Completeness: {2, 3} could elect"),
    "read-ids-reused": ("reads-restarts", 3, "a read that can be stale"),
    "old-snapshot-rolls-back": ("snapshots-restarts", 4, "an invariant fails in restart_after"),
    "fetch-outlives-leadership": ("window-leaders", 4, "two leaders in term"),
    "read-ids-restart": ("reads-restarts", 5, "a read that can be stale"),
    "old-refusal-confirms-round": ("reads-delays", 5, "a read that can be stale"),
    "snapshot-drops-suffix": ("snapshots-restarts", 6, "a false match index"),
}


@pytest.mark.parametrize(
    "bug",
    [
        pytest.param(bug, marks=[] if moves < 2 or moves == 3 else pytest.mark.thorough)
        for bug, (_, moves, _) in FOUND.items()
    ],
)
def test_the_bug_is_found_and_its_counterexample_replays(bug):
    name, moves, text = FOUND[bug]
    with planted(bug):
        _, example = explore(named(STANDARD, name)).found
        assert play(example.script).violation == example.violation
    assert text in example.violation
    assert len(example.moves) == 1 + moves
    assert play(example.script).violation is None, "the sound core passes the same script"


@pytest.mark.parametrize(
    ("bug", "text"),
    [("vote-before-sync", "without a quorum of votes"), ("reply-before-sync", "a false match")],
)
def test_a_crash_shows_the_harm_of_a_message_before_its_sync(bug, text, monkeypatch):
    monkeypatch.setattr(sending, "check_durable", lambda *_: None)
    with planted(bug):
        assert text in explore(named(STANDARD, "all-pairs")).found[1].violation


def hand_over_amid_a_change(st, leadership, hand_over=transfer.maybe_hand_over):
    limit, st.joint_limit = st.joint_limit, 0
    hand_over(st, leadership)
    st.joint_limit = limit


def end_a_change_after_timeout_now(st, on_committed=reconfiguration.on_committed):
    if (leadership := st.leadership) is not None:
        under_way, leadership.transfer = leadership.transfer, None
        on_committed(st)
        leadership.transfer = under_way


@pytest.mark.thorough
def test_a_timeout_now_that_is_repeated_after_the_end_of_a_change_is_found(monkeypatch):
    """As in zraft 0.9.0, whose log could still grow after the first one."""
    monkeypatch.setattr(transfer, "maybe_hand_over", hand_over_amid_a_change)
    monkeypatch.setattr(reconfiguration, "on_committed", end_a_change_after_timeout_now)
    _, example = explore(named(STANDARD, "transfers-members")).found
    assert "a premature TimeoutNow" in play(example.script).violation
    assert "fires its handover timer" in example.moves[-1]


def answer_heartbeats_before_the_sync(st, message, handle=replication.on_append_entries):
    handle(st, message)
    if not message.entries.terms and not message.news:
        st.messages.append(st.messages_after_persist.pop())


def confirm_reads_by_snapshots(st, message, handle=snapshots.on_install_snapshot_response):
    handle(st, message)
    if st.leadership is not None:
        progress = st.leadership.progress[message.src]
        progress.acked_round = progress.sent_round


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("name", "module", "function", "wrong"),
    [
        ("log-crashes", replication, "on_append_entries", answer_heartbeats_before_the_sync),
        ("reads-snapshots", snapshots, "on_install_snapshot_response", confirm_reads_by_snapshots),
    ],
)
def test_a_bug_between_two_features_is_found(name, module, function, wrong, monkeypatch):
    """Two messages in one Ready; a snapshot and a read."""
    monkeypatch.setattr(module, function, wrong)
    _, example = explore(named(STANDARD, name)).found
    assert example.violation.startswith(("a message leaves before", "a read that can be stale"))


def acknowledge_the_limit(st, message, answer=replication._answer, **fields):
    """Name the limit, even if the entries up to it were not compared with this leader's."""
    if fields["success"] and st.ack_limit is not None:
        fields["match_index"] = min(st.ack_limit, st.log.last_index)
    answer(st, message, **fields)


def end_any_probe(st, message, handle=replication.on_append_entries_response):
    """Go on after what a peer acknowledges, even if the entries that follow are compacted."""
    handle(st, message)
    progress = st.leadership and st.leadership.progress[message.src]
    is_probed = progress and progress.state is ProgressState.PROBE
    if is_probed and message.success and message.round >= progress.probe_round:
        progress.become_replicate()


@pytest.mark.parametrize(
    ("name", "function", "wrong", "text"),
    [
        ("withheld-leaders", "_answer", acknowledge_the_limit, "a false match index"),
        ("withheld-snapshots", "on_append_entries_response", end_any_probe, "never end"),
    ],
)
def test_a_bug_in_withheld_acknowledgements_is_found(name, function, wrong, text, monkeypatch):
    monkeypatch.setattr(replication, function, wrong)
    _, example = explore(named(STANDARD, name)).found
    assert text in example.violation
    assert any("withholds its acknowledgements" in move for move in example.moves)
