"""A simulated cluster in this process: the production core, with a virtual network and clock.

The world advances by `step`: one message arrives, one timer fires, or one scheduled action runs.
The same seed and calls give the same events, which have the names and fields of
docs/reference/events.md. The state holds no closures, so `copy.deepcopy` gives an independent
simulation.

The rest of a node is modelled in the simplest way that looks the same from outside: a message takes
a few milliseconds, a follower forwards a write to the leader, and the other nodes notice
immediately when a process is gone. The state machine and the log entries are the real ones.
A sync takes no time unless the disk is slow; then it blocks the node, as it blocks a real one.
"""

import heapq
import itertools
import math
import random
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from zraft.config import BUILT_IN_MACHINE
from zraft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    RequestVote,
    RequestVoteResponse,
    facts,
)
from zraft.core.model import ChangeKind, Command, EntryId, EntryType, HardState, MemberId, Role
from zraft.core.model import Settings as CoreSettings
from zraft.core.ready import Ready
from zraft.errors import NotFound, NotRunning, OutcomeUnknown, Unavailable
from zraft.events.catalog import EVENTS
from zraft.events.writer import with_names
from zraft.lab.world import TIMING, Action, Answer, Event, LabFault, Link, NodeLog, Settings, Setup
from zraft.machine.kv.commands import encode_get, encode_incr, encode_put
from zraft.machine.kv.describe import entry_text
from zraft.machine.kv.results import decode_get_result, decode_incr_result, decode_put_result
from zraft.machine.levels import NEWEST, encode_level
from zraft.machine.load import load_machine
from zraft.machine.replica import Outcome, Replica
from zraft.protocol.request_ids import WITHOUT_SESSION, format_request_id
from zraft.testing.rafttest.core_cluster import CoreCluster

LATENCY_MS = (5, 15)
STARTED_MS = (20, 60)  # from the start of one process to that of the next
NOTICED_MS = 2  # until the others know that a process is gone: its connections close
HANDOVER = 5  # message delays that a leadership transfer takes
RETRY_MS = 10  # between two attempts of a parked write
IDLE_MS = 100  # the longest step, when nothing is due

FAULT_NAMES: Mapping[type[Message], str] = {
    AppendEntries: "append",
    AppendEntriesResponse: "append-reply",
    RequestVote: "vote",
    RequestVoteResponse: "vote-reply",
    InstallSnapshot: "snapshot",
    InstallSnapshotResponse: "snapshot-reply",
}
"""The names that `zraft fault --rpc` has for messages."""


class MessageInFlight(NamedTuple):
    """A message in flight. `number` orders the sent messages."""

    arrives_ms: int
    number: int
    message: Message


class ScheduledAction(NamedTuple):
    """An action for later: `resume`, `stop`, `start`, `synced`, `noticed`, `heal` or `retry`."""

    at_ms: int
    number: int
    what: str
    who: MemberId
    about: int = 0


class ActiveLabFault(NamedTuple):
    """A fault that is in force, and its number."""

    number: int
    bad: LabFault

    def facts(self) -> dict[str, Any]:
        """Return the fields of the events `fault.injected` and `fault.cleared`."""
        kind = "partition" if self.bad.kind == "cut" else self.bad.kind
        rule = f"{kind} {','.join(self.bad.nodes)}".rstrip()
        return {"fault": f"f{self.number}", "rule": rule, "links": sorted(self.bad.links)}


class SlowSync(NamedTuple):
    """A Ready that is written, but not synced. Only a `tracked` one can be lost."""

    ready: Ready
    began_ms: int
    ends_ms: int
    tracked: bool

    @property
    def size_bytes(self) -> int:
        """The size of its entries."""
        return 0 if self.ready.entries is None else sum(map(len, self.ready.entries.payloads))


class LabRequest(NamedTuple):
    """A pending client request: its displayed id and its start time."""

    id: str
    began_ms: int


class ParkedWrite(NamedTuple):
    """A write that waits for a leader, while its caller does not."""

    request: LabRequest
    body: bytes
    at: str | None


