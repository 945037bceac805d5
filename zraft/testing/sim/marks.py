"""Coverage counters for rare situations. A run that reaches none has tested little.

Each mark is a situation for which Raft or this implementation has a rule. A campaign adds up the
marks of its seeds, and fails if one was never reached. A campaign in a named world needs only the
marks of the features that it names.
"""

from collections import Counter
from collections.abc import Mapping

from zraft.testing.sim.features import named_features

REQUIRED = {
    "split_vote": "an election ended by its timeout, without a winner",
    "election_lost_log_behind": "a vote was refused because the candidate's log was behind",
    "revoted_same": "a vote was granted twice to the same candidate in one term",
    "pre_vote_refused": "a pre-vote was refused by a node that has a live leader",
    "conflict_truncation": "a follower removed entries that conflicted with the leader's",
    "old_term_commit": "entries of an older term were committed through one of the new term",
    "paused_leader_deposed": "a leader was paused and found itself replaced",
    "stalled_leader_deposed": "a leader's disk stalled and it found itself replaced",
    "quorum_lost": "a leader lost contact with its quorum and stepped down",
    "two_leaders": "two nodes were leaders at one moment, in different terms",
    "hint_election": "an election was won because a peer's process was known to be gone",
    "hint_wrong": "a node got a false hint that its leader is down",
    "hint_outdated": "a node read a peer-down hint after it had heard from a later incarnation",
    "full_turn_stalled": "a full turn received a message that arrived after it read the clock",
    "quick_turn_stalled": "a quick turn received a message that arrived after it read the clock",
    "grace_granted": "a deadline was extended after a stall",
    "wal_torn": "a torn batch was found and repaired",
    "batch_survived": "a batch under way at a crash was there as a whole",
    "batch_lost": "a batch under way at a crash was gone as a whole",
    "segment_rotated": "the log rotated to a new segment",
    "crash_in_flush": "a node died between two steps of one flush",
    "crash_in_start": "a node died while it read and repaired its log",
    "all_down": "no node was running",
    "full_window": "a leader's window to a peer was full",
    "entries_held": "a thrifty leader held committed entries back from a follower",
    "back_up": "a follower refused an append, and the leader lowered its next index",
    "stale_frame": "a frame of an older incarnation was dropped",
    "parked_request": "a request waited for a leader",
    "forwarded_request": "a follower forwarded a request",
    "run_of_writes": "a client's frame held a batch of several writes",
    "busy_refusal": "a node refused a request because too many wait",
    "replaced_proposal": "a proposal failed because another entry overwrote it",
    "unknown_applied": "a write with an unknown outcome turned out to be applied",
    "unknown_not_applied": "a write with an unknown outcome turned out not to be applied",
    "read_retried": "pending reads were aborted by a leader change, and retried",
    "apply_slice": "a turn ended before all that was committed was applied",
    "quick_turn": "a steady node handled its input in a turn without upkeep",
    "quick_heartbeat": "a steady leader ran its timers in a turn without upkeep",
    "busy_inbox": "a turn ended with messages still to be read",
    "joint_committed": "a joint configuration was committed",
    "learner_promoted": "a learner got a vote",
    "voter_demoted": "a voter lost its vote and stayed",
    "member_removed": "a member left",
    "leader_removed": "a leader left, or lost its vote, and stepped down",
    "config_rolled_back": "a configuration was truncated, and the one before it counted again",
    "config_inherited": "a leader found a configuration in its log that was not committed",
    "level_raised": "every member ran the new version, and the feature level was raised",
    "refused_by_level": "a command was refused because not every member's version supports it",
    "upgraded_at_need": "a node met a level that its version does not support, and was upgraded",
    "change_refused": "a change of membership was refused",
    "node_wiped": "a voter lost its disk permanently",
    "wiped_replaced": "the replacement of a lost member was promoted",
    "log_shortened": "a node's log lost its end, or its newest segment",
    "rollback_stopped": "a node on an outdated disk was stopped by what another member knew",
    "rollback_unnoticed": "a node ran on an outdated disk, and no member in reach knew better",
    "told_removed": "a removed node that still campaigned was notified",
    "stopped_in_order": "a leader stopped without finding a transfer target",
    "refused_by_stopping": "a request was refused by a node that was stopping",
    "stop_hurried": "an operator asked a second time for a stop that was under way",
    "transfer_done": "leadership was transferred",
    "transfer_given_up": "a transfer was given up, or the leadership was lost meanwhile",
    "write_waited_for_transfer": "a write came in during a transfer, and waited",
    "lease_read": "a leader answered a read under its lease",
    "lease_dropped": "a leader stalled and gave up its lease",
    "follower_read": "a node that did not lead answered a linearizable read",
    "witnessed_read": "a client accepted a leader's answer because a majority agreed",
    "witness_disagreed": "a client dropped a leader's answer because of what a voter said",
    "stale_read_by_proof": "a bounded stale read was answered by an earlier proof",
    "repeated_in_log": "a write of a session is in the log more than once",
    "expired_in_log": "a write of an expired session reached the log",
    "session_expired": "a client was told that its session has expired",
    "session_closed": "a client closed its session, and continued in a new one",
    "write_resolved_applied": "a client resolved an unknown outcome: it was applied",
    "write_resolved_not_applied": "a client resolved an unknown outcome: it never will be",
    "withdrawn_in_log": "a write reached the log after it was resolved as not applied",
    "digests_compared": "a leader compared the states of all members at an index",
    "stale_read_refused": "a bounded stale read was refused: nothing could be proven",
    "snapshot_taken": "a snapshot became durable",
    "log_compacted": "a log was compacted behind a snapshot",
    "snapshot_installed": "a leader's snapshot replaced a log",
    "snapshot_resumed": "a snapshot transfer resumed where an earlier one had ended",
    "snapshot_given_up": "a snapshot transfer ended without success",
    "snapshot_not_needed": "a snapshot arrived whose entries were here already",
    "snapshot_refused": "a snapshot failed on a disk error, and the node continued",
    "fetched_for_peer": "a follower lacked entries that its leader had only on disk",
    "fetched_to_apply": "a node that had started applied entries that it had only on disk",
    "host_booted": "a host lost its power, and brought several nodes back together",
    "packet_resent": "a packet between two hosts was lost, and all that followed had to wait",
    "window_filled": "a host kept sending, without acknowledgements, until its window was full",
    "kept_frames_arrived": "messages that a kernel had buffered during a cut arrived after it",
    "host_renumbered": "a host booted with a new address",
    "sleeper_found_back": "a member was down while one left and two joined, and caught up",
    "watcher_moved": "a watcher resumed at another node",
    "watcher_too_late": "a watcher asked for a compacted revision",
    "leader_returned": "a leader was cut off with entries of its own, and then led again",
    "bulk_delete": "thousands of keys were deleted at one revision, over several turns",
    "lock_taken": "a client got a lock",
    "lock_holder_fenced": "a write was refused because its client had lost the lock",
    "lease_behind_firewall": "a leader's connections were refused while it held its lease",
    "message_very_late": "a message arrived more than two election timeouts after it was sent",
    "led_again": "a process led again, at most two terms later",
    "old_refusal_at_leader": "the refusal of an earlier term's append reached a node leading again",
    "response_outlived_process": "a process got the response to a request of an earlier one",
    "client_frame_late": "a frame from or to a client was late by more than an election timeout",
    "client_frame_lost": "a frame from or to a client was lost in a cut",
    "witness_late": "a client heard from a voter more than an election timeout after it asked",
    "witness_restarted": "a client heard from two processes of the same confirming voter",
    "idle_stretch": "no client had an operation for two election timeouts",
    "read_mid_entry": "a read reached a node in the middle of a long entry",
    "crash_mid_entry": "a node died in the middle of a long entry",
}

