"""The record of each call, and its files. No record has a value or a credential.

Each process appends lines of JSON to files of its own. It keeps its first calls, its newest calls,
and those that a fault touched, so the files are bounded however long a program runs.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from zraft import clock
from zraft.faults.calls.call import Api, LeasedKey, Outcome, ProgramCall
from zraft.faults.calls.counters import append, length
from zraft.faults.calls.kinds import key_text

FILE_BYTES = 2 << 20  # of the first calls, and of each of the two files with the newest
KEPT_BYTES = 8 << 20  # of the first calls and the touched ones together
AFTER_FAULT = 3  # calls that are kept with each touched one, because they show what followed

_TOTAL = "calls.count"
_TOUCHED = "calls.touched"
_LEASED = "calls.leased"


class EndedLease(msgspec.Struct, frozen=True):
    """A lease that a fault has ended, and the key and the client that held a lock by it."""

    key: str
    lease: int
    client: str = ""  # found afterwards, in the other records


class CallRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One call. For a watch, that is its creation or one delivery of events."""

    number: int  # in the order of arrival at any node, from 1
    at_ms: int  # the wall clock at its arrival
    mono_ns: int = 0  # CLOCK_MONOTONIC then
    took_ms: int = 0
    node: str
    api: Api
    client: str  # "pid 7"; failing that, its address (etcd) or the nonce of its request ids
    call: str
    key: str = ""  # the first that it writes, else the first that it reads or compares
    lease: int = 0
    is_write: bool = False
    method: str = ""  # of a replicated class, whose name is the key
    write_id: str = ""  # in a session: the same for each attempt
    outcome: Outcome  # for the client. "failed": a compare was false; "abandoned": it left first
    error: str = ""
    revision: int = 0  # in the true answer, even if that was lost
    applied: bool | None = None  # whether a write changed the store; None: unknown, or a read
    fault: str = ""  # the kind that touched it
    fault_id: str = ""
    effect: str = ""  # what that did, in words that follow the call and its key; it names no key
    ended: EndedLease | None = None


class RecordWriter:
    """Numbers and records the calls of one process."""

    def __init__(self, directory: Path, node: str, api: Api) -> None:
        self._directory = directory
        self._node = node
        self._kept, self._newest, self._older = (
            directory / f"calls.{node}-{api}.{part}.jsonl" for part in ("kept", "newest", "older")
        )
        self._touched = self._keep_through = 0

    def next_number(self) -> int:
        """Return the number of a call that has arrived."""
        return append(self._directory / _TOTAL, b"\0")

    def write(self, call: ProgramCall, fault: str = "") -> None:
        """Record a call that has ended. `fault` is the kind of one that has no rule."""
        fault = fault if call.fault is None else call.fault.kind
        line = msgspec.json.encode(_record(call, self._node, fault)) + b"\n"
        if call.is_write and call.leased and length(self._directory / _LEASED) < FILE_BYTES:
            note = msgspec.json.encode((call.leased, call.client))
            append(self._directory / _LEASED, note + b"\n")
        if fault:
            append(self._directory / _TOUCHED, b"\0")
        if (touched := length(self._directory / _TOUCHED)) != self._touched:
            self._touched, self._keep_through = touched, call.number + AFTER_FAULT
        is_notable = bool(fault) or call.number <= self._keep_through
        if length(self._kept) < (KEPT_BYTES if is_notable else FILE_BYTES):
            append(self._kept, line)
        elif append(self._newest, line) >= FILE_BYTES:
            with suppress(OSError):
                self._newest.replace(self._older)


class LeasedKeys:
    """Follows the keys that are put with a lease, for one reader."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / _LEASED
        self._position = 0

    def take(self) -> list[tuple[LeasedKey, str]]:
        """Return the new ones, each with its client."""
        with suppress(OSError, msgspec.MsgspecError), self._file.open("rb") as file:
            file.seek(self._position)
            data = file.read()
            data = data[: data.rfind(b"\n") + 1]
            self._position += len(data)
            if self._position >= FILE_BYTES // 2:  # before the writers stop
                self._file.unlink()
                self._position = 0
            return msgspec.json.Decoder(tuple[LeasedKey, str]).decode_lines(data)
        return []


def _record(call: ProgramCall, node: str, fault: str) -> CallRecord:
    return CallRecord(
        number=call.number,
        at_ms=call.at_ms,
        mono_ns=call.began_ns,
        took_ms=(clock.monotonic_ns() - call.began_ns) // 1_000_000,
        node=node,
        api=call.api,
        client=call.client,
        call=call.name,
        key=key_text(call.key),
        lease=call.lease,
        is_write=call.is_write,
        method=call.method,
        write_id=call.write_id,
        outcome=call.outcome,
        error=call.error[:200],
        revision=call.revision,
        applied=call.applied,
        fault=fault,
        fault_id="" if call.fault is None else call.fault.id,
        effect=call.effect,
        ended=call.ended and EndedLease(key_text(call.ended.key), call.ended.lease),
    )


def count_calls(directory: Path) -> int:
    """Return how many calls have arrived since the recording began."""
    return length(directory / _TOTAL)


def read_calls(directory: Path) -> tuple[list[CallRecord], int]:
    """Return the records that were kept, in order, and the number of all calls."""
    decode, found = msgspec.json.Decoder(CallRecord).decode, {}
    for path in directory.glob("calls.*.jsonl"):
        with suppress(OSError):  # it has just been renamed
            for line in path.read_bytes().splitlines():
                with suppress(msgspec.MsgspecError, UnicodeDecodeError):  # a part of a line
                    record = decode(line)
                    found[record.number] = record
    return [found[number] for number in sorted(found)], count_calls(directory)


def remove_records(directory: Path) -> None:
    """Delete an earlier recording."""
    for path in directory.glob("calls.*"):
        with suppress(OSError):
            path.unlink()
