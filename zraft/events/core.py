"""Events of Raft itself: roles and elections, the log, membership, snapshots (see `catalog`)."""

from zraft.events.spec import EventSpec
from zraft.events.spec import log_event as _log
from zraft.events.spec import trace_event as _trace

FAILED_QUERY = "a query raised {error}; its caller gets that error"
"""The sentence of `apply.failed` if `query` is true."""

CORE_EVENTS: dict[str, EventSpec] = {
    # ---------------------------------------------------------------------- roles and elections
    "role.changed": _log(
        "info",
        "old new term reason",
        "{old} → {new} in term {term} ({reason})",
        "This node changed its role; `reason` names the rule that applied.",
        "skipped",
    ),
    "term.advanced": _log(
        "info",
        "old new peer",
        "term {old} → {new}",
        "The current term rose. `peer` sent the higher term; it is empty if this node raised it.",
    ),
    "leader.changed": _log(
        "info",
        "leader term",
        "leader of term {term}: {leader}",
        "This node now follows a different leader, or none (empty).",
    ),
    "election.started": _log(
        "info",
        "term pre_vote reason",
        "asks for a {pre_vote} for term {term} ({reason})",
        "This node started a pre-vote or a vote. `reason`: timeout, hint, campaign, transfer (the"
        " leader asked for it) or pre_vote_won.",
        "skipped",
    ),
    "election.won": _log(
        "info",
        "term pre_vote votes quorum elapsed_ms",
        "won the {pre_vote} for term {term} in {elapsed_ms} ms: yes from {votes}",
        "A quorum voted yes. `elapsed_ms` counts from the first pre-vote of this attempt.",
    ),
    "election.lost": _log(
        "info",
        "term pre_vote votes quorum elapsed_ms reason",
        "lost the {pre_vote} for term {term} ({reason}): yes from {votes}",
        "The attempt failed: refused, timeout, leader_found, higher_term, voted or yielded.",
        "skipped",
    ),
    "vote.granted": _log(
        "info",
        "peer term pre_vote",
        "{pre_vote} for term {term}: yes to {peer}",
        "This node voted yes. A real vote is on disk before the answer leaves.",
        "skipped",
    ),
    "vote.denied": _log(
        "debug",
        "peer term pre_vote reason",
        "{pre_vote} for term {term}: no to {peer} ({reason})",
        "This node voted no: stale_term, already_voted, log_behind, leader_alive, is_leader or"
        " lease_promised.",
        "skipped",
    ),
    "check_quorum.lost": _log(
        "warning",
        "term heard",
        "steps down: no quorum within an election timeout; responses from {heard}",
        "A leader had no contact with a quorum for the longest election timeout and steps down"
        " (thesis §6.2).",
    ),
    "transfer.started": _log(
        "info",
        "target term",
        "transfers leadership to {target}",
        "A leader started a transfer. It accepts no proposals until the transfer ends (thesis"
        " §3.10).",
    ),
    "transfer.sent": _log(
        "info",
        "target elapsed_ms",
        "{target} has the whole log after {elapsed_ms} ms; told it to run for election",
        "The leader sent TimeoutNow. No lease is granted in this term from here on.",
    ),
    "transfer.ended": _log(
        "info",
        "target outcome elapsed_ms",
        "transfer to {target} ended after {elapsed_ms} ms: {outcome}",
        "`outcome`: done (TimeoutNow was sent and a later term began; `leader.changed` names its"
        " leader), timeout (this node still leads), target_gone or leadership_lost.",
    ),
    "lease.dropped": _log(
        "info",
        "term late_ms",
        "gave up its lease after a stall of {late_ms} ms",
        "A leader's process did not run for a while. The next round of heartbeats renews its"
        " lease.",
    ),
    "read.retried": _log(
        "debug",
        "reason",
        "asks for the read index again: {reason}",
        "The leader refused a follower's request for a read index, or did not answer in time.",
        "skipped",
    ),
    "timer.grace_granted": _log(
        "info",
        "late_ms grace_ms",
        "woke {late_ms} ms late; postpones the deadline by {grace_ms} ms",
        "A deadline was due right after a stall, so it was postponed once.",
    ),
    # -------------------------------------------------------------------------------- the log
    "entries.appended": _trace(
        "first_index last_index peer terms",
        "appended entries {first_index}..{last_index} from {peer}",
        "This node appended entries to its log, sent by the leader or by its own clients. `terms`"
        " has the terms of these entries, each with the number of entries in a row.",
        "skipped",
    ),
    "entries.truncated": _log(
        "warning",
        "first_index last_index peer",
        "removed entries {first_index}..{last_index}: they conflict with the log of {peer}",
        "This node removed uncommitted entries that conflict with the leader's log (Raft §5.3).",
    ),
    "commit.advanced": _trace(
        "old new",
        "commit index {old} → {new}",
        "The commit index rose: these entries are safe.",
        "skipped",
    ),
    "config.appended": _log(
        "info",
        "index voters outgoing learners joining",
        "configuration {index}: voters {voters}, outgoing {outgoing}, learners {learners}",
        "The newest configuration in the log. It takes effect immediately, and is joint while"
        " `outgoing` is not empty.",
    ),
    "config.committed": _log(
        "info",
        "index voters outgoing learners",
        "configuration {index} is committed: voters {voters}, outgoing {outgoing}",
        "This configuration can no longer be rolled back. After a start, reported as the log is"
        " read.",
        "replayed",
    ),
    "config.rolled_back": _log(
        "warning",
        "index now",
        "configuration {index} is rolled back to {now}",
        "An uncommitted configuration was truncated from the log; the one before it is in force"
        " again.",
    ),
    "member.added": _log(
        "info",
        "peer index",
        "{peer} is a learner since index {index}",
        "A committed configuration added a member. It receives the log but has no vote yet.",
        "replayed",
    ),
    "member.caught_up": _log(
        "info",
        "peer match_index rounds",
        "{peer} caught up to {match_index} in {rounds} rounds",
        "A learner that is to be promoted keeps up with the leader, which promotes it now.",
    ),
    "member.promoted": _log(
        "info",
        "peer index",
        "{peer} votes since index {index}",
        "A committed configuration made a learner a voter.",
        "replayed",
    ),
    "member.demoted": _log(
        "info",
        "peer index",
        "{peer} no longer votes since index {index}",
        "A committed configuration made a voter a learner.",
        "replayed",
    ),
    "member.removed": _log(
        "info",
        "peer index",
        "{peer} is no longer a member since index {index}",
        "A committed configuration removed a member.",
        "replayed",
    ),
    "node.removed": _log(
        "warning",
        "index",
        "this node is no longer a member since index {index}",
        "A committed configuration does not include this node, so it no longer runs for election.",
    ),
    "progress.changed": _log(
        "debug",
        "peer old new match_index reason",
        "{peer}: {old} → {new} at index {match_index} ({reason})",
        "A leader changed how it replicates to a peer: probe, replicate or snapshot.",
        "skipped",
    ),
    "log.compacted": _log(
        "info",
        "first_index snapshot_index",
        "the log now starts at {first_index}; a snapshot covers it up to {snapshot_index}",
        "This node deleted entries that a durable snapshot covers, except for a window that it"
        " keeps for followers that lag.",
    ),
    # ------------------------------------------------------------------------------- snapshots
    "snapshot.installed": _log(
        "info",
        "index snapshot_term dropped",
        "a snapshot up to {index} replaces {dropped} entries",
        "This node received the leader's snapshot. Its log now starts after it; the state machine"
        " is restored next.",
    ),
    "snapshot.ignored": _log(
        "debug",
        "index peer reason",
        "ignores the snapshot of {peer} up to {index}: {reason}",
        "This node already has what the snapshot covers (committed, in_log), so it replaces"
        " nothing.",
    ),
    "digest.differed": _log(
        "error",
        "peer index agree",
        "at index {index} the state of {peer} differs from that of {agree} others",
        "A leader compared the digests of all replicas and found that `peer`, which may be the"
        " leader itself, is wrong.",
    ),
    "digest.diverged": _log(
        "error",
        "peer index exact compared",
        "the state of this node differs from that of {peer} from index {index} on (exact: {exact})",
        "This replica found the first entry after which its digest differs, and stops (exit 70).",
    ),
    "replay.unchecked": _log(
        "warning",
        "first last",
        "entries {first} to {last} ran with changed code, and no record has their earlier results",
        "The node's build has changed since it stored these entries, and neither its own record nor"
        " a peer has settled them. So no client has got their results, unless a majority of"
        " the hosts has lost power, or the replay was accepted.",
    ),
    "replay.without_digest": _log(
        "warning",
        "first",
        "entries from {first} on ran again with changed code, and their effect is unchecked",
        "The state machine's digest() returns None, so the node could compare only what these"
        " commands returned. Deploy each edit before a node can crash.",
    ),
    "result.disputed": _log(
        "warning",
        "entry peers",
        "computes another result than {peers} for {entry}",
        "No quorum has this leader's result, so no client has got it. The leader hands over, or"
        " waits for a voter that is down.",
    ),
    "result.imposed": _log(
        "warning",
        "entry peers",
        "no majority agrees on {entry}, so {peers} must take this node's result",
        "The command is not deterministic, or the nodes' code differs. The others get this leader's"
        " state as a snapshot, and only then does the client get its answer.",
    ),
    "repair.begun": _log(
        "warning",
        "reason",
        "asks for a snapshot, because {reason}",
        "The node cannot reproduce a result, and has answered nothing from its own. It stops with"
        " exit code 78 if no voter has that result. After an edit of the code, this is expected.",
    ),
    "repair.ended": _log(
        "info",
        "index",
        "has the results up to entry {index} from a snapshot",
        "The snapshot has repaired the state, and not the code. If the node differs again while the"
        " others are a quorum without it, it stops.",
    ),
    "record.failed": _log(
        "warning",
        "error why",
        "{error}: {why}",
        "The node could not record what its commands computed, and tries again. Until then, its"
        " next start can check the newest results only against its peers.",
    ),
    "record.damaged": _log(
        "warning",
        "path",
        "{path} is damaged or another member's, and is made anew",
        "This start checks the results of its replay only against its peers.",
    ),
    "apply.failed": _log(
        "warning",
        "index error query",
        "the command at index {index} raised {error}; every node returns that error",
        "The state machine raised an exception. A command's error is the replicated result, and the"
        " node continues with the next entry. If `query` is true, a query failed on this node,"
        " and `index` is the last entry that it saw.",
        "replayed",
    ),
    "machine.printed": _log(
        "info",
        "text",
        "{text}",
        "A replicated class or state machine printed this line. Lines beyond 100 a second, and"
        " those over 2,000 bytes, appear as `stderr` instead.",
        "replayed",
    ),
}
