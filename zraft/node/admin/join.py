"""The commands of hosts about themselves: `Join` adds a node, `ChangeHostKey` gives it another key.

The log gets the member together with its address and its host's key, because without them nobody
could reach it or know it. An invitation with a limited number of uses is counted first, in an entry
of its own: a join that is interrupted in between is counted, and is free when it is repeated.

With another key a host is somebody else, until its processes run with that key. So a leader does
not do that to its own host.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from zraft.core.model import ChangeKind, MemberChange, MemberId, MemberInfo
from zraft.core.raft import Raft
from zraft.errors import ControlError, MembershipRefused
from zraft.node.admin.keys import KeyVerbs, key_in
from zraft.node.admin.members import MemberVerbs, id_in
from zraft.protocol.node import Accepted, ChangeHostKey, Join, JoinReply
from zraft.topology.addresses import NodeAddress
from zraft.topology.keys import Role
from zraft.topology.paths import check_node_name

LOST_MS = 10_000
"""How long a member must be silent before a mere invitation replaces it: a restart is shorter."""


class Asker(NamedTuple):
    """Who sent a request: its key, and what that may do. The owner of a host needs no key there."""

    key: bytes = b""
    role: Role | None = Role.HOST  # None: none any more


OWNER = Asker()


class Joining:
    """See the module. Called between two turns, when no Ready is outstanding."""

    def __init__(self, raft: Raft, members: MemberVerbs, keys: KeyVerbs) -> None:
        """Nobody has asked yet."""
        self._raft = raft
        self._members = members
        self._keys = keys

    def join(self, request: Join, asker: Asker, now_ms: int) -> JoinReply:
        """Add the node as a learner that is promoted once it has caught up.

        It can be repeated: the answer is the same once the newest configuration has the member id.

        Raises:
            ControlError: it is malformed, or the invitation does not hold.
            NotLeader: another node leads.
            MembershipRefused: not now, or not at all; see `passes`.
        """
        member = MemberInfo(
            id_in(request.member_id),
            check_node_name(request.name) if request.name else "",
            str(NodeAddress.parse(request.address)),
            key_in(request.key),
        )
        self._keys.check_ready()
        known = {info.member_id: info for info in self._raft.configuration.members}
        if member.member_id in known:
            return self._reply(known[member.member_id].name)
        replaced = self._replaced(request.replace, asker, now_ms)
        for info in known.values():
            if info.address == member.address and info.member_id != replaced:
                raise MembershipRefused(
                    f"{info.name} is at {member.address} already",
                    why="if this machine has lost its data, its node there can't go on as before",
                    try_=f"zraft cluster join CODE --replace {info.name}",
                )
        if asker.role is Role.JOIN:
            self._keys.count_use(asker.key, member.key, now_ms)
        staying = [info.name for info in known.values() if info.member_id != replaced]
        name = request.replace or free_name(member.name, staying)
        steps = [MemberChange(ChangeKind.ADD, member._replace(name=name))]
        if replaced is not None:
            steps.append(MemberChange(ChangeKind.REMOVE, MemberInfo(replaced, "")))
        self._members.begin(steps, now_ms)
        return self._reply(name)

    def change_host_key(self, request: ChangeHostKey, asker: Asker, now_ms: int) -> Accepted:
        """Give the members of a host another key.

        Raises:
            ControlError: a key is none, or another host's, or no member has it.
            NotLeader: another node leads.
            MembershipRefused: not now, or not by this leader; see `passes`.
        """
        old, new = key_in(request.old), key_in(request.new)
        self._keys.check_ready()
        configuration = self._raft.configuration
        theirs = [info for info in configuration.members if info.key == old]
        done = Accepted(
            index=configuration.index, term=self._raft.term, message="the host has another key"
        )
        if not theirs:
            if any(info.key == new for info in configuration.members):
                return done
            raise ControlError("no member has this key", try_="zraft key list")
        if asker.key not in {OWNER.key, old}:  # with its new key, nobody is a host yet
            raise ControlError("only a host itself can change its key", try_="zraft host rekey")
        if any(info.member_id == self._raft.state.me for info in theirs):
            raise MembershipRefused(
                "this leader is on the host whose key is to change",
                why="it would no longer reach the others",
                try_="zraft node transfer-leadership",
            )
        changes = [MemberChange(ChangeKind.UPDATE, info._replace(key=new)) for info in theirs]
        begun = self._members.begin(changes, now_ms)
        return msgspec.structs.replace(done, index=begun.index)

    def _reply(self, name: str) -> JoinReply:
        return JoinReply(name, self._raft.configuration.index, self._raft.term)

    def _replaced(self, name: str, asker: Asker, now_ms: int) -> MemberId | None:
        """Return the member that is to go. An invitation does not put out one that is heard."""
        if not name:
            return None
        leadership = self._raft.state.leadership
        assert leadership is not None, "checked"
        infos = self._raft.configuration.members
        member = next((info.member_id for info in infos if info.name == name), None)
        if member is None:
            raise ControlError(f'no node "{name}"', try_="zraft node list")
        progress = leadership.progress.get(member)
        silent_ms = 0 if progress is None else now_ms - progress.last_contact_ms
        if asker.role is Role.JOIN and silent_ms < LOST_MS:
            why = "it answers the leader" if progress is not None else "it leads"
            restarts = silent_ms >= self._raft.state.settings.election_max_ms
            error = MembershipRefused(
                f"{name} is up, so an invitation can't replace it",
                why=f"it fell silent {silent_ms} ms ago, and may only restart" if restarts else why,
                try_=f"on a host of the cluster: zraft node remove {name}",
            )
            error.passes = restarts
            raise error
        return member


def free_name(wanted: str, taken: list[str]) -> str:
    """Return `wanted`, or the first free one of n1, n2, … if it is taken or empty."""
    if wanted and wanted not in taken:
        return wanted
    return next(name for n in range(1, len(taken) + 2) if (name := f"n{n}") not in taken)
