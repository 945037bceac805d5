"""Decides whether a user may make a request, from the table and the store as they are now.

A refusal is the text of a result, and empty if the request may run. A limited user's request that
cannot be decoded gets the decoder's refusal, so it never reaches the store.
"""

from collections.abc import Callable, Sequence
from itertools import groupby
from operator import attrgetter, itemgetter

from zraft.machine.base import CommandError
from zraft.machine.kv import guarded
from zraft.machine.kv.commands import decode_query
from zraft.machine.kv.keyspace import Pair
from zraft.machine.kv.store import KV
from zraft.machine.levels import WITH_USERS
from zraft.machine.objects.addressed import SQL_HEAD, decode_addressed, is_addressed
from zraft.machine.rights import messages, refusals
from zraft.machine.rights.needs import ClassCall, KeysOfLease, Needs, needs_of, permits
from zraft.machine.rights.ranges import ALL_KEYS
from zraft.machine.rights.table import UserTable
from zraft.machine.rights.words import user_name
from zraft.protocol.client import ANONYMOUS, Code
from zraft.protocol.entries import Entry, pack

_USER, _FIRST = attrgetter("user"), itemgetter(0)


class Guard:
    """Checks a replica's requests against its table of users."""

    def __init__(
        self, store: KV | None, on_change: Callable[[str, messages.Change], None] | None = None
    ) -> None:
        """Without `store`, the machine is another one, and needs a right on all keys.

        `on_change` gets each change that was made, after the name of the user that asked for it.
        """
        self.table = UserTable()
        self.restored_table = self.table
        """That of the newest snapshot. It becomes `table` only in the last step of a restore."""
        self.restored_index = 0
        self.level = 1
        self.keys_of = None if store is None else store.keys_of
        self._on_change = on_change
        self._store = store

    def command_refusal(self, user: int, command: bytes) -> bytes:
        """Return why a user may not run a command."""
        if self.level < WITH_USERS:
            return b""  # older versions do not see an entry's user
        return self._refusal(user, command, self._command_needs, self.keys_of)

    def query_refusal(self, user: int, query: bytes) -> bytes:
        """Return why a user may not run a query."""
        return self._refusal(user, query, self._query_needs, self.keys_of)

    def watch_refusal(self, user: int, query: bytes) -> bytes:
        """Return why a user may not run a query again and again, while leases get other keys."""
        return self._refusal(user, query, self._query_needs, None)

    def _refusal(
        self, user: int, body: bytes, needs: Callable[[bytes], Needs], keys_of: KeysOfLease | None
    ) -> bytes:
        rights = self.table.rights_of(user)
        if rights is None:
            return _unknown(user).encode()
        try:
            if rights.is_admin or permits(rights, needs(body), keys_of):
                return b""
        except CommandError as malformed:
            return str(malformed).encode()
        return refusals.NO_RIGHT.encode()

    def _command_needs(self, command: bytes) -> Needs:
        if self._store is None:
            return Needs(writes=[ALL_KEYS])
        if key := guarded.only_key(command):  # a planned one is never fully decoded
            return Needs(reads=[(key, None)], writes=[(key, None)])
        if is_addressed(command):
            return needs_of(ClassCall(decode_addressed(command), is_command=True))
        return needs_of(self._store.decode_next(command))

    def _query_needs(self, query: bytes) -> Needs:
        if SQL_HEAD in query:
            return Needs(is_admin=True)
        if self._store is None:
            return Needs(reads=[ALL_KEYS])
        if is_addressed(query):
            return needs_of(ClassCall(decode_addressed(query), is_command=False))
        return needs_of(decode_query(query)[0])

    def decode(self, body: bytes, *, is_command: bool) -> tuple[object, Needs]:
        """Return a request, if it is the store's or a class's, and its needs; CommandError."""
        needs = self._command_needs(body) if is_command else self._query_needs(body)
        if self._store is None or is_addressed(body):
            return None, needs
        return self._store.decode_next(body) if is_command else decode_query(body)[0], needs

    # Planned runs. They use no lease, so none of their commands changes what a later one may do.

    def permits_puts(self, run: Sequence[Entry], puts: Sequence[Pair]) -> bool:
        """Return whether the users of a run may make the puts that it begins with."""
        keys, at = [*map(_FIRST, puts)], 0
        for user, alike in groupby(run[: len(puts)], _USER):
            rights, begin, at = self.table.rights_of(user), at, at + len([*alike])
            if rights is None or not rights.writable.covers_each(keys[begin:at]):
                return False
        return True

    def count_permitted(self, run: Sequence[Entry]) -> int:
        """Return the number of commands before the first one that is refused."""
        for position, entry in enumerate(run):
            if self.command_refusal(entry.user, entry.body):
                return position
        return len(run)

    # Requests about the table itself

    def change_users(self, user: int, body: bytes) -> tuple[Code, bytes]:
        """Apply a USERS entry."""
        try:
            if not self._is_admin(user):
                return Code.INVALID, refusals.NO_ADMIN.encode()
            change = messages.decode_change(body)
            name = user_name(self.table.by_id, user)  # the change may end this very user
            self.table.change(change)
        except CommandError as refusal:
            return Code.INVALID, str(refusal).encode()
        if self._on_change is not None:
            self._on_change(name, change)
        return Code.OK, pack([])

    def query_users(self, user: int, body: bytes) -> tuple[Code, bytes]:
        """Answer a query of the table."""
        try:
            query = messages.decode_query(body)
            if self._is_admin(user):
                return Code.OK, pack(self.table.answer(query))
            return Code.OK, pack(self.table.answer_limited(query, self.table.by_id[user]))
        except CommandError as refusal:
            return Code.INVALID, str(refusal).encode()

    def _is_admin(self, user: int) -> bool:
        rights = self.table.rights_of(user)
        if rights is None:
            raise CommandError(_unknown(user))
        return rights.is_admin


def _unknown(user: int) -> str:
    return refusals.NO_USER if user == ANONYMOUS else refusals.UNKNOWN_USER
