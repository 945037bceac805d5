"""Shrinks a linearizability violation to a few operations, and explains it.

The offending operation is the first one, by return time, whose result no order explains together
with everything that returned before it. Operations that were still running then are treated as
having unknown outcomes.

The **core** of the counterexample is shrunk by weakening: a read is dropped, and a write gets an
unknown outcome. Weakening only allows more orders. So if there is still none, the results in the
core contradict each other whatever the other operations did, and the whole history is not
linearizable. (Shrinkers usually drop writes, but that would invent contradictions: a read of a
value that was never written.) `is_minimal` is true if no operation of the core can be weakened
further; otherwise the time for shrinking ran out.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec

from zraft import clock
from zraft.testing.checker.history import Operation, Value
from zraft.testing.checker.problem import compile_key, fit_of, happened
from zraft.testing.checker.search import SearchResult, search
from zraft.testing.checker.values import OTHER_NUMBER, OTHER_TEXT
from zraft.text import escape_controls

CORE_CONFIGURATIONS = 20_000
MAX_CONFIGURATIONS = 1_000_000
STATES_MS = 1_000
NOWHERE = "\0nowhere\0"  # a value that no history contains


@dataclass(slots=True)
class Counterexample:
    """Why one key's history is not linearizable.

    `states` are the values that the key can have had when `operation` returned, in all orders that
    explain what returned before; null means that the key did not exist. `has_other_states`: there
    are more, which no client looked for. `concurrent` operations were running at the same time.
    `core` are the operations that contradict each other, including `operation`, by invocation. They
    are among `count` operations on this key.
    """

    key: str
    operation: Operation
    why: str
    states: list[Value | None]
    has_other_states: bool
    concurrent: list[Operation]
    core: list[Operation]
    is_minimal: bool
    count: int


def explain(part: Sequence[Operation], found: SearchResult, *, max_ms: int) -> Counterexample:
    """Return the counterexample for a key on which the search found no order.

    Args:
        part: all operations of the key.
        found: what `search` returned for `happened(part)`.
        max_ms: how long to make the core smaller.
    """
    operations = happened(part)
    offender = _find_offender(operations, found)
    end_ns = offender.return_ns
    assert end_ns is not None
    before = [op for op in operations if op.invoke_ns <= end_ns and op is not offender]
    certain = _returned_by(before, end_ns)
    states, has_others = _states(before, certain, offender)
    core, is_minimal = _shrink(before, certain, offender, clock.monotonic_ms() + max_ms)
    return Counterexample(
        key=offender.key,
        operation=offender,
        why=_describe(offender, part, [] if has_others else states),
        states=states,
        has_other_states=has_others,
        concurrent=[
            op for op in before if op.return_ns is None or op.return_ns >= offender.invoke_ns
        ],
        core=sorted([*core, offender], key=lambda op: (op.invoke_ns, op is offender)),
        is_minimal=is_minimal,
        count=len(part),
    )


def weaken(op: Operation) -> list[Operation]:
    """Discard an operation's result: drop a read, and give a write an unknown outcome."""
    if fit_of(op)[0] != "writes":
        return []
    return [msgspec.structs.replace(op, status="unknown", return_ns=None, output=None)]


def _with_certain(before: Sequence[Operation], certain: set[int]) -> list[Operation]:
    """Return all operations; weaken those whose ids are not in `certain`."""
    kept: list[Operation] = []
    for op in before:
        if id(op) in certain:
            kept.append(op)
        else:
            kept.extend(weaken(op))
    return kept


def _returned_by(operations: Sequence[Operation], time_ns: int) -> list[Operation]:
    return [op for op in operations if op.return_ns is not None and op.return_ns <= time_ns]


def _find_offender(operations: Sequence[Operation], found: SearchResult) -> Operation:
    """Return the first operation, by return time, that contradicts everything before it.

    The search stops there or earlier, because it also uses the results of operations that were
    still running, and those may be the wrong ones. More results never allow more orders, so
    bisection finds the first one.
    """
    assert found.place is not None
    done = [op for op in operations if op.return_ns is not None]
    done.sort(key=lambda op: op.return_ns or 0)
    bound = 2 * found.configurations + CORE_CONFIGURATIONS

    def contradicts(last: int) -> bool:
        end_ns = done[last].return_ns or 0
        asked = [op for op in operations if op.invoke_ns <= end_ns]
        problem = compile_key(_with_certain(asked, set(map(id, done[: last + 1]))))
        return search(problem, max_configurations=bound).verdict == "not-linearizable"

    stuck = operations[found.place]
    searched = bool(found.states)  # otherwise an earlier one may exist
    low = next((at for at, op in enumerate(done) if op is stuck and searched), 0)
    high = len(done) - 1
    if contradicts(low):
        high = low
    while low < high:
        middle = (low + high) // 2
        if contradicts(middle):
            high = middle
        else:
            low = middle + 1
    return done[high]


def _states(
    before: Sequence[Operation], certain: Sequence[Operation], offender: Operation
) -> tuple[list[Value | None], bool]:
    """Return the key's possible values when `offender` returned, and whether there are others.

    A read that nothing can explain replaces `offender`, so that the search tries all orders and
    stops there.
    """
    probe = msgspec.structs.replace(offender, op="get", expected=None, value=None, output=NOWHERE)
    operations = [*_with_certain(before, set(map(id, certain))), probe]
    until_ms = clock.monotonic_ms() + STATES_MS

    def is_late() -> bool:
        return clock.monotonic_ms() >= until_ms

    for concrete in (True, False):
        problem = compile_key(operations, concrete=concrete, must_search=True)
        bound = CORE_CONFIGURATIONS if concrete else MAX_CONFIGURATIONS
        result = search(problem, max_configurations=bound, is_late=is_late)
        if result.verdict == "not-linearizable":
            numbers = [state for state in result.states if state not in {OTHER_TEXT, OTHER_NUMBER}]
            values = [problem.effects.values[number] for number in numbers]
            return values, len(numbers) < len(result.states)
        until_ms += STATES_MS
    return [], True


