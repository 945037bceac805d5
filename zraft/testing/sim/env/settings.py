"""The settings of a node's processes, in worlds whose hosts differ in what leases rest on."""

from zraft.core.leases import promise_ms
from zraft.core.model import Settings
from zraft.testing.rng import RandomStream
from zraft.testing.sim.plan import Plan


class NodeSettings:
    """Draws the settings of each process, and remembers promises as `PromiseFile` does."""

    def __init__(self, plan: Plan, draws: RandomStream) -> None:
        self._plan = plan
        self._draws = draws
        self._promise_ms = 0  # of the last process
        self._inherited_ms = 0  # by the last process
        self._started_ms = 0

    def on_start(self, now_ms: int, last_ran_ms: int) -> tuple[Settings, int]:
        """Return the settings of a new process, and the earlier promise that it must keep."""
        has_waited = last_ran_ms - self._started_ms >= self._inherited_ms
        self._inherited_ms = max(self._promise_ms, 0 if has_waited else self._inherited_ms)
        settings = self._draw() if self._plan.mixes_settings else self._plan.settings
        self._promise_ms, self._started_ms = promise_ms(settings), now_ms
        return settings, self._inherited_ms

    def _draw(self) -> Settings:
        """Keep the heartbeat and the maximal timeout, by which the checks of liveness count."""
        settings, draws = self._plan.settings, self._draws
        room_ms = settings.election_max_ms - settings.election_min_ms
        return settings._replace(
            election_min_ms=settings.election_min_ms + room_ms * draws.pick((0, 40, 80)) // 100,
            lease_drift_percent=draws.pick((10, 10, 40)),
            lease=draws.chance(0.85),
        )
