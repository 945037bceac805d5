"""Checks a leader's tables before it sends them, so that damage does not spread to a follower.

Before a leader sends a snapshot, it scans a copy of each database (`zraft.machine.database.scans`).
A mismatch alone proves nothing: earlier releases could make a wrong sum on all nodes. So the leader
then asks the other members to scan theirs, and compares the findings:

    a member at the same or a later entry is sound      this node is damaged
    a member has the same finding                       the tables may be sent
    all others have no tables, or wait for these        the same: there is no other copy
    otherwise                                           the snapshot waits

A damaged node refuses clients, loses ties, and hands over whenever it leads. It keeps voting until
the others are a quorum, because a replacement that is under way may need that vote. Then it stops.
"""

import errno
from collections.abc import Callable, Generator, Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple
from zlib import crc32

from zraft.core.messages import TableScan
from zraft.core.model import NOBODY, MemberId
from zraft.core.quorum import holds_quorum
from zraft.core.state import FAR_MS
from zraft.machine.database.scans import (
    MALFORMED,
    Finding,
    Scanner,
    remove_copy,
    scan_in_one_step,
    write_copy,
)
from zraft.machine.durable.versioned import VersionedRunner
from zraft.machine.levels import WITH_SCANS
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.protocol.node import Preparation

STEP_MS = 5  # between two looks at the child process
SLICE_NS = 1_000_000
ASK_MS = 200
KEEP_MS = 5_000  # for which a scan stays valid after its last use


class Verdict(Enum):
    """What this node knows about one of its databases."""

    SENDABLE = auto()
    UNDECIDED = auto()
    DAMAGED = auto()


class Scan(NamedTuple):
    """The findings of this node, by the name of each database that it could scan."""

    log_index: int
    findings: dict[str, Finding]


class Answer(NamedTuple):
    """A peer's findings, by the checksum of each database's name."""

    log_index: int
    codes: dict[int, int]
    received_ms: int