def _shrink(
    before: Sequence[Operation], certain: Sequence[Operation], offender: Operation, until_ms: int
) -> tuple[list[Operation], bool]:
    """Return the smallest set of certain operations found that contradicts `offender`."""

    def is_late() -> bool:
        return clock.monotonic_ms() >= until_ms

    def contradicts(some: Sequence[Operation]) -> bool:
        problem = compile_key([*_with_certain(before, set(map(id, some))), offender])
        found = search(problem, max_configurations=CORE_CONFIGURATIONS, is_late=is_late)
        return found.verdict == "not-linearizable"

    by_return = sorted(certain, key=lambda op: op.return_ns or 0)
    related = [
        op for op in by_return if offender.output is not None and op.value == offender.output
    ]
    core = list(by_return)
    size = 4
    while size < len(by_return) and not is_late():
        latest = by_return[-size:]
        some = latest + [op for op in related if not any(op is other for other in latest)]
        if contradicts(some):
            core = some
            break
        size *= 4
    return _leave_out(core, contradicts, is_late)


def _leave_out(
    core: list[Operation],
    contradicts: Callable[[Sequence[Operation]], bool],
    is_late: Callable[[], bool],
) -> tuple[list[Operation], bool]:
    """Leave out ever smaller runs of operations while the rest still contradicts."""
    size = max(1, len(core) // 2)
    while core:
        start = 0
        smaller = False
        while start < len(core):
            if is_late():
                return core, False
            rest = core[:start] + core[start + size :]
            if contradicts(rest):
                core, smaller = rest, True
            else:
                start += size
        if size == 1 and not smaller:
            break
        size = max(1, size // 2)
    return core, True


def _describe(op: Operation, part: Sequence[Operation], states: Sequence[Value | None]) -> str:
    """Describe in one sentence what is wrong with an operation's result."""
    match op.op:
        case "get" if op.output is None:
            return "a read found no such key, but it existed"
        case "get" if any(other.op in {"append", "incr"} for other in part):
            return _describe_read_of_sum(op, states)
        case "get":
            return _describe_read(op, part)
        case "cas" if op.output is True and op.expected is None:
            return "a cas that expected no key returned true, but the key existed"
        case "cas" if op.output is True:
            return f"a cas returned true, but the key cannot have been {spell(op.expected)}"
        case "cas" if op.expected is None:
            return "a cas that expected no key returned false, but there was none"
        case "cas":
            return f"a cas returned false, but the key can only have been {spell(op.expected)}"
        case "delete" if op.output is True:
            return "a delete returned true, but there was nothing to delete"
        case "delete":
            return "a delete returned false, but there was something to delete"
        case _ if op.output is not None:
            return f"an {op.op} returned {spell(op.output)}, which no order of operations gives"
        case _:
            return f"a {op.op} has no place in any order"


def _describe_read_of_sum(op: Operation, states: Sequence[Value | None]) -> str:
    """Describe what is wrong with a read of a key that has appends or increments."""
    seen = op.output
    longer = [isinstance(s, str) and isinstance(seen, str) and s.startswith(seen) for s in states]
    if longer and all(longer):
        return f"a read returned {spell(seen)} without what was appended to it before"
    return f"a read returned {spell(seen)}, which no order of operations gives"


def _describe_read(op: Operation, part: Sequence[Operation]) -> str:
    assert op.return_ns is not None
    writers = [other for other in part if other.is_write and other.value == op.output]
    done = [other for other in writers if other.status != "fail" and fit_of(other)[0] == "writes"]
    if not done:
        failed = "a value whose write had certainly failed"
        return f"a read returned {failed if writers else 'a value that no one wrote'}"
    if all(other.invoke_ns > op.return_ns for other in done):
        return "a read returned a value before it was written"
    if all(other.return_ns is not None and other.return_ns < op.invoke_ns for other in done):
        return "a read returned a value that was already overwritten"
    return "a read returned a value that the key cannot have had at any time during the read"


def spell(value: Value | bool | None) -> str:
    """Format a value for display: strings in quotes, long ones cut; null is "no key"."""
    if value is None:
        return "no key"
    if isinstance(value, str):
        return f'"{value}"' if len(value) <= 40 else f'"{value[:16]}…{value[-16:]}"'
    return str(value).lower() if isinstance(value, bool) else str(value)


def describe_operation(op: Operation) -> str:
    """Return an operation and its answer in a few words."""
    value = spell(op.value)
    match op.op:
        case "get":
            words = f"get → {spell(op.output)}"
        case "put":
            words = f"put {value}"
        case "delete":
            words = "delete"
        case "cas":
            words = f"cas {spell(op.expected)} to {value}"
        case "append":
            words = f"append {value}"
        case "incr":
            words = f"incr by {1 if op.value is None else op.value}"
    if op.op not in {"get", "put"} and op.output is not None:
        words += f" → {spell(op.output)}"
    return escape_controls(words + (" (unknown)" if op.status == "unknown" else ""))
