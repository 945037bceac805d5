"""Read-only queries to a cluster, and waiting for conditions.

Queries go to each node's own control socket, on any host, never through a supervisor. Only the
process table comes from the hosts' supervisors. If none is running on this host, its rows come from
`state.json` and the locks.
"""

import contextlib
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Self

from zraft import clock
from zraft.advice import Advisor, Text, suggest
from zraft.cluster.connect.contexts import (
    is_context,
    is_old,
    update_known,
)
from zraft.cluster.connect.supervisors.launch import greet
from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.supervisors.record import rows_without_supervisor
from zraft.cluster.connect.supervisors.remote import (
    TABLE_MS,
    Host,
    HostFiles,
    host_of,
    other_hosts,
)
from zraft.cluster.connect.survey import Survey, all_rows, hosts_to_ask, rows_in, statuses_of
from zraft.cluster.health.conditions import (
    ETCD,
    Statuses,
    check_conditions,
    closed_gateways,
    last_heard,
    leader_status,
    lost_quorum,
    may_recover,
    preparation_text,
    unmet,
)
from zraft.cluster.health.failures import RESCUE, needs_rescue, revival_advice, with_reason
from zraft.cluster.health.problems.codes import Problem
from zraft.cluster.health.problems.facts import Facts
from zraft.errors import ControlError, NotRunning, Steps, Unavailable
from zraft.protocol.node import (
    ControlFailure,
    GetKnown,
    GetStatus,
    KnownReply,
    NodeReply,
    NodeRequest,
    NodeStatus,
    Whoami,
    WhoamiReply,
)
from zraft.protocol.results import Result
from zraft.protocol.supervisor import (
    ALIVE,
    GetFaults,
    GetTable,
    HelloReply,
    NodeRow,
    SupervisorReply,
    TableReply,
)
from zraft.topology.copies import StoppedCopy, isolate_copy
from zraft.topology.paths import (
    ACCESS_FILE_CLUSTER,
    ClusterFile,
    advisor_for,
    cluster_dir,
    read_cluster,
)
from zraft.transport.control import ControlSockets, PendingRequests, SupervisorGone, error_of
from zraft.transport.deadlines import Deadline, IdleTimeout, ProgressMeter
lazy from zraft.cluster.connect.named_file import cluster_name, refresh
lazy from zraft.cluster.health.problems.evaluate import evaluate

DEFAULT_TIMEOUT_MS = IdleTimeout(30_000)
TABLE_TIMEOUT_MS = 2_000
ASK_MS = 500  # how long one poll waits for a node's status
POLL_MS = 20  # the interval between polls


class NotYet(NamedTuple):
    """The result of a `ClusterView.watch` predicate that does not hold yet, with the reason."""

    why: str
    topic: str = ""  # stays the same while `why` counts the seconds
    try_: tuple[Text, ...] = ()  # if it will not hold without help


def with_leader[T](
    until: Callable[[NodeStatus, Statuses], T | NotYet],
) -> Callable[[Statuses], T | NotYet]:
    """Make a predicate for `ClusterView.watch` that also waits for a leader, and passes it on."""

    def check(statuses: Statuses) -> T | NotYet:
        leader = leader_status(statuses)
        return NotYet(unmet("leader", statuses)) if leader is None else until(leader, statuses)

    return check


class WaitResult(Result, tag="zraft.cluster.wait/1"):
    """The state of the cluster at the moment when all conditions held."""

    conditions: list[str]
    leader: str | None
    term: int | None
    elapsed_ms: int
    statuses: Statuses

    not_in_json = ("statuses",)


