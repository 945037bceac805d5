"""Prepares one key's history for the search: required and optional operations, with windows.

`compile_key` turns operations into `SearchLevel`s: one for every operation that returned and must
be placed, ordered by return time. It takes these steps, none of which changes the verdict:

1. Operations that failed did not happen. Gets with an unknown outcome say nothing.
2. **Unique values narrow time windows.** Suppose that only one operation in the history can have
   written a value, and an operation that certainly happened found that value. Then the write
   happened, and before that operation returned. So the write's window ends there at the latest, an
   unknown outcome becomes a known one, and the reader's window cannot begin before the write's. All
   three follow from the history, so no order is lost. Otherwise an unknown write would stay open
   forever and double the work for everything after it. A value that no operation found closes no
   window, but it is not distinguished from others either (`values`), so such writes are
   interchangeable. If a value was found before any operation began to write it, there is no order,
   without a search.
3. Some operations changed nothing, as their output shows: gets, and cas and delete that returned
   false. They are not placed one by one. A level says which of them fit which value, and the search
   takes them as soon as they fit. This is sound: moving such an operation to an earlier point of
   its window, where it also fits, affects no other operation.
4. Unknown writes with the same effect form a class. They have no end, so any order can use them in
   the order of their invocation. The search only counts how many of a class it has used.

Two events in the same nanosecond count as concurrent: invocations come before returns.
"""

from bisect import insort
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.testing.checker.history import Operation, Value
from zraft.testing.checker.values import Effects

NEVER_NS = 1 << 200
"""The return time of a write with an unknown outcome."""

Groups = tuple[tuple[int, tuple[int, ...]], ...]


class Option(NamedTuple):
    """A class of unknown writes: its `effect`, its counter's bit field, and the number invoked."""

    effect: int
    shift: int
    ones: int
    limit: int


class SearchLevel(NamedTuple):
    """The operations that are pending when one operation, the level's own, returns.

    `bit` is its bit in the masks of this level. `wanted` is the value that it must find if it
    changes nothing (otherwise -1). `groups` are the pending writes by effect, each with the bits of
    its members, ordered by return time. `fits[value]` is the mask of the pending operations that
    find exactly this value. `misfits` are those that must not find the value under which
    `misfit_at` lists them. `options` can be used in any state, `cas_options[value]` only in this
    one.
    """

    bit: int
    wanted: int
    groups: Groups
    fits: dict[int, int]
    misfits: int
    misfit_at: dict[int, int]
    options: tuple[Option, ...]
    cas_options: dict[int, tuple[Option, ...]]
    place: int  # the position of the level's own operation in the key's history


@dataclass(slots=True)
class KeyProblem:
    """The search problem of one key. `guards` has a bit above each counter of unknown writes."""

    effects: Effects
    levels: list[SearchLevel]
    guards: int
    impossible: int | None  # an operation that read an unwritten value; no search


@dataclass(slots=True)
class _Windows:
    """When each operation of a key can have happened, by its position in the history."""

    operations: Sequence[Operation]
    begin_ns: list[int] = field(init=False)
    end_ns: list[int] = field(init=False)
    closed: set[int] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.begin_ns = [op.invoke_ns for op in self.operations]
        self.end_ns = [_end_of(op) for op in self.operations]

    def must_be_placed(self, position: int) -> bool:
        """Whether an operation certainly happened."""
        return self.operations[position].status == "ok" or position in self.closed

    def is_sure(self, position: int) -> bool:
        """Whether a cas or delete certainly found what it needs."""
        op = self.operations[position]
        return (op.status == "ok" and op.output is True) or position in self.closed

    def rank(self, position: int) -> int:
        """Return the order of returns in the same nanosecond: first those whose value was seen."""
        return 1 if self.end_ns[position] == self.operations[position].return_ns else 2

    def found(self, position: int) -> Value | None:
        """Return the value that an operation certainly found, or None."""
        op = self.operations[position]
        if op.op == "get":
            found = op.output if op.status == "ok" else None
            assert found is not True
            assert found is not False
            return found
        return op.expected if op.op == "cas" and self.is_sure(position) else None


def _end_of(op: Operation) -> int:
    if op.status == "unknown" or op.return_ns is None:
        return NEVER_NS
    return op.return_ns


