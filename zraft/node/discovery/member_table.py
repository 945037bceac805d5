"""The member table: each member's address and host key, merged from four sources. No sockets.

    cluster.toml     the nodes of this host
    the log          all members, once the cluster has reached level 3
    other members    a list that is newer than this log: the node may have been down during joins
    the member       its current address, authenticated by its key; the leader adds it to the log

`known.json` caches the result for the next start. The table only serves to reach and authenticate
peers. Which members vote is decided by this node's own log alone.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from zraft.core.model import Configuration, MemberId, MemberInfo
from zraft.topology.addresses import KnownMember, KnownMembers

NOTHING = Configuration(())
MAX_REMOVED = 64  # hosts whose keys are remembered


def from_known(known: KnownMembers | None) -> Configuration:
    """Return the members in `known.json` as the log had them; none if there is no such file."""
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
    """The address that a member announced, and the one that it replaces."""

    address: str
    before: str


class MemberTable:
    """The newest known name, address and host key of every possible member."""

    def __init__(self, local: Sequence[MemberInfo], known: KnownMembers | None = None) -> None:
        """Start with the nodes of this host and the contents of `known.json`."""
        self.members: dict[MemberId, MemberInfo] = {}
        """Every node that may be a member, with its newest address and key."""
        self.host_keys: frozenset[bytes] = frozenset()
        """The keys of their hosts."""
        self.former: dict[MemberId, MemberInfo] = {}
        """The members removed since this process started, as last known."""
        self.removed: dict[str, str] = {} if known is None else dict(known.removed)
        """The names of removed members by their hosts' keys, in hex digits. It grants nothing."""
        self._local = {member.member_id: member for member in local}
        self._learnt = from_known(known)
        self._newest = self._committed = NOTHING
        self._moves: dict[MemberId, _Move] = {}
        self._stated: dict[MemberId, MemberInfo] = {}
        self._merge()
        if known is not None:
            self._repeat_moves(known)

    @property
    def index(self) -> int:
        """The entry up to which this node knows every committed change of members."""
        return max(self._committed.index, self._learnt.index)

    def list_members(self) -> Configuration:
        """Return the newest known committed configuration, with current addresses and keys."""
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

    def former_member(self, key: bytes) -> str:
        """Return the name of a removed member whose host had this key; "" if there is none."""
        return self.removed.get(key.hex(), "")

    # Updates

    def follow(self, newest: Configuration, committed: Configuration) -> None:
        """Update the table from this node's own log."""
        self._newest, self._committed = newest, committed
        self._merge()

    def learn(self, members: Configuration) -> bool:
        """Merge another member's list if it is newer than this table; return whether it was."""
        if members.index <= self.index:
            return False
        self._learnt = members
        self._merge()
        return True

    def adopt(self, known: KnownMembers) -> bool:
        """Like `learn`, for a list in the format of `known.json`."""
        is_newer = self.learn(from_known(known))
        if is_newer:
            self._repeat_moves(known)
        return is_newer

    def _repeat_moves(self, known: KnownMembers) -> None:
        for member in known.members:
            if member.before:
                self.move(int(member.member_id, 16), member.address)

    def move(self, member: MemberId, address: str) -> bool:
        """Record the address that a member announced; return whether it is new.

        It overrides the log's address until that one changes.
        """
        known = self.members.get(member)
        if known is None or known.address == address or member in self._local:
            return False
        self._moves[member] = _Move(address, self._stated[member].address)
        self._merge()
        return True

    def set_local(self, local: Sequence[MemberInfo]) -> None:
        """Replace the list of this host's nodes."""
        self._local = {member.member_id: member for member in local}
        self._merge()

    # Derived state

    def corrections(self) -> list[MemberInfo]:
        """Return the members whose address or key in the log is outdated or missing."""
        in_log = {member.member_id: member for member in self._newest.members}
        listed = [self.members[m] for m in self._newest.everybody if m in self.members]
        return [info for info in listed if info.address and info != in_log.get(info.member_id)]

    def _merge(self) -> None:
        newest = self._newest
        if self._learnt.index > newest.index or newest is NOTHING:  # the log is not read yet
            member_ids = {*self._learnt.everybody}
        else:
            member_ids = {
                *newest.everybody,
                *self._committed.everybody,
            }  # a change may be rolled back
        stated = {member: MemberInfo(member, "") for member in member_ids}
        for configuration in sorted((self._learnt, self._committed, newest), key=lambda c: c.index):
            for info in configuration.members:
                if info.member_id in member_ids:
                    older = stated[info.member_id]
                    name = info.name or older.name
                    stated[info.member_id] = (info if info.address else older)._replace(name=name)
        self._stated = stated
        self._moves = {
            member: move
            for member, move in self._moves.items()
            if member in member_ids and stated[member].address == move.before
        }
        moved = {m: stated[m]._replace(address=move.address) for m, move in self._moves.items()}
        local = self._local.copy()
        for member in member_ids & local.keys():  # a node's requested name may have been taken
            local[member] = local[member]._replace(name=stated[member].name or local[member].name)
        earlier = self.members
        former = self.former | earlier
        self.members = stated | moved | local
        self.former = {m: info for m, info in former.items() if m not in self.members}
        self.host_keys = frozenset(info.key for info in self.members.values() if info.key)
        self._note_removed(earlier)

    def _note_removed(self, earlier: Mapping[MemberId, MemberInfo]) -> None:
        """Remember the hosts that have lost their last member, to name one that returns."""
        for member, info in earlier.items():
            if info.key and member not in self.members:
                self.removed[info.key.hex()] = info.name
        in_use = {key.hex() for key in self.host_keys}
        unused = [(key, name) for key, name in self.removed.items() if key not in in_use]
        self.removed = dict(unused[-MAX_REMOVED:])
