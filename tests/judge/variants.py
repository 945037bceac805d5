"""The variants of `raft_node.py`: sound ones, and ones with one classic mistake each.

Most mistakes are those that teachers of Raft report, as in MIT's "Students' Guide to Raft".
"""

import sys
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).parent

SOUND = {
    "paper": "",
    "from-zero": "from_zero forwards",
    "from-zero-with-counts": "from_zero counts camel windows",
    "dummy-entry": "dummy passes_on silent repeats_terms",
    "no-op": "no_op read_index forwards",
    "pre-vote": "pre_vote sticky check_quorum no_op",
    "unnamed-pre-vote": "trial_vote",
    "snapshots": "snapshots hints",
    "one-entry": "one_entry no_op threads",
    "only-on-heartbeats": "only_on_heartbeats hints commits_what_all_have",
    "pipeline": "pipeline no_ids hints snapshots",
    "go": "omits_zeros camel passes_on",
    "one-struct": "one_struct sticky",
    "rust": "nested camel no_ids no_op",
    "pings": "pings no_op",
    "commit-as-length": "commit_as_length needs_id",
    "lengths": "lengths no_op refuses_id",
    "match-as-next": "match_as_next no_ids one_entry",
    "sender-and-time": "signs stamps pairs",
    "pre-vote-and-time": "trial_vote signs stamps",
    "shared-send": "always_replies tells_log",
}
"""Traits by name. "core" is zraft's own core, in `core_node.py`."""


class Mistake(NamedTuple):
    """The stage that is meant to find it, the rule that it names, and other traits of the node."""

    stage: str
    rule: str
    traits: str = ""
    also: str = ""  # a second rule that the mistake breaks, and that some runs prove first
    says: str = ""  # words of the reason


MISTAKES = {
    "rare_heartbeats": Mistake("election", "stable-leader", says="no AppendEntries for"),
    "heartbeats_leave_timer": Mistake(
        "election", "stable-leader", says="ms after an AppendEntries"
    ),
    "vote_not_noted": Mistake("election", "one-vote", also="one-leader"),
    "own_vote_not_noted": Mistake("election", "one-vote", also="one-leader"),
    "half_elects": Mistake("election", "election-majority"),
    "leader_stays": Mistake("election", "one-leader"),
    "vote_never_cleared": Mistake("election", "grant-vote"),
    "own_vote_not_counted": Mistake(
        "election", "election", says="With its own they are a majority"
    ),
    "applies_late": Mistake("replication", "requests", says="left a write unanswered"),
    "slices_late": Mistake("replication", "requests", says="carry no new entry"),
    "waits_by_id": Mistake("replication", "requests", says="left a write unanswered"),
    "zero_is_missing": Mistake("replication", "linearizability", says="had written 0"),
    "missing_is_13": Mistake("replication", "answer", says="with error 20"),
    "leader_refuses": Mistake("replication", "requests"),
    "answers_at_once": Mistake("replication", "commit-majority"),
    "cas_always_swaps": Mistake("replication", "linearizability"),
    "follower_reads_locally": Mistake("replication", "linearizability"),
    "own_copy_not_counted": Mistake("follower-cut", "commit-advance"),
    "ignores_logs": Mistake("follower-cut", "up-to-date"),
    "compares_last_terms": Mistake("follower-cut", "up-to-date"),
    "never_steps_back": Mistake("follower-cut", "progress", says="does not step back"),
    "restamps": Mistake("follower-cut", "log-matching", "one_entry", also="keep-entries"),
    "compares_lengths": Mistake("leader-cut", "up-to-date"),
    "checks_only_length": Mistake("leader-cut", "consistency-check"),
    "heartbeats_skip_check": Mistake("leader-cut", "consistency-check"),
    "keeps_conflicts": Mistake("leader-cut", "keep-entries"),
    "leader_reads_locally": Mistake("leader-cut", "linearizability"),
    "idle_leader_reads_locally": Mistake("leader-cut", "linearizability"),
    "answers_by_index": Mistake("leader-cut", "linearizability"),
    "two_commit": Mistake("minority", "commit-majority"),
    "credits_other_followers": Mistake("minority", "commit-majority"),
    "counts_votes_twice": Mistake("late-messages", "election-majority", "no_ids"),
    "counts_acks_twice": Mistake("late-messages", "commit-majority", "no_ids"),
    "counts_old_votes": Mistake("late-messages", "election-majority"),
    "always_truncates": Mistake("late-messages", "keep-entries"),
    "match_is_own_length": Mistake("late-messages", "commit-majority"),
    "obeys_old_leaders": Mistake("late-messages", "stale-term"),
    "fails_waiting_clients": Mistake("late-messages", "definite-error"),
    "heartbeat_clears_vote": Mistake("late-messages", "one-vote", "signs stamps"),
    "counts_old_acks": Mistake("late-messages", "commit-majority"),
    "keeps_match": Mistake("late-messages", "commit-majority"),
    "tests_last_term": Mistake("figure-8", "commit-own-term", "commit_as_length", says="index +1"),
    "commits_old_terms": Mistake("figure-8", "commit-own-term"),
    "no_disk": Mistake("restarts", "disk"),
    "forgets_term": Mistake("restarts", "persist-term"),
    "forgets_vote": Mistake("restarts", "persist-vote"),
    "forgets_log": Mistake("restarts", "persist-log"),
    "saves_after_sending": Mistake("restarts", "persist-vote", also="persist-log"),
    "counts_only_on_replies": Mistake("single-node", "own-majority"),
}


def node_with(traits):
    """Return the command that starts a node with these traits."""
    return [sys.executable, "-S", str(HERE / "raft_node.py"), *traits.split()]