class TableScans:
    """Scans this node's tables when it needs to send them, or when a peer asks."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        scanner: Scanner | None,
        is_settled: Callable[[], bool],
    ) -> None:
        """Delete the copies that an earlier process has left."""
        runners = replica.durables or ()
        self._runners = [runner for runner in runners if isinstance(runner, VersionedRunner)]
        self._raft = env.raft
        self._replica = replica
        self._peers = env.peers
        self._report = env.report
        self._clock_ns = env.clock_ns
        self._is_settled = is_settled
        self._steps: Generator[bool | None, None, Scan | None] | None = None
        self._progress = 0  # grows while a scan advances
        self.is_copying = False
        """Whether a scan is still writing its copy, which takes this node's own time."""
        self._own: Scan | None = None
        self._recounts = 0  # of all databases, when `work` last ran
        self._answers: dict[MemberId, Answer] = {}
        self._damage: tuple[VersionedRunner, str] | None = None
        self._wanted_until_ms = 0
        self._asks_until_ms = 0
        self._retry_ms = 0
        self._scanner = scanner or scan_in_one_step
        self.due_ms = FAR_MS
        """When to call `work`."""
        for runner in self._runners:
            remove_copy(runner.directory)

    # State

    @property
    def is_damaged(self) -> bool:
        """Whether a sound member has proved this node's tables damaged."""
        return self._damage is not None

    def preparation(self, now_ms: int, *, is_awaited: bool) -> Preparation | None:
        """Return what a snapshot waits for here. `is_awaited`: a follower needs one."""
        if self._steps is not None:
            return Preparation("scanning its tables", self._progress)
        if is_awaited and self.lacks_room(now_ms):
            return Preparation("waiting for disk space to scan its tables")
        if is_awaited and self._is_undecided():
            return Preparation("waiting for other members to scan their tables")
        return None

    def _is_undecided(self) -> bool:
        """Return whether this node has found a mismatch, and needs the findings of others."""
        own = self._own
        return own is not None and any(
            self._judge(own, name) is Verdict.UNDECIDED for name in own.findings
        )

    def is_under_way(self, now_ms: int) -> bool:
        """Return whether a scan is wanted, and needs nothing but time."""
        return self._own is None and now_ms < self._wanted_until_ms and not self.lacks_room(now_ms)

    def lacks_room(self, now_ms: int) -> bool:
        """Return whether the last scan found no room for its copy, and the next is not due yet."""
        return now_ms < self._retry_ms

    # Input

    def may_send(self, now_ms: int) -> bool:
        """Return whether a snapshot may be sent now. If not, find out; call this until it may."""
        if self._replica.level.number < WITH_SCANS:
            return True  # older members could not answer
        self._begin_inquiry(now_ms)
        if self._own is None or self._damage is not None:
            return False
        return all(self._judge(self._own, name) is Verdict.SENDABLE for name in self._own.findings)

    def on_message(self, message: TableScan, now_ms: int) -> None:
        """Take a peer's answer, or answer its question as soon as there is a scan."""
        if not message.asks:
            codes = dict(zip(message.findings[::2], message.findings[1::2], strict=False))
            self._answers[message.src] = Answer(message.log_index, codes, now_ms)
            return
        self._want(now_ms)
        own = self._own
        if own is None:
            return
        if not self._damage and own.log_index < message.log_index <= self._replica.applied.index:
            self._forget()  # only a later scan can show that the asker is damaged
        else:
            self._send(message.src, own, asks=False)

    def on_settled(self, now_ms: int) -> None:
        """Begin a scan that has waited for this moment. The next entries would defer it again."""
        if self._steps is None and self.is_under_way(now_ms):
            self._continue_scan(now_ms)

    def cancel(self) -> None:
        """End a running scan, because the files are about to be closed."""
        if self._steps is not None:
            self._steps.close()
            self._steps = None
        if self._damage is None:
            self._forget()

    def _begin_inquiry(self, now_ms: int) -> None:
        self._want(now_ms)
        self._asks_until_ms = now_ms + KEEP_MS

    def _want(self, now_ms: int) -> None:
        self._wanted_until_ms = now_ms + KEEP_MS
        if self._own is None:
            self.due_ms = min(self.due_ms, now_ms + STEP_MS)

    def _forget(self) -> None:
        self._own = None
        self._answers.clear()

    def work(self, now_ms: int, *, refuse_clients: Callable[[], None]) -> None:
        """Take the next step. Call `refuse_clients` if it proves this node's tables damaged.

        Raises:
            UnusableStateError: the tables are damaged, and the others can do without this node.
        """
        # During a long command, neither this node nor its peers could say that they still wait.
        late_ms = max(0, now_ms - self.due_ms)
        self._wanted_until_ms = min(self._wanted_until_ms + late_ms, now_ms + KEEP_MS)
        durables = self._replica.durables
        recounts = sum(database.recounts for database in durables.databases) if durables else 0
        if self._damage is None and recounts != self._recounts:
            self._recounts = recounts
            self.cancel()  # a peer that is sound now may have had the same wrong sum before
        if self._damage is None and now_ms >= self._wanted_until_ms:
            self.cancel()
            self.due_ms = FAR_MS
        elif self._own is None:
            self._continue_scan(now_ms)
            self.due_ms = now_ms if self.is_copying else now_ms + STEP_MS
        else:
            self._compare(self._own, refuse_clients, now_ms)
            self.due_ms = now_ms + ASK_MS

    # Scanning

    def _continue_scan(self, now_ms: int) -> None:
        if self._steps is None:
            if self.lacks_room(now_ms) or not (self._replica.is_readable and self._is_settled()):
                return
            self._steps = self._scan()
            self._progress = 0
        ends_ns = self._clock_ns() + SLICE_NS
        try:
            while next(self._steps) and self._clock_ns() < ends_ns:
                pass
        except StopIteration as end:
            self._steps = None
            self._own = end.value
            if self._own is None:
                self._retry_ms = now_ms + KEEP_MS

    def _scan(self) -> Generator[bool | None, None, Scan | None]:
        """Yield True if the next step can follow at once. Return None if the disk has no room."""
        frozen = {runner: runner.freeze_files() for runner in self._runners if runner.last_index}
        scan = Scan(self._replica.applied.index if frozen else 0, {})
        for runner, chunks in frozen.items():
            try:
                yield from self._copy(runner, chunks)
                finding = yield from self._scanner(runner.directory, self._on_progress)
            except OSError as error:
                self._report("tables.not_scanned", name=runner.name, reason=str(error))
                if error.errno == errno.ENOSPC:
                    return None  # the snapshot would need that room too
                continue  # to wait for a scan that never works would help no follower
            finally:
                remove_copy(runner.directory)
            scan.findings[runner.name] = finding
            runner.on_scanned(is_malformed=finding.code == MALFORMED)
            if finding.code:
                self._report("tables.mismatch", name=runner.name, reason=finding.why)
        return scan

    def _copy(self, runner: VersionedRunner, chunks: Iterable[bytes]) -> Iterator[bool]:
        self.is_copying = True
        try:
            for _ in write_copy(runner.directory, chunks):
                self._on_progress()
                yield True
        finally:
            self.is_copying = False

    def _on_progress(self) -> None:
        self._progress += 1

    # Comparing

    def _compare(self, own: Scan, refuse_clients: Callable[[], None], now_ms: int) -> None:
        suspects = [name for name, finding in own.findings.items() if finding.code]
        if suspects and (self._damage or now_ms < self._asks_until_ms):
            for peer in self._raft.state.peers:
                self._send(peer, own, asks=True)
        for runner in self._runners:
            is_new = self._damage is None and runner.name in suspects
            if is_new and self._judge(own, runner.name) is Verdict.DAMAGED:
                self._damage = runner, own.findings[runner.name].why
                self._report("tables.damaged", name=runner.name, reason=self._damage[1])
                refuse_clients()
        if self._damage is not None:
            self._withdraw(own, *self._damage, now_ms)

    def _judge(self, own: Scan, name: str) -> Verdict:
        code = own.findings[name].code
        if not code:
            return Verdict.SENDABLE
        if self._sound_peers(own, name):
            return Verdict.DAMAGED
        answers = self._answers
        is_shared = any(answer.codes.get(_key(name)) == code for answer in answers.values())
        is_only_copy = all(
            peer in answers and (not answers[peer].log_index or self._raft.wants_snapshot(peer))
            for peer in self._raft.state.peers
        )
        return Verdict.SENDABLE if is_shared or is_only_copy else Verdict.UNDECIDED

    def _answers_since(self, own: Scan) -> dict[MemberId, Answer]:
        """A peer that lags does not count: it may not have reached the cause of a wrong sum."""
        answers = self._answers.items()
        return {peer: answer for peer, answer in answers if answer.log_index >= own.log_index}

    def _sound_peers(self, own: Scan, name: str) -> list[MemberId]:
        answers = self._answers_since(own).items()
        return [peer for peer, answer in answers if answer.codes.get(_key(name)) == 0]

    def _withdraw(self, own: Scan, runner: VersionedRunner, why: str, now_ms: int) -> None:
        configuration = self._raft.state.configuration
        answers = self._answers_since(own).items()
        present = [peer for peer, answer in answers if now_ms - answer.received_ms <= 2 * ASK_MS]
        if self._raft.state.leadership is not None:
            sound = self._sound_peers(own, runner.name)
            successors = set(sound).intersection(present, configuration.voters)
            self._raft.transfer(min(successors, default=NOBODY), now_ms=now_ms)
        elif holds_quorum(present, configuration):
            raise runner.unusable(why)

    def _send(self, peer: MemberId, own: Scan, *, asks: bool) -> None:
        findings = [n for name, found in own.findings.items() for n in (_key(name), found.code)]
        me, term = self._raft.state.me, self._raft.term
        self._peers.send([TableScan(me, peer, term, asks, own.log_index, findings)])


def _key(name: str) -> int:
    return crc32(name.encode())
