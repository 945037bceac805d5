"""A cluster of bare cores in one process: no server, no sockets, no files, no clock.

It owns N `Raft` objects, the disk that each would find after a crash, the messages in flight, and
one clock that moves only when you move it; a member's own clock may follow it at another rate.
Nothing happens on its own. You decide which Ready is handled, which message arrives, is lost or
arrives twice, which member crashes, and which timer fires. Equal seeds and equal calls give equal
runs. After every call the safety properties of the whole cluster are checked
(`zraft.testing.rafttest.safety`), and every core thoroughly checks itself.

What an advanced Ready had to persist is durable; a crash loses everything else.
"""

import math
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from zraft.core.configuration import ChangeRefused
from zraft.core.messages import InstallSnapshot, Message
from zraft.core.model import (
    NOBODY,
    ChangeKind,
    Command,
    Configuration,
    Entries,
    EntryId,
    Fetch,
    HardState,
    MemberChange,
    MemberId,
    MemberInfo,
    Role,
    Settings,
    SnapshotMeta,
)
from zraft.core.notices import Notice
from zraft.core.raft import Raft
from zraft.core.ready import ReadState, Ready
from zraft.core.transfer import TransferRefusal
from zraft.protocol.entries import EntryCodec
from zraft.testing.rafttest.core_disk import Disk, StoredSnapshot, with_window
from zraft.testing.rafttest.safety import Safety
from zraft.testing.rafttest.timers import Timer, run_out, running_timers

MAX_DELIVERIES = 20_000
"""The most messages that one call of `stabilise` or `run` delivers; more is a message storm."""

Matches = Callable[[Message], bool]

_CODEC = EntryCodec()


class CrashPoint(Enum):
    """Where a member crashes while it handles a Ready."""

    AFTER_MESSAGES = "after-messages"  # early messages are sent; nothing is on disk
    AFTER_PERSIST = "after-persist"  # data is on disk; the answers never leave


class ImpossibleCall(AssertionError):
    """A call that does not fit a member's state. It is the caller's mistake, not the core's."""


def _require(condition: bool, otherwise: str) -> None:
    if not condition:
        raise ImpossibleCall(otherwise)


class MemberClock(NamedTuple):
    """A clock that showed `shown_ms` at the cluster's time `since_ms`, and runs at `rate`."""

    rate: float = 1.0
    since_ms: int = 0
    shown_ms: int = 0

    def shown_at(self, now_ms: int) -> int:
        """Return what it shows at a time of the cluster."""
        return self.shown_ms + math.floor((now_ms - self.since_ms) * self.rate)

    def when(self, shown_ms: int) -> int:
        """Return the time of the cluster at which it has reached `shown_ms`."""
        at_ms = self.since_ms + math.ceil((shown_ms - self.shown_ms) / self.rate)
        return at_ms if self.shown_at(at_ms) >= shown_ms else at_ms + 1  # floats round


@dataclass(slots=True)
class Member:
    """One member: its core while it runs, its disk, and its output."""

    member_id: MemberId
    random: random.Random
    disk: Disk = field(default_factory=Disk)
    raft: Raft | None = None
    incarnation: int = 0
    applies: bool = True  # False: committed entries are handed out, but not applied yet
    applied: list[bytes] = field(default_factory=list)  # payloads from index 1 on, in memory
    reads: list[ReadState] = field(default_factory=list)
    read_floors: dict[int, int] = field(default_factory=dict)  # what each read must see
    aborted_reads: list[int] = field(default_factory=list)
    aborted_terms: list[int] = field(default_factory=list)
    notices: list[Notice] = field(default_factory=list)
    clock: MemberClock = field(default_factory=MemberClock)
    fetched: list[tuple[Fetch, Entries]] = field(default_factory=list)  # read, but not answered


