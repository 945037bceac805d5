"""Serves the requests about turns, with one `Queue` for each database that has a leader's key.

A request comes here like a linearizable read, so a deposed leader grants nothing that counts. A
queue is looked at only when it gets a request, one of its keys changes, or its time has come.

A new leader finds its predecessors' keys, but not their holders. So it lends none of them before a
commit has put it again. If none does within a *grace*, it deletes the key.
"""

from typing import cast

import msgspec

from zraft.core.model import Command
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS, Leadership
from zraft.machine.kv import commands as kv
from zraft.machine.kv.results import KeyValue
from zraft.machine.kv.store import KV
from zraft.machine.levels import WITH_TURNS
from zraft.machine.replica import Replica
from zraft.machine.rights.needs import Needs, permits
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import DONE, Ticket
from zraft.node.server.turns.queue import TURN_MS, Change, Holder, Queue, Waiter, leaders_key
from zraft.protocol import turns
from zraft.protocol.client import Code
from zraft.protocol.turns import LEADERS_LEASE, WRITERS, Ask, Grant, Leave, Take

GRACE_MS = 200  # after a leader has died or handed over, which clients notice at once
SILENT_GRACE_MS = 1500  # after one has fallen silent: clients wait a second for it
GRACE_ROUND_TRIPS = 7  # more: a holder may have to connect, get a lease, and take the key over
LEASE_MS, RENEW_MS = 30_000, 10_000
ENDED_IDS = 8192
VALUE = b"the leader's queue"  # clients of 0.15.0 show it as the name of the holder

_NEEDS_KEY = Grant(needs_key=True)


