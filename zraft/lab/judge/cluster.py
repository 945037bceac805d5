"""The nodes of one run, and the network between them. Every message passes through here.

The network has no queue for the messages that it withholds. They are in the record, and a stage
delivers them late, or a second time, with `deliver`.
"""

import heapq
import itertools
import re
import selectors
from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from statistics import median_high
from typing import Any

import msgspec

from zraft import clock
from zraft.lab.judge.clients import CLIENT, Call, Clients
from zraft.lab.judge.dialect import Append, AppendReply, Dialect, VoteReply, VoteRequest, is_id
from zraft.lab.judge.elections import Elections
from zraft.lab.judge.faults import Broken, NotReached, fault
from zraft.lab.judge.logs import Logs
from zraft.lab.judge.program import Command, Program, shown
from zraft.lab.judge.record import Delivered, Event, Killed, Link, Message, Rewired, Sent, Started
from zraft.system.interrupts import interrupt_later

LATENCY_MS = 2  # also slows down a leader that answers each reply with a new append
TURN_MS = 20
LONGEST_TURN_MS = 100
CHECK_EVERY_MS = 100
FAMILY_EVERY_MS = 1_000
MAX_STARVED_MS = 60_000
MAX_NESTING = 300
INIT_MS = 20_000
MAX_MESSAGES = 100_000
MAX_BYTES = 64 << 20
FLOOD_PER_S = 1_000
FLOOD_BYTES_PER_S = 1 << 20
INIT_CLIENT = "c0"

_STRING = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"')
_NOT_BRACKETS = bytes({*range(256)} - {*b"[]{}"})

Delays = Callable[[Message], Iterable[int]]
"""Gives a message one delay in milliseconds for each copy that arrives."""
SHORTEST_MS = 100
PATIENCE_TIMEOUTS = 15
LEAST_PATIENCE_MS = 10_000
ANSWER_TIMEOUTS = 5
LEAST_ANSWER_MS = 2_000
FIRST_PATIENCE_MS = 20_000  # before the program has shown a timeout


class Pace:
    """The timeouts that a program has shown, in all its runs so far."""

    def __init__(self) -> None:
        self.silences_ms: deque[int] = deque(maxlen=21)
        """From a follower's last append to its candidacy."""
        self.starts_ms: deque[int] = deque(maxlen=21)
        """From a cluster's start to its first leader. Alone it is too short for a node that stands
        at once; the silences alone are too short for one that heartbeats do not calm."""

    @property
    def timeout_ms(self) -> int:
        """A typical election timeout."""
        typical = [median_high(one) for one in (self.silences_ms, self.starts_ms) if one]
        return max(SHORTEST_MS, *typical, 0)

    @property
    def answer_ms(self) -> int:
        """How long the leader of a calm cluster may take for a request."""
        return max(LEAST_ANSWER_MS, ANSWER_TIMEOUTS * self.timeout_ms)

    @property
    def patience_ms(self) -> int:
        """How long an election may take, with split votes and on a busy machine."""
        least_ms = LEAST_PATIENCE_MS if self.silences_ms else FIRST_PATIENCE_MS
        return max(least_ms, PATIENCE_TIMEOUTS * self.timeout_ms)


def promptly(_message: Message) -> Iterable[int]:
    """Deliver each message once."""
    return (0,)


class _Envelope(msgspec.Struct):
    dest: str
    body: dict[str, Any]


@dataclass(slots=True)
class _Asked:
    """The delivered requests with one id on one link."""

    last: Message
    unanswered: int = 0
    is_ambiguous: bool = False  # several different ones were open at a time


