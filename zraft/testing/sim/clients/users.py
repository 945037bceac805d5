"""A simulated gateway whose users write, read and watch while the owner changes their rights.

Each reply names the index at which it was decided, and is checked by three rules:

1. The reply agrees with `RightsModel` at that index. So no watch or watched query gets a value that
   was written after the entry that took its right away.
2. A read or a watch is served only if the last committed change that was in the node's log when the
   request arrived permits it, too.
3. Replies to subscriptions have the same `rights_digest` only while the rights are the same. A real
   gateway relies on that to check the callers that share a subscription.
"""

from collections import defaultdict
from itertools import count
from typing import NamedTuple

from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.core.model import NOBODY, MemberId
from zraft.machine.kv import commands as kv
from zraft.machine.kv.results import decode_put_result
from zraft.machine.levels import WITH_USERS
from zraft.machine.rights import messages as m
from zraft.machine.rights.ranges import Mode, Right
from zraft.machine.rights.refusals import DENIED
from zraft.protocol.client import ANONYMOUS, Code, Consistency, Flag, Reply, Request, as_user
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import WatchedQuery, decode_query_news, decode_watched_query
from zraft.protocol.wire import decode_part
from zraft.testing.sim.checks.rights import END, KEYS, Claim, Uses, uses
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.checks.history import HistoryChecks
lazy from zraft.testing.sim.scene import Scene

USERS, ROLES = ("ada", "bob"), ("red", "blue")
GAP_US = 40_000  # mean
MAX_OUTSTANDING = 20
WAIT_MS = 300

_SUBSCRIBERS = dict(zip(KEYS, (*USERS, "anonymous", "the gateway"), strict=True))
"""Whose a subscription is, by its first key. A client's core cannot name a user in one."""


class _Arrived(NamedTuple):
    """A request at a node, and the last committed change of users in the node's log then."""

    request: Request
    needs: Uses
    last_change: int