class CoreWorld:
    """A `World` that simulates a cluster of production cores, named n1, n2, …"""

    def __init__(self, setup: Setup, *, latency_ms: tuple[int, int] = LATENCY_MS) -> None:
        """Start nodes; with `logs`, they are down, and their disks hold entries of these terms."""
        keys = {**TIMING, **setup.settings}
        self._machine = str(keys.get("machine.name", BUILT_IN_MACHINE))
        self.cluster = CoreCluster(setup.nodes, settings=_core_settings(keys), seed=setup.seed)
        self.names = [f"n{member}" for member in self.cluster.members]
        self.events: list[Event] = []
        self._random = random.Random(f"lab:{setup.seed}")
        self._latency_ms = latency_ms
        self._flights: list[MessageInFlight] = []
        self._planned: list[ScheduledAction] = []
        self._parked: list[ParkedWrite] = []
        self._numbers = 0
        self._rules: list[ActiveLabFault] = []
        self._paused: dict[MemberId, int] = {}
        self._syncing: dict[MemberId, SlowSync] = {}
        self._waiting: dict[MemberId, list[MessageInFlight]] = {}
        self._replicas: dict[MemberId, Replica] = {}
        self._outcomes: dict[MemberId, dict[int, Outcome]] = {}
        for member in self.cluster.members:
            self.cluster.crash(member)
        self._from_figure = bool(setup.logs)
        if setup.logs:
            self._write_disks(setup.logs)
            return
        for member in self.cluster.members:  # one after another, as processes start
            self.cluster.now_ms += self._random.randint(*STARTED_MS)
            self._start(member)

    def _write_disks(self, logs: Mapping[str, Sequence[int]]) -> None:
        """Give the nodes logs from a figure. They stay down until the lesson starts them."""
        newest = max(terms[-1] for terms in logs.values())
        for name, terms in logs.items():
            self.cluster.members[self._id(name)].disk.write(terms, HardState(newest))
            runs = [(term, len([*run])) for term, run in itertools.groupby(terms)]
            entries = {"first_index": 1, "last_index": len(terms), "peer": "", "terms": runs}
            self._add(name, "entries.appended", entries)

    # ------------------------------------------------------------------------------------- time

    @property
    def now_ms(self) -> int:
        """The time since the start."""
        return self.cluster.now_ms

    def next_ms(self) -> int | None:
        """Return when the next thing happens; None if nothing will."""
        due = [flight.arrives_ms for flight in self._flights[:1]]
        due += [planned.at_ms for planned in self._planned[:1]]
        due += [self.cluster.next_deadline_ms(member) for member in self._awake()]
        return max(min(due), self.now_ms) if due else None

    def step(self) -> None:
        """Run the next due event; if nothing is due soon, advance by `IDLE_MS`."""
        next_ms = self.next_ms()
        if next_ms is None or next_ms > self.now_ms + IDLE_MS:
            self.cluster.now_ms += IDLE_MS
            return
        self.cluster.now_ms = next_ms
        if self._planned and self._planned[0].at_ms <= next_ms:
            self._run_planned(heapq.heappop(self._planned))
        elif self._flights and self._flights[0].arrives_ms <= next_ms:
            self._arrive(heapq.heappop(self._flights))
        else:
            due = [i for i in self._awake() if self.cluster.next_deadline_ms(i) <= next_ms]
            self.cluster.fire(due[0])
            self._drain(due[0])

    def advance_to(self, until_ms: int) -> None:
        """Run all events that are due until `until_ms`."""
        while (next_ms := self.next_ms()) is not None and next_ms <= until_ms:
            self.step()
        self.cluster.now_ms = max(self.now_ms, until_ms)

    def wait(self, for_ms: float) -> None:
        """Advance the time by `for_ms`, running all due events."""
        self.advance_to(self.now_ms + round(for_ms))

    def catch_up(self) -> None:
        """Do nothing: simulated events are recorded immediately."""

    def _run_planned(self, planned: ScheduledAction) -> None:
        match planned.what:
            case "start" if self.cluster.members[planned.who].raft is None:
                self._start(planned.who)
            case "stop" if planned.who in self.cluster.up():
                self._kill(planned.who, signal=None)
                self._plan(self._random.randint(*STARTED_MS), "start", planned.who)
            case "resume" if planned.who in self._paused:
                self._resume(planned.who)
            case "synced" if planned.who in self._syncing and planned.who not in self._paused:
                if self._syncing[planned.who].ends_ms <= self.now_ms:  # not of an earlier process
                    self._end_sync(planned.who)
            case "noticed" if planned.who in self._awake():
                self._report(planned.who, "peer.down", peer=planned.about)
                round_trip_ms = 2 * self._latency_ms[1]
                self.cluster.peer_down(planned.who, planned.about, round_trip_ms=round_trip_ms)
                self._drain(planned.who)
            case "heal":
                self._end_faults([rule for rule in self._rules if rule.number == planned.about])
            case "retry":
                self._retry_parked()
            case _:
                pass  # the member is no longer in the state that the action needs

    def _plan(self, after_ms: int, what: str, who: MemberId, about: int = 0) -> None:
        heapq.heappush(
            self._planned, ScheduledAction(self.now_ms + after_ms, self._number(), what, who, about)
        )

    def _number(self) -> int:
        self._numbers += 1
        return self._numbers

    # ---------------------------------------------------------------------------------- network

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            number = self._number()
            self._report(message.src, "rpc.sent", **self._facts(message, message.dst, number))
            late_ms = self._delay_ms(message)
            if late_ms is None:
                self._drop(message, number, "sent_fault")
                continue
            arrives_ms = self.now_ms + self._random.randint(*self._latency_ms) + late_ms
            heapq.heappush(self._flights, MessageInFlight(arrives_ms, number, message))

    def _delay_ms(self, message: Message) -> int | None:
        """Return the delay that faults add to a message; None if one of them drops it."""
        link = self._name(message.src), self._name(message.dst)
        late_ms = 0
        for _, bad in self._rules:
            named = not bad.messages or FAULT_NAMES.get(type(message)) in bad.messages
            if link not in bad.links or not named:
                continue
            if bad.kind != "delay":
                return None
            late_ms += max(0, bad.delay_ms + self._random.randint(-bad.jitter_ms, bad.jitter_ms))
        return late_ms

    def _arrive(self, flight: MessageInFlight) -> None:
        _, number, message = flight
        if self._is_blocked(message.dst):  # it waits in the socket
            self._waiting.setdefault(message.dst, []).append(flight)
        elif self.cluster.members[message.dst].raft is None:
            self._drop(message, number, "sent_dropped")
        else:
            self._report(message.dst, "rpc.received", **self._facts(message, message.src, number))
            self.cluster.receive(message)
            self._drain(message.dst)

    def _drop(self, message: Message, number: int, reason: str) -> None:
        fields = self._facts(message, message.dst, number)
        self._report(message.src, "rpc.dropped", reason=reason, **fields)

    @staticmethod
    def _facts(message: Message, peer: MemberId, number: int) -> dict[str, Any]:
        return {**facts(message), "peer": peer, "frame_seq": number}

    # ------------------------------------------------------------------------------------ nodes

    def _drain(self, member_id: MemberId) -> None:
        """Process a core's pending output, until there is none or a slow sync begins."""
        while member_id in self._awake() and (ready := self.cluster.begin_ready(member_id)):
            sync_ms = sum(bad.delay_ms for bad in self._faults_of(member_id, "disk-slow"))
            if ready.must_persist and sync_ms:
                tracked = bool(self._faults_of(member_id, "track-writes"))
                sync = SlowSync(ready, self.now_ms, self.now_ms + sync_ms, tracked)
                self._syncing[member_id] = sync
                self._plan(sync_ms, "synced", member_id)
                self._send(self.cluster.take(lambda _: True))
            else:
                self._finish(member_id, ready)

    def _finish(self, member_id: MemberId, ready: Ready) -> None:
        """Persist a Ready; then report, apply and send."""
        member = self.cluster.members[member_id]
        self.cluster.finish_ready(member_id, ready)
        notices = member.notices.copy()
        member.notices.clear()
        for notice in notices:
            names = EVENTS[notice.event].fields
            fields = {name: getattr(notice, name) for name in names}
            self._report(member_id, notice.event, **fields)
        replica = self._replicas[member_id]
        for payload in member.applied[replica.applied.index :]:
            index = replica.applied.index + 1
            self._outcomes[member_id][index] = replica.apply(index, payload)
        self._send(self.cluster.take(lambda _: True))

    def _end_sync(self, member_id: MemberId) -> None:
        sync = self._syncing.pop(member_id)
        elapsed_ms = self.now_ms - sync.began_ms
        if elapsed_ms >= self.cluster.settings.heartbeat_ms:
            fields = {"elapsed_ms": elapsed_ms, "bytes": sync.size_bytes}
            self._report(member_id, "storage.sync_slow", **fields)
        self._finish(member_id, sync.ready)
        self._wake(member_id, elapsed_ms)

    def _begin(self, member_id: MemberId) -> None:
        self._replicas[member_id] = Replica(load_machine(self._machine))
        self._outcomes[member_id] = {}
        self._report(member_id, "node.ready", elapsed_ms=0)

    def _start(self, member_id: MemberId) -> None:
        self.cluster.restart(member_id)
        self._begin(member_id)
        self._drain(member_id)

    def _resume(self, member_id: MemberId) -> None:
        late_ms = self.now_ms - self._paused.pop(member_id)
        self._supervised("process.resumed", name=self._name(member_id))
        if member_id in self._syncing:
            self._plan(0, "synced", member_id)  # in case the sync has ended during the pause
        else:
            self._wake(member_id, late_ms)

    def _wake(self, member_id: MemberId, late_ms: int) -> None:
        """Let a member that was blocked read the messages that have waited."""
        self.cluster.raft(member_id).on_stall(late_ms, now_ms=self.cluster.clock_ms(member_id))
        for flight in self._waiting.pop(member_id, []):
            self._arrive(flight)
        self._drain(member_id)

    def _is_blocked(self, member_id: MemberId) -> bool:
        return member_id in self._paused or member_id in self._syncing

    def _awake(self) -> list[MemberId]:
        return [member for member in self.cluster.up() if not self._is_blocked(member)]

    def _report(self, who: MemberId, event: str, **fields: Any) -> None:
        context: dict[str, Any] = {}
        raft = self.cluster.members[who].raft
        if raft is not None:
            state = raft.state
            context = {
                "role": state.role.value,
                "term": state.term,
                "own_term": state.term,
                "leader": self._name(state.leader_id),
                "commit": state.commit_index,
                "applied": state.applied_index,
                "last": state.log.last_index,
            }
            if state.role is not Role.LEADER:
                due_ms = self.cluster.members[who].clock.when(state.election_deadline_ms)
                context["due_ms"] = due_ms - self.now_ms
        self._add(self._name(who), event, context | with_names(fields, self._name))

    def _supervised(self, event: str, **fields: Any) -> None:
        """Report what the supervisor sees or does."""
        self._add("supervisor", event, fields)

    def _add(self, node: str, event: str, fields: dict[str, Any]) -> None:
        """Add an event; fields that are not simulated, such as a pid, are None."""
        line = {"t": self.now_ms, "node": node, "event": event}
        self.events.append(line | dict.fromkeys(EVENTS[event].fields) | fields)

    @staticmethod
    def _name(member_id: MemberId) -> str:
        return f"n{member_id}" if member_id else ""

    @staticmethod
    def _id(name: str) -> MemberId:
        return int(name[1:])

    # ---------------------------------------------------------------------------------- queries

    def leader(self) -> str | None:
        """Return the leader of the highest term, None without one."""
        leaders = [member for member in self.cluster.leaders() if not self._is_blocked(member)]
        if not leaders:
            return None
        return self._name(max(leaders, key=lambda member: self.cluster.raft(member).term))

    def running(self) -> list[str]:
        """Return the nodes that answer."""
        return [self._name(member) for member in self._awake()]

    def digests(self) -> dict[str, tuple[int, str]]:
        """Return the last applied index and the hash of the state of each running node."""
        running = {member: self._replicas[member] for member in self.cluster.up()}
        return {
            self._name(member): (replica.applied.index, f"{replica.digest():016x}")
            for member, replica in running.items()
        }

    def logs(self) -> dict[str, NodeLog]:
        """Return the log of every node; of one that is down, what its disk holds."""
        found = {}
        for member_id, member in self.cluster.members.items():
            if member.raft is None:
                log = NodeLog(member.disk.compacted.index + 1, [*member.disk.terms], None)
            else:
                first = member.raft.state.log.first_index
                log = NodeLog(first, self.cluster.terms(member_id), member.raft.commit_index)
            found[self._name(member_id)] = log
        return found

    def with_texts(self, events: list[Event]) -> list[Event]:
        """Return the events, preceded by descriptions of the entries that they append.

        Entries of a figure have no commands: they show their term, as in the paper.
        """
        appended = [event for event in events if event["event"] == "entries.appended"]
        first = min((event["first_index"] for event in appended), default=None)
        if first is None:
            return events
        return [{"event": "entries.read", "entries": self._texts(first)}, *events]

    def _texts(self, first: int) -> list[tuple[int, int, str]]:
        """Return index, term and description of all entries from `first` on."""
        found: dict[tuple[int, int], bytes] = {}
        for disk in (member.disk for member in self.cluster.members.values()):
            start = max(first, disk.compacted.index + 1)
            position = start - disk.compacted.index - 1
            entries = zip(disk.terms[position:], disk.payloads[position:], strict=True)
            for index, (term, payload) in enumerate(entries, start):
                found[index, term] = payload
        return [
            (*entry_id, entry_text(payload) or (str(entry_id[1]) if self._from_figure else ""))
            for entry_id, payload in sorted(found.items())
        ]

    # ---------------------------------------------------------------------------------- writing

    def put(self, key: str, value: str, *, at: str | None, timeout_ms: int) -> Answer:
        """Write a key."""
        answer, result = self._write(encode_put(key.encode(), value.encode()), at, timeout_ms)
        return answer | {"rev": decode_put_result(result).revision}

    def incr(self, key: str, *, at: str | None, timeout_ms: int) -> Answer:
        """Add 1 to a key, after raising the level if the command needs that."""
        leader = self.leader()
        if leader is not None and self._replicas[self._id(leader)].level != NEWEST:
            level = Command(encode_level(NEWEST.number), EntryType.LEVEL)
            self._propose(self._id(leader), level)
            self._drain(self._id(leader))
        answer, result = self._write(encode_incr(key.encode(), 1), at, timeout_ms)
        return answer | {"value": decode_incr_result(result).value}

    def _propose(self, member_id: MemberId, command: Command) -> EntryId | None:
        """Give a command to a core; return None if it does not lead, or takes no input now."""
        if member_id not in self._awake():
            return None
        now_ms = self.cluster.clock_ms(member_id)
        return self.cluster.raft(member_id).propose([command], now_ms=now_ms)

    def _write(self, body: bytes, at: str | None, timeout_ms: int) -> tuple[Answer, bytes]:
        """Commit a command, retrying like a client until the timeout.

        With a timeout of 0, this returns at once, and the command is proposed as soon as possible.
        """
        end_ms = self.now_ms + timeout_ms
        request = self._begin_request()
        proposed = False
        while (route := self._route(at, end_ms, request)) is not None:
            asked, leader = route
            entry_id = self._propose(leader, Command(body))
            if entry_id is not None:
                proposed = True
                self._take(request, leader, "proposed", index=entry_id.index)
                self._drain(leader)
                while self.now_ms < end_ms and self._outcome(leader, entry_id) is None:
                    self.step()
                outcome = self._outcome(leader, entry_id)
                if outcome is not None and outcome.term == entry_id.term:
                    self._end_request(request, leader, entry_id.index)
                    if asked != leader:
                        self._wait_one_hop(end_ms)  # the answer goes back the same way
                        self._end_request(request, asked, entry_id.index)
                    return self._served(leader, asked, entry_id.index), outcome.result
            if self.now_ms >= end_ms:
                if timeout_ms and entry_id is not None and asked in self._awake():
                    self._end_request(request, asked, entry_id.index, "UNKNOWN")
                break
            if entry_id is None:  # not the leader any more; else the entry was overwritten
                self.step()
        if proposed:
            raise OutcomeUnknown(
                "the write was sent, but not answered in time", why="no majority has it yet"
            )
        if not timeout_ms and (nodes := [self._id(at)] if at else self._awake()):
            self._take(request, nodes[0], "parked")
            self._park(ParkedWrite(request, body, at))
            raise OutcomeUnknown("the write was sent, but not answered", why="there is no leader")
        raise Unavailable("the write was not accepted", why="no leader was reached")

    def _park(self, write: ParkedWrite) -> None:
        if not self._parked:
            self._plan(RETRY_MS, "retry", 0)
        self._parked.append(write)

    def _retry_parked(self) -> None:
        writes, self._parked = self._parked, []
        for write in writes:
            route = self._route(write.at, self.now_ms, write.request)
            if route and (entry_id := self._propose(route[1], Command(write.body))):
                self._take(write.request, route[1], "proposed", index=entry_id.index)
                self._drain(route[1])
            else:
                self._park(write)

    def _outcome(self, leader: MemberId, entry_id: EntryId) -> Outcome | None:
        return self._outcomes[leader].get(entry_id.index)

    def _begin_request(self) -> LabRequest:
        return LabRequest(format_request_id(WITHOUT_SESSION << 32 | self._number()), self.now_ms)

    def _take(
        self, request: LabRequest, who: MemberId, place: str, *, index: int = 0, peer: MemberId = 0
    ) -> None:
        """Report the state of a pending request."""
        self._report(who, "request.taken", request=request.id, place=place, index=index, peer=peer)

    def _end_request(
        self, request: LabRequest, who: MemberId, index: int, code: str = "OK"
    ) -> None:
        """Report that a node answers a request."""
        elapsed_ms = self.now_ms - request.began_ms
        fields = {"request": request.id, "index": index, "code": code, "elapsed_ms": elapsed_ms}
        self._report(who, "request.answered", **fields)

    def _route(
        self, at: str | None, end_ms: int, request: LabRequest
    ) -> tuple[MemberId, MemberId] | None:
        """Wait for a route to the leader; return (entry node, leader), or None on timeout.

        A follower forwards a request, once, to its leader.
        """
        while True:
            for asked in [self._id(at)] if at is not None else self._leader_first():
                if asked not in self._awake():
                    continue
                raft = self.cluster.raft(asked)
                if raft.role is Role.LEADER:
                    return asked, asked
                leader = raft.state.leader_id
                if leader in self.cluster.leaders() and self._reaches(asked, leader):
                    self._take(request, asked, "forwarded", peer=leader)
                    self._wait_one_hop(end_ms)
                    return asked, leader
            if self.now_ms >= end_ms:
                return None
            self.step()

    def _leader_first(self) -> list[MemberId]:
        leader = self.leader()
        return self.cluster.up() if leader is None else [self._id(leader)]

    def _reaches(self, one: MemberId, other: MemberId) -> bool:
        return other in self._awake() and not self._is_cut(one, other)

    def _is_cut(self, one: MemberId, other: MemberId) -> bool:
        there: Link = self._name(one), self._name(other)
        links = {there, there[::-1]}
        return any(bad.kind == "cut" and links & bad.links for _, bad in self._rules)

    def _wait_one_hop(self, end_ms: int) -> None:
        """Let the time of one message pass."""
        self.advance_to(min(end_ms, self.now_ms + self._random.randint(*self._latency_ms)))

    def _served(self, leader: MemberId, asked: MemberId, index: int) -> Answer:
        return {
            "ok": True,
            "served_by": self._name(leader),
            "via": self._name(asked),
            "term": self.cluster.raft(leader).term,
            "index": index,
        }

    def get(
        self, key: str, *, at: str | None, timeout_ms: int, stale: bool, lease: bool = False
    ) -> Answer:
        """Read a key: locally if `stale` or under a `lease`, else after a round of heartbeats."""
        end_ms = self.now_ms + timeout_ms
        member_id = self._id(at or self.leader() or self.names[0])
        request = self._begin_request()
        if not stale and not (lease and self._has_lease(member_id)):
            self._take(request, member_id, "reading")
            self._confirm(member_id, end_ms)
        code, found = self._replicas[member_id].query(encode_get(key.encode()))
        self._end_request(request, member_id, self._replicas[member_id].applied.index)
        item = decode_get_result(found).item
        if code or item is None:
            raise NotFound(f'no key "{key}"')
        served = self._served(member_id, member_id, self._replicas[member_id].applied.index)
        return served | {"key": key, "value": item.value.decode()}

    def _has_lease(self, member_id: MemberId) -> bool:
        """Ask the core itself: `CoreCluster.lease_read` would refuse to show a stale read."""
        if member_id not in self._awake():
            return False
        now_ms = self.cluster.clock_ms(member_id)
        return self.cluster.raft(member_id).lease_read(now_ms=now_ms) is not None

    def _confirm(self, member_id: MemberId, end_ms: int) -> None:
        """Wait until a majority confirms what a read must see, and the node has applied it."""
        member = self.cluster.members[member_id]
        read_id = None
        while self.now_ms < end_ms and member_id in self.cluster.up():
            is_needed = read_id is None or read_id in member.aborted_reads
            if is_needed and not self._is_blocked(member_id):
                read_id = self.cluster.read(member_id)
                self._drain(member_id)
            confirmed = [read.index for read in member.reads if read.read_id == read_id]
            if confirmed and self._replicas[member_id].applied.index >= confirmed[0]:
                return
            self.step()
        raise Unavailable("the read was not answered", why="no majority was reached")

    # ----------------------------------------------------------------------------------- faults

    def act(self, action: Action, names: Sequence[str], for_ms: int | None) -> Answer:
        """Kill, start, restart, pause or resume nodes."""
        for member_id in map(self._id, names):
            match action:
                case "kill" if member_id in self.cluster.up():
                    self._kill(member_id)
                    undo = "start"
                case "pause" if member_id in self.cluster.up() and member_id not in self._paused:
                    self._paused[member_id] = self.now_ms
                    self._supervised("process.paused", name=self._name(member_id))
                    undo = "resume"
                case "start" if member_id not in self.cluster.up():
                    self._start(member_id)
                    continue
                case "restart" if member_id in self._awake():
                    leads = self.cluster.transfer(member_id) is None
                    self._drain(member_id)
                    self._plan(HANDOVER * self._latency_ms[1] if leads else 0, "stop", member_id)
                    continue
                case "resume" if member_id in self._paused:
                    self._resume(member_id)
                    continue
                case _:
                    continue
            if for_ms is not None:
                self._plan(for_ms, undo, member_id)
        return {"ok": True, "resolved": [*names]}

    def cut_power(self, names: Sequence[str], for_ms: int | None) -> Answer:
        """Kill nodes, and lose all tracked writes that they have not synced."""
        for name in names:
            member_id, lost_bytes = self._id(name), 0
            if member_id not in self.cluster.up():
                continue
            if member_id in self._syncing and self._syncing[member_id].tracked:
                lost_bytes = self._syncing.pop(member_id).size_bytes
            loss = {"lost_bytes": lost_bytes, "unsynced_bytes": lost_bytes}
            self._supervised("fault.power_cut", name=name, **loss)
        return self.act("kill", names, for_ms)

    def _kill(self, member_id: MemberId, signal: str | None = "SIGKILL") -> None:
        if (sync := self._syncing.pop(member_id, None)) is not None:
            self.cluster.members[member_id].disk.save(sync.ready)  # the page cache survives
        self._paused.pop(member_id, None)
        self._waiting.pop(member_id, None)
        self.cluster.crash(member_id)
        name = self._name(member_id)
        self._supervised("process.exited", name=name, signal=signal, expected=True)
        for other in self.cluster.up():
            if not self._is_cut(other, member_id):
                last_ms = self._last_arrival_ms(member_id, other)
                self._plan(last_ms - self.now_ms + NOTICED_MS, "noticed", other, member_id)

    def _last_arrival_ms(self, src: MemberId, dst: MemberId) -> int:
        """Return when the last message on a connection arrives; its end is seen after that."""
        flights = (f for f in self._flights if (f.message.src, f.message.dst) == (src, dst))
        return max((flight.arrives_ms for flight in flights), default=self.now_ms)

    def campaign(self, name: str) -> Answer:
        """Let a node run for election now."""
        if name not in self.running():
            raise NotRunning(f"{name} is down")
        self.cluster.campaign(self._id(name))
        self._drain(self._id(name))
        return {"ok": True, "resolved": [name]}

    def add_node(self, name: str, timeout_ms: int) -> Answer:
        """Start a new node, and wait until it votes."""
        self.names = [*self.names, name]
        self.cluster.add_member(self._id(name))
        self._begin(self._id(name))
        self._change(ChangeKind.ADD, name, timeout_ms)
        return {"ok": True, "resolved": [name]}

    def remove_node(self, name: str, timeout_ms: int) -> Answer:
        """Remove a node from the configuration, and then stop it."""
        self._change(ChangeKind.REMOVE, name, timeout_ms)
        self.names = [other for other in self.names if other != name]
        return self.act("kill", [name], None)

    def _change(self, kind: ChangeKind, name: str, timeout_ms: int) -> None:
        """Ask the leader for a change, until the voters that it has committed show it."""
        member_id, end_ms = self._id(name), self.now_ms + timeout_ms
        while self.now_ms < end_ms:
            if (leader := self.leader()) is not None:
                raft = self.cluster.raft(self._id(leader))
                committed = raft.state.configurations.at(raft.commit_index)
                votes = member_id in committed.voters
                if not committed.is_joint and votes == (kind is ChangeKind.ADD):
                    return
                self.cluster.change(self._id(leader), (kind, member_id))  # refused once begun
                self._drain(self._id(leader))
            self.step()
        raise Unavailable(f"{kind.name.lower()} {name}: not done", why="no majority has it yet")

    def inject_fault(self, bad: LabFault) -> Answer:
        """Inject a fault; a partition replaces an earlier one."""
        if bad.kind == "cut":
            self._end_faults([rule for rule in self._rules if rule.bad.kind == "cut"])
        number = self._number()
        rule = ActiveLabFault(number, bad)
        self._rules.append(rule)
        self._supervised("fault.injected", **rule.facts())
        self._set_clocks(bad.nodes)
        if bad.kind == "cut":
            self._lose(bad.links)
        if bad.for_ms is not None:
            self._plan(bad.for_ms, "heal", 0, number)
        return {"ok": True, "id": f"f{number}"}

    def _lose(self, links: frozenset[Link]) -> None:
        """Drop the messages in flight on links that were cut."""
        lost = [f for f in self._flights if _link(f.message) in links]
        self._flights = [f for f in self._flights if _link(f.message) not in links]
        heapq.heapify(self._flights)
        for flight in lost:
            self._drop(flight.message, flight.number, "sent_fault")

    def heal(self) -> Answer:
        """End all faults."""
        healed = [f"f{rule.number}" for rule in self._rules]
        self._end_faults(self._rules.copy())
        return {"ok": True, "healed": healed}

    def _end_faults(self, rules: Sequence[ActiveLabFault]) -> None:
        for rule in rules:
            self._rules.remove(rule)
            self._supervised("fault.cleared", **rule.facts())
            self._set_clocks(rule.bad.nodes)

    def _faults_of(self, member_id: MemberId, kind: str) -> list[LabFault]:
        name = self._name(member_id)
        return [bad for _, bad in self._rules if bad.kind == kind and name in bad.nodes]

    def _set_clocks(self, names: Sequence[str]) -> None:
        """Run the clocks of these nodes at the combined rate of their faults."""
        for member_id in map(self._id, names):
            rate = math.prod(bad.clock_rate for bad in self._faults_of(member_id, "clock"))
            self.cluster.set_clock_rate(member_id, rate)

    def snapshot(self, names: Sequence[str]) -> Answer:
        """Make nodes take a snapshot and compact their logs."""
        for member_id in map(self._id, names):
            meta = self.cluster.take_snapshot(member_id)
            self._report(member_id, "snapshot.taken", index=meta.index, bytes=meta.size_bytes)
            self._drain(member_id)
        return {"ok": True, "resolved": [*names]}

    def close(self) -> None:
        """Do nothing: a simulated cluster holds no resources."""


def _link(message: Message) -> Link:
    return f"n{message.src}", f"n{message.dst}"


def _core_settings(keys: Settings) -> CoreSettings:
    """Return the core's part of the configuration: its fields have the names of the keys."""
    own: dict[str, Any] = {key.partition(".")[2]: value for key, value in keys.items()}
    known = {name: value for name, value in own.items() if name in CoreSettings._fields}
    return CoreSettings()._replace(**known, level=NEWEST.number)
