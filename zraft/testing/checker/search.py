"""The search for a linearization of one key: Wing and Gong's algorithm with Lowe's memoization.

J. Wing, C. Gong, "Testing and Verifying Concurrent Objects" (1993); G. Lowe, "Testing for
Linearizability" (2017). The search goes through the returns in order. It places an operation as
late as possible: when the return is reached before which it must be placed ("just in time"). So a
configuration is small: the level, which of the operations pending there are placed, how many
unknown writes of each class were used, and the value. A configuration is tried only once. If two
are equal except that one used fewer unknown writes, it can do everything that the other can, so the
other is not tried.

There is no recursion. The number of configurations and the time are limited, and a search that
reaches a limit is undecided. If there is no order, the furthest level that was reached names the
operation that cannot be placed.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from zraft.testing.checker.problem import KeyProblem, SearchLevel
from zraft.testing.checker.values import ABSENT

Verdict = Literal["linearizable", "not-linearizable", "undecided"]

CLOCK_CHECK_EVERY = 1024  # configurations between two checks of the clock
STATE_BITS = 32
STACK_FACTOR = 4  # the queue may be this many times as long as the memo

Configuration = tuple[int, int, int, int]
"""Level, mask of its pending operations that are placed, unknown writes used, value."""


@dataclass(slots=True)
class SearchResult:
    """The result of the search. `place` and `states` are set if there is no order.

    `place` is the operation that cannot be placed: there is an order for everything that returned
    before it, but none that includes it. `states` are the values that the key can have when it
    returns. There are none if it read a value that was never written, which needs no search.
    """

    verdict: Verdict
    configurations: int
    place: int | None = None
    states: tuple[int, ...] = ()


def search(
    problem: KeyProblem,
    *,
    max_configurations: int,
    is_late: Callable[[], bool] = lambda: False,
) -> SearchResult:
    """Look for an order.

    Args:
        problem: of one key.
        max_configurations: how many to remember; each takes about 100 bytes.
        is_late: called now and then; true ends the search.
    """
    if problem.impossible is not None:
        return SearchResult("not-linearizable", 0, problem.impossible)
    levels = problem.levels
    last = len(levels)
    seen: list[dict[int, list[int]]] = [{} for _ in levels]
    stack: list[Configuration] = [(0, 0, 0, ABSENT)]
    count = furthest = 0
    while stack:
        depth, mask, used, state = stack.pop()
        while depth < last:
            level = levels[depth]
            mask |= level.fits.get(state, 0)
            if level.misfits:
                mask |= level.misfits & ~level.misfit_at.get(state, 0)
            if not mask & level.bit:
                break
            mask ^= level.bit
            depth += 1
        else:
            return SearchResult("linearizable", count)
        key = mask << STATE_BITS | state
        before = seen[depth].get(key)
        if before is None:
            seen[depth][key] = [used]
        elif _is_dominated(used, before, problem.guards):
            continue
        else:
            before.append(used)
        furthest = max(furthest, depth)
        count += 1
        full = count >= max_configurations or len(stack) > STACK_FACTOR * max_configurations
        if full or (not count % CLOCK_CHECK_EVERY and is_late()):
            return SearchResult("undecided", count)
        _push_next(problem, level, (depth, mask, used, state), stack)
    states = tuple(sorted({key & ((1 << STATE_BITS) - 1) for key in seen[furthest]}))
    return SearchResult("not-linearizable", count, levels[furthest].place, states)


def _is_dominated(used: int, before: list[int], guards: int) -> bool:
    """Return whether one of `before` used no more of any class; compares all counts at once."""
    raised = used | guards
    return any((raised - other) & guards == guards for other in before)


def _push_next(
    problem: KeyProblem, level: SearchLevel, at: Configuration, stack: list[Configuration]
) -> None:
    """Add the possible next steps. The first to try is pushed last: what the level's own operation
    waits for, then writes by return time, then unknown ones.
    """
    depth, mask, used, state = at
    tables, apply = problem.effects.tables, problem.effects.apply
    wanted = level.wanted
    fitting: list[Configuration] = []
    if level.options or level.cas_options:
        for option in (*level.options, *level.cas_options.get(state, ())):
            if used >> option.shift & option.ones >= option.limit:
                continue
            after = tables[option.effect].get(state)
            if after is None:
                after = apply(option.effect, state)
            if after >= 0 and after != state:
                stack.append((depth, mask, used + (1 << option.shift), after))
    for effect, bits in reversed(level.groups):
        for bit in bits:
            if not mask & bit:
                break
        else:
            continue
        after = tables[effect].get(state)
        if after is None:
            after = apply(effect, state)
        if after >= 0:
            chosen = fitting if after == wanted else stack
            chosen.append((depth, mask | bit, used, after))
    stack += fitting