class Queues:
    """The queues of one leadership. `RequestRouter` admits their requests and times them out."""

    def __init__(self, raft: Raft, replica: Replica, outcomes: Outcomes) -> None:
        self.received: list[Ticket] = []
        """The requests for the next `step`. A client confirms those that have an `index`."""
        self.by_prefix: dict[bytes, Queue] = {}
        self.due_ms = FAR_MS
        """When to call `step`, unless a request comes or an entry is applied."""
        self.peer_died_ms = 0
        """When the process of a peer was last reported gone."""
        self._raft, self._replica, self._outcomes = raft, replica, outcomes
        self._leadership: Leadership | None = None
        self._stale: dict[Queue, None] = {}  # those to look at
        self._revision = 0  # up to which the changes of keys were followed
        self._rights_digest = 0  # of the rights that all waiters were checked against
        self._renew_ms = 0
        self._ended: dict[bytes, None] = {}  # a late copy must not get a turn that goes unused

    @property
    def _store(self) -> KV:
        return cast("KV", self._replica.machine)

    def step(self, now_ms: int) -> list[Ticket]:
        """Serve the queues; return the requests that have to go to another leader."""
        leadership, replica = self._raft.state.leadership, self._replica
        if leadership is None or leadership is not self._leadership:
            waiting = [one.ticket for q in self.by_prefix.values() for one in q.waiters.values()]
            self.received += waiting
            self.by_prefix, self._stale, self._leadership, self.due_ms = {}, {}, None, FAR_MS
            if leadership is None:
                again, self.received = self.received, []
                return [ticket for ticket in again if ticket.state is not DONE]
        if replica.is_mid_entry or replica.applied.index < leadership.noop_index:
            return []
        if self._leadership is None:
            self._adopt(leadership, now_ms)
        if self.by_prefix or self.received:
            self._serve(now_ms)
        return []

    def _adopt(self, leadership: Leadership, now_ms: int) -> None:
        """Assume that each key of an earlier leader has a holder."""
        st, self._leadership, self._renew_ms = self._raft.state, leadership, now_ms
        if not isinstance(self._replica.machine, KV):
            return
        self._revision = self._store.revision
        is_late = leadership.started_ms - st.told_ms >= st.election_min_ms
        was_silent = is_late and not 0 < st.told_ms <= self.peer_died_ms
        # The election and the term's first entry each took one. A backlog can delay that entry.
        election_ms = leadership.started_ms - st.campaign_started_ms
        round_trip_ms = min(election_ms, now_ms - leadership.started_ms)
        grace_ms = (SILENT_GRACE_MS if was_silent else GRACE_MS) + GRACE_ROUND_TRIPS * round_trip_ms
        ends = now_ms + TURN_MS, now_ms + min(grace_ms, TURN_MS)
        for key in self._store.keys_of(LEADERS_LEASE).range(b"", b""):
            prefix = key.rpartition(WRITERS)[0]
            if own := leaders_key(self._keys(prefix)):
                self._queue(prefix, now_ms).holder = Holder(b"", b"", own.mod_revision, *ends)

    def _serve(self, now_ms: int) -> None:
        if isinstance(self._replica.machine, KV):  # otherwise `_take` only declines
            self._follow_store()
        if self._rights_digest != self._replica.rights_digest:
            self._follow_rights()
        received, self.received = self.received, []
        for ticket in received:
            if ticket.index > self._replica.applied.index:
                self.received.append(ticket)
            elif ticket.state is not DONE:
                self._take(ticket, now_ms)
        if now_ms >= self.due_ms:
            self._on_timer(now_ms)
        stale, self._stale = self._stale, {}
        for queue in stale:
            self._look_at(queue, now_ms)

    def _follow_store(self) -> None:
        after, self._revision = self._revision, self._store.revision
        if after == self._revision or not self.by_prefix:
            return
        if (changed := self._store.changed_keys(after)) is None:
            self._stale.update(dict.fromkeys(self.by_prefix.values()))
        for key in changed or ():
            folder = key[: key.rfind(b"/") + 1]
            if queue := self.by_prefix.get(folder[: -len(WRITERS)]):
                if folder.endswith(WRITERS):
                    self._stale[queue] = None
                elif folder.endswith(turns.BLOCKS):
                    queue.recent.append(key)

    def _follow_rights(self) -> None:
        """Dismiss the waiters that have lost a right, because a grant has the newest blocks."""
        self._rights_digest = self._replica.rights_digest
        for queue in self.by_prefix.values():
            for take, ticket, *_ in [*queue.waiters.values()]:
                if not self._may_serve(take, ticket.request.user):
                    self._answer(queue.waiters.pop(take.id).ticket, _NEEDS_KEY)

    def _on_timer(self, now_ms: int) -> None:
        if now_ms >= self._renew_ms and self._raft.takes_proposals:
            self._propose_with_lease([], now_ms)
        self.due_ms = now_ms + RENEW_MS // 2
        for queue in self.by_prefix.values():
            if (due_ms := _due_ms(queue)) <= now_ms:
                self._stale[queue] = None
            else:
                self.due_ms = min(self.due_ms, due_ms)

    # Requests

    def _take(self, ticket: Ticket, now_ms: int) -> None:
        try:
            request = turns.decode_request(ticket.request.body)
        except msgspec.MsgspecError:
            self._outcomes.refuse(ticket, Code.INVALID, "this is no request about a turn")
            return
        if not self._may_serve(request, ticket.request.user):
            self._answer(ticket, _NEEDS_KEY)  # the put of that key is refused with the reason
            return
        queue = self._queue(request.prefix, now_ms)
        if isinstance(request, Ask):
            self._answer(ticket, queue.describe(self._keys(queue.prefix)))
            return
        if copy := queue.waiters.pop(request.id, None):
            self._answer(copy.ticket, Grant())
        if isinstance(request, Leave):
            self._end(queue, request.id)
            self._answer(ticket, Grant())
        elif request.id in self._ended:
            self._answer(ticket, _NEEDS_KEY)
        else:
            until_ms = min(now_ms + request.wait_ms, ticket.deadline_ms)
            since_ms = now_ms - request.waited_ms
            queue.waiters[request.id] = Waiter(request, ticket, since_ms, until_ms)

    def _may_serve(self, request: Take | Leave | Ask, user: int) -> bool:
        replica, prefix = self._replica, request.prefix
        if replica.level.number < WITH_TURNS or not isinstance(replica.machine, KV):
            return False
        if not prefix.endswith(b"/") or not (isinstance(request, Ask) or request.id):
            return False
        if not user:
            return True
        rights, keys = replica.guard.table.rights_of(user), [(prefix, kv.prefix_end(prefix))]
        needs = Needs(reads=keys, writes=() if isinstance(request, Ask) else keys)
        return rights is not None and permits(rights, needs)

    def _queue(self, prefix: bytes, now_ms: int) -> Queue:
        if (queue := self.by_prefix.get(prefix)) is None:
            queue = self.by_prefix[prefix] = Queue(prefix, now_ms)
            self.due_ms = min(self.due_ms, max(self._renew_ms, now_ms + 1))
        self._stale[queue] = None
        return queue

    def _end(self, queue: Queue, turn_id: bytes) -> None:
        if queue.holder and queue.holder.id == turn_id:
            queue.holder = None
        if copy := queue.waiters.pop(turn_id, None):
            self._answer(copy.ticket, _NEEDS_KEY)
        self._ended[turn_id] = None
        if len(self._ended) > 2 * ENDED_IDS:
            self._ended = dict.fromkeys([*self._ended][ENDED_IDS:])

    def _answer(self, ticket: Ticket, grant: Grant) -> None:
        if ticket.state is not DONE:
            self._outcomes.finish(ticket)
            code = Code.UNCONFIRMED if ticket.index else Code.OK
            index = ticket.index or self._replica.applied.index
            self._outcomes.answer(ticket, code, turns.encode(grant), index=index)

    # One queue

    def _look_at(self, queue: Queue, now_ms: int) -> None:
        keys = self._keys(queue.prefix)
        own = leaders_key(keys)
        if queue.holder and (own is None or own.mod_revision != queue.holder.key_revision):
            self._end(queue, queue.holder.id)
        queue.waiters = {name: w for name, w in queue.waiters.items() if w.ticket.state is not DONE}
        index, change = queue.proposed or (0, None)
        if index > self._replica.applied.index or not self._raft.takes_proposals:
            self._stale[queue], queue.due_ms = None, FAR_MS
        else:
            queue.proposed = None
            while change is Change.PUT and own is None and queue.waiters:  # the store has no room
                self._answer(queue.waiters.popitem()[1].ticket, _NEEDS_KEY)
            self._carry_out(queue, keys, now_ms)
        if over := [waiter for waiter in queue.waiters.values() if waiter.until_ms <= now_ms]:
            grant = queue.describe(keys)
            for waiter in over:
                self._answer(queue.waiters.pop(waiter.take.id).ticket, grant)
        self.due_ms = min(self.due_ms, _due_ms(queue))
        if not (own or queue.waiters or queue in self._stale):
            del self.by_prefix[queue.prefix]
            self.due_ms = self.due_ms if self.by_prefix else FAR_MS

    def _carry_out(self, queue: Queue, keys: list[KeyValue], now_ms: int) -> None:
        decision = queue.decide(keys, now_ms)
        if isinstance(decision, Waiter):
            self._answer(decision.ticket, self._grant(queue, decision.take, keys[0]))
            self._raft.expect_proposal(now_ms=now_ms)
        elif decision is not None:
            is_put = decision is Change.PUT
            index = self._put(queue, now_ms) if is_put else self._delete(keys[0], now_ms)
            queue.proposed, queue.due_ms, self._stale[queue] = (index, decision), FAR_MS, None

    def _grant(self, queue: Queue, take: Take, own: KeyValue) -> Grant:
        store, prefix = self._store, queue.prefix
        blocks = filter(None, map(store.item, dict.fromkeys(queue.recent)))
        items: list[turns.Item] = [item for item in blocks if item.mod_revision > take.revision]
        items += store.items_in(prefix + take.first_hint, prefix + turns.HEAD)
        items += store.items_in(prefix + turns.HEAD, prefix + turns.AFTER_STAMP)
        return Grant(own.key, take.writer, 0, False, own.mod_revision, store.revision, items)

    def _keys(self, prefix: bytes) -> list[KeyValue]:
        start = prefix + WRITERS
        return turns.in_order(self._store.items_in(start, kv.prefix_end(start)))

    # Entries

    def _put(self, queue: Queue, now_ms: int) -> int:
        """Propose a key with a name that none has ever had; return the index."""
        term, index = self._raft.term, self._raft.last_id.index
        key = b"%s%s%04x%012x" % (queue.prefix, WRITERS, term % (1 << 16), index)
        return self._propose_with_lease([kv.encode_set(kv.Set(key, VALUE, LEADERS_LEASE))], now_ms)

    def _delete(self, own: KeyValue, now_ms: int) -> int:
        """Propose to delete the key, unless its holder commits or takes it over first."""
        same = kv.Compare(kv.Target.MOD_REVISION, kv.Relation.EQUAL, own.key, own.mod_revision)
        return self._propose([kv.encode_txn(kv.Txn([same], [kv.Delete(own.key)]))], now_ms)

    def _propose_with_lease(self, bodies: list[bytes], now_ms: int) -> int:
        self._renew_ms = now_ms + RENEW_MS
        grant = kv.encode_grant(LEASE_MS, LEADERS_LEASE, reserve=True)
        if (lease := self._store.lease(LEADERS_LEASE)) is None:
            return self._propose([grant, *bodies], now_ms)
        if lease.ttl_ms != LEASE_MS:  # any client may choose an id
            return self._propose([kv.encode_revoke(LEADERS_LEASE), grant, *bodies], now_ms)
        return self._propose([kv.encode_renew([LEADERS_LEASE]), *bodies], now_ms)

    def _propose(self, bodies: list[bytes], now_ms: int) -> int:
        first = self._raft.propose([*map(Command, bodies)], now_ms=now_ms)
        assert first is not None, "it takes proposals"
        return first.index + len(bodies) - 1


def _due_ms(queue: Queue) -> int:
    return min([queue.due_ms, *(waiter.until_ms for waiter in queue.waiters.values())])