WITH_GATEWAYS = {
    "gateway_started": "a node was the home of a gateway's client",
    "gateway_witnessed_at_home": "a gateway accepted the answer of its own node, once confirmed",
    "gateway_witnessed_at_leader": "a follower's gateway accepted the leader's answer",
    "gateway_read_recalled": "a gateway repeated at home a read that it had sent to the leader",
    "gateway_read_held_up": "a gateway began a read while its node was isolated, paused or dead",
}

WITH_LIMITS = {
    "acks_withheld": "a follower withheld acknowledgements until it had applied its backlog",
    "entry_unreadable": "a leader could not read entries that a follower lacked",
    "crash_in_fetch": "a node died while it read entries that had left its window",
}

WITH_RESTORES = {
    "rollback_stopped": REQUIRED["rollback_stopped"],
    "rollback_unnoticed": REQUIRED["rollback_unnoticed"],
    "boot_count_refused": "a restored node was stopped because a peer had seen its boot count",
    "refused_by_mark": "the mark refused a log that had lost its end",
    "history_forked": "a leader lacked a committed entry",
    "term_led_twice": "two leaders were elected for one term",
    "leader_contradicted": "a member stopped because a leader lacked its committed entries",
}

WITH_PROGRESS = {
    "earlier_attempt_answered": "a renewal was answered after its next attempt had left",
    "short_call_timed_out": "a call timed out beside others with longer timeouts",
}

WITH_DEAD_CONNECTIONS = {
    "dead_connection_replaced": "a client opened a second connection, because the first was dead",
    "dead_forwarding_replaced": "a follower replaced a dead connection to its leader",
}

WITH_SLOWNESS = {"timeouts_grown": "a leader was kept with grown election timeouts"}

WITH_USERS = {
    "rights_changed": "a change of users or roles was committed",
    "users_restored": "a node restored its users from a snapshot",
    "user_served": "a request with a user was served",
    "write_denied": "the log refused a write for its user",
    "read_denied": "a node refused a read for its user",
    "watch_denied": "a node refused or ended a watch for its user",
    "read_of_replaced_rights": "a user read at a leaderless node with an unapplied change of users",
}

