"""Tests of the tests: planted bugs must be found, and without them nothing must be.

No test relies on one seed. A search names a world in which the bug is likely to show, and tries one
seed after the other. As a control, it runs the seed that found the bug again without the bug.
"""

from pathlib import Path

import pytest

from tests.sim import (
    test_client_progress,
    test_edits,
    test_long_entries,
    test_restores,
    test_rights,
)
from tests.support import witness_bench
from tests.support.frames import lose_the_end_of_a_run
from tests.support.golden_files import rewritten
from tests.support.server_bench import ServerBench
from tests.support.sim_worlds import (
    MS,
    busy_with,
    find_bug,
    hand_over,
    make_world,
    named,
    roles,
    run,
    three_nodes,
)
from zraft.core.model import Command, EntryType, Settings
from zraft.errors import DivergedError
from zraft.machine.kv.commands import encode_grant, encode_put
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.machine.session_ops import SessionLimits, SessionOp, encode_op, encode_open
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.protocol.client import Code, Flag, Request
from zraft.protocol.entries import EntryCodec
from zraft.testing.planted_bugs.catalog import PLANTED_BUGS, planted
from zraft.testing.sim.runner import Simulation
from zraft.testing.sim.trace import Violation

TIME_S = 4.0
INTERACTION = Path(__file__).parents[1] / "interaction"

DIRECTED = {
    "double-vote-after-restart": "vote_survives_restart.txt",
    "vote-before-sync": "election.txt",
    "reply-before-sync": "commit_news.txt",
    "commit-old-term-by-counting": "figure_8_e.txt",
    "answered-at-own-sync": "commit_news.txt",
    "idle-leader-keeps-news": "commit_news.txt",
    "lagging-follower-never-fed": "thrifty.txt",
    "truncate-on-every-append": "read_index.txt",
    "commit-past-match": "stale_leader.txt",
    "no-up-to-date-check": "figure_8_e.txt",
    "acknowledge-own-last-index": "stale_leader.txt",
    "quorum-off-by-one": "split_vote.txt",
    "stale-read-without-quorum": "read_index.txt",
    "read-ids-reused": "follower_reads.txt",
    "read-ids-restart": "read_after_restart.txt",
    "old-refusal-confirms-round": "old_refusal.txt",
    "learners-confirm-reads": "learner_reads.txt",
    "lease-from-answers": "leases.txt",
    "refusal-ends-promise": "leases_over_tcp.txt",
    "lease-survives-transfer": "leases.txt",
    "transfer-before-caught-up": "transfer.txt",
    "vote-at-first-contact": "membership_steady.txt",
    "joint-by-one-majority": "membership_joint.txt",
    "configuration-counts-when-committed": "membership_leader_leaves.txt",
    "old-snapshot-rolls-back": "snapshot_not_needed.txt",
    "snapshot-drops-suffix": "snapshot_not_needed.txt",
    "duplicate-reply-counted-twice": "doubled_vote.txt",
    "wiped-node-keeps-its-id": "wiped_member.txt",
    "fetch-outlives-leadership": "window.txt",
}
"""The file of the interaction language that finds each bug without any luck."""

SCENES = {"repeats-known-at-the-door-only", "only-the-last-result-kept"}
"""Found by a scene of the replica instead, which the interaction language does not have."""

WITNESSED = {
    "witness-term-ignored": witness_bench.read_at_a_deposed_leader,
    "read-shares-an-earlier-question": witness_bench.read_while_an_earlier_answer_is_on_its_way,
    "witnessed-during-a-change": witness_bench.read_while_a_deposed_leader_removes_the_others,
    "witnesses-of-former-voters": witness_bench.read_with_the_voters_of_before_a_change,
}
"""Found by a scene of servers and a client. A search rarely has a read at just that moment."""

FRAMES = {"run-judged-by-its-first-entry"}
"""Found by a scene of servers, in which only a part of a frame reaches the next leader."""

WORLDS = {"nobody-hears-of-moves"}
"""Found by `test_hosts.py`, in worlds in which nothing else goes wrong."""

OVERWRITTEN = {"overwritten-entries-read-back"}
"""Found by `test_window.py`, in a world in which a leader's last entries are replaced."""

STALLS = {"promise-from-before-receive"}
"""Found by a directed world, in which a follower stalls before it receives."""