class Cluster:
    """Runs the nodes, routes their messages, and shows each one to the rules."""

    def __init__(
        self, command: Command, size: int, directory: Path, dialect: Dialect, pace: Pace
    ) -> None:
        self.names = [f"n{number}" for number in range(1, size + 1)]
        self.record: list[Event] = []
        self.sent: list[Message] = []  # between two nodes
        self.delays: Delays = promptly
        self.now_ms = 0
        """Since the start, without the times in which the machine did not let the judge run."""
        self._starved_ms = 0
        self.elections = Elections(size, dialect)
        self.logs = Logs(self.names, dialect, self.elections)
        self.clients = Clients(size)
        self.programs: dict[str, Program] = {}
        self.spoke_ms: dict[str, int] = {}
        self._command = command
        self._directory = directory
        self._dialect = dialect
        self._pace = pace
        self._selector = selectors.DefaultSelector()
        self._lives: Counter[str] = Counter()
        self._killed: dict[str, int] = {}  # the position of each node's last kill
        self._ready: set[str] = set()
        self._cuts: frozenset[Link] = frozenset()
        self._flying: list[tuple[int, int, Message]] = []
        self._order = itertools.count()
        self._asked: dict[tuple[str, str, int | str | None], _Asked] = {}
        self._heard_ms: dict[str, int] = {}  # when each follower last got an append
        self._stood: dict[str, int] = {}  # the term of each node's last candidacy
        self._counts: Counter[str] = Counter()
        self._sizes: Counter[str] = Counter()
        self._clock_ms = clock.monotonic_ms()
        self._checked_ms = self._family_ms = 0

    def start(self, *nodes: str) -> None:
        """Start nodes, and wait until they have answered `init`."""
        for node in nodes:
            program = self.programs[node] = Program(self._command, node, self._directory)
            self._lives[node] += 1
            self._selector.register(program.stdout, selectors.EVENT_READ, program)
            self._selector.register(program.stderr, selectors.EVENT_READ, program)
            body = {"type": "init", "msg_id": 1, "node_id": node, "node_ids": self.names}
            self._hand_over(self._of_client(INIT_CLIENT, node, body))
        if not self.run(INIT_MS, lambda: self._ready >= {*nodes}):
            node = min({*nodes} - self._ready)
            output = self.programs[node].last_words()
            raise Broken(fault("init.silent", node=node, seconds=INIT_MS // 1000, output=output))

    def kill(self, node: str) -> None:
        """Kill a node. The messages to it and from it that are under way are lost."""
        program = self.programs[node]
        for descriptor in {program.stdout, program.stderr} & {*self._selector.get_map()}:
            self._selector.unregister(descriptor)
        with interrupt_later():
            self.programs.pop(node).kill()
        self._ready.discard(node)
        self._heard_ms.pop(node, None)
        self._asked = {key: one for key, one in self._asked.items() if one.last.dest != node}
        self._flying = sorted(
            one for one in self._flying if node not in (one[2].sender, one[2].dest)
        )
        self._killed[node] = len(self.record)
        self.record.append(Killed(self.now_ms, node))

    def close(self) -> None:
        """End all processes."""
        with interrupt_later():
            self._selector.close()
            while self.programs:
                self.programs.popitem()[1].kill()

    def rewire(self, cuts: Iterable[Link]) -> None:
        """Cut these links, and heal all others."""
        self._cuts = frozenset(cuts)
        self.record.append(Rewired(self.now_ms, self._cuts))

    def call(self, node: str, body: dict[str, Any]) -> Call:
        """Send a client's request. No cut stands between a client and a node."""
        client, number = self.clients.next_for(node)
        body = {**body, "msg_id": number}
        call = self.clients.add(body, self._of_client(client, node, body))
        if node in self._ready:
            self._hand_over(call.request)
        return call

    def deliver(self, message: Message) -> None:
        """Deliver a node's message now, whatever is cut."""
        if message.dest not in self._ready:
            return
        is_reply = isinstance(message.raft, VoteReply | AppendReply)
        if is_reply and message.position < self._killed.get(message.dest, 0):
            return  # the restarted node would take it for the reply to a new request
        position = self._hand_over(message)
        if message.msg_id is not None:
            asked = self._asked.setdefault(
                (message.sender, message.dest, message.msg_id), _Asked(message)
            )
            asked.is_ambiguous |= asked.unanswered > 0 and asked.last is not message
            asked.last = message
            asked.unanswered += 1
        if message.sender != message.dest:
            append = message.raft
            if isinstance(append, Append) and append.term >= self._stood.get(message.dest, 0):
                self._heard_ms[message.dest] = self.now_ms
            self.clients.on_delivered(message)
            self.elections.on_delivered(message)
            self.logs.on_delivered(message, position)

    def run(self, limit_ms: float, until: Callable[[], object] = lambda: False) -> bool:
        """Let the cluster run until a condition holds; return False if the time is up first."""
        end_ms = self.now_ms + limit_ms
        while not until():
            if self.now_ms >= end_ms:
                return False
            self._turn()
        return True

    def is_starved(self) -> bool:
        """Return whether the machine is so busy that a sound cluster may stall."""
        return self._starved_ms > self.now_ms / 4 or any(
            program.starved_share() > 1 / 2 for program in self.programs.values()
        )

    def _turn(self) -> None:
        for paused in self.programs.values():
            paused.resume()
        wait_ms = min(TURN_MS, self._flying[0][0] - self.now_ms) if self._flying else TURN_MS
        readable = self._selector.select(max(0, wait_ms) / 1000)
        before_ms, self._clock_ms = self._clock_ms, clock.monotonic_ms()
        self.now_ms += min(LONGEST_TURN_MS, self._clock_ms - before_ms)
        self._starved_ms += max(0, self._clock_ms - before_ms - LONGEST_TURN_MS)
        if self._starved_ms > MAX_STARVED_MS:
            raise NotReached("busy", may_be_luck=False)
        for key, _ in readable:
            program: Program = key.data
            if key.fd == program.stderr:
                if not program.read_stderr():
                    self._selector.unregister(key.fd)
            elif (lines := program.read_lines()) is None:
                self._selector.unregister(key.fd)
            else:
                for line in lines:
                    self._take(program.node, line)
        while self._flying and self._flying[0][0] <= self.now_ms:
            self.deliver(heapq.heappop(self._flying)[2])
        for program in self.programs.values():
            program.flush()
        if self.now_ms - self._checked_ms >= CHECK_EVERY_MS:
            self._check_programs()

    def _check_programs(self) -> None:
        self._checked_ms = self.now_ms
        if looks := self.now_ms >= self._family_ms:
            self._family_ms = self.now_ms + FAMILY_EVERY_MS
        for node, program in self.programs.items():
            program.check_alive(is_ready=node in self._ready, is_first_life=self._lives[node] == 1)
            if looks:
                program.find_children()
            program.check_memory()

    def _of_client(self, client: str, node: str, body: dict[str, Any]) -> Message:
        line = msgspec.json.encode({"src": client, "dest": node, "body": body})
        return self._note(client, node, line, body)

    def _note(self, sender: str, dest: str, line: bytes, body: dict[str, Any]) -> Message:
        kind = body.get("type")
        message = Message(
            position=len(self.record),
            at_ms=self.now_ms,
            sender=sender,
            life=self._lives[sender],
            dest=dest,
            line=line,
            type=kind if isinstance(kind, str) else "",
            msg_id=None if is_id(body.get("in_reply_to")) else _id(body.get("msg_id")),
        )
        self.record.append(Sent(self.now_ms, message))
        return message

    def _hand_over(self, message: Message) -> int:
        position = len(self.record)
        self.record.append(Delivered(self.now_ms, message))
        if message.arrived is None:
            message.arrived = position
        line = (
            message.line if self._dialect.takes_ids is False else _with_id(message.line, position)
        )
        self.programs[message.dest].write(line)
        return position

    def _take(self, node: str, line: bytes) -> None:
        """Handle one line of a node's stdout."""
        self._count(node, line)
        line = line.strip().removeprefix(b"\xef\xbb\xbf")
        if not line:
            return
        try:
            envelope = msgspec.json.decode(line.decode(), type=_Envelope)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            way = "envelope" if isinstance(error, msgspec.ValidationError) else "json"
            raise Broken(fault(f"garbage.{way}", node=node, output=[shown(line)])) from None
        dest, body = envelope.dest, envelope.body
        if _is_too_deep(line):  # all that handles a body later would overflow the stack
            raise Broken(fault("garbage.deep", node=node, output=[shown(line)]))
        if dest not in self.names and not CLIENT.fullmatch(dest):
            raise Broken(fault("garbage.dest", node=node, output=[shown(line)]))
        self.spoke_ms[node] = self.now_ms
        message = self._note(node, dest, line, body)
        if dest in self.names:
            self._route(message, body)
            return
        message.arrived = message.position
        if dest != INIT_CLIENT:
            self.clients.on_reply(message, body)
        elif node not in self._ready:
            if message.type != "init_ok":
                raise Broken(fault("init.other", message, node=node))
            self._ready.add(node)
            self.record.append(Started(self.now_ms, node))

    def _count(self, node: str, line: bytes) -> None:
        self._counts[node] += 1
        self._sizes[node] += len(line)
        if self._counts.total() <= MAX_MESSAGES and self._sizes.total() <= MAX_BYTES:
            return
        amounts = self._counts if self._counts.total() > MAX_MESSAGES else self._sizes
        [(loudest, _)] = amounts.most_common(1)
        count, size, seconds = self._counts[loudest], self._sizes[loudest], self.now_ms / 1000
        if self._counts.total() < FLOOD_PER_S * seconds and size < FLOOD_BYTES_PER_S * seconds:
            raise NotReached("length", may_be_luck=False)
        values = {"node": loudest, "count": count, "mib": size >> 20, "seconds": seconds}
        raise Broken(fault("flood.lines", output=[shown(line)] * (node == loudest), **values))

    def _route(self, message: Message, body: dict[str, Any]) -> None:
        in_reply_to = _id(body.get("in_reply_to"))
        asked = self._asked.get((message.dest, message.sender, in_reply_to))
        if message.sender != message.dest:
            request = None if asked is None or asked.is_ambiguous else asked.last.raft
            message.raft = self._dialect.read(body, request, message.sender, message.dest)
        if isinstance(message.raft, VoteRequest | Append):
            message.msg_id, is_for_earlier_life = _id(body.get("msg_id")), False
        else:
            is_for_earlier_life = self._pair(message, in_reply_to, asked)
        delays: Iterable[int] = (0,)
        if message.sender != message.dest:
            self.sent.append(message)
            self._time(message)
            self.elections.on_sent(message)
            self.logs.on_sent(message)
            delays = () if (message.sender, message.dest) in self._cuts else self.delays(message)
        if not is_for_earlier_life and message.dest in self.programs:
            for delay_ms in delays:
                due_ms = self.now_ms + LATENCY_MS + delay_ms
                heapq.heappush(self._flying, (due_ms, next(self._order), message))

    def _pair(self, reply: Message, in_reply_to: object, asked: _Asked | None) -> bool:
        """Note the request that a message answers; return whether its sender may have been killed.

        A restarted node uses its ids again, and would take such a reply for that of a new request.
        """
        if asked is not None:
            asked.unanswered = max(0, asked.unanswered - 1)
        if asked is None or asked.is_ambiguous:
            return is_id(in_reply_to) and self._lives[reply.dest] > 1
        reply.request = asked.last
        return asked.last.life != self._lives[reply.dest]

    def _time(self, message: Message) -> None:
        """Measure the election timeout."""
        if isinstance(message.raft, Append):
            self._heard_ms.pop(message.sender, None)
        elif isinstance(message.raft, VoteRequest):
            self._stood[message.sender] = message.raft.term
            if (heard_ms := self._heard_ms.pop(message.sender, None)) is not None:
                self._pace.silences_ms.append(self.now_ms - heard_ms)


def _with_id(line: bytes, number: int) -> bytes:
    """Number a message's envelope, as Maelstrom does. Its other fields keep their bytes."""
    envelope = msgspec.json.decode(line, type=dict[str, msgspec.Raw])
    return msgspec.json.encode({**envelope, "id": number})


def _is_too_deep(line: bytes) -> bool:
    if line.count(b"[") + line.count(b"{") <= MAX_NESTING:
        return False
    brackets = _STRING.sub(b"", line).translate(None, _NOT_BRACKETS)
    return max(itertools.accumulate(1 if one in b"[{" else -1 for one in brackets)) > MAX_NESTING


def _id(value: object) -> int | str | None:
    return value if isinstance(value, int | str) else None