WITH_EDITS = {
    "harmless_edit": "a class got a comment or a new version",
    "harmful_edit": "what a command does was edited",
    "unseen_edit": "what a command does was edited, and the build missed it",
    "version_switched": "a client got a result of a command's new version",
    "stopped_by_record": "a node stopped because its replay differed from its own record",
    "stopped_by_peer": "a node stopped because another had settled other results",
    "commands_held": "a hold was committed",
    "commands_released": "a release was committed",
    "deployed": "a deploy ended with the new code on all members",
    "repaired_by_snapshot": "a node that could not reproduce a result got a snapshot",
}

RARE_WITH_EDITS = {
    "first_result_lost": "a node was lost as it settled the first charge after an edit",
    "deploy_undone": "a deploy was interrupted, and the old code deployed",
    "deploy_killed": "a deploy was interrupted, and repeated",
    "edit_survived_with_a_member_down": "the others recovered from an edit while a member was down",
}
"""Too rare for the few such worlds of a default campaign; required if it names `edits`."""

WITH_LONG_ENTRIES = {
    "led_through_long_entry": "a leader kept its role during a long entry",
    "elected_in_long_entry": "a node became the leader in the middle of a long entry",
    "long_entry_cut_short": "a process ended in the middle of a long entry",
    "stopped_in_long_entry": "a graceful stop abandoned a long entry",
    "renewed_early": "a renewal was answered before it was applied",
}

WITH_SLOW_QUERIES = {"query_waited": "a query waited for a time slice"}

RARE_WITH_SLOW_QUERIES = {
    "query_outlasted_leader": "a node lost or changed its leader while a query waited there",
}
"""Too rare for the few such worlds of a campaign. A test with frequent failovers reaches it."""

WITH_WORKER = {"query_in_worker": "a worker has run a long query"}

OF_FEATURES = {
    "worker": WITH_WORKER,
    "slow-queries": WITH_SLOW_QUERIES,
    "long-entries": WITH_LONG_ENTRIES,
    "edits": WITH_EDITS | RARE_WITH_EDITS,
    "gateways": WITH_GATEWAYS,
    "backpressure": WITH_LIMITS,
    "restores": WITH_RESTORES,
    "progress": WITH_PROGRESS,
    "dead-connections": WITH_DEAD_CONNECTIONS,
    "slowness": WITH_SLOWNESS,
    "users": WITH_USERS,
}
"""The situations that a world can reach only with a feature, by the name of that feature."""

ENDINGS = {
    "result_lost_in_a_power_cut": "a power cut took a vote, and other code then ran the command",
    "history_forked": "a leader lacked a committed entry, after a restored member had taken part",
    "too_few_whole_members": "most members were restored or had stopped, so no commit was demanded",
}
"""The documented limits at which a run ends early, and passes."""

EXCUSES = ENDINGS | {
    "stopped_by_record": WITH_EDITS["stopped_by_record"],
    "stopped_by_peer": WITH_EDITS["stopped_by_peer"],
    "stopped_by_tie": "a node stopped because no result had a majority, and no voter could help",
    "stopped_by_a_deploy": "a node stopped because it lacked the deployed code",
    "ended_by_a_release": "a process ended because a deploy had ended without it",
    "replaced_for_its_code": "a member was replaced because only the old code could run its log",
    "rollback_unnoticed": REQUIRED["rollback_unnoticed"],
    "excused_by_two_leaders": "a term that was led twice explained a stop, or a replaced entry",
    "limits_grown": "progress got more time, because election timeouts had grown",
    "rest_unchecked": "terms need not rest: pre-vote or CheckQuorum was off",
    "rest_ended_by_slow_disk": "a term rose after the faults, in a world whose syncs stay slow",
    "lease_times_unchecked": "clocks jumped, so only fencing tokens protected the holders of locks",
    "watches_unchecked": "the level was too low for watches, so their progress was not demanded",
    "watermarks_unchecked": "a member ran a version without watermarks",
}
"""All that the checks let pass. A campaign reports how many seeds have used each."""

_KNOWN = REQUIRED | {mark: text for group in OF_FEATURES.values() for mark, text in group.items()}


class Marks:
    """How often each situation was reached in one run."""

    def __init__(self) -> None:
        """Start with none."""
        self.counts: Counter[str] = Counter()

    def reach(self, mark: str) -> None:
        """Count a situation that one of the tables above names."""
        assert mark in _KNOWN or mark in EXCUSES or mark in RARE_WITH_SLOW_QUERIES, mark
        self.counts[mark] += 1


def required(world: str = "") -> dict[str, str]:
    """Return the situations that a campaign in this world has to reach, and what they mean."""
    if not world:
        return {mark: text for mark, text in _KNOWN.items() if mark not in RARE_WITH_EDITS}
    groups = [OF_FEATURES.get(feature.name, {}) for feature in named_features(world)]
    return {mark: meaning for group in groups for mark, meaning in group.items()}


def world_for(mark: str) -> str:
    """Return the name of the world in which a situation is most likely."""
    return next((f"+{feature}" for feature, marks in OF_FEATURES.items() if mark in marks), "")


def missing(counts: Mapping[str, int], world: str = "") -> list[str]:
    """Return the situations that a campaign in this world has to reach, but never did."""
    return [mark for mark in required(world) if not counts.get(mark)]