HINTS = {"outdated-hint-ends-promise"}
"""Found by a directed world: a leader must restart and lead again before its hint is read."""

DROPPED = {"progress-hides-a-dropped-reply"}
"""Found by `test_subscriptions.py`: simulated nodes drop no replies to a connected client."""

RESTORED = {
    "later-member-is-a-stranger",
    "token-remembered-in-memory",
    "lost-record-disowns-its-tokens",
    "refused-copy-makes-a-token",
    "refused-start-keeps-its-count",
    "copy-provisional-after-voting",
    "found-damage-only-logged",
    "replace-advised-without-quorum",
}
"""Found by `test_restored_hosts.py`, `test_found_damage.py` and `test_progress.py`: the simulator
has no gate, no sockets and no status."""

STORE = {
    "watch-resumes-at-now": "missed",
    "watch-repeats-a-revision": "order",
    "compaction-not-told": "missed",
    "one-event-for-each-revision": "torn",
    "lease-ends-at-election": "lease|two holders",
    "renewal-only-acknowledged": "lease|two holders",
    "transaction-half-applied": "failed|answer|wrong",
    "lock-line-sorted-by-name": "two holders",
    "token-goes-back": "token",
}
"""Found in one small world, much faster than by a search; and the rules that each one breaks."""

ANCHORS = {
    *test_restores.SCENES,
    "silent-while-loading",
    "stale-mark-counts",
    "mark-slots-share-a-page",
}
"""Found by `test_restores.py`, `test_loading.py` and `test_mark.py`."""

RETRIES = {*test_client_progress.BUGS, *test_client_progress.STOPPERS}
"""Found in the worlds that check the progress of clients."""

RECOVERY = {
    "expiry-waits-for-a-lost-entry": "the expiry of all due leases",
    "only-leaders-free-leases": "values, the leader only",
    "ttl-leaves-its-lease": "refused a second key after it was emptied",
    "history-fills-the-store": "of one key after it was emptied",
}
"""Found by the last phase of that small world; and what it says."""

RARE = {
    "snapshot-drops-suffix",
    "refusal-ends-promise",
    "idle-leader-keeps-news",
    "fetch-outlives-leadership",
    "learners-confirm-reads",
}
"""Random seeds may not find these; the files lead to them.

For the first, a follower must hold the last entry of a snapshot, and not yet know that it is
committed, when the snapshot comes. For the second, a firewall must refuse connections to a near
leader that has a lease: `test_hosts.py` makes it do so. The third breaks no promise: it makes the
watchers of a quiet cluster wait. For the fourth, a leader must step down within a turn or two of a
fetch. For the fifth, a deposed leader must still reach two learners.
"""


CRASHES = busy_with("power", "crash-at-step", "campaign")
CUTS = busy_with("isolate", "pause", "campaign")
SMALL_BATCHES = busy_with("isolate", "campaign", max_batch_bytes=1)
LEASES = busy_with("transfer", "stall-turn", world="leases")
SHORT_SESSIONS = busy_with(
    *("kill", "cut-client", "transfer", "isolate"),
    sessions=1.0,
    digest_interval=16,
    session_terms=SessionLimits(ttl_ms=400),
)
REPEATS = busy_with(
    *("step-down", "campaign"),
    sessions=1.0,
    resolves=1.0,
    sync_us=4 * MS,
    latency_us=5 * MS,
    timeout_ms=100,
    think_us=20 * MS,
)
CHANGES = busy_with(
    "stall",
    world="members",
    change_gap_us=50 * MS,
    fault_gap_us=30 * MS,
    fault_us=50 * MS,
    aims_at_leader=0.0,
)
REORDERING = {"duplicate": 0.3, "reorder": 0.1, "fifo": False}

