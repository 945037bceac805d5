"""Client sessions, which make a retried command take effect only once (thesis §6.3).

A command's request id is (session, sequence). The table stores each command's result until the
client acknowledges it with `ack_below`. A retry gets the stored result and is not run. The table is
part of the replicated state: only applied entries change it.

    unknown or expired session; a sequence below `ack_below`      refused, never run
    a sequence that was run before                                the stored result, even a refusal
    a `given_up` below the session's                              refused; its client may retry
    any other                                                     run; its result is stored

Each command says how many writes its client had *given up*, by a timeout or a cancellation, when it
sent this copy. The session keeps the highest such number, and passes it on to the sessions that it
has replaced. So a late copy of a write that was given up cannot undo a later write. A write that
its client still waits for loses only that copy: the next one has the new number.

A session belongs to the user who opened it. To other users it is unknown.

*Time* is log time, which is equal on all nodes and is not the wall clock. A session expires once an
entry is applied whose log time is `ttl_ms` or more after the session's last use. This is checked
exactly when the session is used; in addition, expired sessions are removed each time log time
enters a new second.

*Limits* come from the entry that opened a session, so nodes with different configurations agree.
The least recently used sessions are evicted when there are more than `max_sessions`, or when the
stored results exceed `max_bytes`.

The hash of the table is a sum over its sessions, weighted by their ids. Each change costs three
multiplications. The hash covers use, acknowledgement and which results are stored.
"""

from collections.abc import Collection, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate, count, groupby, islice, repeat, takewhile
from operator import attrgetter, length_hint
from typing import NamedTuple

from zraft.core.records import new_record
from zraft.errors import DecodeError
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.session_ops import (
    Resolution,
    SessionLimits,
    SessionOp,
    WriteOutcome,
    decode_op,
    decode_terms,
    encode_resolution,
)
from zraft.protocol.client import ANONYMOUS, OVERTAKEN, Code
from zraft.protocol.entries import Entry, naturals, pack, unpack

RESULT_OVERHEAD_BYTES = 200  # roughly what a kept result costs besides its bytes
CHUNK_BYTES = 64 << 10
SWEEP_MS = 1000
MIN_RUN = 8  # fewer commands are cheaper one by one
WITHDRAWN_TEXT = b"it was not applied, and was withdrawn when somebody asked what became of it"
EXPIRED_TEXT = b"the session is unknown, expired or closed, or its client needs this result no more"

_RESULT = attrgetter("result")
_SEQUENCE = attrgetter("sequence")
_USE = attrgetter("log_time_ms", "session", "ack_below", "user", "given_up")  # alike in a frame
_GIVEN_UP_SHIFT = 40  # in the hash
_CODES = frozenset(Code)
_OK = Code.OK  # faster than through the class


