"""A simulated gateway whose users write, read and watch while the owner changes their rights.

Each reply names the index at which it was decided, and must agree with `RightsModel` there.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import count
from typing import TYPE_CHECKING, Any

from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.core.model import MemberId
from zraft.machine.kv import commands as kv
from zraft.machine.kv.results import decode_put_result
from zraft.machine.levels import WITH_USERS
from zraft.machine.rights import messages as m
from zraft.machine.rights.ranges import Mode, Right
from zraft.machine.rights.refusals import DENIED
from zraft.protocol.client import ANONYMOUS, Code, Consistency, Flag, Reply, Request, as_user
from zraft.protocol.entries import pack
from zraft.testing.sim.checks.rights import END, KEYS, Claim, Uses, uses
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.history import HistoryChecks
    from zraft.testing.sim.checks.members import MemberChecks
    from zraft.testing.sim.env.nodes import Nodes
    from zraft.testing.sim.scene import Scene

USERS, ROLES = ("ada", "bob"), ("red", "blue")
GAP_US = 40_000  # mean
MAX_OUTSTANDING = 20
WAIT_MS = 300


class UsersClient(ClientShell):
    """Sends a change of rights and the requests that it may affect at the same moment."""

    def __init__(
        self, scene: Scene, nodes: Nodes, members: MemberChecks, history: HistoryChecks, number: int
    ) -> None:
        super().__init__(scene, nodes, members, number, scene.draws("client of users"))
        self._ids = scene.ids
        self._history, self._model = history, history.rights
        self._sessions: dict[int, ClientSession] = defaultdict(
            lambda: ClientSession(is_managed=True)
        )
        self._needs: dict[bytes, Uses] = {}  # by body
        self._sent: dict[int, Request] = {}
        self._values = count()
        self._revision = 1

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return self._core.outstanding

    def start(self) -> None:
        """Schedule the next requests."""
        self._scheduler.after(1 + self._draws.exponential(GAP_US), self._act)

    def _act(self, _: None) -> None:
        if self.quiet or self._puts_off(self._act, None):
            return
        if self._history.level >= WITH_USERS and self.outstanding < MAX_OUTSTANDING:
            for change in self._draw_changes() if self._draws.chance(0.5) else ():
                self._submit(pack(change), Consistency.WRITE, Flag.USERS, session=self._session(0))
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
            self._submit(body, Consistency.WRITE, as_user(user), session=session)

    def _read(self, user: int) -> None:
        draws, keys = self._draws, self._draw_range()
        target = f"n{draws.pick(self._ids)}" if draws.chance(0.5) else None
        body, wait_ms = kv.encode_range(kv.Range(*keys)), 0
        consistency = draws.pick((Consistency.LINEARIZABLE, Consistency.STALE))
        if draws.chance(0.4):
            body, wait_ms = kv.encode_watch(kv.Watch(*keys, self._revision + 3)), WAIT_MS
            consistency = Consistency.LINEARIZABLE
        self._needs[body] = uses(Mode.READ, *keys)
        self._submit(body, consistency, as_user(user), target=target, wait_ms=wait_ms)

    def _submit(self, body: bytes, consistency: Consistency, flags: Flag, **options: Any) -> None:
        now_ms, timeout_ms = self._scheduler.now_us // 1000, self._plan.timeout_ms
        self._core.submit(body, consistency, flags, timeout_ms=timeout_ms, now_ms=now_ms, **options)

    def _arrive(self, args: tuple[MemberId, int | None, list[Request], int]) -> None:
        self._sent |= {one.request_id: one for one in args[2] if one.body in self._needs}
        super()._arrive(args)

    def on_replies(self, args: tuple[MemberId, int, list[Reply], int]) -> None:
        """Check each reply, also a late one, and deliver the frame."""
        for reply in args[2]:
            if request := self._sent.get(reply.request_id):
                self._check(request, reply)
        super().on_replies(args)

    def _check(self, request: Request, reply: Reply) -> None:
        is_served = reply.code in {Code.OK, Code.UNCONFIRMED}
        kind = "watch" if request.flags & Flag.WAIT else "read" if request.consistency else "write"
        if is_served:
            self._revision = max(self._revision, decode_put_result(reply.body).revision)
            self._marks.reach("user_served")
        elif reply.body.startswith(DENIED.encode()):
            self._marks.reach(f"{kind}_denied")
        else:
            return
        claim = Claim(request.user, self._needs[request.body])
        if is_served != self._model.permits(claim, reply.index):
            raise Violation(
                f"{reply.member_id} {'serves' if is_served else 'denies'} a {kind} of user"
                f" {request.user}, against its rights at {reply.index}"
            )

    def _finish(self, finished: FinishedRequest) -> None:
        """Do nothing: the replies are checked as they arrive."""
