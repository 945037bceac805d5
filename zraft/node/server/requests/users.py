"""What a node does about the user of a request, outside the log (ADR 36).

A write is checked when it is applied, so its entry names the user. A read is checked against the
state that answers it. A watch is checked when it begins, and whenever users or access keys change.

While the log holds a change of users that is not applied, the table is outdated. Stale reads and
new watches then wait for a read index, as linearizable reads do.
"""

from collections.abc import Iterable, Sequence

from zraft.core.raft import Raft
from zraft.errors import DecodeError
from zraft.machine.levels import WITH_USERS
from zraft.machine.replica import Replica
from zraft.machine.rights.ranges import Rights
from zraft.node.server.ports import KeyedClient
from zraft.node.server.requests.tickets import Ticket
from zraft.node.server.requests.user_changes import UnappliedChanges
from zraft.protocol.client import ANONYMOUS, Code, Consistency, Flag, Request
from zraft.protocol.watched_queries import decode_watched_query

BELOW_LEVEL = f"users need level {WITH_USERS}: not all members run a version that knows them"
KEY_REVOKED = b"the access key of this connection was revoked"

Refusal = tuple[Code, bytes]

_USERS, _QUERY, _KEEP_ALIVE = int(Flag.USERS), int(Flag.QUERY), int(Flag.KEEP_ALIVE)
_SEVERAL = Rights(())  # of no user, so it counts as changed


def is_watched_query(request: Request) -> bool:
    """Return whether a request that waits is a watched query, and no watch of keys."""
    return request.flags & _QUERY != 0 and request.consistency == Consistency.LINEARIZABLE


class UserChecks:
    """Serves `RequestRouter` for the requests that name a user, or that are about users."""

    def __init__(self, raft: Raft, replica: Replica, released: Sequence[tuple[int, bytes]]) -> None:
        """`released` are the changes of users that recovery has left on the disk."""
        self.unapplied = UnappliedChanges(raft.state.log, replica)
        self.unapplied.add_released(released)
        self.rights_digest = 0
        """Of the users and the access keys, when `revoked` last looked."""
        self._raft = raft
        self._replica = replica
        self._guard = replica.guard
        self._changed_at = 0  # no later entry of this leader's log changes users
        self._term = 0  # for which that holds
        self._watchers: dict[int, Rights | None] = {}  # what their watches were checked against

    # Writes

    def is_early(self, request: Request) -> bool:
        """Return whether a request needs a level that is not in force here."""
        has_users = request.flags & _USERS != 0 or request.user > ANONYMOUS
        return has_users and self._replica.level.number < WITH_USERS

    def user_in_entry(self, request: Request, index: int) -> int:
        """Return the user for the entry that this leader is about to append at an index."""
        user = request.user
        if request.flags & _USERS:  # it keeps its user, whom the audit trail names
            self._term, self._changed_at = self._raft.term, index
        elif user == ANONYMOUS and not self._guard.table.is_enabled and self._is_table_final():
            user = 0  # so a cluster without users pays nothing in its log
        return user

    def may_merge(self, renewal: Request) -> bool:
        """Return whether a renewal may share an entry, which names no user."""
        if renewal.user > ANONYMOUS and self._replica.applied.term != self._raft.term:
            return False  # an earlier leader may have given the lease other keys
        return not renewal.user or (
            self._is_table_final() and not self._guard.command_refusal(renewal.user, renewal.body)
        )

    def _is_table_final(self) -> bool:
        """Return whether this leader's next entry will find the table as it is now."""
        if self._term != self._raft.term:
            self._term = self._raft.term
            self._changed_at = self._raft.last_id.index if self.unapplied.affect_users() else 0
        return self._replica.applied.index >= self._changed_at

    # Reads and watches

    def is_outdated(self, request: Request) -> bool:
        """Return whether the log may have replaced the rights of a request's user."""
        user = request.user
        if user == ANONYMOUS:
            return self.unapplied.affect_anonymous()
        return user != 0 and self.unapplied.affect_users()

    def may_query(self, request: Request) -> bool:
        """Return whether the applied rights allow a read of the state machine."""
        return not request.user or not self._guard.query_refusal(request.user, request.body)

    def query(self, request: Request) -> tuple[Code, bytes]:
        """Answer or refuse a read."""
        if request.flags & _USERS:
            return self._guard.query_users(request.user, request.body)
        if refusal := self._guard.query_refusal(request.user, request.body):
            return Code.INVALID, refusal
        return self._replica.query(request.body)

    def admit_watch(self, ticket: Ticket) -> Refusal | None:
        """Return why a request may not wait for changes. If it may, `revoked` follows its user."""
        if self._has_revoked_key(ticket):
            return Code.UNAVAILABLE, KEY_REVOKED
        refusal = self._watch_refusal(ticket.request)
        return (Code.INVALID, refusal) if refusal else None

    def _has_revoked_key(self, ticket: Ticket) -> bool:
        client = ticket.client
        return type(client) is KeyedClient and self._replica.keys.is_revoked(client.key)

    def _watch_refusal(self, request: Request) -> bytes:
        user, query = request.user, request.body
        if not user:
            return b""
        if is_watched_query(request):
            try:
                query = decode_watched_query(query).query
            except DecodeError as error:
                return error.what.encode()
        elif request.flags & _KEEP_ALIVE:
            return b""  # it prolongs only those of its own connection
        refusal = self._guard.watch_refusal(user, query)
        if not refusal:
            rights = self._guard.table.rights_of(user)
            if self._watchers.setdefault(user, rights) is not rights:
                self._watchers[user] = _SEVERAL  # the earlier ones may return before `revoked` runs
        return refusal

    @property
    def has_news(self) -> bool:
        """Whether to call `revoked`, before any watch gets another reply."""
        return self._replica.rights_digest != self.rights_digest

    def revoked(self, watches: Iterable[Ticket]) -> list[tuple[Ticket, Refusal]]:
        """Return the watches that have lost their right, each with its refusal."""
        table = self._guard.table
        self.rights_digest = self._replica.rights_digest
        changed = {user for user, old in self._watchers.items() if table.rights_of(user) is not old}
        for user in changed:
            del self._watchers[user]
        suspects = [
            watch
            for watch in watches
            if watch.request.user in changed or self._has_revoked_key(watch)
        ]
        return [(watch, refusal) for watch in suspects if (refusal := self.admit_watch(watch))]
