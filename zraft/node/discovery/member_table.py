"""Where the members listen and which keys they prove, as far as this node knows. No sockets here.

    cluster.toml     the nodes of this host
    the log          everybody, once the cluster has reached level 3
    other members    a newer list than that of this log: the node may have slept through joins
    the member       where it is now: its key proves who says so, and the leader writes it down

`known.json` keeps the result for the next start. All this only serves to find the others and to
know them by their keys. Who votes is for this node's own log to say, and for nothing else.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from zraft.core.model import Configuration, MemberId, MemberInfo
from zraft.topology.addresses import Known, KnownMember

NOTHING = Configuration(())


def from_known(known: Known | None) -> Configuration:
    """Return the members in `known.json` as the log had them; nobody if there is no such file."""
    if known is None:
        return NOTHING
    members = tuple(
        sorted(
            MemberInfo(int(m.member_id, 16), m.name, m.before or m.address, bytes.fromhex(m.key))
            for m in known.members
        )
    )
    return Configuration(tuple(m.member_id for m in members), known.index, members=members)


def to_known(
    members: Iterable[MemberInfo], before: Mapping[MemberId, str] | None = None
) -> list[KnownMember]:
    """Return members as `known.json` has them: in the order of their names, n2 before n10."""
    before = before or {}
    return [
        KnownMember(
            m.name, f"{m.member_id:016x}", m.address, m.key.hex(), before.get(m.member_id, "")
        )
        for m in sorted(members, key=lambda m: (len(m.name), m.name))
    ]


class _Move(NamedTuple):
    """What a member said, and the address that this replaces."""

    address: str
    before: str


class Whereabouts:
    """See the module."""

    def __init__(self, here: Sequence[MemberInfo], known: Known | None = None) -> None:
        """Start with the nodes of this host, and what `known.json` says."""
        self.members: dict[MemberId, MemberInfo] = {}
        """Everybody who may be a member, with the newest address and key."""
        self.host_keys: frozenset[bytes] = frozenset()
        """The keys of their hosts."""
        self.former: dict[MemberId, MemberInfo] = {}
        """Who left since this process started, as last known."""
        self._here = {member.member_id: member for member in here}
        self._learnt = from_known(known)
        self._newest = self._committed = NOTHING
        self._moves: dict[MemberId, _Move] = {}
        self._stated: dict[MemberId, MemberInfo] = {}
        self._merge()
        for member in () if known is None else known.members:
            if member.before:
                self.move(int(member.member_id, 16), member.address)

    @property
    def index(self) -> int:
        """The entry up to which this node knows every committed change of members."""
        return max(self._committed.index, self._learnt.index)

    def list_members(self) -> Configuration:
        """Return the newest committed list that this node knows, with all it knows of them."""
        newest = self._learnt if self._learnt.index > self._committed.index else self._committed
        members = tuple(self.members[m] for m in newest.everybody if m in self.members)
        return newest._replace(members=members)

    def known_members(self) -> list[KnownMember]:
        """Return what a later start of this node needs of `list_members`."""
        before = {member: move.before for member, move in self._moves.items()}
        return to_known(self.list_members().members, before)

    def host_of(self, key: bytes) -> str:
        """Return the name of a member whose host has this key; "" if there is none."""
        return next((info.name for info in self.members.values() if info.key == key), "")

    # News

    def follow(self, newest: Configuration, committed: Configuration) -> None:
        """Learn what this node's own log says."""
        self._newest, self._committed = newest, committed
        self._merge()

    def learn(self, members: Configuration) -> bool:
        """Learn another member's list; return whether it is newer than all that was known."""
        if members.index <= self.index:
            return False
        self._learnt = members
        self._merge()
        return True

    def move(self, member: MemberId, address: str) -> bool:
        """Learn from a member where it is; return whether that is news.

        It holds until the log has another address than it had before.
        """
        known = self.members.get(member)
        if known is None or known.address == address or member in self._here:
            return False
        self._moves[member] = _Move(address, self._stated[member].address)
        self._merge()
        return True

    def settle(self, here: Sequence[MemberInfo]) -> None:
        """Learn that this host has other nodes than before."""
        self._here = {member.member_id: member for member in here}
        self._merge()

    # What follows

    def corrections(self) -> list[MemberInfo]:
        """Return the members of whom the log says something else, or nothing yet."""
        in_log = {member.member_id: member for member in self._newest.members}
        listed = [self.members[m] for m in self._newest.everybody if m in self.members]
        return [info for info in listed if info.address and info != in_log.get(info.member_id)]

    def _merge(self) -> None:
        newest = self._newest
        if self._learnt.index > newest.index:
            who = {*self._learnt.everybody}
        else:
            who = {*newest.everybody, *self._committed.everybody}  # a change may be rolled back
        stated = {member: MemberInfo(member, "") for member in who}
        for configuration in sorted((self._learnt, self._committed, newest), key=lambda c: c.index):
            for info in configuration.members:
                if info.member_id in who:
                    older = stated[info.member_id]
                    name = info.name or older.name
                    stated[info.member_id] = (info if info.address else older)._replace(name=name)
        self._stated = stated
        self._moves = {
            member: move
            for member, move in self._moves.items()
            if member in who and stated[member].address == move.before
        }
        moved = {m: stated[m]._replace(address=move.address) for m, move in self._moves.items()}
        here = self._here.copy()
        for member in who & here.keys():  # a host may have wanted another name, which was taken
            here[member] = here[member]._replace(name=stated[member].name or here[member].name)
        former = self.former | self.members
        self.members = stated | moved | here
        self.former = {m: info for m, info in former.items() if m not in self.members}
        self.host_keys = frozenset(info.key for info in self.members.values() if info.key)
