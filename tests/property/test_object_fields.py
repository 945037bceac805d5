"""The fields of a replicated object behave like Python's own dict, list and set.

Random commands run on both. Some fail half-way, snapshots are read late, and states are restored.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

import zraft
from tests.support.objects import Hosted
from zraft.machine.objects import rows

GROW = ["d.setdefault({a}, []).append({b})", "l.insert({a}, [{b}])", "l.append([])", "s.add({a})"]
STEPS = (
    """d.update({{{a}: [{b}]}}); d.pop({a}); d.pop({b}); d.popitem(); d[{a}].append(1); {a} in d
'x' in d; list(reversed(d)); len(d); d | {{1: []}}; d == {{}}; {a} == 0 and d.clear()
l.pop(); l.pop(0); l.pop({a}); l[{a}].append(2); l[{a}:{b}]; l.__delitem__(slice({a}, {b}, {c}))
l.__setitem__(slice({a}, {b}), [[3]]); l.sort(); l.reverse(); l.remove([]); l + [[4]]; l == []
l.extend([[5], [6]]); l.index([{b}]); {a} == 0 and l.clear()
s.discard({a}); s.remove({a}); s.update({{{a}, {b}}}); sorted(s & {{{a}}}); sorted({{{a}}} - s)
s.symmetric_difference_update([{a}, {b}]); s.intersection_update(range(-20, {a})); len(s)
s.add(s.pop()); s.issubset(range({a})); sorted(s.union([{a}])); s.difference_update([{a}])
""".strip()
    .replace("\n", "; ")
    .split("; ")
)


class Collections(zraft.Replicated):
    mapping: dict[int, list[int]]
    sequence: list[list[int]]
    members: set[int]

    @zraft.command
    def run(self, steps: list[str], fails: bool = False) -> list[str]:
        names = {"d": self.mapping, "l": self.sequence, "s": self.members}
        results = []
        for step in steps:
            try:
                results.append(repr(eval(step, names)))
            except (LookupError, ValueError) as error:
                results.append(type(error).__name__)
        if fails:
            raise InterruptedError
        return results


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("seed", "level"), [(0, 1), (1, 1), (2, 1), (3, 1), (4, 5), (5, 6), (6, 8)]
)
def test_fields_behave_like_the_builtins(seed, level, monkeypatch) -> None:
    monkeypatch.setattr(rows, "PAGE", 8)
    random, model = Random(seed), Collections()
    steady, restored = Hosted(Collections), Hosted(Collections)
    steady.machine.level = restored.machine.level = level
    frozen, expected = steady.machine.snapshot(), steady.state()
    for _ in range(300):
        steps = [
            step.format(
                a=random.randint(-15, 15), b=random.randint(-15, 15), c=random.choice([1, 3, -2])
            )
            for step in random.choices(GROW * 5 + STEPS, k=random.randint(1, 12))
        ]
        if random.random() < 0.2:
            with suppress(InterruptedError):
                steady.proxy.run(steps, fails=True)
            steps = ["d", "l", "sorted(s)"]
        assert steady.proxy.run(steps) == restored.proxy.run(steps) == model.run(steps), steps
        assert steady.machine.digest() == restored.machine.digest()
        if random.random() < 0.1:
            assert list(frozen) == expected
            frozen, expected = steady.machine.snapshot(), restored.state()
            restored.machine.restore(expected)


@pytest.mark.parametrize("order", [1, -1])
def test_pages_that_are_nearly_empty_are_merged(order: int) -> None:
    table, keys = rows.Rows(), [b"%d" % number for number in range(20_000)]
    for key in keys:
        table.put(key, key)
    frozen = table.freeze()
    for key in keys[::order]:
        if int(key) % 100:
            table.delete(key)
    assert [table.get(key) for key in table] == keys[::100]
    assert len(table._pages) <= 8
    assert [key for key, _ in frozen] == keys