class StoredResult(NamedTuple):
    """A command's result, and the index at which it was applied."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    code: Code
    result: bytes


EXPIRED = StoredResult(0, Code.SESSION_EXPIRED, EXPIRED_TEXT)
_OVERTAKEN = StoredResult(0, Code.BUSY, OVERTAKEN)


class Run(NamedTuple):
    """The results of successful commands with consecutive sequences, at consecutive indices.

    Most are acknowledged before anybody asks for them, and so never need a `StoredResult`.
    """

    sequence: int
    first_index: int
    results: list[bytes]


@dataclass(slots=True, eq=False)
class Session:
    """One session. All times are log time."""

    session_id: int
    ttl_ms: int
    used_ms: int
    ack_below: int = 1
    results: dict[int, StoredResult] = field(default_factory=dict)  # by sequence
    weight: int = 0  # factor for the session's numbers in the hash
    owner: int = 0
    runs: list[Run] = field(default_factory=list)  # later results, with ever higher sequences
    given_up: int = 0
    predecessor: int = 0  # the session of the same client that this one has replaced

    def __post_init__(self) -> None:
        self.weight = (self.session_id + self.owner * MULTIPLIER) * MULTIPLIER & MASK

    def highest_sequence(self) -> int:
        """Return the highest sequence that has a stored result, or 0."""
        if not self.runs:
            return max(self.results, default=0)
        sequence, _, results = self.runs[-1]
        return sequence + len(results) - 1

    def all_results(self) -> dict[int, StoredResult]:
        """Return `results`, after moving those of `runs` there."""
        for sequence, index, results in self.runs:
            kept = map(new_record, repeat(StoredResult), zip(count(index), repeat(_OK), results))
            self.results.update(zip(count(sequence), kept))
        self.runs.clear()
        return self.results


class SessionTable:
    """The replicated table of sessions, the least recently used first."""

    def __init__(self) -> None:
        self._table: dict[int, Session] = {}
        self._newest: Session | None = None  # the last one in the order
        self._max_bytes = SessionLimits().max_bytes
        self.kept_bytes = 0
        self.digest = 0
        self.heeds_given_up = False
        """Whether the level in force has the rule for writes that were given up."""

    def __len__(self) -> int:
        return len(self._table)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._table.values())

    def find(self, session_id: int, sequence: int, user: int = 0) -> StoredResult | None:
        """Look up a stored result without changing anything, to answer a retry without an entry."""
        session = self._table.get(session_id)
        if session is None or sequence < session.ack_below or ANONYMOUS < user != session.owner:
            return None
        if session.runs and sequence <= session.highest_sequence():
            session.all_results()
        return session.results.get(sequence)

    def has_any(self, session_id: int, sequences: Iterable[int]) -> bool:
        """Return False if `find` finds none of these sequences."""
        session = self._table.get(session_id)
        if session is not None and session.runs:
            return min(sequences) <= session.highest_sequence()
        return session is not None and not session.results.keys().isdisjoint(sequences)

    # Changes by applied entries

    def sweep(self, log_time_ms: int) -> None:
        """Remove every expired session."""
        expired = [s for s in self if s.used_ms + s.ttl_ms <= log_time_ms]
        for session in expired:
            self._drop(session)

    def run(
        self, index: int, log_time_ms: int, entry: tuple[int, int, bytes], user: int = 0
    ) -> StoredResult:
        """Apply a SESSION entry with this session, sequence and body."""
        session_id, sequence, body = entry
        try:
            op, numbers = decode_op(body)
            terms = decode_terms(numbers) if op is SessionOp.OPEN else None
        except DecodeError as error:
            return StoredResult(index, Code.INVALID, error.what.encode())
        if terms is not None:
            owner = user if user > ANONYMOUS else 0
            self._open(Session(index, terms.ttl_ms, log_time_ms, owner=owner), terms, session_id)
            return StoredResult(index, Code.OK, pack([terms.ttl_ms]))
        session = self.use(session_id, log_time_ms, user)
        if session is None:
            return EXPIRED
        result: list[object] = []
        if op is SessionOp.CLOSE:
            self._drop(session)
        elif op is SessionOp.RESOLVE:
            return StoredResult(
                index, Code.OK, encode_resolution(self._resolve(session, sequence, index))
            )
        return StoredResult(index, Code.OK, pack(result))

    def _open(self, session: Session, terms: SessionLimits, predecessor: int) -> None:
        earlier = self._table.get(predecessor)
        if self.heeds_given_up and earlier is not None and earlier.owner == session.owner:
            session.predecessor = predecessor
        self._max_bytes = terms.max_bytes
        while len(self._table) >= terms.max_sessions:
            self._drop(next(iter(self)))
        self._table[session.session_id] = self._newest = session
        self._mix(session, _number(session))
        self._evict()

    def _resolve(self, session: Session, sequence: int, index: int) -> Resolution:
        """Return a request's outcome. If it was not applied, withdraw it permanently."""
        if sequence < session.ack_below:
            return Resolution(WriteOutcome.FORGOTTEN)
        kept = session.all_results().get(sequence)
        if kept is None:
            self._mix(session, sequence)
            self.keep(session, sequence, StoredResult(index, Code.WITHDRAWN, WITHDRAWN_TEXT))
        if kept is None or kept.code is Code.WITHDRAWN:
            return Resolution(WriteOutcome.WITHDRAWN)
        return Resolution(WriteOutcome.APPLIED, *kept)

    def use(self, session_id: int, log_time_ms: int, user: int = 0) -> Session | None:
        """Return a session unless it has expired, and record that it was used now."""
        session = self._table.get(session_id)
        if session is None or ANONYMOUS < user != session.owner:
            return None
        change = log_time_ms - session.used_ms
        if change >= session.ttl_ms:
            self._drop(session)
            return None
        if session is not self._newest:
            self._table[session_id] = self._table.pop(session_id)
            self._newest = session
        session.used_ms = log_time_ms
        self._mix(session, change)
        return session

    def begin(self, entry: Entry) -> Session | StoredResult:
        """Return the session in which to run a command, or the outcome that is already known.

        The caller stores the result in a returned session with `keep`. This is on the path of every
        write, so it repeats the code of `use` in order to change the hash only once.
        """
        _, _, log_time_ms, session_id, sequence, ack_below, _, user, _, given_up = entry
        session = self._table.get(session_id)
        if session is None or (user and ANONYMOUS < user != session.owner):
            return EXPIRED
        change = log_time_ms - session.used_ms
        if change >= session.ttl_ms:
            self._drop(session)
            return EXPIRED
        if session is not self._newest:
            self._table[session_id] = self._table.pop(session_id)
            self._newest = session
        session.used_ms = log_time_ms
        if ack_below > session.ack_below:
            change += self._acknowledge(session, ack_below)
        if session.runs:
            session.all_results()
        found: Session | StoredResult = session
        if sequence < session.ack_below:
            found = EXPIRED
        elif sequence in session.results:
            found = session.results[sequence]
        elif given_up != session.given_up and self._is_overtaken(session, entry):
            found = _OVERTAKEN
        else:
            change += sequence
        self.digest = (self.digest + session.weight * change) & MASK
        return found

    def _is_overtaken(self, session: Session, entry: Entry) -> bool:
        """Return whether a command's `given_up` is outdated, and record it if it is newer."""
        if not (self.heeds_given_up and entry.ack_below):  # another client cannot know the number
            return False
        if entry.given_up < session.given_up:
            return True
        earlier: Session | None = session
        while earlier is not None and earlier.given_up < entry.given_up:
            self._mix(earlier, entry.given_up - earlier.given_up << _GIVEN_UP_SHIFT)
            earlier.given_up = entry.given_up
            earlier = self._table.get(earlier.predecessor)
        return False

    def keep(self, session: Session, sequence: int, kept: StoredResult) -> None:
        """Store a result until it is acknowledged. Beyond `max_bytes`, evict old sessions."""
        session.results[sequence] = kept
        self.kept_bytes += len(kept.result) + RESULT_OVERHEAD_BYTES
        if self.kept_bytes > self._max_bytes:
            self._evict()

    def begin_run(
        self, use: tuple[int, int, int, int, int], sequences: list[int], results: list[bytes]
    ) -> Session | None:
        """Return the session in which all these commands are to run, without an eviction.

        `use` has their fields of `_USE`. None: each must `begin` by itself.
        """
        log_time_ms, session_id, ack_below, user, given_up = use
        session, first = self._table.get(session_id), sequences[0]
        if (
            session is None
            or given_up != session.given_up
            or first < max(ack_below, session.ack_below, session.highest_sequence() + 1)
            or sequences != [*range(first, first + len(sequences))]
            or self.kept_bytes + _run_bytes(results) > self._max_bytes
            or self.use(session_id, log_time_ms, user) is None
        ):
            return None
        if ack_below > session.ack_below:
            self._mix(session, self._acknowledge(session, ack_below))
        return session

    def keep_run(self, session: Session, run: Run) -> list[int]:
        """Store the results after `begin_run`; return the hash after each one, modulo 2^64."""
        session.runs.append(run)
        self.kept_bytes += _run_bytes(run.results)
        changes = islice(count(session.weight * run.sequence, session.weight), len(run.results))
        _, *digests = accumulate(changes, initial=self.digest)
        self.digest = digests[-1] & MASK
        return digests

    def _acknowledge(self, session: Session, ack_below: int) -> int:
        """Drop the results below `ack_below`; return the change of the hash.

        Results are in the order in which the commands were run. This stops at the first one that is
        still needed. Acknowledged results after it are no longer returned, and are dropped later.
        """
        results = session.results
        dropped = [*takewhile(ack_below.__gt__, results)]
        self.kept_bytes -= _size_bytes([*map(results.pop, dropped)])
        change = (ack_below - session.ack_below << 20) - sum(dropped)
        while session.runs and not results and session.runs[0].sequence < ack_below:
            sequence, index, kept = session.runs.pop(0)
            size = min(len(kept), ack_below - sequence)
            self.kept_bytes -= _run_bytes(kept[:size])
            change -= sum(range(sequence, sequence + size))
            if size < len(kept):
                session.runs.insert(0, Run(ack_below, index + size, kept[size:]))
        session.ack_below = ack_below
        return change

    def _evict(self) -> None:
        while self.kept_bytes > self._max_bytes:
            self._drop(next(iter(self)))

    def _drop(self, session: Session) -> None:
        del self._table[session.session_id]
        if session is self._newest:
            self._newest = None
        self.kept_bytes -= _size_bytes(session.all_results().values())
        self._mix(session, -_number(session))

    def _mix(self, session: Session, change: int) -> None:
        self.digest = (self.digest + session.weight * change) & MASK

    # Snapshots

    def freeze(self) -> Iterator[bytes]:
        """Return the current table in chunks; later changes do not affect them.

            header    [sessions, max_bytes, digest]
            chunk     [[session, ttl_ms, used_ms, ack_below, [result, …], *rest], …]
            rest      [owner, given_up, predecessor], or [owner] or [] if the others are 0
            result    [sequence, index, code, bytes]

        A session with many results is split into several consecutive parts.
        """
        head = pack([len(self), self._max_bytes, self.digest])
        frozen = [
            (s.session_id, s.ttl_ms, s.used_ms, s.ack_below, [*s.all_results().items()], _rest(s))
            for s in self
        ]
        return _chunks(head, frozen)

    @classmethod
    def thaw(cls, chunks: Iterable[bytes]) -> SessionTable:
        """Return the table from a snapshot; DecodeError if it is not complete."""
        parts = iter(chunks)
        head = unpack(next(parts, b""))
        if type(head) is not list or len(head) < 3:
            raise DecodeError("a snapshot's sessions have no header")
        count, sessions = naturals(head, "a snapshot's sessions")[0], cls()
        sessions._max_bytes = head[1]
        for chunk in parts:
            records = unpack(chunk)
            if type(records) is not list:
                raise DecodeError("a snapshot's sessions are not an array")
            for record in records:
                sessions._add_record(record)
        for session in sessions:
            sessions._mix(session, _number(session))
        if (len(sessions), sessions.digest) != (count, head[2]):
            raise DecodeError("a snapshot's sessions do not have the hash of their header")
        return sessions

    def _add_record(self, record: object) -> None:
        if type(record) is not list or len(record) < 5 or type(record[4]) is not list:
            raise DecodeError("a snapshot's session is an array of five or more")
        session_id, ttl_ms, used_ms, ack_below = naturals(record[:4], "a snapshot's session")
        session = self._table.get(session_id)
        if session is None:
            owner, *rest = naturals([*record[5:], 0, 0, 0][:3], "a snapshot's session")
            session = Session(session_id, ttl_ms, used_ms, ack_below, owner=owner)
            session.given_up, session.predecessor = rest
            self._table[session_id] = session
        for item in record[4]:
            if type(item) is not list or len(item) < 4 or type(item[3]) is not bytes:
                raise DecodeError("a kept result is an array of four or more")
            sequence, index, code = naturals(item[:3], "a kept result")
            if sequence in session.results or code not in _CODES:
                raise DecodeError("a snapshot's session has a duplicate or invalid result")
            session.results[sequence] = StoredResult(index, Code(code), item[3])
            self.kept_bytes += len(item[3]) + RESULT_OVERHEAD_BYTES


