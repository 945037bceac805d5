"""Answers committed renewals of leases while the entries before them are not applied yet.

A holder counts its lease by its own clock, so it would give up its lock behind a long entry.
**An early answer must be the one that applying the log will give.** The leader therefore walks the
committed entries, and keeps a lower bound of each lease's end. It answers a renewal only if

- the lease is alive at the renewal's log time. An `Expire` entry cannot remove such a lease;
- the lease was granted on its own. That of a key with a ttl ends with any write to the key;
- no earlier entry revokes or grants the lease, or renews it in a way that may be refused;
- its entry names no user, or no earlier entry changes users or gives the lease another key.

A class beside the store cannot change a lease. But the size of its results decides which sessions
are evicted, and so whether a later command runs. "Earlier" therefore includes the applied entries
that are not settled.

All other renewals wait until they are applied. An early answer has the store's present revision,
which may be older than that of its entry. It also lists the leases' TTLs, which the etcd gateway
could not read now.
"""

from collections.abc import Iterable, Iterator

from zraft.core.model import EntryType
from zraft.core.state import RaftState
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import Grant, Renew, Revoke, Set, Txn, decode_command
from zraft.machine.kv.leases import NEVER_MS, LeaseKind
from zraft.machine.kv.results import encode_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import WITH_USERS
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.replica import Replica
from zraft.node.server.pending import Pending
from zraft.node.server.ports import ReplyPort
from zraft.protocol.client import Code, Reply
from zraft.protocol.entries import Entry, decode_each

WAIT_MS = 100
"""Renewals are answered early only while the leader's oldest write has waited this long."""

WALK_ENTRIES = 1024  # in one iteration
WALK_BYTES = 1 << 20


class EarlyRenewals:
    """Walks a leader's committed entries, each one once."""

    def __init__(
        self, st: RaftState, replica: Replica, store: KV, pending: Pending, replies: ReplyPort
    ) -> None:
        """`replies` must not defer a reply until the user's code is settled."""
        self._st = st
        self._replica = replica
        self._store = store
        self._outcomes = pending.outcomes
        self._proposals = pending.proposals
        self._replies = replies
        self._settled_index = 0
        self._walked_index = 0
        self._ends_ms: dict[int, int] = {}  # by lease: it lives at least until this log time
        self._doubted_at: dict[int, int] = {}  # by lease: the last entry that may end or replace it
        self._attached_at: dict[int, int] = {}  # by lease: the last entry that may give it a key
        self._users_changed_at = 0

    def answer(self, settled_index: int, now_ms: int) -> None:
        """Walk the next committed entries, and answer the renewals that they will confirm."""
        st = self._st
        if self._proposals.waited_ms(now_ms) < WAIT_MS:
            return
        self._settled_index = settled_index
        if self._walked_index <= settled_index:
            self._walked_index = settled_index
            self._ends_ms.clear()
            self._doubted_at.clear()
            self._attached_at.clear()
        if self._walked_index < st.log.released_index or self._store.next_expiry_ms() == NEVER_MS:
            return
        first_index = self._walked_index + 1
        payloads = st.log.slice(first_index, st.commit_index, WALK_BYTES, WALK_ENTRIES).payloads
        for index, entry in enumerate(decode_each(payloads), first_index):
            if entry.type == EntryType.USERS:
                self._users_changed_at = index
            elif entry.type == EntryType.COMMAND and not is_addressed(entry.body):
                self._walk_command(index, entry)
        self._walked_index += len(payloads)

    def _walk_command(self, index: int, entry: Entry) -> None:
        try:
            command = decode_command(entry.body)
        except CommandError:
            return  # no level accepts it
        match command:
            case Renew() if self._will_run(entry, command):
                if index > self._replica.applied.index:
                    self._reply(index, entry, self._renew(command.leases, entry.log_time_ms))
            case Renew():
                self._doubt(command.leases, index)
            case Grant() | Revoke():
                self._doubt([command.lease], index)
            case Set() | Txn():
                self._attached_at.update(dict.fromkeys(_attached_leases([command]), index))
            case _:
                pass

    def _doubt(self, leases: Iterable[int], index: int) -> None:
        for lease_id in leases:
            self._doubted_at[lease_id] = index
            self._ends_ms.pop(lease_id, None)

    def _will_run(self, entry: Entry, renewal: Renew) -> bool:
        """Return whether neither the sessions nor the rights can refuse a renewal."""
        if entry.session:
            return False
        if not entry.user:
            return True
        attached_at = (self._attached_at.get(lease_id, 0) for lease_id in renewal.leases)
        if max([self._users_changed_at, *attached_at]) > self._settled_index:
            return False
        has_users = self._replica.level.number >= WITH_USERS  # or they may be about to begin
        return has_users and not self._replica.guard.command_refusal(entry.user, entry.body)

    def _renew(self, leases: Iterable[int], log_time_ms: int) -> dict[int, int]:
        """Move the ends of the leases that are certainly alive at a log time; return their TTLs."""
        ttls_ms = {}
        for lease_id in leases:
            lease = self._store.lease(lease_id)
            if lease is None or lease.kind is LeaseKind.OF_KEY:
                continue
            if self._doubted_at.get(lease_id, 0) > self._settled_index:
                continue
            if max(lease.ends_ms, self._ends_ms.get(lease_id, 0)) > log_time_ms:
                self._ends_ms[lease_id] = log_time_ms + lease.ttl_ms
                ttls_ms[lease_id] = lease.ttl_ms
        return ttls_ms

    def _reply(self, index: int, entry: Entry, ttls_ms: dict[int, int]) -> None:
        st = self._st
        for ticket in self._proposals.waiting_for(index):
            if ticket.term != entry.term or len(ticket.requests) > 1:
                continue
            renewal = decode_command(ticket.request.body)
            assert isinstance(renewal, Renew), "its entry is a renewal"
            if ttls_ms.keys() >= {*renewal.leases}:
                own_ttls_ms = [ttls_ms[lease_id] for lease_id in renewal.leases]
                result = encode_result((self._store.revision, [], own_ttls_ms))
                self._outcomes.finish(ticket)
                if self._outcomes.trace is not None:
                    self._outcomes.trace.answered(ticket, Code.OK, index)
                request_id = ticket.request.request_id
                reply = Reply(request_id, Code.OK, st.me, st.term, index, st.leader_id, result)
                self._replies.reply(ticket.client, reply)


def _attached_leases(operations: Iterable[object]) -> Iterator[int]:
    """Yield the leases to which operations may attach a key, in whichever branch."""
    for operation in operations:
        if isinstance(operation, Set) and operation.lease:
            yield operation.lease
        elif isinstance(operation, Txn):
            yield from _attached_leases([*operation.then, *operation.otherwise])