class UsersClient(ClientShell):
    """Sends a change of rights and the requests that it may affect at the same moment."""

    def __init__(self, scene: Scene, history: HistoryChecks, number: int) -> None:
        super().__init__(scene, number, scene.draws("client of users"))
        self._history, self._model = history, history.rights
        self._sessions: dict[int, ClientSession] = defaultdict(
            lambda: ClientSession(is_managed=True)
        )
        self._needs: dict[bytes, Uses] = {}  # by body
        self._arrived: dict[tuple[MemberId, int], _Arrived] = {}  # by node and request id
        self._fingerprints: dict[bytes, bytes] = {}  # of the last result of each watched query
        self._digests: dict[int, dict[int, Uses]] = {}  # the rights that each has stood for
        self._values = count()
        self._revision = 1

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return self._core.outstanding

    def start(self) -> None:
        """Schedule the next requests."""
        self._scheduler.after(1 + self._draws.exponential(GAP_US), self._act)

    def _act(self) -> None:
        if self.quiet or self._puts_off(self._act):
            return
        if self._history.level >= WITH_USERS and self.outstanding < MAX_OUTSTANDING:
            for change in self._draw_changes() if self._draws.chance(0.5) else ():
                self._request(pack(change), Consistency.WRITE, Flag.USERS, session=self._session(0))
            for act in self._write, self._read:
                act(self._draws.pick((ANONYMOUS, *self._model.ids.values())))
            self._scheduler.events += 1
            self._pump()
        self.start()

    def _draw_changes(self) -> list[m.Change]:
        draws, model = self._draws, self._model
        user, role, keys = draws.pick(USERS), draws.pick(ROLES), self._draw_range()
        grant = m.GrantRights(role, (Right(*keys, draws.pick((*Mode, Mode.READWRITE))),))
        if m.ROOT not in model.users.get(m.ROOT, ()):
            return [m.AddUser(m.ROOT), m.GrantRole(m.ROOT, m.ROOT)]
        if role not in model.users.get(user, ()):
            return [m.AddUser(user), m.AddRole(role), grant, m.GrantRole(user, role)]
        revoke = m.RevokeRights(role, (draws.pick([*model.roles[role]] or [keys]),))
        ends = m.RevokeRole(user, role), m.DeleteRole(role), m.DeleteUser(user)
        switches = m.EnableAuth(bytes(m.SECRET_BYTES)), m.DisableAuth()
        changes: list[m.Change] = [grant, grant, grant, revoke, revoke, *ends, *switches, *switches]
        return [draws.pick(changes)]

    def _draw_range(self) -> tuple[bytes, bytes]:
        first = self._draws.below(len(KEYS))
        return KEYS[first], self._draws.pick((*KEYS[first + 1 :], END))

    def _session(self, user: int) -> ClientSession | None:
        return self._sessions[user] if self._draws.chance(0.5) else None

    def _write(self, user: int) -> None:
        draws, session = self._draws, self._session(user)
        is_guarded = draws.chance(0.3)
        for _ in range(draws.pick((1, 1, 3))):
            key, value = draws.pick(KEYS), b"%d" % next(self._values)
            body, needs = kv.encode_put(key, value), uses(Mode.WRITE, key)
            if is_guarded:
                guard = kv.Compare(kv.Target.MOD_REVISION, kv.Relation.EQUAL, key, self._revision)
                body = kv.encode_txn(kv.Txn([guard], [kv.Set(key, value)]))
                needs = uses(Mode.READWRITE, key)
            self._needs[body], self._model.claims[body] = needs, Claim(user, needs)
            self._request(body, Consistency.WRITE, as_user(user), session=session)

    def _read(self, user: int) -> None:
        draws, keys = self._draws, self._draw_range()
        target = f"n{draws.pick(self._ids)}" if draws.chance(0.5) else None
        body, watch = kv.encode_range(kv.Range(*keys)), kv.Watch(*keys, self._revision + 3)
        consistency, flags, wait_ms = Consistency.LINEARIZABLE, as_user(user), WAIT_MS
        match draws.pick(("read", "stale", "stale", "watch", "watch", "query", "subscription")):
            case "read":
                wait_ms = 0
            case "stale":
                consistency, wait_ms = Consistency.STALE, 0
            case "watch":
                body = kv.encode_watch(watch)
            case "query":
                body = pack(WatchedQuery(body, self._fingerprints.get(body, b"")))
                flags |= Flag.QUERY
            case _:
                self._core.subscribe(
                    kv.encode_watch(watch._replace(after=self._revision)),
                    wait_ms=WAIT_MS,
                    timeout_ms=self._plan.timeout_ms,
                    now_ms=self._scheduler.now_us // 1000,
                    target=target,
                )
                return
        self._needs[body] = uses(Mode.READ, *keys)
        self._request(body, consistency, flags, target=target, wait_ms=wait_ms)

    def _arrive(self, args: tuple[MemberId, int | None, list[Request], int]) -> None:
        key, incarnation, requests, sent_us = args
        requests = [*map(self._with_subscriber, requests)]
        if (server := self._nodes[key].server) is not None:
            last_change = self._model.last_change_in(server.raft.state.log)
            for request in requests:
                if request.body in self._needs:
                    arrived = _Arrived(request, self._needs[request.body], last_change)
                    self._arrived.setdefault((key, request.request_id), arrived)
                    is_alone = server.raft.leader_id == NOBODY and request.consistency
                    if is_alone and server.applied_index < last_change:
                        self._reach("read_of_replaced_rights")
        super()._arrive((key, incarnation, requests, sent_us))

    def _with_subscriber(self, request: Request) -> Request:
        """Name the user of a subscription, as a node does for a user's access key."""
        if not request.flags & Flag.SUBSCRIBE:
            return request
        watch, _ = kv.decode_query(request.body)
        assert isinstance(watch, kv.Watch), "only watches are subscribed"
        self._needs[request.body] = uses(Mode.READ, watch.start, watch.end)
        name = _SUBSCRIBERS[watch.start]
        user = 0 if name == "the gateway" else self._model.ids.get(name, ANONYMOUS)
        return request._replace(flags=int(request.flags | as_user(user)))

    def on_replies(self, args: tuple[MemberId, int, list[Reply], int]) -> None:
        """Check each reply, also a late one, and deliver the frame."""
        for reply in args[2]:
            if arrived := self._arrived.get((args[0], reply.request_id)):
                self._check(arrived, reply)
        super().on_replies(args)

    def _check(self, arrived: _Arrived, reply: Reply) -> None:
        request, needs, last_change = arrived
        is_served = reply.code in {Code.OK, Code.UNCONFIRMED, Code.PART}
        kind = "watch" if request.flags & Flag.WAIT else "read" if request.consistency else "write"
        if is_served:
            self._take(request, reply)
            self._reach("user_served")
        elif reply.body.startswith(DENIED.encode()):
            self._reach(f"{kind}_denied")
        else:
            return
        if not request.user:
            return
        claim = Claim(request.user, needs)
        what = (
            f"{reply.member_id} {'serves' if is_served else 'denies'} a {kind} of user {claim.user}"
        )
        if is_served != self._model.permits(claim, reply.index):
            raise Violation(f"{what}, against its rights at {reply.index}")
        is_behind = kind != "write" and reply.index < last_change
        if is_served and is_behind and not self._model.permits(claim, last_change):
            raise Violation(
                f"{what} at {reply.index}, by a right that its log ends at {last_change}"
            )

    def _take(self, request: Request, reply: Reply) -> None:
        """Note what a reply says of the store, and check what it says of the rights."""
        body = reply.body
        if request.flags & Flag.QUERY:
            query = decode_watched_query(request.body).query
            if fingerprint := decode_query_news(body).fingerprint:
                self._fingerprints[query] = fingerprint
            return
        if reply.code == Code.PART:
            part, allowed = decode_part(body), self._model.allowed_at(reply.index)
            if self._digests.setdefault(part.rights_digest, allowed) != allowed:
                raise Violation(
                    f"{reply.member_id} hides from a subscription that the rights have changed"
                    f" by {reply.index}"
                )
            body = part.body
        self._revision = max(self._revision, decode_put_result(body).revision)

    def _finish(self, finished: FinishedRequest) -> None:
        """Do nothing: the replies are checked as they arrive."""