class SessionGate:
    """Passes commands through their sessions, if their results are known before they run."""

    def __init__(self, table: SessionTable) -> None:
        self._table = table
        self.digests: list[int] = []
        """The hash of the table after each command that was admitted."""
        self.known: StoredResult | None = None
        """The outcome of the command that was not admitted, if any. It counts as applied."""

    def admit[T](
        self, first_index: int, entries: list[Entry], commands: list[T], results: list[bytes]
    ) -> Generator[T]:
        """Yield commands until one must not run.

        The caller must run each one that it takes, and then close the generator.
        """
        table, digests, end = self._table, self.digests, 0
        for use, frame in groupby(entries[: len(commands)], _USE):
            sequences = [*map(_SEQUENCE, frame)]
            start, end = end, end + len(sequences)
            if not entries[start].session:
                digests += repeat(table.digest, end - start)
                yield from commands[start:end]
                continue
            if end - start >= MIN_RUN and (
                session := table.begin_run(use, sequences, results[start:end])
            ):
                waiting = iter(commands[start:end])
                try:
                    yield from waiting
                finally:  # also if the caller stops among them
                    taken = results[start : end - length_hint(waiting)]
                    digests += table.keep_run(
                        session, Run(sequences[0], first_index + start, taken)
                    )
                continue
            for at, sequence in enumerate(sequences, start):
                begun = table.begin(entries[at])
                if isinstance(begun, StoredResult):
                    self.known = begun
                    return
                outcome = new_record(StoredResult, (first_index + at, _OK, results[at]))
                table.keep(begun, sequence, outcome)
                digests.append(table.digest)
                yield commands[at]


