"""The tables in which requests wait. A ticket's state says which of them has it."""

from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.node.server.ports import RunInWorker
from zraft.node.server.reads.read_index import ReadQueue
from zraft.node.server.reads.watched_queries import WatchedQueries
from zraft.node.server.reads.watches import WatchRegistry
from zraft.node.server.requests.admission import Admission
from zraft.node.server.requests.audit import RefusalAudit
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import Deadlines, Ticket
from zraft.node.server.writes.forwards import Forwards
from zraft.node.server.writes.proposals import Proposals
from zraft.node.server.writes.renewals import RenewalBatcher
from zraft.node.server.writes.results import WriteResults


class Pending:
    """Makes the tables, and the two parts that take requests out of them."""

    def __init__(
        self, env: Environment, replica: Replica, run_in_worker: RunInWorker | None = None
    ) -> None:
        st = env.raft.state
        self.admission = Admission(env.limits, has_store=not replica.runs_users_code)
        self.deadlines = Deadlines()
        self.parked: dict[Ticket, None] = {}  # in order of arrival
        self.renewals = RenewalBatcher(replica)
        self.proposals = Proposals(self.deadlines)
        self.forwarded = Forwards(env.forwards, self.deadlines)
        self.reading = ReadQueue(env.raft)
        self.watching = WatchRegistry(replica.machine, env.limits.park_ms)
        self.queries = WatchedQueries(replica, env.usage, run_in_worker)
        self.outcomes = Outcomes(
            st,
            env.replies,
            trace=env.trace,
            admission=self.admission,
            audit=RefusalAudit(st, replica, env.report),
            deadlines=self.deadlines,
            proposals=self.proposals,
            forwarded=self.forwarded,
            parked=self.parked,
            watching=self.watching,
            queries=self.queries,
        )
        self.results = WriteResults(self.proposals, self.admission, self.outcomes, env.report)
