"""Checks that an outgoing message claims nothing that its sender's disk lacks.

These are the simulator's rules (`Invariants.on_send`), as far as one member can break them. What
they say about the receiver's disk follows from `lemmas`, which checks each match index.
"""

from zraft.core.messages import (
    AppendEntriesResponse,
    InstallSnapshotResponse,
    Message,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from zraft.core.model import MemberId
from zraft.core.ready import Ready
from zraft.core.state import RaftState
from zraft.testing.rafttest.core_cluster import CoreCluster
from zraft.testing.rafttest.core_disk import Disk
from zraft.testing.rafttest.notation import message_text


class CheckedSenders(CoreCluster):
    """A cluster that checks each message when it is sent, even if it is then lost."""

    def begin_ready(self, member_id: MemberId) -> Ready | None:
        """Also check the target of a TimeoutNow."""
        st = self.raft(member_id).state
        leadership = st.leadership  # a leader that leaves the cluster gives it up in this Ready
        ready = super().begin_ready(member_id)
        if ready is not None and leadership is not None:
            for message in (
                *ready.messages,
                *ready.messages_after_persist,
                *ready.messages_after_replies,
            ):
                if type(message) is TimeoutNow:
                    check_target(message, st, leadership.progress[message.dst].match_index)
        return ready

    def _send(self, messages: list[Message]) -> None:
        for message in messages:
            check_durable(message, self.members[message.src].disk)
        super()._send(messages)


def check_target(message: TimeoutNow, st: RaftState, match_index: int) -> None:
    """Check that the target has the whole log; or all commits, if the leader is leaving."""
    index = st.commit_index if st.leadership is None else st.log.last_index
    assert match_index >= index, (
        f"a premature TimeoutNow: {st.me} sends it to {message.dst},"
        f" which has acknowledged {match_index} of {index} entries"
    )


def check_durable(message: Message, disk: Disk) -> None:
    """Check that the term, vote or entries which a message claims are on its sender's disk."""
    assert _is_durable(message, disk), f"a message leaves before its sync: {message_text(message)}"


def _is_durable(message: Message, disk: Disk) -> bool:
    term, voted_for = disk.hard_state
    if message.term != term:
        return message.term < term  # one Ready may hold the responses of two terms
    last_index = disk.compacted.index + len(disk.terms)
    match message:
        case RequestVote(pre_vote=False):
            return voted_for == message.src
        case RequestVoteResponse(pre_vote=False, granted=True):
            return voted_for == message.dst
        case AppendEntriesResponse(success=True):
            return message.match_index <= last_index
        case InstallSnapshotResponse(installed=True):
            return message.last_included_index <= last_index
        case _:
            return True
