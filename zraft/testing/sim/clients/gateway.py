"""The client of a node's etcd gateway: single-key operations through the production `HomeCore`.

It reads in bursts, because a follower's gateway asks the leader only between two writes. Unlike a
real gateway, it neither pauses nor ends with its node, so the core alone has to keep the rules of
`zraft.testing.sim.checks.home`.
"""

from zraft.client.engine.home import HomeCore
from zraft.client.engine.nodes import Member
from zraft.client.engine.pending import FinishedRequest
from zraft.core.model import MemberId
from zraft.protocol.client import EXEMPT, Code, Consistency, Flag, Reply
from zraft.testing.sim.clients.kv import SimClient
from zraft.testing.sim.env.network import CLUSTER
lazy from zraft.testing.sim.checks.history import HistoryChecks, SimOperation
lazy from zraft.testing.sim.checks.home import HomeChecks
lazy from zraft.testing.sim.scene import Scene

PROCESSES = 2
BURST = 6  # operations, on average
LOCAL = 0.1  # the share of reads that are serializable
MAY_LEAVE = 0.9  # the share of the others that may go to the leader; the rest stand for lists


class GatewayClient(SimClient):
    """Sends its operations to the node that `home_checks` observes."""

    _kinds = (("get", 30.0), ("put", 1.0))
    _routing_prefix = EXEMPT

    def __init__(
        self, scene: Scene, history: HistoryChecks, number: int, home_checks: HomeChecks
    ) -> None:
        self._home_checks = home_checks
        self._home_id = home_checks.home.member_id
        self._unconfirmed: dict[int, MemberId] = {}  # who gave each such answer, by request id
        super().__init__(scene, history, number)

    def _make_core(self, known: list[Member]) -> HomeCore:
        home_first = sorted(known, key=lambda member: member.key != self._home_id)
        return HomeCore(home_first, rng=self._draws, cluster=CLUSTER)

    def start(self) -> None:
        """Start its processes, whose numbers follow those of the plan."""
        self._reach("gateway_started")
        first = self._plan.processes + (self._home_id - 1) * PROCESSES
        for process in range(first, first + PROCESSES):
            self._incarnations[process] = 0
            self._think(process)

    def _think(self, process: int) -> None:
        draws, mean_us = self._draws, self._plan.think_us * len(self._ids)
        pause_us = draws.exponential(mean_us) if draws.chance(1 / BURST) else 0
        self._scheduler.after(1 + pause_us, self._step, process)

    def _level(self) -> Consistency:
        return Consistency.STALE if self._draws.chance(LOCAL) else Consistency.LINEARIZABLE

    def _submit(self, operation: SimOperation) -> int:
        is_linearizable = operation.consistency == Consistency.LINEARIZABLE
        if is_linearizable and self._home_checks.is_home_faulty:
            self._reach("gateway_read_held_up")
        flags = (
            Flag.CLIENT_CONFIRMED
            if is_linearizable and self._draws.chance(MAY_LEAVE)
            else Flag.NONE
        )
        request_id = self._submit_with(operation, flags=flags)
        self._home_checks.on_submitted(request_id, operation.consistency, flags)
        return request_id

    def on_replies(self, args: tuple[MemberId, int, list[Reply], int]) -> None:
        """Note the answers that need confirming, and deliver the frame."""
        key, _, replies, _ = args
        for reply in replies:
            if reply.code == Code.UNCONFIRMED:
                self._unconfirmed[reply.request_id] = key
        super().on_replies(args)

    def _finish(self, finished: FinishedRequest) -> None:
        super()._finish(finished)
        self._home_checks.on_finished(finished)
        for _ in range(self._core.counters.pop("reads_recalled", 0)):
            self._reach("gateway_read_recalled")
        reply = finished.outcome
        if isinstance(reply, Reply) and reply.request_id in self._unconfirmed:
            is_own = self._unconfirmed.pop(reply.request_id) == self._home_id
            self._reach("gateway_witnessed_at_home" if is_own else "gateway_witnessed_at_leader")
