"""The calls of the command under test, as the directory of a `zraft run` keeps them."""

import itertools
import re
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from zraft.faults.calls.records import CallRecord
from zraft.testing.live.directory import read_document
from zraft.testing.live.faults.target import InjectedFault

CALLS = "calls.json"
MAX_CALLS = 5_000
MAX_TOUCHED = 1_000
FIRST_CALLS = 500


class Touched(msgspec.Struct, frozen=True):
    """A call that a fault touched. `again`: the next attempt at a write, after an error."""

    call: CallRecord
    again: CallRecord | None = None

    def describe(self) -> str:
        """Return the call with its key, and `facts`."""
        call, key = self.call.call, self.call.key
        if key and call == "watch" and self.call.revision:  # the key of an event, not of the watch
            call = "watch with an event"
        return f'{call} on "{key}" {self.facts()}' if key else f"{call} {self.facts()}"

    def facts(self) -> str:
        """Return what happened to the call, and what its client did next."""
        call, again = self.call, self.again
        text = call.effect
        if again is not None and call.write_id:
            text += "; its session repeated it, to be applied once"
        elif again is not None:
            later_ms = (again.mono_ns - call.mono_ns) // 1_000_000
            text += f"; the same client sent another {later_ms} ms later"
            if again.applied:
                text += f" (revision {again.revision})" if again.revision else " (applied)"
            elif again.applied is not None:
                text += " (not applied)"
        return text


class KeptCalls(msgspec.Struct, kw_only=True, tag_field="schema", tag="zraft.run.calls/1"):
    """At most `MAX_CALLS` of `total` calls, in their order.

    `values` is false if the run was told to keep no keys and values.
    """

    calls: list[CallRecord]
    total: int
    total_touched: int
    values: bool = True
    exit: int = 0
    pauses: list[InjectedFault] = []

    def touched(self) -> list[Touched]:
        """Return the calls that a fault touched."""
        return find_touched(self.calls)

    def drop_values(self) -> None:
        """Leave out the keys, and the texts that may quote them."""
        self.values = False
        self.calls = [
            replace(
                call,
                key="",
                error="",
                effect=without_keys(call.effect),
                ended=call.ended and replace(call.ended, key=""),
            )
            for call in self.calls
        ]

    def save(self, directory: Path) -> None:
        """Write them into a run directory."""
        (directory / CALLS).write_bytes(msgspec.json.encode(self) + b"\n")


def without_keys(text: str) -> str:
    """Return a text about a fault without the keys that it quotes."""
    return re.sub(r'".*"', '"…"', text, flags=re.DOTALL)


def read_kept_calls(directory: Path) -> KeptCalls | None:
    """Return the calls in a run directory; None if it has none.

    Raises:
        ControlError: they cannot be read.
    """
    path = directory / CALLS
    return read_document(path, KeptCalls, "the list of calls") if path.exists() else None


def select_calls(calls: Sequence[CallRecord], total: int) -> KeptCalls:
    """Keep the newest touched calls with their repetitions, the first calls, and the newest."""
    touched = find_touched(calls)
    wanted = itertools.chain(
        (call for one in touched[-MAX_TOUCHED:] for call in (one.call, one.again) if call),
        calls[:FIRST_CALLS],
        reversed(calls),
    )
    numbers: set[int] = set()
    for call in wanted:
        if len(numbers) == MAX_CALLS:
            break
        numbers.add(call.number)
    owners = {call.lease: call.client for call in reversed(calls) if call.is_write and call.key}
    return KeptCalls(
        calls=[_with_holder(call, owners) for call in calls if call.number in numbers],
        total=total,
        total_touched=len(touched),
    )


def _with_holder(call: CallRecord, owners: dict[int, str]) -> CallRecord:
    """Name the client whose lease has ended. The call at which that happened may be another's."""
    if call.ended is None:
        return call
    client = owners.get(call.ended.lease, call.client if call.call == "lease" else "")
    return replace(call, ended=replace(call.ended, client=client))


def find_touched(calls: Sequence[CallRecord]) -> list[Touched]:
    """Return the calls that a fault touched, each with its repetition."""
    found = []
    following: dict[tuple[str, ...], CallRecord] = {}
    for call in reversed(calls):
        same = call.client, call.call, call.key, call.method, call.write_id
        if call.fault:
            is_named = call.key or call.method or call.write_id
            is_unanswered = call.is_write and is_named and call.outcome in {"error", "abandoned"}
            found.append(Touched(call, following.get(same) if is_unanswered else None))
        following[same] = call
    return found[::-1]