class Watcher:
    """Is told what happens in a cluster. This one does nothing with it."""

    def on_start(self, member: Member) -> None:
        """Take note that a member has started."""

    def on_crash(self, member: Member) -> None:
        """Take note that a member has crashed."""

    def on_ready(self, member: Member, ready: Ready) -> None:
        """Take note of a Ready that a member is about to handle."""

    def on_sent(self, member: Member, message: Message) -> None:
        """Take note that a member has sent a message, which may be lost."""

    def on_arrived(self, member: Member, message: Message) -> None:
        """Take note of a message that a member is about to handle."""


class CoreCluster:
    """N Raft cores with manually driven messages, timers and crashes.

    Member ids are 1 … n; lists of members are always in that order.
    """

    thorough = True
    """Whether each core checks all its invariants after every call."""

    def __init__(
        self,
        members: int,
        *,
        voters: Iterable[int] | None = None,
        learners: Iterable[int] = (),
        settings: Settings | None = None,
        seed: int = 1,
        watcher: Watcher | None = None,
    ) -> None:
        """Start `members` empty members; `voters` of them vote (default: all but the `learners`).

        The others can be added later: the base configuration, which is the same for all, does not
        include them.
        """
        ids = range(1, members + 1)
        self.settings = Settings() if settings is None else settings
        learners = tuple(sorted(learners))
        voters = tuple(sorted({*ids} - {*learners} if voters is None else voters))
        self.configuration = Configuration(voters, learners=learners)
        self.now_ms = 0
        self.in_flight: list[Message] = []
        self.cut_links: set[tuple[MemberId, MemberId]] = set()
        self.members: dict[MemberId, Member] = {}
        self._seed = seed
        self.safety = Safety()
        self._watcher = Watcher() if watcher is None else watcher
        self.snapshots: dict[EntryId, StoredSnapshot] = {}  # what their files hold
        for member_id in ids:
            self.add_member(member_id)

    # State

    def raft(self, member_id: MemberId) -> Raft:
        """Return a running member's core."""
        raft = self.members[member_id].raft
        if raft is None:
            raise ImpossibleCall(f"{member_id} is down")
        return raft

    def up(self) -> list[MemberId]:
        """Return the running members."""
        return [member.member_id for member in self.members.values() if member.raft is not None]

    def leaders(self) -> list[MemberId]:
        """Return the members that are in the leader role."""
        return [member_id for member_id in self.up() if self.raft(member_id).role is Role.LEADER]

    def leader(self) -> MemberId:
        """Return the leader of the highest term; there must be one."""
        leaders = self.leaders()
        assert leaders, "there is no leader"
        return max(leaders, key=lambda member_id: self.raft(member_id).term)

    def terms(self, member_id: MemberId) -> list[int]:
        """Return the terms of a member's log, from its first index on."""
        log = self.raft(member_id).state.log
        return [log.term(index) or 0 for index in range(log.first_index, log.last_index + 1)]

    # Start and crash

    def add_member(self, member_id: MemberId) -> None:
        """Start a new member with an empty disk. This changes no configuration."""
        _require(member_id not in self.members, f"{member_id} exists")
        self.members[member_id] = Member(member_id, random.Random(f"{self._seed}:{member_id}"))
        self.restart(member_id)

    def restart(self, member_id: MemberId) -> None:
        """Start a member from its disk; ForeignDataError if the disk was wiped."""
        member = self.members[member_id]
        _require(member.raft is None, f"{member_id} runs")
        recovered = member.disk.recover(self.configuration)
        if self.settings.window_bytes is not None:
            recovered = with_window(recovered, self.settings.window_bytes)
        member.incarnation += 1
        stored = member.disk.snapshot
        member.applied = [] if stored is None else list(stored.payloads)
        self.safety.on_restored(member_id, member.applied)
        member.read_floors, member.fetched = {}, []
        member.raft = Raft(
            member_id,
            recovered,
            settings=self.settings,
            codec=_CODEC,
            random=member.random,
            now_ms=self.clock_ms(member_id),
            incarnation=member.incarnation,
            thorough=self.thorough,
        )
        self._watcher.on_start(member)

    def crash(self, member_id: MemberId) -> None:
        """Crash a member: only its disk is left; messages that it sent are still in flight."""
        _require(self.members[member_id].raft is not None, f"{member_id} is down")
        self.members[member_id].raft = None
        self.safety.forget(member_id)
        self._watcher.on_crash(self.members[member_id])

    def wipe(self, member_id: MemberId) -> None:
        """Destroy a member's disk permanently, and crash the member if it is running."""
        if self.members[member_id].raft is not None:
            self.crash(member_id)
        self.members[member_id].disk.lose()

    def write_disk(
        self, member_id: MemberId, terms: Sequence[int], *, term: int, voted_for: MemberId = 0
    ) -> None:
        """Give a member the disk that a figure of the paper shows, and restart it."""
        if self.members[member_id].raft is not None:
            self.crash(member_id)
        self.members[member_id].disk.write(terms, HardState(term, voted_for))
        self.restart(member_id)

    # Inputs

    def propose(self, member_id: MemberId, *bodies: str) -> EntryId | None:
        """Propose commands in one batch; return the first one's id, or None if it does not lead."""
        commands = [Command(body.encode()) for body in bodies]
        entry_id = self.raft(member_id).propose(commands, now_ms=self.clock_ms(member_id))
        self._check(member_id)
        return entry_id

    def change(
        self, member_id: MemberId, *steps: tuple[ChangeKind, MemberId]
    ) -> EntryId | ChangeRefused:
        """Ask a member for a change of membership; all steps are one change."""
        changes = [MemberChange(kind, MemberInfo(member, f"n{member}")) for kind, member in steps]
        begun = self.raft(member_id).change_members(changes, now_ms=self.clock_ms(member_id))
        self._check(member_id)
        return begun

    def read(self, member_id: MemberId) -> int | None:
        """Start a linearizable read; return its id, or None if no leader is known.

        The read must see everything that any member knows to be committed now.
        """
        read_id = self.raft(member_id).read(now_ms=self.clock_ms(member_id))
        if read_id is not None:
            self.members[member_id].read_floors[read_id] = len(self.safety.committed)
        return read_id

    def lease_read(self, member_id: MemberId) -> int | None:
        """Return the index of a read under a lease, or None without one. It sees all commits."""
        index = self.raft(member_id).lease_read(now_ms=self.clock_ms(member_id))
        if index is not None:
            assert index >= len(self.safety.committed), f"a stale lease read: {index}"
        return index

    def transfer(self, member_id: MemberId, target: MemberId = NOBODY) -> TransferRefusal | None:
        """Start a leadership transfer; return None, or why not."""
        refusal = self.raft(member_id).transfer(target, now_ms=self.clock_ms(member_id))
        self._check(member_id)
        return refusal

    def stall(self, member_id: MemberId, late_ms: int) -> None:
        """Advance the clock as if a member had stalled, and report the stall to its core."""
        self.now_ms += late_ms
        self.raft(member_id).on_stall(late_ms, now_ms=self.clock_ms(member_id))
        self._check(member_id)

    def campaign(self, member_id: MemberId) -> bool:
        """Start an election immediately, without a pre-vote."""
        started = self.raft(member_id).campaign(now_ms=self.clock_ms(member_id))
        self._check(member_id)
        return started

    def peer_down(self, member_id: MemberId, peer: MemberId, *, round_trip_ms: int = 0) -> None:
        """Tell a member that the process of `peer` is gone, whether that is true or not."""
        incarnation = self.members[peer].incarnation
        self.raft(member_id).on_peer_down(
            peer, incarnation, now_ms=self.clock_ms(member_id), round_trip_ms=round_trip_ms
        )
        self._check(member_id)

    def receive(self, message: Message) -> None:
        """Deliver a message, which may be one that no member sent."""
        if self.members[message.dst].raft is not None:
            self._watcher.on_arrived(self.members[message.dst], message)
            self.raft(message.dst).step(message, now_ms=self.clock_ms(message.dst))
            self._check(message.dst)

    def answer_fetches(self, member_id: MemberId) -> list[Fetch]:
        """Give a member what its disk has read for it, however outdated; return the fetches."""
        member, raft = self.members[member_id], self.raft(member_id)
        fetched, member.fetched = member.fetched, []
        for fetch, entries in fetched:
            raft.on_fetched(fetch, entries, now_ms=self.clock_ms(member_id))
            self._check(member_id)
        return [fetch for fetch, _ in fetched]

    # Snapshots: here a file is one chunk, whose bytes are the id of the last entry it covers

    def take_snapshot(self, member_id: MemberId) -> SnapshotMeta:
        """Store a snapshot of a member's applied state, and compact its log."""
        member, raft = self.members[member_id], self.raft(member_id)
        index = raft.state.applied_index
        term = raft.state.log.term(index)
        assert term is not None
        if index <= (0 if raft.snapshot is None else raft.snapshot.index):
            raise ValueError(f"{member_id} has applied nothing since its last snapshot")
        meta = SnapshotMeta(
            index, term, raft.state.configurations.at(index), size_bytes=len(f"{index}")
        )
        self.snapshots[meta.last_id] = StoredSnapshot(meta, tuple(member.applied[:index]))
        member.disk.snapshot = self.snapshots[meta.last_id]
        member.disk.compact(raft.on_snapshot_saved(meta, now_ms=self.clock_ms(member_id)))
        self._check(member_id)
        return meta

    def send_snapshot(self, member_id: MemberId, peer: MemberId) -> None:
        """Send a member's newest snapshot to a peer, from the start."""
        raft = self.raft(member_id)
        meta = raft.snapshot
        assert meta is not None, f"{member_id} has no snapshot"
        raft.on_snapshot_sending(peer, meta.index, now_ms=self.clock_ms(member_id))
        data = f"{meta.index}".encode()
        chunk = InstallSnapshot(
            member_id, peer, raft.term, *meta.last_id, meta.size_bytes, meta.crc, 0, 0, data
        )
        self._send([chunk])

    def _content(self, meta: SnapshotMeta) -> StoredSnapshot:
        return self.snapshots[meta.last_id]

    def _store(self, member: Member, chunk: InstallSnapshot) -> None:
        """Store a complete snapshot that arrived, unless the disk has a newer one."""
        stored, raft = self.snapshots[chunk.last_included], self.raft(member.member_id)
        if chunk.last_included_index > raft.commit_index:
            member.disk.snapshot = stored
        raft.on_snapshot_received(stored.meta, now_ms=self.clock_ms(member.member_id))

    # Time

    def clock_ms(self, member_id: MemberId) -> int:
        """Return what a member's clock shows."""
        return self.members[member_id].clock.shown_at(self.now_ms)

    def set_clock_rate(self, member_id: MemberId, rate: float) -> None:
        """Let a member's clock continue from where it is, at this rate."""
        self.members[member_id].clock = MemberClock(rate, self.now_ms, self.clock_ms(member_id))

    def next_deadline_ms(self, member_id: MemberId) -> int:
        """Return when a member's timer is due, in the time of the cluster."""
        return self.members[member_id].clock.when(self.raft(member_id).next_deadline_ms())

    def fire(self, member_id: MemberId, *, inbox_empty: bool = True) -> None:
        """Run a member's timer at the current time; it repeats what may be lost."""
        raft = self.raft(member_id)
        for peer in self.members:
            if raft.wants_snapshot(peer):
                self.send_snapshot(member_id, peer)
        raft.on_timer(now_ms=self.clock_ms(member_id), inbox_empty=inbox_empty)
        self._check(member_id)

    def time_out(self, member_id: MemberId) -> None:
        """Move the clock to a member's next election deadline, and run only its timer."""
        raft = self.raft(member_id)
        _require(raft.role is not Role.LEADER, f"{member_id} leads: it has no election deadline")
        self._fire_at(member_id, raft.state.election_deadline_ms)

    def beat(self, member_id: MemberId) -> None:
        """Move the clock to a leader's next heartbeat, and run only its timer."""
        leadership = self.raft(member_id).state.leadership
        if leadership is None:
            raise ImpossibleCall(f"{member_id} does not lead")
        self._fire_at(member_id, leadership.heartbeat_ms)

    def expire(self, member_id: MemberId, timer: Timer) -> bool:
        """Let one timer run out now, without moving a clock; return False if it is not running."""
        raft = self.raft(member_id)
        if timer not in running_timers(raft.state):
            return False
        run_out(raft, timer, self.clock_ms(member_id))
        if timer is Timer.HEARTBEAT:
            self.fire(member_id)
        else:
            raft.on_timer(now_ms=self.clock_ms(member_id), inbox_empty=True)
            self._check(member_id)
        return True

    def _fire_at(self, member_id: MemberId, deadline_ms: int) -> None:
        self.now_ms = max(self.now_ms, self.members[member_id].clock.when(deadline_ms))
        self.fire(member_id)

    # Ready

    def handle_ready(self, member_id: MemberId, *, crash: CrashPoint | None = None) -> Ready | None:
        """Handle one Ready in the required order; return it, or None if there is none."""
        ready = self.begin_ready(member_id)
        if ready is None:
            return None
        if crash is None:
            self.finish_ready(member_id, ready)
            return ready
        if crash is CrashPoint.AFTER_PERSIST:
            self.members[member_id].disk.save(ready)
        self.crash(member_id)
        return ready

    def begin_ready(self, member_id: MemberId) -> Ready | None:
        """Take a Ready, if there is one, and send what need not wait for the disk.

        Until `finish_ready`, the member waits for its disk: it may crash, but takes no input.
        """
        ready = self.raft(member_id).ready()
        if ready is not None:
            self._watcher.on_ready(self.members[member_id], ready)
            self._send(ready.messages)
        return ready

    def finish_ready(self, member_id: MemberId, ready: Ready) -> None:
        """Persist a Ready that was begun, and take its remaining steps."""
        member, raft = self.members[member_id], self.raft(member_id)
        member.disk.save(ready)
        self._send(ready.messages_after_persist)
        if ready.restore is not None:
            member.applied = list(self._content(ready.restore).payloads)
            self.safety.on_restored(member_id, member.applied)
        if ready.committed is not None:
            self.safety.on_committed(member_id, ready.committed)
            member.applied += ready.committed.payloads
        for read in ready.reads:
            assert read.index >= member.read_floors[read.read_id], f"a stale read: {read}"
        member.reads += ready.reads
        member.aborted_reads += ready.aborted_reads
        member.notices += ready.notices
        if ready.aborted_term is not None:
            member.aborted_terms.append(ready.aborted_term)
        raft.advance(ready)
        if member.applies:
            raft.on_applied(len(member.applied))
            raft.release_applied()
        for fetch in ready.fetches:
            if raft.wants_entries(fetch):
                member.fetched.append(
                    (fetch, member.disk.read(fetch.first_index, fetch.last_index))
                )
        for peer in ready.send_snapshots:
            self.send_snapshot(member_id, peer)
        for chunk in ready.chunks:
            self._store(member, chunk)
        self._send(ready.messages_after_replies)
        self._check(member_id)

    def crash_before_sync(self, member_id: MemberId) -> list[Ready]:
        """Handle a member's Readys, and crash it when one needs the disk or none is left."""
        begun: list[Ready] = []
        while (ready := self.begin_ready(member_id)) is not None:
            begun.append(ready)
            if ready.must_persist:
                break
            self.finish_ready(member_id, ready)
        self.crash(member_id)
        return begun

    def flush(self, member_id: MemberId) -> list[Ready]:
        """Handle every Ready of one member."""
        handled: list[Ready] = []
        while (ready := self.handle_ready(member_id)) is not None:
            handled.append(ready)
            assert len(handled) < MAX_DELIVERIES, "the Readys never end"
        return handled

    # The network

    def _send(self, messages: list[Message]) -> None:
        for message in messages:
            self._watcher.on_sent(self.members[message.src], message)
            if (message.src, message.dst) not in self.cut_links:
                self.in_flight.append(message)

    def take(self, matches: Matches) -> list[Message]:
        """Remove the matching messages from the network, oldest first; they are lost for now."""
        taken = [message for message in self.in_flight if matches(message)]
        self.in_flight = [message for message in self.in_flight if not matches(message)]
        return taken

    def deliver(self, matches: Matches = lambda _: True) -> list[Message]:
        """Deliver every matching message in flight, oldest first; return them."""
        arrived = self.take(matches)
        for message in arrived:
            self.receive(message)
        return arrived

    def cut(self, group: Iterable[MemberId], others: Iterable[MemberId] | None = None) -> None:
        """Cut all links between `group` and the others, both ways; messages in flight are lost."""
        inside = sorted(group)
        outside = [m for m in self.members if m not in inside] if others is None else others
        for a in inside:
            for b in outside:
                self.cut_one_way(a, b)
                self.cut_one_way(b, a)

    def cut_one_way(self, src: MemberId, dst: MemberId) -> None:
        """Drop everything from `src` to `dst` from now on, including what is in flight."""
        self.cut_links.add((src, dst))
        self.take(lambda m: (m.src, m.dst) == (src, dst))

    def heal(self) -> None:
        """Restore every link."""
        self.cut_links.clear()

    # Several steps at once

    def stabilise(self, member_ids: Iterable[MemberId] | None = None) -> None:
        """Handle every Ready and deliver every message among `member_ids` until nothing is left.

        The clock stands still. Messages to other members stay in flight.
        """
        ids = sorted(self.members) if member_ids is None else sorted(member_ids)
        deliveries = 0
        while True:
            busy = False
            for member_id in ids:
                if self.members[member_id].raft is not None:
                    busy |= bool(self.flush(member_id))
                    busy |= bool(self.answer_fetches(member_id))
            arrived = self.deliver(lambda message: message.dst in ids)
            deliveries += len(arrived)
            assert deliveries < MAX_DELIVERIES, "a message storm"
            if not busy and not arrived:
                return

    def run(self, for_ms: int) -> None:
        """Let time pass: timers fire when they are due, and messages take no time."""
        end_ms = self.now_ms + for_ms
        self.stabilise()
        while True:
            deadlines = {i: self.next_deadline_ms(i) for i in self.up()}
            due_ms = min(deadlines.values(), default=end_ms + 1)
            if due_ms > end_ms:
                break
            self.now_ms = max(self.now_ms, due_ms)
            for member_id, deadline_ms in deadlines.items():
                if deadline_ms <= self.now_ms:
                    self.fire(member_id)
            self.stabilise()
        self.now_ms = end_ms

    def elect(self, member_id: MemberId) -> None:
        """Elect a member and deliver all messages, after waiting out leader stickiness."""
        self.now_ms += self.settings.election_max_ms
        assert self.campaign(member_id)
        self.stabilise()
        assert self.raft(member_id).role is Role.LEADER, f"{member_id} was not elected"

    def _check(self, member_id: MemberId) -> None:
        raft = self.members[member_id].raft
        if raft is not None:
            disks = {i: m.disk for i, m in self.members.items()}
            self.safety.check(
                member_id,
                raft,
                lambda index, term: [i for i, disk in disks.items() if disk.holds(index, term)],
                disks[member_id],
            )