SEARCHED = {
    "double-vote-after-restart": CRASHES,
    "vote-before-sync": CRASHES,
    "reply-before-sync": CRASHES,
    "read-ids-restart": CRASHES,
    "state-from-the-clock": CRASHES,
    "answered-at-own-sync": CUTS,
    "quorum-off-by-one": CUTS,
    "truncate-on-every-append": CUTS,
    "stale-read-without-quorum": CUTS,
    "commit-old-term-by-counting": SMALL_BATCHES,
    "commit-past-match": SMALL_BATCHES,
    "acknowledge-own-last-index": SMALL_BATCHES,
    "session-expires-by-local-clock": SHORT_SESSIONS,
    "digests-of-different-indices": SHORT_SESSIONS,
    "repeats-known-at-the-door-only": REPEATS,
    "only-the-last-result-kept": REPEATS,
    "lease-from-answers": LEASES,
    "lease-survives-transfer": LEASES,
    "promise-from-before-receive": LEASES,
    "joint-by-one-majority": CHANGES,
    "configuration-counts-when-committed": CHANGES,
    "no-up-to-date-check": busy_with(
        "cut-link", "campaign", fault_gap_us=80 * MS, fault_us=100 * MS, aims_at_leader=0.2
    ),
    "read-ids-reused": busy_with("bad-links", scatter=0.8, think_us=5 * MS, **REORDERING),
    "transfer-before-caught-up": busy_with("transfer", "cut-link"),
    "duplicate-reply-counted-twice": busy_with("campaign", nodes=5, duplicate=0.5, drop=0.1),
    "old-refusal-confirms-round": busy_with("backlog", "hand-back"),
    "nobody-hears-of-moves": busy_with("host-power", world="hosts", heals_all=True),
    "vote-at-first-contact": busy_with("kill", world="wipes,hosts", change_gap_us=100 * MS),
    "wiped-node-keeps-its-id": busy_with("wipe", world="wipes"),
    "lagging-follower-never-fed": busy_with("idle", world="thrift", burst_commits=0),
    "old-snapshot-rolls-back": busy_with(
        *("isolate", "bad-links"),
        snapshots=SnapshotLimits(min_log_bytes=300, size_percent=1),
        trailing_bytes=0,
        held_bytes=0,
        fault_us=100 * MS,
        aims_at_leader=0.2,
        **REORDERING,
    ),
    "overwritten-entries-read-back": busy_with(
        "isolate", "kill", window_bytes=0, segment_bytes=4096
    ),
    "work-stranded-by-a-skipped-pass": named("plain", nodes=3, apply_batch_entries=1),
    "quick-turn-keeps-old-deadline": busy_with(
        "transfer", "step-down", "kill", world="thrift", burst_commits=0, think_us=10 * MS
    ),
}
"""For each bug, a world in which most seeds find it."""


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("bug", SEARCHED)
def test_random_search_finds_the_planted_bug(bug: str) -> None:
    """A violation names a property, not a crash."""
    find_bug(bug, SEARCHED[bug], "Violation|Assertion|Diverged", time_s=TIME_S)


@pytest.mark.slow
@pytest.mark.parametrize("bug", DIRECTED)
def test_directed_file_finds_the_planted_bug(bug: str) -> None:
    """A file that leads to the situation shows the bug; without it, the file reads as before."""
    text = (INTERACTION / DIRECTED[bug]).read_text()
    assert rewritten(text) == text
    with planted(bug):
        try:
            shown = rewritten(text)
        except AssertionError, LookupError:  # an invariant, or a snapshot that was never taken
            shown = ""
    assert shown != text
    assert rewritten(text) == text, "the bug was not taken out again"


def repeat_behind_another() -> list[int]:
    """Return where the entries of a session were run: it writes 1 and 2, and repeats 1."""
    codec, replica = EntryCodec(), Replica(KV())
    open_body = encode_open(SessionLimits())
    first, second = encode_put(b"x", b"1"), encode_put(b"x", b"2")
    commands = [
        Command(open_body, EntryType.SESSION),
        Command(first, EntryType.COMMAND, 1, 1, 1),
        Command(second, EntryType.COMMAND, 1, 2, 1),
        Command(first, EntryType.COMMAND, 1, 1, 1),
    ]
    payloads = [codec.encode(command, term=1, log_time_ms=10) for command in commands]
    return [replica.apply(index, payload).index for index, payload in enumerate(payloads, 1)]


@pytest.mark.parametrize("bug", sorted(SCENES))
def test_directed_scene_finds_the_planted_bug(bug: str) -> None:
    """The repetition has the outcome of the first, and with the bug it is run again."""
    assert repeat_behind_another() == [1, 2, 3, 2]
    with planted(bug):
        assert repeat_behind_another() == [1, 2, 3, 4]
    assert repeat_behind_another() == [1, 2, 3, 2], "the bug was not taken out again"


