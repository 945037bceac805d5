"""What all parts of one simulated world share: its plan, its time, its trace and its marks."""

from __future__ import annotations

from zraft.core.model import Configuration, MemberId
from zraft.testing.rng import Draws
from zraft.testing.sim.env.scheduler import Agenda
from zraft.testing.sim.env.topology import Places
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.marks import Marks
from zraft.testing.sim.plan import Plan
from zraft.testing.sim.trace import Trace


class Scene:
    """See the module. `ids` are 1 … n, followed by spare ones that are not members at first."""

    __slots__ = ("agenda", "base", "ids", "listener", "marks", "places", "plan", "reach", "trace")

    def __init__(self, plan: Plan, *, steps: int, listener: Listener) -> None:
        """Begin at time 0; the trace keeps the last `steps` steps."""
        self.plan = plan
        self.listener = listener
        self.ids: tuple[MemberId, ...] = tuple(range(1, plan.nodes + plan.spares + 1))
        self.base = Configuration(self.ids[: plan.nodes])
        self.places = Places(self.ids, plan.hosts)
        self.agenda = Agenda()
        self.trace = Trace(steps)
        self.marks = Marks()
        self.reach = self.marks.reach

    def draws(self, stream: str) -> Draws:
        """Return a stream of draws of this world's seed."""
        return Draws(self.plan.seed, stream)

    def note(self, text: str) -> None:
        """Add a step to the trace, as an interaction file shows it."""
        self.trace.step(self.agenda.now_us, text)
