"""Requests that a host makes about itself: `Join` and `ChangeHostKey`.

A member enters the log together with its address and its host's key, which its peers need to reach
and authenticate it. The use of a limited invitation is counted first, in an entry of its own. A
join that is interrupted between the two entries has used the invitation, and repeating it does not
use it again.

After a key change, peers reject a host until its processes run with the new key. So a leader does
not change the key of its own host. A configuration is in force as soon as it is appended, so
neither request is accepted unless the members that it relies on are answering.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from zraft.advice import suggest
from zraft.core.model import ChangeKind, MemberChange, MemberId, MemberInfo
from zraft.core.raft import Raft
from zraft.errors import ControlError, MembershipRefused
from zraft.node.admin.keys import KeyHandler, parse_key_hex
from zraft.node.admin.members import MemberHandler, parse_member_id
from zraft.protocol.node import Accepted, ChangeHostKey, Join, JoinReply
from zraft.topology.addresses import NodeAddress, address_taken
from zraft.topology.keys import Role, can_confirm_key
from zraft.topology.paths import check_node_name

LOST_MS = 10_000
"""How long a member must be silent before an invitation may replace it; a restart is faster."""


class ControlCaller(NamedTuple):
    """The sender of a control request: its key and role. The local owner, on ipc, has no key."""

    key: bytes = b""
    role: Role | None = Role.HOST  # None: the key was revoked


OWNER = ControlCaller()


class JoinHandler:
    """Handles `Join` and `ChangeHostKey`. Called between iterations, with no Ready pending."""

    def __init__(self, raft: Raft, members: MemberHandler, keys: KeyHandler) -> None:
        self._raft = raft
        self._members = members
        self._keys = keys

    def join(self, request: Join, caller: ControlCaller, now_ms: int) -> JoinReply:
        """Add the node as a learner that is promoted once it has caught up.

        It is idempotent: the reply is the same once the newest configuration has the member id.

        Raises:
            ControlError: it is malformed, or the invitation is not valid.
            NotLeader: another node leads.
            MembershipRefused: the change is refused; `passes` is set if a retry may succeed.
        """
        member = MemberInfo(
            parse_member_id(request.member_id),
            check_node_name(request.name) if request.name else "",
            str(NodeAddress.parse(request.address)),
            parse_key_hex(request.key),
        )
        self._keys.check_ready()
        known = {info.member_id: info for info in self._raft.configuration.members}
        if member.member_id in known:
            return self._reply(known[member.member_id].name)
        self._members.check_can_run(request.level)
        replaced = self._replaced(request.replace, caller, now_ms)
        for info in known.values():
            if info.address == member.address and info.member_id != replaced:
                raise address_taken(info.name, info.address)
        voters = {*self._raft.configuration.voters}
        if replaced in voters and (left := voters - {replaced}):
            self._check_enough(request.replace, lambda up: 2 * len(up & left) > len(left), now_ms)
        if caller.role is Role.JOIN:
            self._keys.count_use(caller.key, member.key, now_ms)
        staying = [name for one, name in self._members.names().items() if one != replaced]
        name = request.replace or free_name(member.name, staying)
        steps = [MemberChange(ChangeKind.ADD, member._replace(name=name))]
        if replaced is not None:
            steps.append(MemberChange(ChangeKind.REMOVE, MemberInfo(replaced, "")))
        self._members.begin(steps, now_ms)
        return self._reply(name)

    def change_host_key(
        self, request: ChangeHostKey, caller: ControlCaller, now_ms: int
    ) -> Accepted:
        """Give the members of a host another key.

        Raises:
            ControlError: a key is malformed, belongs to another host, or belongs to no member.
            NotLeader: another node leads.
            MembershipRefused: the change is refused; `passes` is set if a retry may succeed.
        """
        old, new = parse_key_hex(request.old), parse_key_hex(request.new)
        self._keys.check_ready()
        configuration = self._raft.configuration
        theirs = [info for info in configuration.members if info.key == old]
        done = Accepted(
            index=configuration.index, term=self._raft.term, message="the host has another key"
        )
        if not theirs:
            if any(info.key == new for info in configuration.members):
                return done
            raise ControlError("no member has this key", try_=suggest("key list"))
        if caller.key not in {OWNER.key, old}:  # the new key has no role yet
            raise ControlError("only a host itself can change its key", try_=suggest("host rekey"))
        if any(info.member_id == self._raft.state.me for info in theirs):
            raise MembershipRefused(
                "this leader is on the host whose key is to change",
                why="it would no longer reach the others",
                try_=suggest("node transfer-leadership"),
            )
        others = {*configuration.everybody} - {info.member_id for info in theirs}
        voters = others & {*configuration.voters}
        names = ", ".join(info.name for info in theirs)
        self._check_enough(names, lambda up: can_confirm_key(up, voters, others), now_ms)
        changes = [MemberChange(ChangeKind.UPDATE, info._replace(key=new)) for info in theirs]
        begun = self._members.begin(changes, now_ms)
        return msgspec.structs.replace(done, index=begun.index)

    def _check_enough(
        self, without: str, is_enough: Callable[[set[MemberId]], bool], now_ms: int
    ) -> None:
        """Raise MembershipRefused unless enough members answer and have the newest configuration.

        That also makes hosts change their keys in turn: one that missed all other changes would
        know no key of the others any more. The refusal passes while members may be restarting.
        """
        state = self._raft.state
        leadership = state.leadership
        assert leadership is not None, "checked"
        needed_index = max(leadership.noop_index, state.configuration.index)
        up, not_lost = {state.me}, {state.me}
        for member, progress in leadership.progress.items():
            silent_ms = now_ms - progress.last_contact_ms
            if silent_ms < LOST_MS:
                not_lost.add(member)
            if silent_ms <= state.election_min_ms and progress.match_index >= needed_index:
                up.add(member)
        if is_enough(up):
            return
        missing = [info.name for info in state.configuration.members if info.member_id not in up]
        error = MembershipRefused(
            f"without {without} there would be no quorum; nothing was changed",
            why=f"silent or behind: {', '.join(missing)}",
            try_=("start the other nodes, then the same command again", suggest("cluster status")),
        )
        error.passes = is_enough(not_lost)
        raise error

    def _reply(self, name: str) -> JoinReply:
        return JoinReply(name, self._raft.configuration.index, self._raft.term)

    def _replaced(self, name: str, caller: ControlCaller, now_ms: int) -> MemberId | None:
        """Return the member to replace. An invitation cannot replace a responsive member."""
        if not name:
            return None
        leadership = self._raft.state.leadership
        assert leadership is not None, "checked"
        infos = self._raft.configuration.members
        member = next((info.member_id for info in infos if info.name == name), None)
        if member is None:
            raise ControlError(f'no node "{name}"', try_=suggest("node list"))
        progress = leadership.progress.get(member)
        silent_ms = 0 if progress is None else now_ms - progress.last_contact_ms
        if caller.role is Role.JOIN and silent_ms < LOST_MS:
            why = "it answers the leader" if progress is not None else "it leads"
            restarts = silent_ms >= self._raft.state.election_max_ms
            error = MembershipRefused(
                f"{name} is up, so an invitation can't replace it",
                why=f"it last responded {silent_ms} ms ago and may be restarting"
                if restarts
                else why,
                try_=(
                    f"if it has just stopped: the same command in {LOST_MS // 1000} s",
                    suggest("node remove", name, on="a host of the cluster"),
                ),
            )
            error.passes = restarts
            raise error
        return member


def free_name(wanted: str, taken: list[str]) -> str:
    """Return `wanted`, or the first free one of n1, n2, … if it is taken or empty."""
    if wanted and wanted not in taken:
        return wanted
    return next(name for n in range(1, len(taken) + 2) if (name := f"n{n}") not in taken)
