"""Fakes of everything that a node's loop and turn run: they note what they are told, in order."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

import zmq

from zraft.core.messages import InstallSnapshot, Message, RequestVote
from zraft.core.model import MemberId
from zraft.node.housekeeping import Housekeeping
from zraft.node.loop import Loop
from zraft.node.server.iteration import Iteration
from zraft.node.server.ports import ForwardBatch, RequestBatch
from zraft.protocol.client import Reply, Request
from zraft.transport.base import PeerDown

HEARTBEAT_MS = 50
INBOX = cast("zmq.Socket[bytes]", 1000)
CLIENT = cast("zmq.Socket[bytes]", 1001)
SIGNALS_FD = 1002
BULK = cast("zmq.Socket[bytes]", 1003)
CHUNK = InstallSnapshot(2, 1, 1, 9, 1, 4, 1, 0, 1, b"data")
MESSAGE = RequestVote(2, 1, 1, False, 1, 0, 0)
REQUEST = Request(1, 0, 0, 0, 1000, 0, 0, b"")
REPLY = Reply(1, 0, 1, 1, 1, 1, b"")


class FakeClock:
    """Time that passes only when somebody says so."""

    def __init__(self) -> None:
        self.ns = 1_000_000_000_000

    def now_ns(self) -> int:
        """Return the time."""
        return self.ns

    def now_ms(self) -> int:
        """Return the time."""
        return self.ns // 1_000_000

    def advance(self, ms: float) -> None:
        """Let time pass."""
        self.ns += int(ms * 1_000_000)

    def pause(self, ms: float) -> None:
        """Let time pass: nothing else happens meanwhile."""
        self.advance(ms)


@dataclass
class World:
    """Every part of a loop at once; what it is asked to do goes to `calls`, in order."""

    clock: FakeClock
    calls: list[str] = field(default_factory=list)
    timeouts: list[int] = field(default_factory=list)
    ready: dict[object, int] = field(default_factory=dict)
    poll_takes_ms: float | None = None  # None: exactly the timeout
    registered: list[object] = field(default_factory=lambda: [INBOX, BULK])

    deadline_ms: int = 1 << 62
    core_deadline_ms: int = 1 << 62
    inbox_deadline_ms: int = 1 << 62
    chore_deadline_ms: int | None = None
    lines_deadline_ms: int | None = None
    peers_deadline_ms: int | None = None
    flush_takes_ms: float = 0
    more: bool = False
    is_steady: bool = False
    is_muted: bool = False
    position: int = 0  # of the log
    uncommitted: int = 0
    links: SimpleNamespace = field(default_factory=lambda: SimpleNamespace(active=False))
    drained: bool = True
    handing_over: bool = False
    stopped_again_by: set[int] = field(default_factory=set)  # while it hands over
    waiting: int = 0
    leading: bool = False
    contact_ms: int | None = None
    leader: MemberId = 2
    term: int = 1
    taking_takes_ms: float = 0
    requests_until_ms: int = 0  # one in every turn

    messages: list[Message] = field(default_factory=list)
    inbox_empty: bool = True
    downs_found: list[PeerDown] = field(default_factory=list)
    chunks: list[Message] = field(default_factory=list)
    bulk_deadline_ms: int | None = None
    batches: list[RequestBatch] = field(default_factory=list)
    forwarded: list[ForwardBatch] = field(default_factory=list)
    has_lost: bool = False
    taken: set[int] = field(default_factory=set)
    events: list[tuple[str, dict[str, object]]] = field(default_factory=list)
    stop_asked: bool = False
    stalls: list[int] = field(default_factory=list)
    times: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Make the one part that tests talk to."""
        self.control = Control(self)

    def note(self, call: str, now_ms: int | None = None) -> None:
        """Remember a call and the time that it was told."""
        self.calls.append(call)
        if now_ms is not None:
            self.times[call] = now_ms


class Part:
    """A part of the loop. It has each attribute of the world, unless it says otherwise."""

    def __init__(self, world: World) -> None:
        self.world = world

    def __getattr__(self, name: str) -> Any:
        """Look at the world."""
        return getattr(self.world, name)


class Poller(Part):
    """A poller that finds ready what the world says, and lets time pass."""

    def register(self, pollable: object, events: int) -> None:
        """Note what is polled."""
        assert events
        self.world.registered.append(pollable)

    def used(self, socket: object) -> None:
        """Take any socket that is polled."""
        assert socket in self.world.registered

    def poll(self, timeout_ms: int) -> dict[object, int]:
        """Let the timeout pass, or the time that the test wants."""
        world = self.world
        world.timeouts.append(timeout_ms)
        takes_ms = world.poll_takes_ms
        if takes_ms is None:
            takes_ms = 0 if world.ready else timeout_ms
        world.clock.advance(takes_ms)
        return dict(world.ready)

    wait = poll

    def wait_without(self, socket: object, timeout_ms: int) -> None:
        """Let the timeout pass."""
        assert socket is INBOX
        self.note("gather")
        self.world.clock.advance(timeout_ms)


