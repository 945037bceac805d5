"""Admin requests that change the access keys: adding, revoking, and using an invitation.

A refusal during apply is only a result in the log, which the caller would not see. So the leader
validates a change against the key table before proposing it. That check still holds when the entry
is applied, because only one such change is in flight at a time, and because the leader knows the
log time that the entry will have.
"""

from collections.abc import Callable, Sequence

import msgspec

from zraft.advice import suggest
from zraft.core.model import Command, EntryId, EntryType
from zraft.core.raft import Raft
from zraft.errors import ControlError, DecodeError, MembershipRefused, NotLeader
from zraft.machine.authorized_keys import (
    AddKey,
    KeyChange,
    RevokeKey,
    UseInvitation,
    decode_key_change,
)
from zraft.machine.levels import WITH_KEYS
from zraft.machine.replica import Replica
from zraft.protocol.node import Accepted, ChangeKeys
from zraft.topology.keys import KEY_BYTES

TICK_MS = 10_000
"""The longest gap between log entries while a key has an expiry.

Followers have no other source of log time, and a new leader resumes from the last entry's.
"""


class KeyHandler:
    """Handles `ChangeKeys` and counts invitations. Called when no Ready is outstanding."""

    def __init__(self, raft: Raft, replica: Replica, host_of: Callable[[bytes], str]) -> None:
        """`host_of` returns the name of a member whose host has a key, or "" if there is none."""
        self._raft = raft
        self._replica = replica
        self._host_of = host_of
        self._last = EntryId(0, 0)  # the newest change that this node proposed
        self._ticked = 0, 0  # term and log time of the last tick, which may be lost with its term

    def change(self, request: ChangeKeys, now_ms: int) -> Accepted:
        """Add and revoke keys. The change is complete when the entry in the reply is applied.

        Raises:
            ControlError: it is malformed, or permanently refused.
            NotLeader: another node leads.
            MembershipRefused: temporarily refused; retry.
        """
        changes: list[KeyChange] = [
            AddKey(
                parse_key_hex(new.key), new.role.encode(), new.label.encode(), new.for_ms, new.uses
            )
            for new in request.add
        ]
        for text in request.revoke:
            key = parse_key_hex(text)
            if host := self._host_of(key):
                raise ControlError(
                    f"{text[:8]}… is the key of {host}'s host",
                    why="a member without a key could not connect to its peers",
                    try_=suggest("node remove", host, note="refuses its key, too"),
                )
            changes.append(RevokeKey(key))
        if not changes:
            raise ControlError("an empty change of the keys", try_="name a key")
        self.check_ready()
        self._last = self._propose(changes, now_ms)
        words = [f"{new.role} {new.label}: authorized" for new in request.add]
        words += [f"{text[:8]}…: revoked" for text in request.revoke]
        return Accepted(index=self._last.index, term=self._last.term, message=", ".join(words))

    def count_use(self, invitation: bytes, host_key: bytes, now_ms: int) -> None:
        """Check that this host may join with an invitation, and count the use if it is new.

        Raises:
            ControlError: the invitation is not valid.
            MembershipRefused: the use was proposed and is not applied yet; retry.
        """
        use = UseInvitation(invitation, host_key)
        grant = self._replica.keys.find(invitation)
        if grant is not None and grant.uses and host_key not in grant.used_by:
            self._last = self._propose([use], now_ms)
            raise temporary_refusal(
                "the invitation is being counted", "its use must be committed first"
            )
        self._check(use, now_ms)

    def check_ready(self) -> None:
        """Check that this node is the leader and has applied every key change in its log.

        Raises:
            NotLeader: another node leads.
            MembershipRefused: temporarily refused; retry.
        """
        raft, replica = self._raft, self._replica
        if raft.state.leadership is None:
            raise NotLeader(
                "this node does not lead",
                why="only a leader changes members and keys",
                try_=suggest("cluster status"),
            )
        if not raft.takes_proposals or replica.applied.term != raft.term:
            raise temporary_refusal(
                "the leader is changing", "the next leader will accept the change"
            )
        check_level(replica)
        if self._last.term == raft.term and self._last.index > replica.applied.index:
            raise temporary_refusal(
                "another change of the keys is in progress", "there is one at a time"
            )

    def on_iteration(self, now_ms: int) -> None:
        """Advance log time with an empty entry every `TICK_MS` while a key has an expiry."""
        keys, raft = self._replica.keys, self._raft
        if not keys.has_expiries or not raft.takes_proposals or not raft.can_serve_reads:
            return
        log_time_ms = raft.log_time_ms(now_ms)
        term, ticked_ms = self._ticked
        last_ms = max(self._replica.applied.log_time_ms, ticked_ms if term == raft.term else 0)
        if log_time_ms - last_ms >= TICK_MS:
            self._ticked = raft.term, log_time_ms
            raft.propose([Command(b"", EntryType.BARRIER)], now_ms=now_ms)

    def _propose(self, changes: Sequence[KeyChange], now_ms: int) -> EntryId:
        for change in changes:
            self._check(change, now_ms)
        commands = [Command(msgspec.msgpack.encode(c), EntryType.ACCESS) for c in changes]
        first = self._raft.propose(commands, now_ms=now_ms)
        assert first is not None, "it takes proposals"
        return first._replace(index=first.index + len(changes) - 1)

    def _check(self, change: KeyChange, now_ms: int) -> None:
        """Raise ControlError if the log would refuse a change."""
        try:
            decode_key_change(msgspec.msgpack.encode(change))
        except DecodeError as error:
            raise ControlError("not a change of the keys", why=error.why) from None
        refusal = self._replica.key_refusal(change, self._raft.log_time_ms(now_ms))
        if refusal:
            raise ControlError(
                refusal,
                why=f"the log refuses key {change.key.hex()[:8]}…",
                try_=suggest("key list"),
            )


def check_level(replica: Replica) -> None:
    """Raise MembershipRefused if the cluster's level does not support addresses and keys yet."""
    if replica.level.number < WITH_KEYS:
        raise temporary_refusal(
            f"the cluster runs at level {replica.level.number}, keys need level {WITH_KEYS}",
            "it rises once every member answers and runs zraft 0.3.0 or newer",
        )


def parse_key_hex(text: str) -> bytes:
    """Parse a public key from hex digits; ControlError if it is malformed."""
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise ControlError(f'"{text}" is not a key', why="a key is 64 hex digits")
    return key


def temporary_refusal(what: str, why: str) -> MembershipRefused:
    """Return a refusal that is temporary, so that the caller retries."""
    error = MembershipRefused(what, why=why, try_="try again in a moment")
    error.passes = True
    return error
