"""What happens on the clients' side: slow and cut connections, and changes of the load.

    slow   the requests to one node, its replies, or both are late, in order and complete
    cut    they are lost, and no new connection succeeds. The connection is reset when the cut ends,
           because TCP never continues after a gap. Sometimes this hits all nodes
    dead   connections stay open and carry nothing, as behind a load balancer that has forgotten
           them. This never ends, but new connections work
    idle   no client begins an operation, so rounds, read ids and indices stand still
    bulk   a delete that takes several iterations (`zraft.testing.sim.clients.bulk`)

`SimNemesis` chooses the time, the node and the duration.
"""

from collections.abc import Callable, Sequence

from zraft.machine.levels import WITH_BULK
from zraft.testing.sim.clients.bulk import BulkClient
lazy from zraft.core.model import MemberId
lazy from zraft.testing.sim.checks.history import HistoryChecks
lazy from zraft.testing.sim.clients.shell import ClientLink, ClientShell
lazy from zraft.testing.sim.scene import Scene

DELAY_TIMEOUTS = (0.02, 0.3, 1.5, 3.0)
"""How late the frames of a slow connection are, in election timeouts."""
CUT_OFF = 0.25
"""The probability that a cut separates a client from all nodes."""
DIRECTIONS = (("requests",), ("replies",), ("requests", "replies"))


class ClientFaults:
    """Injects the faults of clients. All but dead connections end, at last with `end_faults`."""

    def __init__(
        self, scene: Scene, clients: Sequence[ClientShell], history: HistoryChecks
    ) -> None:
        self._scene = scene
        self._scheduler = scene.scheduler
        self._clients = clients
        self._history = history
        self._draws = scene.draws("faults of clients")

    def slow_down(self, node: MemberId, length_us: int) -> bool:
        """Delay the frames between some clients and a node."""
        timeouts = self._draws.pick(DELAY_TIMEOUTS)
        delay_us = int(timeouts * self._scene.plan.settings.election_max_ms * 1000)
        chosen = self._choose([node], f"slow-client us={delay_us}")
        for _, link in chosen:
            link.backlog.delay_us = delay_us
        self._scheduler.after(length_us, self._end, chosen)
        return bool(chosen)

    def cut(self, node: MemberId, length_us: int) -> bool:
        """Lose the frames between some clients and a node, or all nodes."""
        nodes = self._scene.ids if self._draws.chance(CUT_OFF) else [node]
        chosen = self._choose(nodes, "cut-client")
        for _, link in chosen:
            link.is_cut = True
        self._scheduler.after(length_us, self._end, chosen)
        return bool(chosen)

    def silence(self, node: MemberId) -> bool:
        """Silence the connections of all clients to a node, or to all nodes."""
        nodes = self._scene.ids if self._draws.chance(0.5) else [node]
        self._scene.note(f"dead-client {' '.join(map(str, nodes))}")
        return sum(client.silence(key) for client in self._clients for key in nodes) > 0

    def _choose(self, nodes: Sequence[MemberId], verb: str) -> list[tuple[ClientShell, ClientLink]]:
        """Return links to these nodes that have no fault yet, of one client or of several."""
        draws = self._draws
        clients = draws.shuffled(self._clients)[: draws.pick((1, 1, 2, len(self._clients)))]
        directions = draws.pick(DIRECTIONS)
        chosen = [
            (client, link)
            for client in clients
            for node in nodes
            for name, link in (("requests", client.to[node]), ("replies", client.back[node]))
            if name in directions and not link.is_cut and not link.backlog.delay_us
        ]
        if chosen:
            self._scene.note(f"{verb} {' '.join(link.name for _, link in chosen)}")
        return chosen

    def _end(self, chosen: list[tuple[ClientShell, ClientLink]]) -> None:
        if chosen:
            self._scene.note(f"mend-client {' '.join(link.name for _, link in chosen)}")
        for client, link in chosen:
            client.mend(link)

    def idle(self, length_us: int) -> bool:
        """Let no client begin an operation for a time."""
        now_us = self._scheduler.now_us
        if any(client.idle_until_us > now_us for client in self._clients):
            return False
        self._scene.note(f"idle {length_us}us")
        for client in self._clients:
            client.idle_until_us = now_us + length_us
        return True

    def delete_many(self, on_delete: Callable[[], None]) -> bool:
        """Begin a bulk delete, if the level in force has them; see `BulkClient.delete_many`."""
        client = self._clients[-1]
        if not isinstance(client, BulkClient) or self._history.level < WITH_BULK:
            return False
        return client.delete_many(on_delete)

    def end_faults(self) -> int:
        """Mend all links; return when the last delayed frame arrives."""
        drains_us = 0
        for client in self._clients:
            for link in (*client.to.values(), *client.back.values()):
                client.mend(link)
                drains_us = max(drains_us, link.backlog.drains_us)
        return drains_us
