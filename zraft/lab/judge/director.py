"""The steps from which the judge's scenes are written.

A script never says who must win an election, because the nodes' timers are real. It cuts links so
that only one node can win, or gives out the parts once it has seen who did. It demands progress
only where Raft promises it: from a majority whose links all work.
"""

import itertools
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from zraft.lab.judge.clients import Call
from zraft.lab.judge.cluster import Cluster, Delays, Pace, promptly
from zraft.lab.judge.dialect import Append, Dialect
from zraft.lab.judge.faults import Broken, NotReached, Stalled, fault, say
from zraft.lab.judge.program import Program
from zraft.lab.judge.record import Link, Message, Step
from zraft.lab.judge.stalls import Stall

FIRST_VALUE = 101
LEAST_RETRY_MS = 400
STUCK_MS = 5_000
UNREAD_MS = 2_000
SHOWN_MESSAGES = 4

Test = Callable[[Message], object]


@dataclass(slots=True)
class Knowledge:
    """What the runs of one program share."""

    seed: int
    dialect: Dialect = field(default_factory=Dialect)
    pace: Pace = field(default_factory=Pace)
    values: Iterator[int] = field(default_factory=lambda: itertools.count(FIRST_VALUE))
    """Each is written once, so one that survives from an earlier run gives itself away."""
    survives_kills: bool = False
    hides_appends: bool = False  # it has sent messages, and no appends that the judge recognises

    @property
    def is_foreign(self) -> bool:
        """Whether some of Raft's rules cannot be checked on its messages."""
        return self.hides_appends or self.dialect.hides_terms


