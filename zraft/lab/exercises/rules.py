"""The patches that hand one decision of the core to a learner's function.

They replace production functions as planted bugs do, so the core has no hooks for them. None
knows the right answer: each carries out what the function says. Where that cannot be done, an
assert says why, and `texts/harms.toml` has its plain words. The clusters of exercises have no
pre-votes, snapshots or changes of members.
"""

from collections.abc import Iterable
from itertools import pairwise

from zraft.core import election, reads, replication
from zraft.core.log import runs
from zraft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Message,
    RequestVote,
    RequestVoteResponse,
)
from zraft.core.model import NOBODY, MemberId
from zraft.core.notices import EntriesAppended, EntriesTruncated
from zraft.core.ready import ReadState, Ready
from zraft.core.state import Leadership, RaftState
from zraft.lab.exercises.answer import Answer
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
from zraft.testing.log_lines import name_of
from zraft.testing.planted_bugs.patches import Patch
from zraft.testing.rafttest.core_cluster import CoreCluster
from zraft.testing.rafttest.safety import all_entries


def vote(answer: Answer) -> list[Patch]:
    """Let the answer decide whether a node grants its vote."""

    def refusal(st: RaftState, m: RequestVote) -> str | None:
        voter = Voter(st.term, vote_name(st.voted_for), *st.log.last_id)
        request = VoteRequest(m.term, name_of(m.src), m.last_log_index, m.last_log_term)
        if not answer.ask(st.me, voter, request):
            return "your_rule"
        # The core's own invariant would stop it next, but without the names.
        assert st.voted_for in (NOBODY, m.src), (
            f"{st.me} votes for {st.voted_for} and {m.src} in term {st.term}"
        )
        return None

    return [Patch(election, "_refusal", refusal)]


def append(answer: Answer) -> list[Patch]:
    """Let the answer decide whether a node accepts an append, and what its log is afterwards."""

    def on_append_entries(st: RaftState, m: AppendEntries) -> None:
        if m.term >= st.term:
            replication.hear_leader(st, m.src, m.term)
        sent = _entries(m.entries.terms, m.entries.first_index)
        request = AppendRequest(m.term, m.prev_log_index, m.prev_log_term, sent)
        log = answer.ask(st.me, Follower(st.term, log_of(st)), request)
        if log is None:
            _refuse(st, m)
            return
        _replace_log(st, log, dict(zip(sent, m.entries.payloads, strict=True)), m.src)
        assert m.last_new_index <= len(log), f"{st.me} accepts without index {m.last_new_index}"
        replication.advance_commit(st, min(m.leader_commit, m.last_new_index))
        if not m.news:
            replication._answer(st, m, success=True, match_index=m.last_new_index)

    return [Patch(replication, "on_append_entries", on_append_entries)]


def _refuse(st: RaftState, m: AppendEntries) -> None:
    if m.term < st.term or not m.prev_log_index:  # there is no earlier index to suggest
        replication._refuse_term(st, m)
    else:
        replication._refuse(st, m)


def _replace_log(
    st: RaftState, new: list[Entry], sent: dict[Entry, bytes], leader: MemberId
) -> None:
    old = log_of(st)
    payloads = {entry: st.log.payload(entry.index) for entry in old} | sent
    for index, entry in enumerate(new, 1):
        assert entry in payloads, f"{st.me} makes up {entry}"
        assert entry.index == index, f"{st.me} puts {entry} at index {index}"
    for earlier, later in pairwise(new):
        assert earlier.term <= later.term, f"{st.me} has {later} behind {earlier}"
    kept = next((entry.index - 1 for entry in old if entry not in new), len(old))
    assert kept >= st.commit_index, f"{st.me} deletes the committed entry {old[kept]}"
    if kept < len(old):
        st.log.truncate_from(kept + 1)
        st.notices.append(EntriesTruncated(kept + 1, len(old), leader))
    if terms := [entry.term for entry in new[kept:]]:
        st.log.append(terms, [payloads[entry] for entry in new[kept:]])
        st.notices.append(EntriesAppended(kept + 1, len(new), leader, runs(terms)))


