"""Which decisions break the rule that an exercise states.

These checks only point a learner to the mistake in a run that has already failed. They never decide
a verdict (ADR 33). Each accepts the bolder rules that are known to be safe.
"""

from zraft.lab.exercises.arguments import (
    AppendRequest,
    Entry,
    Follower,
    Leader,
    Read,
    Reply,
    State,
    Voter,
    VoteRequest,
)


def vote(is_granted: bool, voter: Voter, request: VoteRequest) -> bool:
    """Return whether this vote, or this refusal, is a mistake."""
    is_free = request.term >= voter.term and voter.voted_for in (None, request.candidate)
    own_end = voter.last_log_term, voter.last_log_index
    return is_granted != (is_free and (request.last_log_term, request.last_log_index) >= own_end)


def append(log: list[Entry] | None, follower: Follower, request: AppendRequest) -> bool:
    """Return whether this new log, or this refusal, is a mistake."""
    previous = Entry(request.prev_log_index, request.prev_log_term)
    if request.term < follower.term or previous not in (Entry(0, 0), *follower.log):
        return log is not None
    if all(entry in follower.log for entry in request.entries):
        return log != follower.log
    return log != follower.log[: previous.index] + request.entries


def commit(index: int, leader: Leader) -> bool:
    """Return whether this commit index is a mistake. A rule may advance in several steps."""
    due = _reached_by_a_majority(leader.match_index)
    if not _is_of_own_term(leader, due):
        due = 0
    if index <= leader.commit_index:
        return due > leader.commit_index
    return index > max(due, min(leader.match_index))


def sync(may_leave: bool, reply: Reply, memory: State, disk: State) -> bool:
    """Return whether sending this reply, or holding it back, is a mistake."""
    has_vote = (disk.term, disk.voted_for) == (memory.term, memory.voted_for)
    has_log = (disk.term, disk.log) == (memory.term, memory.log)
    if may_leave:
        return reply.ok and not (has_vote if reply.kind == "vote" else has_log)
    is_awaited = reply.ok or reply.kind == "append"  # a candidate can do without a refusal
    return is_awaited and has_vote and has_log


def read(is_answered: bool, leader: Leader, waiting: Read) -> bool:
    """Return whether answering this read, or letting it wait, is a mistake."""
    is_confirmed = _reached_by_a_majority(waiting.acked_rounds) >= waiting.round
    if not is_answered:
        return is_confirmed and _is_of_own_term(leader, leader.commit_index)
    is_in_doubt = any(entry.term < leader.term for entry in leader.log[leader.commit_index :])
    return is_in_doubt or not is_confirmed


def _reached_by_a_majority(numbers: list[int]) -> int:
    return sorted(numbers)[(len(numbers) - 1) // 2]


def _is_of_own_term(leader: Leader, index: int) -> bool:
    return Entry(index, leader.term) in leader.log
