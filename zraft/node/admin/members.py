"""The `ChangeMembers` request: maps names to member ids, and the core's refusals to errors."""

from collections.abc import Sequence
from typing import assert_never

from zraft.advice import Text, suggest
from zraft.core.configuration import ChangeRefusal, ChangeRefused
from zraft.core.model import NOBODY, ChangeKind, EntryId, MemberChange, MemberId, MemberInfo
from zraft.core.raft import Raft
from zraft.errors import ControlError, MembershipRefused, NotLeader
from zraft.machine.replica import Replica
from zraft.node.admin.keys import check_level, parse_key_hex
from zraft.node.discovery.address_book import AddressBook
from zraft.protocol.node import Accepted, ChangeMembers, ChangeSpec
from zraft.topology.addresses import NodeAddress

KINDS = {
    "add": ChangeKind.ADD,
    "add-learner": ChangeKind.ADD_LEARNER,
    "promote": ChangeKind.PROMOTE,
    "demote": ChangeKind.DEMOTE,
    "remove": ChangeKind.REMOVE,
}
_TEMPORARY = (
    ChangeRefusal.NO_OWN_COMMIT,
    ChangeRefusal.TRANSFER,
    ChangeRefusal.IN_FLIGHT,
    ChangeRefusal.NOT_CAUGHT_UP,
)
_ADDING = (ChangeKind.ADD, ChangeKind.ADD_LEARNER)
_STATUS = suggest("cluster status")


class MemberHandler:
    """Handles `ChangeMembers`. Called between iterations, when no Ready is outstanding."""

    def __init__(self, raft: Raft, replica: Replica, book: AddressBook) -> None:
        self._raft = raft
        self._replica = replica
        self._book = book

    def change(self, request: ChangeMembers, now_ms: int) -> Accepted:
        """Start a change. It is complete when it is committed; the status shows that.

        Raises:
            ControlError: an unknown name, or a malformed id.
            NotLeader: another node leads.
            MembershipRefused: refused, temporarily or permanently; nothing changed.
        """
        self._book.reload_cluster_file(now_ms)
        begun = self.begin([self._to_change(spec) for spec in request.changes], now_ms)
        done = ", ".join(f"{spec.kind} {spec.name}" for spec in request.changes)
        return Accepted(index=begun.index, term=begun.term, message=f"{done}: begun")

    def names(self) -> dict[MemberId, str]:
        """Return the name of each member. The log lacks those of the first ones for a moment."""
        configuration = self._raft.configuration
        logged = {info.member_id: info.name for info in configuration.members}
        return {one: logged.get(one) or self._book.name_of(one) for one in configuration.everybody}

    def check_can_run(self, highest_level: int) -> None:
        """Raise MembershipRefused for a new node that would stop at the level in force."""
        level = self._replica.level
        if highest_level < level.number:
            raise MembershipRefused(
                "this machine's zraft is too old for the cluster; nothing was changed",
                why=f"the cluster runs at level {level.number}; it knows up to {highest_level}",
                try_=f"install zraft {level.version} or newer here, then the same command again",
            )

    def begin(self, changes: Sequence[MemberChange], now_ms: int) -> EntryId:
        """Start a change; return its entry. Raises: see `change`."""
        if any(step.member.key for step in changes):
            check_level(self._replica)
        begun = self._raft.change_members(changes, now_ms=now_ms)
        if isinstance(begun, ChangeRefused):
            raise self._to_error(begun)
        return begun

    def _to_change(self, spec: ChangeSpec) -> MemberChange:
        kind = KINDS[spec.kind]
        member = parse_member_id(spec.member_id) if spec.member_id else self._book.id_of(spec.name)
        if member is None:
            raise ControlError(f'no node "{spec.name}"', try_=suggest("node list"))
        if kind not in _ADDING:
            return MemberChange(kind, MemberInfo(member, ""))
        address = str(NodeAddress.parse(spec.address)) if spec.address else ""
        key = parse_key_hex(spec.key) if spec.key else b""
        if bool(address) != bool(key):
            raise ControlError(
                f"{spec.name} has an address or a key, but not both",
                why="over tcp, peers need both to connect to a member and authenticate it",
            )
        return MemberChange(kind, MemberInfo(member, spec.name, address, key))

    def _to_error(self, refused: ChangeRefused) -> ControlError | MembershipRefused:
        who = "" if refused.member == NOBODY else self._book.name_of(refused.member)
        what, why, try_ = _describe(refused.reason, who)
        if refused.reason is ChangeRefusal.NOT_LEADER:
            return NotLeader(what, why=why, try_=try_)
        error = MembershipRefused(what, why=why, try_=try_)
        error.passes = refused.reason in _TEMPORARY
        return error


def parse_member_id(text: str) -> MemberId:
    """Parse a member id from 16 hex digits; ControlError if it is malformed."""
    try:
        member = int(text, 16)
    except ValueError:
        member = NOBODY
    if not 0 < member < 1 << 64:
        raise ControlError(f'"{text}" is not a member id', why="an id is 16 hex digits")
    return member


def _describe(reason: ChangeRefusal, who: str) -> tuple[str, str, Text]:
    """Return the `what`, `why` and `try_` of the error for a refusal."""
    later = "wait until it is committed, then try again"
    match reason:
        case ChangeRefusal.NOT_LEADER:
            return "this node does not lead", "only a leader changes the membership", _STATUS
        case ChangeRefusal.TRANSFER:
            return "leadership is being transferred", "ask the next leader", "try again"
        case ChangeRefusal.NO_OWN_COMMIT:
            why = "this leader has not committed an entry of its own term yet (Raft §6)"
            return "too early for a change of membership", why, "try again in a moment"
        case ChangeRefusal.IN_FLIGHT:
            why = "a cluster makes one change of membership at a time (Raft §6)"
            return "another change is in progress", why, later
        case ChangeRefusal.NOTHING:
            return "an empty change", "it has no steps", "name a node"
        case ChangeRefusal.TWICE:
            return (
                f"{who} is in two steps of one change",
                "use one step each",
                "make two separate changes",
            )
        case ChangeRefusal.UNKNOWN_MEMBER:
            return f"{who} is not a member", "the newest configuration lacks it", _STATUS
        case ChangeRefusal.ALREADY_SO:
            return f"{who} is that already", "the change would change nothing", _STATUS
        case ChangeRefusal.NAME_TAKEN:
            return f"another member has the name of {who}", "names are unique", "use another"
        case ChangeRefusal.NO_VOTER_LEFT:
            return "no voter would be left", "a cluster needs one", suggest("cluster down")
        case ChangeRefusal.NOT_CAUGHT_UP:
            why = "it lacks the newest entries, and a slow voter costs availability"
            return (
                f"{who} has not caught up",
                why,
                "wait, or add it so that it is promoted automatically",
            )
        case ChangeRefusal.TOO_MANY:
            return "too many members", "a configuration has a limit", "remove some first"
        case _:
            assert_never(reason)