def _size_bytes(results: Collection[StoredResult]) -> int:
    return sum(map(len, map(_RESULT, results))) + len(results) * RESULT_OVERHEAD_BYTES


def _run_bytes(results: list[bytes]) -> int:
    return sum(map(len, results)) + len(results) * RESULT_OVERHEAD_BYTES


def _number(session: Session) -> int:
    """Return the factor for a session's weight in the hash of the table."""
    number = session.used_ms + 1 + (session.ack_below - 1 << 20) + sum(session.all_results())
    return number + (session.given_up << _GIVEN_UP_SHIFT) + session.predecessor * MULTIPLIER


def _rest(session: Session) -> list[int]:
    """Return the fields that follow a session's results in a snapshot."""
    if session.given_up or session.predecessor:
        return [session.owner, session.given_up, session.predecessor]
    return [session.owner] if session.owner else []


def _chunks(
    head: bytes, frozen: list[tuple[int, int, int, int, list[tuple[int, StoredResult]], list[int]]]
) -> Iterator[bytes]:
    yield head
    records: list[list[object]] = []
    size_bytes = 0
    for *numbers, results, rest in frozen:
        items: list[list[object]] = []
        records.append([*numbers, items, *rest])
        size_bytes += 40
        for sequence, kept in results:
            items.append([sequence, kept.index, int(kept.code), kept.result])
            size_bytes += len(kept.result) + 30
            if size_bytes >= CHUNK_BYTES:
                yield pack(records)
                items = []
                records, size_bytes = [[*numbers, items, *rest]], 40
        if size_bytes >= CHUNK_BYTES:
            yield pack(records)
            records, size_bytes = [], 0
    if records:
        yield pack(records)