class Server(Part):
    """Notes what the turn tells it."""

    handover_term = 6
    group_commit = SimpleNamespace(is_slow=False, waiting=())

    @property
    def raft(self) -> SimpleNamespace:
        """A core of which only this is asked; node 2 leads, or this one does."""
        return SimpleNamespace(
            leader_id=self.world.leader,
            term=self.world.term,
            next_deadline_ms=lambda: self.world.core_deadline_ms,
            on_timer=lambda now_ms, inbox_empty: self.note(f"core timer {inbox_empty}", now_ms),
            state=SimpleNamespace(
                leadership=self.world.leading or None,
                commit_index=0,
                me=1,
                configuration=SimpleNamespace(electorate=(1, 2, 3)),
                log=SimpleNamespace(last_index=self.world.uncommitted),
                leader_contact_ms=self.world.contact_ms,
                election_min_ms=150,
                settings=SimpleNamespace(election_min_ms=150),
            ),
        )

    @property
    def replica(self) -> SimpleNamespace:
        """It has no database, and so takes no inner turns."""
        return SimpleNamespace(durables=None, is_mid_call=False)

    @property
    def steady(self) -> World:
        """Of which only `position` is asked."""
        return self.world

    @property
    def routing(self) -> World:
        """Of which only `waiting` is asked."""
        return self.world

    def next_deadline_ms(self) -> int:
        """As the world says."""
        return self.world.deadline_ms

    def transfer(self, *, now_ms: int) -> object | None:
        """The world says whether somebody is there to take over."""
        self.note("transfer", now_ms)
        self.world.taken = set(self.world.stopped_again_by)
        return None if self.world.handing_over else "nobody there"

    def on_stall(self, late_ms: int, *, now_ms: int, grace: bool) -> None:
        """Note it."""
        self.world.stalls.append(late_ms)
        self.note("stall" if grace else "stall without grace", now_ms)

    def on_message(self, message: Message, *, now_ms: int) -> None:
        """Note it."""
        assert message in (MESSAGE, CHUNK)
        self.note("message" if message is MESSAGE else "chunk", now_ms)

    def on_peer_down(self, down: PeerDown, *, now_ms: int) -> None:
        """Note it."""
        self.note(f"down {down.peer} {down.incarnation}", now_ms)

    def on_frames(self, batches: list[RequestBatch], *, now_ms: int) -> None:
        """Note it."""
        for batch in batches:
            self.note(f"requests {len(batch.requests)}", now_ms)

    def on_forward_replies(self, leader: MemberId, replies: list[Reply], *, now_ms: int) -> None:
        """Note it."""
        self.note(f"replies {leader} {len(replies)}", now_ms)

    def on_forward_lost(self, leader: MemberId, *, now_ms: int) -> None:
        """Note it."""
        self.note(f"lost {leader}", now_ms)

    def on_timer(self, *, now_ms: int, inbox_empty: bool) -> None:
        """Note it."""
        self.note(f"timer {inbox_empty}", now_ms)

    def flush(self, *, now_ms: int) -> bool:
        """Take the time that the world says."""
        self.note("flush", now_ms)
        self.world.clock.advance(self.world.flush_takes_ms)
        return self.world.more

    def allow_quick_iterations(self) -> bool:
        """As the world says."""
        return self.world.is_steady

    def flush_quickly(self, *, now_ms: int) -> None:
        """Take the time that the world says."""
        self.note("quick flush", now_ms)
        self.world.clock.advance(self.world.flush_takes_ms)

    def full_iteration_due_ms(self, now_ms: int) -> int:
        """As the world says."""
        return now_ms if self.world.more else self.world.deadline_ms

    def prepare_stop(self) -> None:
        """Note it."""
        self.note("prepare stop", self.world.clock.now_ms())

    def send_commits(self) -> None:
        """Tell the followers what was committed."""
        self.world.note("news")

    def finish_stop(self, *, now_ms: int) -> None:
        """Note it."""
        self.note("finish stop", now_ms)


class Peers(Part):
    """Peer sockets with the world's messages."""

    inbox = INBOX
    is_drained = False

    def next_deadline_ms(self) -> int | None:
        """As the world says."""
        return self.world.peers_deadline_ms

    def inbox_deadline_ms(self) -> int:
        """As the world says."""
        return self.world.inbox_deadline_ms

    def on_ready(self, pollable: object) -> bool:
        """Take anything."""
        return pollable is not INBOX

    def on_timer(self, now_ms: int) -> None:
        """Note it."""
        self.note("peers timer", now_ms)

    def receive(self, limit: int) -> Sequence[Message]:
        """Take messages out of the world."""
        self.note("receive")
        world = self.world
        taken, world.messages = world.messages[:limit], world.messages[limit:]
        world.inbox_empty = len(taken) < limit
        return taken

    def downs(self) -> list[PeerDown]:
        """As the world says."""
        return self.world.downs_found

    def incarnation(self, peer: MemberId) -> int:
        """No peer was heard."""
        del peer
        return 0