class Director:
    """Drives one cluster through a script."""

    def __init__(self, cluster: Cluster, knowledge: Knowledge) -> None:
        self.cluster = cluster
        self.knowledge = knowledge
        self.dialect = knowledge.dialect
        self.pace = knowledge.pace
        self.names = cluster.names
        self._keys = itertools.count(1)
        self._written: list[int] = []
        self._served_since = 0  # the number of messages before the last successful request

    def tell(self, step: str, /, **values: object) -> None:
        """Record what happens next."""
        self.cluster.record.append(Step(self.cluster.now_ms, say(f"step_{step}", **values)))

    def others(self, *nodes: str) -> list[str]:
        """Return all nodes but these."""
        return [name for name in self.names if name not in nodes]

    # ------------------------------------------------------------------------------- the network

    def split(self, *groups: Collection[str]) -> None:
        """Let each group talk only among itself. The remaining nodes are a group too."""
        rest = self.others(*itertools.chain(*groups))
        parts = [sorted(part) for part in (*groups, rest) if part]
        self.tell("split", groups=" | ".join(" ".join(part) for part in parts))
        self.cluster.rewire((a, b) for part in parts for a in part for b in self.others(*part))

    def isolate(self, node: str) -> None:
        """Cut one node off, and connect all others."""
        self.tell("isolate", node=node)
        self.cluster.rewire(link for other in self.others(node) for link in _both(node, other))

    def heal(self) -> None:
        """Connect all nodes."""
        steps = (one.text for one in reversed(self.cluster.record) if isinstance(one, Step))
        if next(steps, None) != say("step_heal"):  # said twice, it suggests a cut in between
            self.tell("heal")
        self.cluster.rewire(())

    @contextmanager
    def delaying(self, delays: Delays) -> Iterator[None]:
        """Delay, lose or duplicate the messages that are sent in this block."""
        self.cluster.delays = delays
        yield
        self.cluster.delays = promptly

    @contextmanager
    def withholding(self, test: Test) -> Iterator[list[Message]]:
        """Keep back the messages that pass a test. Yield the list in which they gather."""
        withheld: list[Message] = []

        def delays(message: Message) -> Iterable[int]:
            if not test(message):
                return (0,)
            withheld.append(message)
            return ()

        with self.delaying(delays):
            yield withheld

    def deliver(self, messages: Iterable[Message]) -> None:
        """Deliver messages late, or again."""
        for message in [*messages]:
            self.cluster.deliver(message)

    def restart(self, *nodes: str) -> None:
        """Kill nodes, and start them again with their folders."""
        self.tell("restart", nodes=", ".join(nodes))
        for node in nodes:
            self.cluster.kill(node)
        self.cluster.start(*nodes)

    # ------------------------------------------------------------------------------------ waiting

    def linger(self, timeouts: float, until: Callable[[], object] = lambda: False) -> bool:
        """Run for some election timeouts, or until a condition holds. Return whether it does."""
        return self.cluster.run(timeouts * self.pace.timeout_ms, until)

    def watch(self, test: Test) -> Callable[[], Message | None]:
        """Return a condition: the first message from now on that passes a test."""
        sent, seen = self.cluster.sent, len(self.cluster.sent)
        first: Message | None = None

        def found() -> Message | None:
            nonlocal seen, first
            first = first or next(filter(test, sent[seen:]), None)
            seen = len(sent)
            return first

        return found

    def expect(self, test: Test, missed: str) -> Message:
        """Wait for a message that the situation needs, or raise `NotReached`."""
        found = self.watch(test)
        self.cluster.run(self.pace.patience_ms / 2, found)
        if (message := found()) is None:
            self._check_stuck()
            raise NotReached(missed)
        return message

    def stall(
        self,
        name: str,
        among: Collection[str],
        began_ms: int,
        *evidence: Message | None,
        node: str = "",
    ) -> Stalled:
        """Return the error for work that these nodes have not done, with its cause if it shows."""
        nodes, seconds = ", ".join(sorted(among)), (self.cluster.now_ms - began_ms) // 1000
        found = fault(name, *evidence, node=node, nodes=nodes, seconds=seconds)
        cause = Stall(self.cluster, among, began_ms).cause() if self.cluster.sent else None
        self._check_stuck()
        if not node and not (cause and cause.evidence):
            recent = [one for one in self.cluster.sent if one.sender in among and one.dest in among]
            found = found.showing(recent[-SHOWN_MESSAGES:])
        return Stalled(found.caused_by(cause))

    def _check_stuck(self) -> None:
        for node, program in self.cluster.programs.items():
            silent_ms = self.cluster.now_ms - self.cluster.spoke_ms.get(node, 0)
            if silent_ms > STUCK_MS and self._leaves_input_unread(program):
                output, seconds = program.last_words(), silent_ms // 1000
                raise Broken(fault("stuck.unread", node=node, seconds=seconds, output=output))

    def _leaves_input_unread(self, program: Program) -> bool:
        """Return whether input waits, and stays there. It may only just have arrived."""
        unread = program.unread_input()
        return bool(unread) and not self.cluster.run(
            UNREAD_MS, lambda: unread[0] not in program.unread_input()
        )

    # ------------------------------------------------------------------------------------ leaders

    @property
    def term(self) -> int:
        """The highest term that has had a leader."""
        return max(self.cluster.elections.leaders, default=-1)

    @property
    def leader(self) -> str:
        """The newest leader. If the appends are not recognised, it is the hub of the messages."""
        if self.dialect.shows_leader and self.cluster.elections.leaders:
            return self.cluster.elections.leaders[self.term].sender
        # A follower that catches up may send more than its leader, but all its messages go there.
        recent = [one for one in self.cluster.sent[self._served_since :] if one.arrived]
        talk = Counter(name for one in recent for name in (one.sender, one.dest))
        calls = reversed(self.cluster.clients.calls.values())
        served = next((call.request.dest for call in calls if call.status == "ok"), None)
        return max(self.names, key=lambda name: (talk[name], name == served))

    def elect(self, among: Sequence[str]) -> str:
        """Wait until one of these nodes is the newest leader, and return it."""
        leaders, began_ms = self.cluster.elections.leaders, self.cluster.now_ms
        if not self.dialect.shows_leader:
            self.write(among)
            if len(among) < len(self.names):
                self.pace.silences_ms.append(self.cluster.now_ms - began_ms)
            return self.leader if self.leader in among else among[0]
        self.await_election(among, lambda: leaders and self.leader in among)
        return self.leader

    def await_election(self, among: Sequence[str], is_over: Callable[[], object]) -> None:
        """Wait for the end of an election. Give up early if votes are refused for no reason."""
        cluster, began_ms = self.cluster, self.cluster.now_ms
        while not cluster.run(self.pace.answer_ms, is_over):
            is_late = cluster.now_ms >= began_ms + self.pace.patience_ms
            if is_late or Stall(cluster, among, began_ms).refused_vote():
                raise self.stall("election.none", among, began_ms)

    def begin(self) -> tuple[str, list[str]]:
        """Wait for a leader and a first write. Return the leader and its followers."""
        self.elect(self.names)
        self.write(self.names)
        return self.leader, self.others(self.leader)

    def promote(self, heir: str) -> list[str]:
        """Make a node the leader of a bare majority, in which only it has the last write.

        Return that majority. Nothing but a leader's answers shows what a node has applied.
        """
        others = sorted(self.others(heir), key=lambda name: name != self.leader)
        half = len(others) // 2
        writers, voters = [heir, *others[:half]], [heir, *others[half:]]
        self.split(writers)
        self.write(writers)
        self.split(voters)
        self.elect(voters)
        return voters

    def check_leads(self, node: str) -> None:
        """Raise `NotReached` if an election has spoiled the script."""
        if self.dialect.shows_leader and self.leader != node:
            raise NotReached("election")

    def spread_commit(self) -> None:
        """Wait until the followers can know the leader's commit index."""
        told = self.watch(lambda one: isinstance(one.raft, Append))
        self.linger(1, told)
        self.linger(0.2)

    # ------------------------------------------------------------------------------------ clients

    def new_key(self) -> int:
        """Return a key that this run has not used."""
        return next(self._keys)

    def offer(self, node: str, key: int | None = None) -> Call:
        """Send a write, without waiting for its answer."""
        if key is None:
            self._written.append(key := self.new_key())
        value = next(self.knowledge.values)
        return self.cluster.call(node, {"type": "write", "key": key, "value": value})

    def ask(self, node: str, key: int) -> Call:
        """Send a read, without waiting for its answer."""
        return self.cluster.call(node, {"type": "read", "key": key})

    def await_answers(self, timeouts: float, *calls: Call) -> None:
        """Give some requests time. A node may leave them unanswered."""
        self.linger(timeouts, lambda: all(call.reply for call in calls))

    def write(self, among: Sequence[str], key: int | None = None) -> int:
        """Demand that these nodes store a new value, under a new key by default. Return the key."""
        if key is None:
            self._written.append(key := self.new_key())
        self._serve(among, lambda node: self.offer(node, key))
        return key

    def demand(self, among: Sequence[str], body: dict[str, Any]) -> Call:
        """Demand that these nodes answer a request."""
        return self._serve(among, lambda node: self.cluster.call(node, body))

    def audit(self, among: Sequence[str]) -> None:
        """Write once more, and read every key. The history then shows what is lost."""
        self.write(among)
        self.tell("audit")
        reads = [self.ask(self.leader, key) for key in self._written]
        self.await_answers(2, *reads)
        for read in reads:
            if read.status != "ok":
                self.demand(among, read.body)

    def _serve(self, among: Sequence[str], send: Callable[[str], Call]) -> Call:
        """Repeat a request until it succeeds. Any node may refuse it, or stay silent."""
        cluster, timeout_ms = self.cluster, self.pace.timeout_ms
        # A sound leader may need a heartbeat for each entry that a follower lacks.
        end_ms = (
            cluster.now_ms + self.pace.patience_ms + len(cluster.clients.calls) * timeout_ms / 2
        )
        calls: list[Call] = []
        turns = itertools.cycle(among)

        def success() -> Call | None:
            return next((call for call in calls if call.status == "ok"), None)

        while (served := success()) is None:
            if cluster.now_ms >= end_ms:
                raise self._unserved(among, calls)
            tries_leader = self.leader in among and (self.dialect.shows_leader or not calls)
            node = self.leader if tries_leader and len(calls) % 3 < 2 else next(turns)
            self._served_since = len(cluster.sent)
            calls.append(send(node))
            cluster.run(max(LEAST_RETRY_MS, timeout_ms), lambda: calls[-1].reply or success())
            self.linger(0.3, success)
        return served

    def _unserved(self, among: Sequence[str], calls: list[Call]) -> Stalled:
        """Return the error for requests that have all failed."""
        began_ms = calls[0].request.at_ms
        if all(call.status != "ok" for call in self.cluster.clients.calls.values()):
            # Nothing was ever served, so the leader's part of a request may not be written yet.
            for call in calls:
                if appends := self._led_throughout(call):
                    name = "requests.refused" if call.reply else "requests.unanswered"
                    evidence = (*appends, call.request, call.reply)
                    return self.stall(name, among, began_ms, *evidence, node=call.request.dest)
        name = "own-majority.alone" if len(self.names) == 1 else "progress.majority"
        return self.stall(name, among, began_ms, calls[-1].request, calls[-1].reply)

    def _led_throughout(self, call: Call) -> tuple[Message, Message] | None:
        """Return two appends of one term from a call's node, before the call and after it."""
        request = call.request
        end_ms = call.reply.at_ms if call.reply else request.at_ms + self.pace.timeout_ms
        for one in self.cluster.sent:
            if one.at_ms > end_ms and one.sender == request.dest and isinstance(one.raft, Append):
                first = self.cluster.elections.leaders[one.raft.term]
                return (first, one) if first.position < request.position else None
        return None


def _both(one: str, other: str) -> tuple[Link, Link]:
    return (one, other), (other, one)
