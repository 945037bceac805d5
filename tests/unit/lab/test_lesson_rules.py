"""Each lesson fails when the rule that it teaches is removed, and by an expectation of its own."""

import contextlib
import itertools

import pytest

from zraft.core import election, invariants, quorum, replication, roles
from zraft.core.log import RaftLog
from zraft.core.model import Reason, Role
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import RaftState
from zraft.lab.core_world import CoreWorld
from zraft.lab.lesson import load, names
from zraft.lab.runner import LessonRun
from zraft.machine.kv.commands import encode_put
from zraft.machine.replica import Replica
from zraft.testing.planted_bugs.catalog import PLANTED_BUGS
from zraft.testing.planted_bugs.patches import Patch, patched
from zraft.testing.rafttest.core_cluster import CoreCluster
from zraft.testing.rafttest.safety import Safety, all_entries

pytestmark = pytest.mark.thorough

VALUES = itertools.count()


def nothing(*_, **__):
    pass


def start_as_candidate(raft, *arguments, init=Raft.__init__, **options):
    init(raft, *arguments, **options)
    election.start_vote(raft.state, Reason.CAMPAIGN)


def send_no_heartbeat(st, progress, entries, *rest, send=replication._send_append, **options):
    if entries.terms:
        send(st, progress, entries, *rest, **options)


def send_whole_log(st, progress, entries, *rest, send=replication._send_append, **options):
    send(st, progress, all_entries(st.log) if entries.terms else entries, *rest, **options)


def keep_the_deadline(st, leader, term, hear=replication.hear_leader):
    deadline_ms = st.election_deadline_ms
    hear(st, leader, term)
    st.election_deadline_ms = deadline_ms


def count_without_own_vote(st, finish=election.maybe_finish):
    st.attempt.votes.pop(st.me, None)
    finish(st)


def lead_despite_higher_terms(raft, message, *, now_ms, step=Raft.step):
    if raft.role is not Role.LEADER or message.term <= raft.term:
        step(raft, message, now_ms=now_ms)


def campaign_despite_a_leader(st, m, handle=replication.on_append_entries):
    if st.attempt is None:
        handle(st, m)


def ignore_refusals(st, m, handle=election.on_request_vote_response):
    if m.granted:
        handle(st, m)


def commit_on_receipt(st, m, handle=replication.on_append_entries):
    handle(st, m._replace(leader_commit=m.last_new_index))


def append_again(st, m):
    st.log.append(m.entries.terms, m.entries.payloads)


def see_no_conflict(log, entries):
    return log.last_index + 1 if entries.last_index > log.last_index else None


def apply_another_value(replica, index, payload, apply=Replica.apply):
    other = encode_put(b"color", b"%03d" % (next(VALUES) % 1000))
    return apply(replica, index, payload.replace(encode_put(b"color", b"red"), other))


FIXED_TIMEOUTS = [Patch(RaftState, "draw_ms", lambda st, low_ms, high_ms: low_ms)]
NEVER_STEP_DOWN = [Patch(Raft, "step", lead_despite_higher_terms)]
WAIT_FOR_ALL = [Patch(quorum, "reached_by_majority", min)]
WAIT_FOR_NOBODY = PLANTED_BUGS["answered-at-own-sync"].patches

WITHOUT_ITS_RULE = {
    "start": [Patch(Raft, "__init__", start_as_candidate)],
    "election": [Patch(election, "on_request_vote", nothing)],
    "heartbeat": [Patch(replication, "_send_append", send_no_heartbeat)],
    "followers": [Patch(replication, "hear_leader", keep_the_deadline)],
    "timeout": [Patch(election, "start", lambda st, _: roles.reset_election_timer(st))],
    "candidate": [Patch(election, "maybe_finish", count_without_own_vote)],
    "one-vote": PLANTED_BUGS["double-vote-after-restart"].patches,
    "split-vote": FIXED_TIMEOUTS,
    "figure-16": FIXED_TIMEOUTS,
    "terms": NEVER_STEP_DOWN,
    "one-leader": [
        *NEVER_STEP_DOWN,
        Patch(replication, "quorum_contact_ms", lambda st, _: st.now_ms),
    ],
    "append": [Patch(replication, "_send_append", send_whole_log)],
    "replication": PLANTED_BUGS["quorum-off-by-one"].patches,
    "commit": [Patch(replication, "on_append_entries", commit_on_receipt)],
    "retries": WAIT_FOR_ALL,
    "rpc": [Patch(replication, "_append_new", append_again)],
    "log-index": [Patch(replication, "_back_up", nothing)],
    "machines": [Patch(Replica, "apply", apply_another_value)],
    "forwarding": [Patch(CoreWorld, "_reaches", nothing)],  # the world models the server
    "consistency": [Patch(CoreWorld, "_confirm", nothing)],
    "cap": WAIT_FOR_NOBODY,
    "networks": WAIT_FOR_NOBODY,
    "two-leaders": [Patch(RaftLog, "find_conflict", see_no_conflict)],
    "candidate-meets-leader": [
        Patch(replication, "on_append_entries", campaign_despite_a_leader),
        Patch(election, "on_request_vote_response", ignore_refusals),
    ],
    "install-snapshot": [Patch(CoreCluster, "send_snapshot", nothing)],
    "figure-7": PLANTED_BUGS["no-up-to-date-check"].patches,
    "figure-8": PLANTED_BUGS["commit-old-term-by-counting"].patches,
    "sync": [Patch(Ready, "must_persist", property(nothing))],
    "slow-disk": WAIT_FOR_ALL,
    "clocks": PLANTED_BUGS["stale-read-without-quorum"].patches,
    "members": PLANTED_BUGS["joint-by-one-majority"].patches,
}
NEEDED_FOR_A_LEADER = {"election", "timeout"}
"""These rules go only after the first election, or the lesson could not even begin."""

UNWATCHED = [
    Patch(Safety, "check", nothing),
    Patch(Safety, "on_committed", nothing),
    Patch(invariants, "check_full", nothing),
]


@pytest.mark.parametrize("name", names())
def test_a_lesson_fails_without_its_rule(name):
    with patched(UNWATCHED), contextlib.closing(iter(LessonRun(load(name), CoreWorld))) as steps:
        if name in NEEDED_FOR_A_LEADER:
            next(played for played in steps if played.step.kind == "let")
        with patched(WITHOUT_ITS_RULE[name]):
            *_, last = steps
    assert not last.ok
