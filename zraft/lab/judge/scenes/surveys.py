"""The scenes that teach the judge a node's names, its timeout and its numbering."""

from zraft.lab.judge.dialect import Append, AppendReply, Numbering, VoteRequest
from zraft.lab.judge.director import Director
from zraft.lab.judge.entries import EntryId
from zraft.lab.judge.faults import Broken, NotReached
from zraft.lab.judge.record import Message
from zraft.lab.judge.scenes.common import of_kind, term_of

SILENT_MS = 12_000
UNKNOWN_MESSAGES = 6
LONE_WRITES = 3  # so that a field which stays at 0 is not taken for an index
MAX_EXCESS = 1


def survey(d: Director) -> None:
    """Elect two leaders. This also teaches the judge the node's names and its timeout."""
    cluster, began_ms = d.cluster, d.cluster.now_ms
    if not cluster.run(SILENT_MS, lambda: cluster.sent):
        raise Broken(d.stall("election.silent", d.names, began_ms).fault)

    def is_foreign() -> bool:
        return sum(one.raft is None for one in cluster.sent) >= UNKNOWN_MESSAGES

    d.await_election(d.names, lambda: cluster.elections.leaders or is_foreign())
    d.dialect.shows_leader = bool(cluster.elections.leaders)
    d.knowledge.hides_appends = not d.dialect.shows_leader
    first = d.elect(d.names)
    # Lost elections are not one long timeout, which would stretch every later wait.
    attempts = {term_of(one) for one in filter(of_kind(VoteRequest, first), cluster.sent)}
    d.pace.starts_ms.append((cluster.now_ms - began_ms) // max(1, len(attempts)))
    d.linger(0.5)
    d.isolate(first)
    d.elect(d.others(first))


def measure(d: Director) -> None:
    """Learn how the node counts: after a lone write in a calm, all fields mean its entry."""
    leader, logs = d.elect(d.names), d.cluster.logs
    term = d.term
    d.spread_commit()
    for _ in range(LONE_WRITES):
        _write_alone(d)
    end = max(logs.entries.known, default=None)
    d.spread_commit()
    if d.term != term or not logs.is_readable:
        raise NotReached("numbering")
    if end is not None and end == max(logs.entries.known):  # or it is never idle
        replies = [one.raft for one in d.cluster.sent if isinstance(one.raft, AppendReply)]
        match = max((one.match for one in replies if one.success and one.match), default=None)
        match, commit = _excess(match, end.index), _commit_excess(d, end)
        end = max(logs.entries.known)
        d.isolate(leader)
        stood = d.watch(of_kind(VoteRequest))
        d.cluster.run(d.pace.answer_ms, stood)
        campaign = request.raft if (request := stood()) else None
        last = campaign.last_index if isinstance(campaign, VoteRequest) else None
        if d.term != term:
            raise NotReached("numbering")
        d.dialect.numbering = Numbering(commit, _excess(last, end.index), match)
    d.dialect.is_measured = True


def _commit_excess(d: Director, end: EntryId) -> int | None:
    """Measure `leader_commit` in the next append of a leader that has committed all of its log."""

    def excess_in(one: Message | None) -> int | None:
        if one is None or not isinstance(append := one.raft, Append):
            return None
        if append.prev_index is None or append.prev_index > end.index:
            return None
        excess = _excess(append.commit, end.index)
        # A leader may name a lower commit to a follower that is behind.
        return None if excess == -1 and append.prev_index < end.index else excess

    shown = d.watch(lambda one: excess_in(one) is not None)
    if not d.linger(1, shown):  # its heartbeats are no appends, or lack the field
        _write_alone(d)
        d.spread_commit()
    return excess_in(shown())


def _excess(value: int | None, index: int) -> int | None:
    return value - index if value is not None and abs(value - index) <= MAX_EXCESS else None


def _write_alone(d: Director) -> None:
    """Have the newest write confirmed."""
    end_ms = d.cluster.now_ms + d.pace.answer_ms / 2
    while d.cluster.now_ms < end_ms:
        call = d.offer(d.leader)
        d.await_answers(3, call)
        if call.status == "ok":
            return
        d.linger(0.3)  # a new leader may not be ready
    raise NotReached("numbering")