def commit(answer: Answer) -> list[Patch]:
    """Let the answer decide how far a leader commits. It may get there in several steps."""
    begin = CoreCluster.begin_ready

    def maybe_commit(st: RaftState) -> None:
        while (index := answer.ask(st.me, _leader(st))) > st.commit_index:
            assert index <= st.log.last_index, f"{st.me} commits index {index} beyond its log"
            # The core sends and syncs an entry in one step, so no follower has it either.
            assert index <= st.log.persisted_index, (
                f"{st.me} commits {log_of(st)[index - 1]} before its sync"
            )
            replication.advance_commit(st, index)

    def begin_ready(cluster: CoreCluster, me: MemberId) -> Ready | None:
        st = cluster.raft(me).state
        if st.leadership is not None and st.log.persisted_index < st.log.last_index:
            maybe_commit(st)
        return begin(cluster, me)

    return [
        Patch(CoreCluster, "begin_ready", begin_ready),
        Patch(replication, "maybe_commit", maybe_commit),
        Patch(replication, "on_persisted", lambda st, _: maybe_commit(st)),
    ]


def sync(answer: Answer) -> list[Patch]:
    """Let the answer decide whether a response leaves before the sync, after it, or never."""
    begin = CoreCluster.begin_ready

    def begin_ready(cluster: CoreCluster, me: MemberId) -> Ready | None:
        ready = begin(cluster, me)
        if ready is None:
            return None
        st, disk = cluster.raft(me).state, cluster.members[me].disk
        memory = State(st.term, vote_name(st.voted_for), log_of(st), st.commit_index)
        term, voted_for = disk.hard_state
        before = State(term, vote_name(voted_for), _entries(disk.terms), 0)
        after = State(memory.term, memory.voted_for, memory.log, 0)
        held, ready.messages_after_persist = ready.messages_after_persist, []
        for message in held:
            reply = _reply(message)
            if reply is not None and answer.ask(me, reply, memory, before):
                CoreCluster._send(cluster, [message])  # unchecked: a crash is to show the harm
            elif reply is None or answer.ask(me, reply, memory, after):
                ready.messages_after_persist.append(message)
        return ready

    return [Patch(CoreCluster, "begin_ready", begin_ready)]


def _reply(message: Message) -> Reply | None:
    if isinstance(message, RequestVoteResponse):
        return Reply("vote", message.granted)
    return Reply("append", message.success) if isinstance(message, AppendEntriesResponse) else None


def read(answer: Answer) -> list[Patch]:
    """Let the answer decide when a leader serves a read from what it has committed."""

    def maybe_confirm(st: RaftState, leadership: Leadership) -> None:
        acked = [leadership.round, *(peer.acked_round for peer in leadership.progress.values())]
        waiting = []
        for pending in leadership.pending_reads:
            if not answer.ask(st.me, _leader(st), Read(pending.round, acked)):
                waiting.append(pending)
            elif pending.asker == NOBODY:
                st.reads.append(ReadState(pending.read_id, st.commit_index))
            else:
                reads._answer(st, pending.asker, pending.read_id, st.commit_index)
        leadership.pending_reads = waiting

    return [Patch(reads, "maybe_confirm", maybe_confirm)]


def log_of(st: RaftState) -> list[Entry]:
    """Return a node's log as a learner sees it."""
    return _entries(all_entries(st.log).terms)


def _entries(terms: Iterable[int], first_index: int = 1) -> list[Entry]:
    return [Entry(index, term) for index, term in enumerate(terms, first_index)]


def vote_name(member: MemberId) -> str | None:
    """Return a node's vote as a learner sees it."""
    return None if member == NOBODY else name_of(member)


def _leader(st: RaftState) -> Leader:
    assert st.leadership is not None
    matches = [peer.match_index for peer in st.leadership.progress.values()]
    return Leader(st.term, log_of(st), st.commit_index, [st.log.persisted_index, *matches])