class Bulk(Part):
    """Bulk sockets with the world's chunks."""

    inbox = BULK

    def next_deadline_ms(self) -> int | None:
        """As the world says."""
        return self.world.bulk_deadline_ms

    def on_ready(self, pollable: object) -> bool:
        """Note it, if it is ours."""
        is_ours = isinstance(pollable, int) and pollable >= 3000
        if is_ours:
            self.note(f"bulk ready {pollable}")
        return is_ours

    def on_timer(self, now_ms: int) -> None:
        """Note it."""
        self.note("bulk timer", now_ms)

    def receive(self, limit: int) -> Sequence[Message]:
        """Take chunks out of the world."""
        self.note("receive bulk")
        taken, self.world.chunks = self.world.chunks[:limit], self.world.chunks[limit:]
        return taken


class Clients(Part):
    """Client sockets with the world's batches."""

    router = CLIENT
    local_router = None

    def expect_leader(self, leader: MemberId, now_ms: int) -> None:
        """Note it."""
        self.note(f"expect {leader}", now_ms)

    def on_ready(self, ready: Mapping[Any, int]) -> None:
        """Take what the poller found."""

    def receive(self) -> list[RequestBatch]:
        """Hand out the batches; that takes the time that the world says."""
        self.world.clock.advance(self.world.taking_takes_ms)
        if self.world.clock.now_ms() < self.world.requests_until_ms:
            return [RequestBatch(b"late", [REQUEST])]
        return self.world.batches

    def receive_forwarded(self) -> list[ForwardBatch]:
        """As the world says."""
        return self.world.forwarded

    def flush_replies(self) -> None:
        """Note it."""
        self.note("flush replies")


class Control(Part):
    """A control socket that asks for what the world says."""

    stop_asked = False
    block_ms = 0

    def run(self, ready: Mapping[Any, int]) -> None:
        """Pass on the world's wish to stop, once."""
        self.note("control")
        self.stop_asked = self.stop_asked or self.world.stop_asked
        self.world.stop_asked = False


class Signals(Part):
    """Signals that the world sends."""

    def __hash__(self):
        return SIGNALS_FD

    def __eq__(self, other):
        """Let a number stand for it in `World.ready`, as for the sockets."""
        return other == SIGNALS_FD

    def take(self) -> set[int]:
        """Hand them out."""
        self.note("signals")
        taken, self.world.taken = self.world.taken, set()
        return taken


class Telemetry(Part):
    """Telemetry that remembers."""

    def emit(self, event: str, /, **fields: object) -> None:
        """Remember an event."""
        self.world.events.append((event, fields))

    def next_deadline_ms(self) -> int | None:
        """As the world says."""
        return self.world.lines_deadline_ms

    def flush(self, now_ms: int) -> None:
        """Note it."""
        self.note("lines", now_ms)

    def mute_if_over_limit(self) -> None:
        """There is no trace."""

    def reopen(self) -> None:
        """Note it."""
        self.note("reopen")


class Chores(Part):
    """Everything that the housekeeping looks after: the log's space, the collector, the reports."""

    def prepare(self, budget_bytes: int) -> bool:
        """Note it."""
        self.note(f"prepare {budget_bytes}")
        return False

    def maybe_collect(self, now_ms: int) -> None:
        """Note it."""
        self.note("collect", now_ms)

    def on_iteration(self, now_ms: int) -> None:
        """Nothing is due."""

    def on_timer(self, now_ms: int) -> None:
        """Note it."""
        self.note("report", now_ms)


def make_loop(world: World) -> Loop:
    """Return a loop in this world."""
    parts: dict[str, Any] = {
        "peers": Peers(world),
        "bulk": Bulk(world),
        "clients": Clients(world),
    }
    server, now_ms = cast("Any", Server(world)), world.clock.now_ms
    turn = Iteration(server, **parts, now_ms=now_ms, heartbeat_ms=HEARTBEAT_MS)
    chores = cast("Any", Chores(world))
    housekeeping = Housekeeping(
        turn,
        storage=chores,
        collector=chores,
        garbage=chores,
        book=chores,
        keys=chores,
        known_file=None,
        prealloc_bytes=1000,
        now_ms=now_ms(),
    )
    housekeeping.deadlines.append(lambda: world.chore_deadline_ms)
    return Loop(
        turn,
        **parts,
        server=server,
        poller=cast("Any", Poller(world)),
        control=cast("Any", world.control),
        signals=cast("Any", Signals(world)),
        telemetry=cast("Any", Telemetry(world)),
        housekeeping=housekeeping,
    )