class _Writers:
    """Which operations can have written a value. Ignores what appends and incrs may produce."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self._first_ns: dict[Value, int] = {}
        self._sole: dict[Value, int] = {}
        self._counts = any(op.op == "incr" for op in operations)
        texts = {op.value for op in operations if op.op == "append"}
        self._endings = tuple(text for text in texts if isinstance(text, str))
        for position, op in enumerate(operations):
            if op.op == "put" or (op.op == "cas" and fit_of(op)[0] == "writes"):
                assert op.value is not None
                known_ns = self._first_ns.get(op.value, NEVER_NS)
                self._sole[op.value] = position if known_ns == NEVER_NS else -1
                self._first_ns[op.value] = min(known_ns, op.invoke_ns)

    def sole(self, value: Value) -> int | None:
        """Return the only operation that can have written a value, or None."""
        position = self._sole.get(value, -1)
        return None if position < 0 or self._is_sum(value) else position

    def could_be_by(self, value: Value, time_ns: int) -> bool:
        """Return whether an operation that can have written it had begun by then."""
        return self._first_ns.get(value, NEVER_NS) <= time_ns or self._is_sum(value)

    def _is_sum(self, value: Value) -> bool:
        return value.endswith(self._endings) if isinstance(value, str) else self._counts


def _close_windows(windows: _Windows) -> int | None:
    """Narrow the windows (step 2). Readers are sorted by end, so each window closes only once.

    Return the first reader of a value that cannot have been written by then, or None.
    """
    operations = windows.operations
    writers = _Writers(operations)
    begin_ns, end_ns = windows.begin_ns, windows.end_ns
    finders = [
        position
        for position, op in enumerate(operations)
        if op.status == "ok" and windows.found(position) is not None
    ]
    finders.sort(key=lambda position: end_ns[position])
    impossible: int | None = None
    for first in finders:
        value = windows.found(first)
        assert value is not None
        if impossible is None and not writers.could_be_by(value, end_ns[first]):
            impossible = first
        finder: int | None = first
        while finder is not None:
            value = windows.found(finder)
            writer = None if value is None else writers.sole(value)
            if writer is None or end_ns[writer] <= end_ns[finder]:
                break
            if begin_ns[writer] > end_ns[finder]:
                break  # found before it was written: the search will report it
            end_ns[writer] = end_ns[finder]
            if operations[writer].status == "unknown":
                windows.closed.add(writer)
            finder = writer
    for finder in finders:
        value = windows.found(finder)
        writer = None if value is None else writers.sole(value)
        if writer is not None and begin_ns[writer] <= end_ns[finder]:
            begin_ns[finder] = max(begin_ns[finder], begin_ns[writer])
    return impossible


class _Pending:
    """What is pending at a moment, updated while stepping through the events of a key."""

    def __init__(self, effects: Effects, windows: _Windows, shifts: dict[int, tuple[int, int]]):
        self._effects = effects
        self._windows = windows
        self._shifts = shifts
        self._free: list[int] = []
        self._bits: dict[int, int] = {}
        self._writes: list[tuple[int, int, int, int]] = []  # (end, rank, index, effect), sorted
        self._fits: dict[int, int] = {}
        self._misfit_at: dict[int, int] = {}
        self._misfits = 0
        self._invoked: dict[int, int] = {}  # class of unknown writes -> how many
        self._groups: Groups | None = ()
        self._options: tuple[tuple[Option, ...], dict[int, tuple[Option, ...]]] | None = ((), {})

    def begin(self, position: int) -> None:
        """Handle the invocation of an operation that must be placed."""
        bit = self._free.pop() if self._free else 1 << len(self._bits)
        self._bits[position] = bit
        self._toggle(position, bit)

    def end(self, position: int) -> None:
        """Handle its return, which creates its level."""
        bit = self._bits.pop(position)
        self._free.append(bit)
        self._toggle(position, bit)

    def begin_unknown(self, effect: int) -> None:
        """Handle the invocation of a write with an unknown outcome."""
        self._invoked[effect] = self._invoked.get(effect, 0) + 1
        self._options = None

    def _toggle(self, position: int, bit: int) -> None:
        op = self._windows.operations[position]
        kind, value = fit_of(op)
        if kind == "finds":
            number = self._effects.number(value)
            self._fits = _with_bit(self._fits, number, bit)
        elif kind == "misses":
            number = self._effects.number(value)
            self._misfit_at = _with_bit(self._misfit_at, number, bit)
            self._misfits ^= bit
        else:
            effect = self._effects.effect_of(op, sure=self._windows.is_sure(position))
            entry = (self._windows.end_ns[position], self._windows.rank(position), position, effect)
            if position in self._bits:
                insort(self._writes, entry)
            else:
                self._writes.remove(entry)
            self._groups = None

    def level(self, position: int) -> SearchLevel:
        """Return the level of an operation that is about to return."""
        if self._groups is None:
            groups: dict[int, tuple[int, ...]] = {}
            for _, _, member, effect in self._writes:
                groups[effect] = (*groups.get(effect, ()), self._bits[member])
            self._groups = tuple(groups.items())
        if self._options is None:
            self._options = self._list_options()
        options, cas_options = self._options
        kind, value = fit_of(self._windows.operations[position])
        wanted = self._effects.number(value) if kind == "finds" else -1
        return SearchLevel(
            self._bits[position],
            wanted,
            self._groups,
            self._fits,
            self._misfits,
            self._misfit_at,
            options,
            cas_options,
            position,
        )

    def _list_options(self) -> tuple[tuple[Option, ...], dict[int, tuple[Option, ...]]]:
        options: list[Option] = []
        cas_options: dict[int, tuple[Option, ...]] = {}
        for effect, count in self._invoked.items():
            option = Option(effect, *self._shifts[effect], count)
            key = self._effects.keys[effect]
            if key[0] == "cas":
                expected = key[1]
                assert isinstance(expected, int)
                cas_options[expected] = (*cas_options.get(expected, ()), option)
            else:
                options.append(option)
        return tuple(options), cas_options


def _with_bit(masks: dict[int, int], number: int, bit: int) -> dict[int, int]:
    """Return a copy with one bit flipped; existing levels keep theirs."""
    mask = masks.get(number, 0) ^ bit
    turned = {**masks, number: mask}
    if not mask:
        del turned[number]
    return turned


def fit_of(op: Operation) -> tuple[str, Value | None]:
    """Return what an operation that changed nothing must or must not have found.

    ("finds", value), ("misses", value), or ("writes", None) for one that may have changed
    something.
    """
    match op.op:
        case "get":
            assert op.output is not True
            assert op.output is not False
            return "finds", op.output
        case "delete" if op.status == "ok" and op.output is False:
            return "finds", None
        case "cas" if op.status == "ok" and op.output is False:
            return "misses", op.expected
        case _:
            return "writes", None


def happened(operations: Sequence[Operation]) -> list[Operation]:
    """Return the operations that matter: not failed ones, and no gets without an answer."""
    return [
        op for op in operations if op.status == "ok" or (op.status == "unknown" and op.op != "get")
    ]


def compile_key(
    operations: Sequence[Operation], *, concrete: bool = False, must_search: bool = False
) -> KeyProblem:
    """Return the problem that the search must solve for one key's operations, in any order.

    Args:
        operations: of one key, as `happened` returns them.
        concrete: distinguish all values, for a report. This is slower; the verdict is the same.
        must_search: search even if the result is `impossible`, for the states on the way.
    """
    effects = Effects(operations, concrete=concrete)
    windows = _Windows(operations)
    impossible = _close_windows(windows)
    if impossible is not None and not must_search:
        return KeyProblem(effects, [], 0, impossible)
    begins, ends = [], []
    sizes: dict[int, int] = {}
    for position, op in enumerate(operations):
        if windows.must_be_placed(position):
            begins.append((windows.begin_ns[position], 0, position, -1))
            ends.append((windows.end_ns[position], windows.rank(position), position, -1))
        else:
            effect = effects.effect_of(op, sure=False)
            sizes[effect] = sizes.get(effect, 0) + 1
            begins.append((windows.begin_ns[position], 0, position, effect))
    shifts: dict[int, tuple[int, int]] = {}
    guards = shift = 0
    for effect, size in sizes.items():
        width = size.bit_length()
        shifts[effect] = (shift, (1 << width) - 1)
        guards |= 1 << (shift + width)
        shift += width + 1
    pending = _Pending(effects, windows, shifts)
    levels = []
    for _, is_end, position, effect in sorted(begins + ends):
        if is_end:
            levels.append(pending.level(position))
            pending.end(position)
        elif effect >= 0:
            pending.begin_unknown(effect)
        else:
            pending.begin(position)
    return KeyProblem(effects, levels, guards, None)