@pytest.mark.slow
@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("bug", WITNESSED)
def test_a_deposed_leader_shows_the_planted_bug(bug):
    """Only with the bug does the client accept a value that has been overwritten."""
    assert WITNESSED[bug]() in {None, b"new"}
    with planted(bug):
        assert WITNESSED[bug]() == b"old"


@pytest.mark.parametrize("bug", sorted(FRAMES))
def test_a_run_that_was_partly_replaced_finds_the_planted_bug(bug: str) -> None:
    """Three of five writes were never applied, and with the bug their client is told otherwise."""
    sound = [Code.OK] * 2 + [Code.UNAVAILABLE] * 3
    assert lose_the_end_of_a_run() == sound
    with planted(bug):
        assert lose_the_end_of_a_run()[2] == Code.OK
    assert lose_the_end_of_a_run() == sound, "the bug was not taken out again"


def compare_states() -> None:
    """Let three servers apply forty entries, in batches, and compare every sixteenth state."""
    bench = ServerBench(3, Limits(digest_interval=16))
    bench.run_for(1_000)
    for _ in range(2):
        for number in range(20):
            bench.request(bench.leader(), encode_put(b"k%d" % number, b"v"))
        bench.run_for(1_000)
    assert bench.servers[bench.leader()].digests.compared >= 2


def compare_sessions() -> None:
    """Let one of three servers apply late what happened in a session, and compare the states."""
    terms = SessionLimits(ttl_ms=400)
    bench = ServerBench(3, Limits(digest_interval=16, session_terms=terms))
    bench.run_for(1_000)
    opened = bench.request(bench.leader(), encode_op(SessionOp.OPEN), flags=Flag.SESSION)
    bench.run_for(100)
    session, late = bench.only_answer(opened).index, bench.follower()
    for sequence in range(1, 40):
        bench.cut = {late} if 5 < sequence < 15 else set()  # for twice the time that it may rest
        numbers = session, sequence, sequence
        write = bench.request(bench.leader(), encode_put(b"k", b"%d" % sequence), named=numbers)
        bench.run_for(100)
        assert bench.only_answer(write).code == Code.OK
    assert bench.servers[bench.leader()].digests.compared >= 2


COMPARED = {
    "state-from-the-clock": compare_states,
    "digests-of-different-indices": compare_states,
    "session-expires-by-local-clock": compare_sessions,
}
"""Bugs that no core shows, only servers that compare their states; and how they come to do so."""


@pytest.mark.slow
@pytest.mark.parametrize("bug", sorted(COMPARED))
def test_comparing_states_finds_the_planted_bug(bug: str) -> None:
    """Sound replicas are found equal; with the bug one of them stops."""
    compare = COMPARED[bug]
    compare()
    with planted(bug), pytest.raises(DivergedError):
        compare()
    compare()


def send_to_a_busy_node(commands):
    """Send one frame of commands to a leader that runs quick turns.

    The core hands out one committed entry at a time. There are no faults and no other clients.
    """
    plan = three_nodes(
        settings=Settings(apply_batch_entries=1),
        clients=0,
        watchers=0,
        lockers=0,
        drop=0.0,
        slow_sync=0.0,
        sync_us=100,
        apply_us=0,
        iteration_us=50,
        latency_us=50,
        jitter_us=50,
        far_us=0,
    )
    world = Simulation(plan, time_s=0).world
    for node in world.nodes.values():
        node.full_share = 0.0
    world.start()
    world.scheduler.run_until(2_000_000)
    (leader,) = (node for node in world.nodes.values() if node.raft.state.leadership)
    answered = []
    leader.clients._answer = lambda _client, replies: answered.extend(replies)
    leader.iterate()  # a full one, so that the next is quick
    leader.on_requests(b"c", [Request(1, 0, 0, 0, 1000, 0, 0, body) for body in commands])
    world.scheduler.run_until(2_020_000)
    assert len(answered) == len(commands)


SKIPPED = {
    "work-stranded-by-a-skipped-pass": ([encode_put(b"k", b"v")] * 3, "stranded by a skipped"),
    "quick-turn-keeps-old-deadline": ([encode_grant(3)], "sleeps through a deadline"),
}
"""Found by the checks of skipped passes: the commands, and what the check says."""


