"""The audit trail: an event for each change of users, roles and access keys, and for each refusal.

Every node reports a change as it applies the entry, so the trail outlives any one of them. Only the
node that decides a refusal reports it. The text of a refusal is replicated and says little, so the
reply gets a note beside it that names the missing right, or the limit that was reached.
"""

from contextlib import suppress

from zraft.core.state import RaftState
from zraft.errors import DecodeError
from zraft.events.spec import EventReporter
from zraft.events.throttle import Throttle
from zraft.machine.authorized_keys import AddKey, KeyTable, RevokeKey, decode_key_change
from zraft.machine.base import CommandError, Ctx
from zraft.machine.replica import Replica
from zraft.machine.rights import messages, refusals, words
from zraft.machine.rights.needs import Needs
from zraft.machine.rights.table import UserTable
from zraft.node.server.ports import KeyedClient
from zraft.node.server.requests.admission import NO_SQL, is_sql
from zraft.node.server.requests.tickets import Ticket
from zraft.node.server.requests.users import is_watched_query
from zraft.protocol.client import Consistency, Flag, Request
from zraft.protocol.watched_queries import decode_watched_query
from zraft.text import printable, printable_bytes
from zraft.topology.keys import user_in

LISTED_RIGHTS = 20  # of one grant or revocation

_DENIED, _FULL = refusals.DENIED.encode(), refusals.FULL.encode()
_CAUSES = {
    refusals.NO_USER.encode(): "credentials",
    refusals.UNKNOWN_USER.encode(): "credentials that are still valid",
    refusals.NO_ADMIN.encode(): words.ROOT_ROLE,
    NO_SQL.encode(): "the role admin",
}


class ChangeAudit:
    """Reports the changes of rights that a replica applies. Implements `RightsObserver`."""

    def __init__(self, state: RaftState, report: EventReporter) -> None:
        self._report = report
        self._last_index_at_start = state.log.last_index

    def on_users(self, index: int, by: str, change: messages.Change) -> None:
        """Report a change of users or roles."""
        self._report(
            "users.changed",
            index=index,
            user=by,
            operation=words.operation_name(change),
            subject=_subject_of(change),
            replayed=index <= self._last_index_at_start,
        )

    def on_keys(self, ctx: Ctx, body: bytes, keys: KeyTable, table: UserTable) -> None:
        """Report a change by its label: the key of a credential for etcd is a password's hash."""
        users = table.by_id
        try:
            change = decode_key_change(body)
        except DecodeError:
            return
        known = keys.find(change.key)
        if isinstance(change, AddKey) and not keys.refusal(change, ctx.log_time_ms, users):
            label, role = change.label, change.role
        elif isinstance(change, RevokeKey):
            label, role = (b"", b"host") if known is None else (known.label, known.role)
        else:
            return
        key_role = printable_bytes(role)
        if user := user_in(key_role):
            key_role = f"user:{words.user_name(users, user)}"
        self._report(
            "keys.changed",
            index=ctx.index,
            operation=words.operation_name(change),
            label=printable_bytes(label),
            key_role=key_role,
            replayed=ctx.index <= self._last_index_at_start,
        )


class RefusalAudit:
    """Reports the requests that this node refuses for lack of a right."""

    def __init__(self, state: RaftState, replica: Replica, report: EventReporter) -> None:
        self._state = state
        self._replica = replica
        self._report = report
        self._throttle = Throttle()

    def on_refusal(self, ticket: Ticket, refusal: bytes) -> bytes:
        """Report a request that was refused for its caller's sake; return the note, if any."""
        request = ticket.request
        if refusal == _FULL and request.flags & Flag.USERS:
            with suppress(CommandError):  # a retry gets the first result, whatever its body is
                change = messages.decode_change(request.body)
                return self._replica.users.limit_reached(change).encode()
        is_forbidden = request.flags & Flag.FORBIDDEN
        if not is_forbidden and not (request.user and refusal.startswith(_DENIED)):
            return b""
        user = self._caller_of(ticket)
        operation, needs = self._decode(request)
        missing = _CAUSES.get(refusal) or self._missing_right(request, needs)
        if (skipped := self._throttle.admit(user, self._state.now_ms)) is not None:
            self._report(
                "access.refused", user=user, operation=operation, missing=missing, skipped=skipped
            )
        return b"" if is_forbidden or refusal in _CAUSES else f"{user} needs {missing}".encode()

    def _caller_of(self, ticket: Ticket) -> str:
        client, user = ticket.client, ticket.request.user
        if not user and isinstance(client, KeyedClient):
            grant = self._replica.keys.find(client.key)
            return words.UNKNOWN if grant is None else f"(key {printable_bytes(grant.label)})"
        return words.user_name(self._replica.users.by_id, user)

    def _decode(self, request: Request) -> tuple[str, Needs]:
        """Return the operation of a request, and the rights that it needs."""
        body, is_write = request.body, request.consistency == Consistency.WRITE
        try:
            if request.flags & Flag.USERS:
                asked = messages.decode_change(body) if is_write else messages.decode_query(body)
                return f"{words.operation_name(asked)} ({_subject_of(asked)})", Needs()
            if is_sql(request):
                return "sql", Needs(is_admin=True)
            if request.flags & Flag.WAIT and is_watched_query(request):
                body = decode_watched_query(body).query
            decoded, needs = self._replica.guard.decode(body, is_command=is_write)
        except CommandError, DecodeError:
            decoded, needs = None, Needs()
        if decoded is None:
            return "command" if is_write else "query", needs
        return words.operation_name(decoded), needs

    def _missing_right(self, request: Request, needs: Needs) -> str:
        guard = self._replica.guard
        rights = guard.table.rights_of(request.user) if request.user else words.READER
        keys_of = None if request.flags & Flag.WAIT else guard.keys_of
        missing = "" if rights is None else words.missing_right(rights, needs, keys_of)
        # A retry gets the first refusal, although the user may have the right by now.
        return missing or ("a right that it did not have" if request.user else "the role client")


def _subject_of(request: messages.Change | messages.Query) -> str:
    """Return the user, role and rights that a request names; never its hash or secret."""
    names = (("user", getattr(request, "name", "")), ("role", getattr(request, "role", "")))
    parts = [f'{kind} "{printable(name[: words.SHOWN_BYTES])}"' for kind, name in names if name]
    if isinstance(request, messages.GrantRights):
        count = len(request.rights)
        for start, end, mode in request.rights[:LISTED_RIGHTS]:
            parts.append(f"{mode.name.lower()} on {words.keys_in_words(start, end)}")
    elif isinstance(request, messages.RevokeRights):
        count = len(request.ranges)
        parts += [words.keys_in_words(*keys) for keys in request.ranges[:LISTED_RIGHTS]]
    else:
        count = 0
    if count > LISTED_RIGHTS:
        parts.append(f"and {count - LISTED_RIGHTS} more")
    return ", ".join(parts) or "the cluster"
