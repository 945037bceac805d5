"""Numbers the values of one key and the effects of its operations, for the search.

`Effects` numbers the values of one key's history and the effects of its operations, and says which
value results from an effect. It does not deal with time.

**Values that no operation looks for are merged.** An operation *looks for* a value if it can
distinguish it from others: a get returned it, a cas expects it, an append or incr returned it. All
other strings behave alike: no get returns them, no cas matches them, and a delete finds something.
So they share one number. All other numeric values share another. This merges states of the search
and makes writes interchangeable, without changing the verdict.

A cas with an unknown outcome looks for what it expects only if another operation looks for what it
writes. Otherwise it replaces one indistinguishable value by another. If the history has appends, a
string also counts if it is the beginning of one that is looked for, because appends can still
complete it. If the history has incrs, every number counts.
"""

from bisect import bisect_left
from collections.abc import Iterable

from zraft.testing.checker.history import Operation, Value

ABSENT = 0
OTHER_TEXT = 1
OTHER_NUMBER = 2
ILLEGAL = -1

EffectKey = tuple[object, ...]
"""("put", value) · ("delete", must) · ("cas", expected, value, must) · ("append", text, output) ·
("incr", by, output). Values are numbers. `must` means that the operation certainly found what it
needs. Texts and outputs are as in the history.
"""

UNSEEN = ("unseen",)
"""Replaces an append's text that is not part of any value that is looked for."""


class Effects:
    """The values and effects of one key.

    With `concrete`, all values that were certainly written are distinguished, and so is everything
    that appends can produce. This costs more; use it for reports that people read.
    """

    def __init__(self, operations: Iterable[Operation], *, concrete: bool = False) -> None:
        """Find out which values of these operations are looked for."""
        operations = list(operations)
        self.values: list[Value | None] = [None, None, None]
        self.keys: list[EffectKey] = []
        self.tables: list[dict[int, int]] = []
        self._concrete = concrete
        self._number_of: dict[Value, int] = {}
        self._effect_of: dict[EffectKey, int] = {}
        self._appends = self._incrs = False
        self._looked_for: set[Value] = set()
        for op in operations:
            self._note_observed(op)
        self._note_unknown_cas(operations)
        if concrete and not self._appends:
            written = (op.value for op in operations if op.status == "ok")
            self._looked_for.update(value for value in written if value is not None)
        self._texts = sorted(v for v in self._looked_for if isinstance(v, str))

    def _note_observed(self, op: Operation) -> None:
        done = op.status == "ok"
        match op.op:
            case "cas":
                if done and op.expected is not None:
                    self._looked_for.add(op.expected)
                return
            case "append":
                self._appends = True
            case "incr":
                self._incrs = True
            case "get":
                pass
            case "put" | "delete":
                return
        if done and op.output is not None:
            self._looked_for.add(op.output)

    def _note_unknown_cas(self, operations: list[Operation]) -> None:
        """Add what unknown cas expect, if the value that they write is looked for."""
        maybe = [op for op in operations if op.op == "cas" and op.status != "ok"]
        if self._appends or self._incrs:
            self._looked_for.update(op.expected for op in maybe if op.expected is not None)
            return
        sources: dict[Value | None, list[Value]] = {}
        for op in maybe:
            if op.expected is not None:
                sources.setdefault(op.value, []).append(op.expected)
        found = list(self._looked_for)
        while found:
            for source in sources.pop(found.pop(), ()):
                self._looked_for.add(source)
                found.append(source)

    def number(self, value: Value | None) -> int:
        """Return the number of a value; indistinguishable values share one."""
        if value is None:
            return ABSENT
        number = self._number_of.get(value)
        if number is None:
            if self._is_looked_for(value):
                number = len(self.values)
                self.values.append(value)
            else:
                number = OTHER_TEXT if isinstance(value, str) else OTHER_NUMBER
            self._number_of[value] = number
        return number

    def _is_looked_for(self, value: Value) -> bool:
        if not isinstance(value, str):
            return self._incrs or value in self._looked_for
        if not self._appends:
            return value in self._looked_for
        if self._concrete:
            return True
        position = bisect_left(self._texts, value)  # those that begin with it come from here on
        return position < len(self._texts) and self._texts[position].startswith(value)

    def is_unseen(self, text: str) -> bool:
        """Return whether a text is in no value that is looked for."""
        return not self._concrete and not any(text in seen for seen in self._texts)

    def effect(self, key: EffectKey) -> int:
        """Return the number of an effect; equal effects have equal numbers."""
        number = self._effect_of.get(key)
        if number is None:
            number = self._effect_of[key] = len(self.keys)
            self.keys.append(key)
            self.tables.append({})
        return number

    def effect_of(self, op: Operation, *, sure: bool) -> int:
        """Return the effect of a write. `sure`: it certainly did what it was meant to do."""
        match op.op:
            case "put":
                key: EffectKey = ("put", self.number(op.value))
            case "delete":
                key = ("delete", sure)
            case "cas":
                key = ("cas", self.number(op.expected), self.number(op.value), sure)
            case "append":
                assert isinstance(op.value, str)
                output = op.output if op.status == "ok" else None
                unseen = output is None and self.is_unseen(op.value)
                key = ("append", UNSEEN if unseen else op.value, output)
            case "incr":
                key = (
                    "incr",
                    1 if op.value is None else op.value,
                    op.output if op.status == "ok" else None,
                )
            case "get":
                raise AssertionError("a get has no effect")
        return self.effect(key)

    def apply(self, effect: int, state: int) -> int:
        """Return the resulting value, or ILLEGAL if the operation cannot have met this value."""
        result = self._compute(self.keys[effect], state)
        self.tables[effect][state] = result
        return result

    def _compute(self, key: EffectKey, state: int) -> int:
        match key:
            case ("put", int(number)):
                return number
            case ("delete", must):
                return ILLEGAL if must and state == ABSENT else ABSENT
            case ("cas", int(expected), int(number), must):
                if state == expected:
                    return number
                return ILLEGAL if must else state
            case ("append", text, output):
                return self._append(state, text, output)
            case ("incr", int(by), output):
                value = self.values[state]
                if isinstance(value, str) or state in {OTHER_TEXT, OTHER_NUMBER}:
                    return ILLEGAL
                total = (value or 0) + by
                return self.number(total) if output in {None, total} else ILLEGAL
            case _:
                raise AssertionError(key)

    def _append(self, state: int, text: object, output: object) -> int:
        value = self.values[state]
        if state == OTHER_NUMBER or isinstance(value, int | float):
            return ILLEGAL
        if state == OTHER_TEXT or not isinstance(text, str):
            return OTHER_TEXT if output is None else ILLEGAL
        result = (value or "") + text
        return self.number(result) if output in {None, result} else ILLEGAL
