"""What an outside observer sees of one member: an immutable `View` of its memory and its disk.

A bare core's snapshot holds every entry that it covers, so a view has the whole log from index 1.
"""

from functools import lru_cache
from typing import NamedTuple

from zraft.core.model import Configuration, HardState, MemberId
from zraft.core.state import RaftState
from zraft.node.server.reads import client_confirmed
from zraft.protocol.entries import EntryCodec, decode_entry
from zraft.testing.rafttest.core_cluster import Member
from zraft.testing.rafttest.core_disk import Disk
from zraft.testing.rafttest.safety import all_entries

_CODEC = EntryCodec()

type Log = tuple[tuple[int, bytes], ...]
"""Term and payload of each entry; position 0 is index 1."""


class Leading(NamedTuple):
    """What a leader believes."""

    noop_index: int
    matches: tuple[tuple[MemberId, int], ...]
    stable: Configuration | None  # whose voters may confirm its reads, if any


class View(NamedTuple):
    """One running member."""

    member: MemberId
    incarnation: int
    hard_state: HardState
    leader_id: MemberId
    log: Log
    commit_index: int
    applied: tuple[bytes, ...]
    configuration: Configuration
    leading: Leading | None
    stored_hard_state: HardState
    stored_log: Log
    is_idle: bool  # it has handled all its Readys

    @property
    def term(self) -> int:
        """The current term."""
        return self.hard_state.term


def view_of(member: Member) -> View:
    """Return the view of a running member."""
    assert member.raft is not None
    st, disk = member.raft.state, member.disk
    covered = _covered(disk)
    _, terms, payloads = all_entries(st.log, disk)
    return View(
        member=member.member_id,
        incarnation=member.incarnation,
        hard_state=HardState(st.term, st.voted_for),
        leader_id=st.leader_id,
        log=(*covered[: st.log.compacted.index], *zip(terms, payloads, strict=True)),
        commit_index=st.commit_index,
        applied=tuple(member.applied),
        configuration=st.configuration,
        leading=_leading(st),
        stored_hard_state=disk.hard_state,
        stored_log=_stored_log(disk, covered),
        is_idle=not member.raft.has_work,
    )


def _covered(disk: Disk) -> Log:
    payloads = () if disk.snapshot is None else disk.snapshot.payloads
    return tuple((decode_entry(payload).term, payload) for payload in payloads)


def _stored_log(disk: Disk, covered: Log) -> Log:
    """Return the log that a restart would find: a snapshot replaces one that does not hold it."""
    log = (*covered[: disk.compacted.index], *zip(disk.terms, disk.payloads, strict=True))
    return log if starts_with(log, covered) else covered


def _leading(st: RaftState) -> Leading | None:
    if st.leadership is None:
        return None
    matches = tuple((peer, one.match_index) for peer, one in st.leadership.progress.items())
    return Leading(st.leadership.noop_index, matches, client_confirmed.stable_configuration(st))


def starts_with(log: Log, prefix: Log) -> bool:
    """Return whether `log` holds all of `prefix`."""
    return log[: len(prefix)] == prefix


def common_length(a: Log, b: Log) -> int:
    """Return how many entries two logs share at their start."""
    differing = (index for index, pair in enumerate(zip(a, b, strict=False)) if pair[0] != pair[1])
    return next(differing, min(len(a), len(b)))


def entry_name(log: Log, index: int) -> str:
    """Return an entry as `index/term`."""
    return f"{index}/{log[index - 1][0]}"


def members_text(members: set[MemberId]) -> str:
    """Return a set of members as `{1, 2}`."""
    return "{" + ", ".join(map(str, sorted(members))) + "}"


@lru_cache(maxsize=1 << 14)
def configurations_in(log: Log, base: Configuration) -> tuple[Configuration, ...]:
    """Return the base and the configurations of a log, read from its entries, oldest first."""
    found = _CODEC.configurations([payload for _, payload in log])
    return (base, *(one._replace(index=position + 1) for position, one in found))


def is_quorum(members: set[MemberId] | frozenset[MemberId], configuration: Configuration) -> bool:
    """Return whether `members` are a quorum. It does not use the core, which may be wrong."""
    groups = filter(None, (configuration.voters, configuration.outgoing))
    return all(2 * len(members.intersection(group)) > len(group) for group in groups)