@pytest.mark.parametrize("bug", SKIPPED)
def test_a_skipped_pass_shows_the_planted_bug(bug):
    commands, complaint = SKIPPED[bug]
    send_to_a_busy_node(commands)
    with planted(bug), pytest.raises((AssertionError, Violation), match=complaint):
        send_to_a_busy_node(commands)


def make_world_with_leases():
    """Return a world without hints, whose nodes run no full turns at random."""
    world = make_world(settings=Settings(lease=True), hint=0.0, think_us=3 * MS)
    for node in world.nodes.values():
        node.full_share = 0.0
    return world


def stall_a_follower(kind):
    """Let a follower stall for two heartbeats in a turn of this kind; return the marks."""
    world = make_world_with_leases()
    _, follower, _ = roles(world)
    follower.full_share = 1.0 if kind == "full" else 0.0
    for _ in range(5):  # a turn is quick only soon after a full one
        follower.next_stall_us = 100 * MS
        run(world, 150)
    return world.scene.marks.counts


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["full", "quick"])
@pytest.mark.parametrize("bug", sorted(STALLS))
def test_a_stalled_follower_shows_the_planted_bug(bug, kind):
    """The rule is checked: no election and no stale read are needed."""
    assert stall_a_follower(kind)[f"{kind}_turn_stalled"]
    with planted(bug), pytest.raises(Violation, match=r"promise of .* before the lease"):
        stall_a_follower(kind)


def hint_at_a_leader_that_is_back():
    """Tell a follower that its leader's first process is gone, while the second one leads."""
    world = make_world_with_leases()
    leader, follower, _ = roles(world)
    leader.crash(power=False)
    run(world, 1000)
    if (successor := world.nodes.leader()) is not leader:
        hand_over(world, successor, leader)
    run(world, 100)
    follower.on_down(leader.member_id, leader.incarnation - 1)
    run(world, 100)
    return world.scene.marks.counts


@pytest.mark.thorough
@pytest.mark.parametrize("bug", sorted(HINTS))
def test_an_outdated_hint_shows_the_planted_bug(bug):
    assert hint_at_a_leader_that_is_back()["hint_outdated"] == 1
    with planted(bug), pytest.raises(Violation, match=r"promise of .* before the lease"):
        hint_at_a_leader_that_is_back()


def small_store(seed):
    """Return a world with only the store's clients, a short history, and leaders that fail."""
    return three_nodes(
        seed=seed,
        limits=Limits(store_bounds=Bounds(revisions=4)),
        faults=(("kill", 1.0), ("isolate", 1.0)),
        fault_gap_us=1_000_000,
        fault_us=700_000,
        down_us=20_000,
        aims_at_leader=0.5,
        clients=0,
        watchers=3,
        lockers=3,
        think_us=30_000,
        timeout_ms=500,
        heals_all=True,
    )


@pytest.mark.thorough
@pytest.mark.parametrize("bug", STORE)
def test_the_judge_of_the_store_finds_the_planted_bug(bug: str) -> None:
    """It names the rule that the bug breaks, in a world that is sound without it."""
    find_bug(bug, small_store, f"the store:.* ({STORE[bug]}), revision", time_s=TIME_S)


@pytest.mark.thorough
@pytest.mark.parametrize("bug", RECOVERY)
def test_the_last_phase_finds_the_planted_bug(bug):
    """It names what does not recover, in a world that is sound without the bug."""
    find_bug(bug, small_store, RECOVERY[bug], time_s=TIME_S)


def test_zoo_names_a_real_system_for_each_bug() -> None:
    """A bug that nobody ever had proves less."""
    assert len(PLANTED_BUGS) >= 10
    assert [name for name, bug in PLANTED_BUGS.items() if not (bug.what and bug.known_from)] == []
    found = [*DIRECTED, *SCENES, *COMPARED, *SKIPPED, *WORLDS, *DROPPED, *STORE, *RECOVERY]
    found += [*WITNESSED, *FRAMES, *HINTS, *STALLS, *OVERWRITTEN, *ANCHORS]
    found += RESTORED | RETRIES | test_rights.BUGS.keys() | test_edits.BUGS.keys()
    found += test_long_entries.BUGS
    found += ["query-before-its-migration"]  # in tests/unit/node/server/test_rollouts.py
    assert sorted(found) == sorted(PLANTED_BUGS)
    assert {*DIRECTED} - {*SEARCHED} == RARE
