"""Cluster membership according to this node's log (Raft §6; thesis ch. 4).

The newest configuration in the log takes effect immediately, committed or not. If its entry is
truncated, it is rolled back. Every node runs the code in this module, whatever its role. The
leader's part of a change is in `zraft.core.reconfiguration`.

To run for election, a node needs a vote in the newest configuration or in one that a truncation
could restore. If an uncommitted entry removes a node, that node may be the only one that has the
entry. So it may have to lead until the entry is committed, without counting itself (thesis §4.2.2).
"""

from collections.abc import Sequence

from zraft.core.configuration import ConfigurationHistory
from zraft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    Message,
    RequestVote,
    TimeoutNow,
)
from zraft.core.model import (
    Configuration,
    EntryCodec,
    MemberId,
    Recovered,
)
from zraft.core.notices import (
    ConfigAppended,
    ConfigCommitted,
    ConfigRolledBack,
    MemberAdded,
    MemberDemoted,
    MemberPromoted,
    MemberRemoved,
    Removed,
)
from zraft.core.progress import CatchUp, Progress
from zraft.core.state import FAR_MS, LeavingPeer, RaftState

FROM_NON_MEMBERS = (AppendEntries, InstallSnapshot, RequestVote, TimeoutNow)
"""Messages accepted from non-members: a leader or candidate may have a newer configuration."""


def recovered_configurations(recovered: Recovered, codec: EntryCodec) -> ConfigurationHistory:
    """Return the configurations of a log read from disk: the base, and those in entries."""
    configurations = ConfigurationHistory(recovered.configuration)
    entries, (sizes, released) = recovered.entries, recovered.released
    in_memory = [
        configuration._replace(index=entries.first_index + len(sizes) + position)
        for position, configuration in codec.configurations(entries.payloads[len(sizes) :])
    ]
    for configuration in (*released, *in_memory):
        if configuration.index > recovered.configuration.index:
            configurations.append(configuration)
    return configurations


def accepts_message(st: RaftState, message: Message) -> bool:
    """Return whether to handle a message: most kinds are accepted only from members."""
    if isinstance(message, FROM_NON_MEMBERS):
        return True
    src, leadership = message.src, st.leadership
    if leadership is not None:
        return src in leadership.progress or src in leadership.leaving
    return src == st.leader_id or is_member(st.configuration, src)


def is_member(configuration: Configuration, member: MemberId) -> bool:
    """Return whether a member receives the log."""
    return (
        member in configuration.voters
        or member in configuration.outgoing
        or member in configuration.learners
    )


# Log changes


def on_appended(st: RaftState, first_index: int, payloads: Sequence[bytes]) -> None:
    """Add the configurations in appended entries. They are in force from now on."""
    found = st.codec.configurations(payloads)
    if not found:
        return
    for position, configuration in found:
        new = configuration._replace(index=first_index + position)
        st.configurations.append(new)
        st.notices.append(
            ConfigAppended(new.index, new.voters, new.outgoing, new.learners, new.joining)
        )
    follow(st, first_index + found[0][0])


def on_truncated(st: RaftState, index: int) -> None:
    """Remove the configurations of entries from `index` on, which were truncated."""
    for gone in st.configurations.truncate_from(index):
        st.notices.append(ConfigRolledBack(gone.index, st.configuration.index))


def on_committed(st: RaftState, old: int, new: int) -> None:
    """Report the configurations that became committed as the commit index rose."""
    along = st.configurations.along
    before = along[0]  # the last one that was not joint
    for configuration in along:
        if old < configuration.index <= new:
            st.notices.append(
                ConfigCommitted(
                    configuration.index,
                    configuration.voters,
                    configuration.outgoing,
                    configuration.learners,
                )
            )
            if not configuration.is_joint:
                _report_changes(st, before, configuration)
        if not configuration.is_joint:
            before = configuration


def _report_changes(st: RaftState, before: Configuration, now: Configuration) -> None:
    """Report the members that a committed change added, removed, promoted or demoted."""
    old_voters = before.outgoing or before.voters  # if the one before is compacted
    for member in now.everybody:
        if not is_member(before, member):
            st.notices.append(MemberAdded(member, now.index))
        elif member not in old_voters and member in now.voters:
            st.notices.append(MemberPromoted(member, now.index))
        elif member in old_voters and member in now.learners:
            st.notices.append(MemberDemoted(member, now.index))
    for member in before.everybody:
        if not is_member(now, member):
            st.notices.append(MemberRemoved(member, now.index))
            if member == st.me:
                st.notices.append(Removed(now.index))


# This node's own membership


def committed_configuration(st: RaftState) -> Configuration:
    """Return the newest configuration that this node knows to be committed."""
    return st.configurations.at(st.commit_index)


def may_campaign(st: RaftState) -> bool:
    """Return whether this node may campaign: it votes in a configuration that can still apply."""
    newest = st.configurations.newest
    if st.me in newest.voters or st.me in newest.outgoing:
        return newest.index > st.removed_index
    if newest.index <= st.commit_index:
        return False
    return any(
        st.me in configuration.electorate and configuration.index > st.removed_index
        for configuration in st.configurations.since(st.commit_index)
    )


def is_removed(st: RaftState) -> bool:
    """Return whether a committed configuration has removed this node."""
    newest = st.configuration
    if is_member(newest, st.me):
        return newest.index <= st.removed_index
    if st.removed_index >= 0:
        return True
    return newest.index <= st.commit_index and any(
        is_member(configuration, st.me) for configuration in st.configurations.along
    )


def on_told_removed(st: RaftState, index: int) -> None:
    """Handle a message that the committed configuration at `index` does not include this node.

    Committed entries are permanent. So unless a later entry includes this node again, it no longer
    has a vote.
    """
    newest = st.configuration
    if index <= st.removed_index or (is_member(newest, st.me) and newest.index > index):
        return
    st.removed_index = index
    st.notices.append(Removed(index))


# The leader's progress tracking


def follow(st: RaftState, next_index: int) -> None:
    """Make the leader's progress match the newest configuration.

    The leader probes a new peer, starting at `next_index`. It keeps replicating to a removed peer
    for a while, so that the peer learns of its removal, but that peer's responses no longer count.
    """
    leadership = st.leadership
    if leadership is None:
        return
    configuration, old = st.configuration, leadership.progress
    progress: dict[MemberId, Progress] = {}
    for peer in st.peers:
        known = old.get(peer)
        if known is None:
            leadership.leaving.pop(peer, None)  # added again: its snapshot ended with it
            known = Progress(peer, next_index, st.now_ms)
        if peer not in configuration.learners or peer in configuration.outgoing:
            known.catch_up = None
        elif known.catch_up is None:
            known.catch_up = CatchUp(st.log.last_index, st.now_ms, FAR_MS)
        progress[peer] = known
    for peer, known in old.items():
        if peer not in progress:
            known.catch_up, known.is_deferred = None, False
            leadership.leaving[peer] = LeavingPeer(known, configuration.index)
    leadership.progress = progress
    leadership.burst.interrupt()