class ClusterView:
    """A read-only handle for one cluster, found by name on this host. It owns no process.

    The nodes may be on several hosts, and none needs to be on this one: a context is enough.

    Connections are opened on first use, and kept until `close` or until this object is collected.
    """

    def __init__(self, link: Path, file: ClusterFile, environ: Mapping[str, str]) -> None:
        """Use `open`."""
        self.name = link.name
        self.link = link
        self.directory = Path(os.path.realpath(link))
        self.file = isolate_copy(link, file)  # as it is now; `reload` reads it again
        self._environ = environ
        self._sockets = ControlSockets(self.directory)

    @classmethod
    def open(cls, name: str, environ: Mapping[str, str]) -> Self:
        """Return the cluster `name`, whether or not it is running.

        Raises:
            NotRunning: there is no such cluster (exit 3).
            ControlError: the name is invalid (exit 2).
            ForeignDataError, StorageError: its file is not readable (exit 65, 74).
        """
        load_access_file(name, environ)
        link = cluster_dir(name, environ)
        view = cls(link, read_cluster(link, look_up=True), environ)
        view.refresh()
        return view

    @property
    def advisor(self) -> Advisor:
        """What makes the commands in advice reach this cluster from this program's environment."""
        return advisor_for(self.link)

    def close(self) -> None:
        """Close all connections. The next query opens new ones."""
        self._sockets.close()

    def refresh(self, *, now: bool = False) -> None:
        """Refresh the members' addresses, if this machine has no node that tracks them.

        Without `now`, only if the last refresh is more than a minute old.
        """
        if is_context(self.file) and (now or is_old(self.directory)):
            answers = self.ask_all(self.file.names, GetKnown(), timeout_ms=ASK_MS)
            update_known(
                self.directory, [one for one in answers.values() if isinstance(one, KnownReply)]
            )
            self.reload()

    def reload(self) -> ClusterFile:
        """Read the cluster file again, keep it as `file` and return it."""
        file = read_cluster(self.link)
        self.file = isolate_copy(self.link, file) if isinstance(self.file, StoppedCopy) else file
        return self.file

    # ---------------------------------------------------------------------------------- queries

    def statuses(self, *, timeout_ms: int = 1_000) -> dict[str, NodeStatus | None]:
        """Query all nodes concurrently; the status is None for one that does not answer in time.

        Returns as soon as all have answered. A node whose socket refuses connections (no process)
        does not use up the time. Every member has a key, in the order of the cluster file.

        Raises:
            ControlError: this machine's key is not authorized (exit 2).
        """
        return statuses_of(self.ask_all(self.file.names, GetStatus(), timeout_ms=timeout_ms))

    def problems(self, *, timeout_ms: int = 1_000) -> list[Problem[str]]:
        """Return what `cluster status` warns of, the most severe first. Raises as `statuses`."""
        self.reload()  # the membership may have changed
        return [one.rendered(self.advisor) for one in evaluate(survey(self, timeout_ms)).problems]

    def whoami(self, name: str, *, timeout_ms: int = 1_000) -> WhoamiReply:
        """Return a node's identity. Raises as `ask` does."""
        reply = self.ask(name, Whoami(), timeout_ms=timeout_ms)
        if not isinstance(reply, WhoamiReply):
            raise ControlError(f"{name} sent an unexpected reply: {reply}")
        return reply

    def ask(self, name: str, request: NodeRequest, *, timeout_ms: int = 5_000) -> NodeReply:
        """Send one control request to one node and return its answer, never a failure.

        Raises:
            ControlError: no such node; or the node refused, with its own code and exit code.
            NotRunning: no process holds the node's directory (exit 3).
            Unavailable: the process is there and does not answer in time (exit 6).
        """
        self.file.member_id(name)  # raises for an unknown name
        reply = self.ask_all([name], request, timeout_ms=timeout_ms)[name]
        if isinstance(reply, ControlFailure):
            raise error_of(reply)
        if reply is not None:
            return reply
        raise self._why_silent(name, timeout_ms)

    def _why_silent(self, name: str, timeout_ms: int) -> Unavailable | NotRunning:
        """Return the error for a node that did not answer in time."""
        host = host_of(self.file, name)
        if host is not None:
            row = self.table()[name]
            alive, pid, stopped = row.state in ALIVE, row.pid, row.state == "paused"
        else:
            owner = find_owner(self.directory / name)
            alive, pid, stopped = owner.kind == "ours", owner.pid, owner.stopped
            rows = rows_without_supervisor(self.directory, self.file)
            row = (rows | (self.supervisor_table() or {}))[name]
        if row.state == "unknown":
            others = last_heard(name, self.statuses())
            return Unavailable(
                f"{name} did not answer within {timeout_ms} ms",
                why=row.message + (f"; {others}" if others else ""),
                try_=suggest("cluster status"),
            )
        if alive:
            return Unavailable(
                f"{name} (pid {pid}) did not answer within {timeout_ms} ms",
                why="it is paused" if stopped else "it is busy, starting or stopping",
                try_=suggest("node resume", name) if stopped else "again in a moment",
            )
        return NotRunning(
            f"{name} is not running", why=row.message, try_=suggest("node start", name)
        )

    def ask_all(
        self, names: Sequence[str], request: NodeRequest, *, timeout_ms: int = 1_000
    ) -> dict[str, NodeReply | None]:
        """Send one request to several nodes concurrently; a refusal is a `ControlFailure`."""
        endpoints = {name: self.file.endpoint(name, "ctl") for name in names}
        return self._sockets.ask_nodes(endpoints, request, timeout_ms)

    def files_elsewhere(self) -> list[HostFiles]:
        """Return the files of each other host."""
        return [HostFiles(self._sockets, host) for host in other_hosts(self.file)]

    def overview(
        self, *, timeout_ms: int = 1_000
    ) -> tuple[dict[str, NodeStatus | None], dict[str, NodeRow]]:
        """Return `statuses` and `table` together, waiting only once for an unreachable host."""
        deadline, hosts = Deadline(TABLE_MS), hosts_to_ask(self.directory, self.file)
        pending = self._ask_elsewhere(hosts, GetTable())
        statuses = self.statuses(timeout_ms=timeout_ms)
        return statuses, self._rows(hosts, pending.finish(deadline.left_ms).values())

    def table(self) -> dict[str, NodeRow]:
        """Return the processes' rows, from the supervisors of all hosts.

        Without one here, this host's rows come from its record. A node on a host whose supervisor
        does not answer, or may not be asked with this machine's key, has the state "unknown".
        """
        hosts = hosts_to_ask(self.directory, self.file)
        return self._rows(hosts, self._ask_elsewhere(hosts, GetTable()).finish(TABLE_MS).values())

    def _rows(self, asked: list[Host], replies: Iterable[SupervisorReply]) -> dict[str, NodeRow]:
        """Combine the rows from other hosts' replies with the local ones."""
        reported = rows_in([*replies, self._ask_supervisor(GetTable())])
        return all_rows(self.directory, self.file, asked, reported)

    def supervisor_table(self) -> dict[str, NodeRow] | None:
        """Return this host's rows from its supervisor; None if none answers. Starts nothing."""
        reply = self._ask_supervisor(GetTable())
        return {row.name: row for row in reply.rows} if isinstance(reply, TableReply) else None

    def supervisor(self) -> HelloReply | None:
        """Return the identity of the supervisor, None if none answers. Starts nothing."""
        found = greet(self._sockets, self.directory)
        return found.hello if found is not None else None

    def ask_supervisors(self, request: GetTable | GetFaults) -> list[SupervisorReply]:
        """Query the supervisors of all hosts; return the replies that arrive. Starts nothing."""
        pending = self._ask_elsewhere(other_hosts(self.file), request)
        reply = self._ask_supervisor(request)
        return [*([] if reply is None else [reply]), *pending.finish(TABLE_MS).values()]

    def _ask_elsewhere(
        self, hosts: list[Host], request: GetTable | GetFaults
    ) -> PendingRequests[SupervisorReply]:
        """Send a request to the supervisors of other hosts, without waiting for replies."""
        return self._sockets.ask_supervisors({host.supervisor: request for host in hosts})

    def _ask_supervisor(self, request: GetTable | GetFaults) -> SupervisorReply | None:
        """Ask the supervisor of this host; return None if none answers. Starts nothing."""
        found = greet(self._sockets, self.directory)
        if found is not None:
            with contextlib.suppress(SupervisorGone):
                return self._sockets.ask_supervisor(
                    found.running, request, timeout_ms=TABLE_TIMEOUT_MS
                )
        return None

    def wait_for(
        self, conditions: Sequence[str], *, timeout_ms: int = DEFAULT_TIMEOUT_MS
    ) -> WaitResult:
        """Return when all conditions hold at the same time.

        The conditions are those of `zraft.cluster.health.conditions`: `leader` (a majority of the
        voters follows one), `converged` (every member that answers has the leader's term, follows
        it, and has the same commit, applied and last index), `up=N` (at least N nodes answer),
        `voters=N`, `learner-caught-up=NAME`, `etcd` (this host's etcd ports are open), …

        Raises:
            ControlError: an unknown condition (exit 2).
            Unavailable: the time is up; `why` says which condition fails and what is seen (exit 6).
        """
        check_conditions(conditions, len(self.reload().names))
        deadline = Deadline(timeout_ms)

        def all_hold(statuses: Statuses) -> WaitResult | NotYet:
            reasons = {condition: self._unmet(condition, statuses) for condition in conditions}
            if any(reasons.values()):
                return NotYet("; ".join(f"{name}: {why}" for name, why in reasons.items() if why))
            leader = leader_status(statuses)
            name, term = (None, None) if leader is None else (leader.name, leader.term)
            return WaitResult([*conditions], name, term, deadline.elapsed_ms, statuses)

        return self.watch(all_hold, deadline, f"{' and '.join(conditions)} did not hold")

    def _unmet(self, condition: str, statuses: Statuses) -> str:
        if condition == ETCD:
            return closed_gateways(rows_without_supervisor(self.directory, self.file).values())
        return unmet(condition, statuses)

    def wait_for_leader(self, deadline: Deadline) -> NodeStatus:
        """Wait until a majority follows a leader, and return the leader's status.

        Raises:
            Unavailable: timed out; or, immediately, a quorum is impossible until nodes are started.
        """

        def has_leader(statuses: Statuses) -> NodeStatus | NotYet:
            leader = leader_status(statuses)
            if leader is not None:
                return leader
            self.check_leader_is_possible(statuses, deadline)
            return NotYet(unmet("leader", statuses))

        return self.watch(has_leader, deadline, "there was no leader")

    def check_leader_is_possible(self, statuses: Statuses, deadline: Deadline) -> None:
        """Raise Unavailable if there can be no quorum until nodes are started."""
        down = self.need_help(statuses, deadline)
        why = lost_quorum(statuses, {*statuses} - down)
        if why and down:  # else `known.json` lacks voters, and a node is about to rebuild it
            why = f"{', '.join(sorted(down))} will not come back without help: {why}"
            rows = self.table()
            if needs_rescue(statuses, rows):
                advice: Steps = RESCUE
            elif all(row.desired == "down" for row in rows.values()):
                advice = suggest("cluster up")
            else:
                advice = revival_advice(down, rows)
            what = "there is no leader, and there can be none without a quorum"
            raise Unavailable(what, why=with_reason(why, rows.values()), try_=advice)

    def need_help(self, statuses: Statuses, deadline: Deadline) -> set[str]:
        """Return the unresponsive nodes that cannot recover unaided before the deadline."""
        unresponsive = {name for name, status in statuses.items() if status is None}
        rows = self.table() if unresponsive else {}
        return {
            name
            for name in unresponsive
            if name not in rows or not may_recover(rows[name], deadline.left_ms)
        }

    def watch[T](
        self,
        until: Callable[[Statuses], T | NotYet],
        deadline: Deadline,
        failure: str,
        *,
        try_: Sequence[Text] = (),
        waiting: Callable[[NotYet], None] | None = None,
    ) -> T:
        """Poll all nodes until `until` returns something other than `NotYet`; return that.

        Args:
            until: gets each node's status, None for one that does not answer. May have effects.
            failure: the error message for a timeout; " within N ms" is appended.
            try_: the suggestions for a timeout; by default, `zraft cluster status`.
            waiting: is called with the reason after each unsuccessful poll.

        Raises:
            Unavailable: the time is up (exit 6).
        """
        meter = ProgressMeter(deadline, self.table)
        why, answers = "", 0
        while True:
            self.reload()  # the membership may have changed
            ask_ms = min(ASK_MS, max(50, deadline.left_ms))
            statuses = self.statuses(timeout_ms=ask_ms)
            found = until(statuses)
            if not isinstance(found, NotYet):
                return found
            meter.observe(statuses)
            answering = sum(status is not None for status in statuses.values())
            # A distant node misses the short polls before the deadline, but it is not down.
            if ask_ms == ASK_MS or answering >= answers:
                why = "; ".join(filter(None, [found.why, preparation_text(statuses)]))
                answers = answering
            if deadline.over:
                own_rows = rows_without_supervisor(self.directory, self.file)  # asks no process
                raise Unavailable(
                    f"{failure} within {deadline.timeout_ms} ms",
                    why=with_reason(why, own_rows.values()),
                    try_=(*found.try_, *try_) or suggest("cluster status"),
                )
            if waiting is not None:
                waiting(found._replace(why=why))
            clock.pause(min(POLL_MS, deadline.left_ms))


def load_access_file(name: str, environ: Mapping[str, str]) -> None:
    """If this is the cluster of `ZRAFT_ACCESS_FILE`, read its key and find its members."""
    if name == ACCESS_FILE_CLUSTER:
        refresh(environ)


def portable_name(view: ClusterView) -> str:
    """Return the cluster's name for a file that leaves this machine, such as a backup."""
    if view.name != ACCESS_FILE_CLUSTER:
        return view.name
    return cluster_name(view._environ)


def survey(view: ClusterView, timeout_ms: int = 1_000) -> Facts:
    """Gather the facts about a cluster's health. Raises as `ClusterView.statuses`."""

    def ask() -> Facts:
        return Survey(view._sockets, view.directory, view.file).finish(timeout_ms, view.name)

    facts = ask()
    voters = {name for status in facts.answers for name in status.voters}
    if voters - {*facts.statuses} and is_context(view.file):  # members have just joined
        view.refresh(now=True)
        return ask()
    return facts
