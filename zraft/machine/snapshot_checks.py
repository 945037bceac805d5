"""Finds state that the `snapshot` and `restore` of a user's own state machine would lose.

zraft writes the snapshots of classes and databases itself. A low-level machine may have stubs, or
may forget an attribute. Once a snapshot replaces the log, that state is gone.

The check makes further machines, which could disturb the first one's files. So a node runs it in a
process that cannot change them (`zraft.node.snapshot_check`).
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum
from typing import NamedTuple

from msgspec import to_builtins

from zraft.machine.apply import restore_safely, snapshot_safely
from zraft.machine.base import StateMachine, Steps, run_steps

MAX_CHECKED_BYTES = 64 << 20  # a check holds the snapshot and a second state in memory
LOSES_STATE = "the state machine's snapshot would lose its state"
"""How the failure of such a snapshot begins, by which a deploy knows it."""
MAY_LACK_STATE = "the snapshot may lack state"
"""The same for a mere doubt, which does not refuse the snapshot of a deploy."""


class Finding(IntEnum):
    """What a check has found, from best to worst."""

    WHOLE = 0
    UNCHECKED = 1
    DOUBTFUL = 2
    """A restored machine differs, but perhaps only in a cache or a statistic."""
    LOSSY = 3


def finding_of(failure: str) -> Finding | None:
    """Return the finding behind a snapshot's failure, which a node's status has only as text."""
    if failure.startswith(LOSES_STATE):
        return Finding.LOSSY
    return Finding.DOUBTFUL if failure.startswith(MAY_LACK_STATE) else None


class Verdict(NamedTuple):
    """The result of a check."""

    finding: Finding
    why: str = ""


RunCheck = Callable[[Callable[[], Verdict]], Steps[Verdict]]


def run_here(check: Callable[[], Verdict]) -> Steps[Verdict]:
    """Run a check in this process, as a simulation does."""
    yield
    return check()


def check_snapshot(machine: StateMachine) -> Verdict:
    """Restore a snapshot into a new machine, and compare the two."""
    step, on_error = "snapshot()", Finding.UNCHECKED
    try:
        digest, chunks = machine.digest(), _chunks(machine)
        if chunks is None:
            return Verdict(Finding.UNCHECKED, f"it has more than {MAX_CHECKED_BYTES >> 20} MiB")
        step = "making a second machine"
        copy = type(machine)()
        step, on_error = "restore()", Finding.LOSSY  # no node could start from that snapshot
        run_steps(restore_safely(copy, iter(chunks)))
        if digest is not None:
            step = "digest() after restore()"
            if copy.digest() != digest:
                return Verdict(Finding.LOSSY, "digest() differs after snapshot() and restore()")
            return Verdict(Finding.WHOLE)
        step, on_error = "comparing the attributes", Finding.DOUBTFUL
        return _compare_attributes(machine, copy, chunks)
    except (Exception, SystemExit) as error:  # noqa: BLE001
        cause = error.__cause__ or error
        if _is_io_error(cause):  # the check's process has none of the node's open files
            on_error = Finding.UNCHECKED
        return Verdict(on_error, f"{step} failed: {cause!r}")


def _is_io_error(error: BaseException) -> bool:
    sqlite_name = str(getattr(error, "sqlite_errorname", ""))
    return isinstance(error, OSError) or sqlite_name.startswith("SQLITE_IOERR")


def _chunks(machine: StateMachine) -> list[bytes] | None:
    chunks, size_bytes = [], 0
    for chunk in filter(None, snapshot_safely(machine)):
        chunks.append(chunk)
        size_bytes += len(chunk)
        if size_bytes > MAX_CHECKED_BYTES:
            return None
    return chunks


def _compare_attributes(machine: StateMachine, copy: StateMachine, chunks: list[bytes]) -> Verdict:
    original = _attributes(machine)
    restored: _Values = {name: getattr(copy, str(name), None) for name in original}
    if not any(_differ(original[name], restored[name]) for name in original):
        return Verdict(Finding.WHOLE)
    new, other_new = type(machine)(), type(machine)()
    verdict = max(_differences(original, restored, _attributes(new), _attributes(other_new)))
    if verdict.finding is Finding.DOUBTFUL and not chunks:
        return Verdict(Finding.LOSSY, f"{verdict.why}, and the snapshot is empty")
    return verdict


_Values = Mapping[object, object]


def _differences(
    original: _Values, restored: _Values, new: _Values, other_new: _Values, within: str = ""
) -> Iterator[Verdict]:
    for key in original:
        values = [each.get(key) for each in (original, restored, new, other_new)]
        if not _differ(values[0], values[1]):
            continue
        name = f"{within}[{key!r}]" if within else f"the attribute {key}"
        dicts = [value for value in values if isinstance(value, dict)]
        if not _differ(values[2], values[3]):
            yield Verdict(Finding.DOUBTFUL, f"{name} differs after snapshot() and restore()")
            continue
        yield Verdict(Finding.UNCHECKED, f"{name} differs even between new machines")
        if len(dicts) == len(values):  # a start's time may stand beside a count
            yield from _differences(dicts[0], dicts[1], dicts[2], dicts[3], name)


def _attributes(owner: object) -> _Values:
    """Return the attributes that an object has set, in its `__dict__` or in slots."""
    state = object.__getstate__(owner)
    parts = state if isinstance(state, tuple) else (state,)
    return {name: value for part in parts if isinstance(part, dict) for name, value in part.items()}


def _differ(first: object, second: object) -> bool:
    with suppress(TypeError, ValueError, RecursionError):  # only data can be compared
        return bool(first != second and _as_data(first) != _as_data(second))
    return False


def _as_data(value: object) -> object:
    return to_builtins(value, enc_hook=_contents)


def _contents(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    return list(value) if isinstance(value, Collection) else _attributes(value)
