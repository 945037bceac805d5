"""The state that all parts of one simulated world share."""

from zraft.core.model import Configuration, MemberId
from zraft.testing.rng import RandomStream
from zraft.testing.sim.checks.committed_log import CommittedLog
from zraft.testing.sim.checks.members import MemberChecks
from zraft.testing.sim.env.nodes import Nodes
from zraft.testing.sim.env.scheduler import Scheduler
from zraft.testing.sim.env.topology import Topology
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.marks import Marks
from zraft.testing.sim.plan import Plan
from zraft.testing.sim.trace import Trace


class Scene:
    """The plan, scheduler, trace and marks of one run, its nodes, and what they have committed.

    `ids` are the initial members 1 … n, followed by the spares.
    """

    def __init__(self, plan: Plan, *, steps: int, listener: Listener) -> None:
        """Begin at time 0; the trace keeps the last `steps` steps."""
        self.plan = plan
        self.listener = listener
        self.ids: tuple[MemberId, ...] = tuple(range(1, plan.nodes + plan.spares + 1))
        self.base = Configuration(self.ids[: plan.nodes])
        self.topology = Topology(self.ids, plan.hosts)
        self.scheduler = Scheduler()
        self.trace = Trace(steps)
        self.marks = Marks()
        self.reach = self.marks.reach
        self.nodes = Nodes()  # `World` fills it
        self.committed_log = CommittedLog()
        self.members = MemberChecks(self)

    def draws(self, stream: str) -> RandomStream:
        """Return the named random stream of this run's seed."""
        return RandomStream(self.plan.seed, stream)

    def note(self, text: str) -> None:
        """Add a step to the trace, as an interaction file shows it."""
        self.trace.step(self.scheduler.now_us, text)
