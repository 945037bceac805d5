"""Checker verdicts: one line for a pass, and a small diagram for a violation.

The diagram shows the contradicting operations as bars over time (in order, not to scale), the one
that cannot be linearized, and the values that the key could have had.
"""

from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import Any

from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_INCONCLUSIVE, EXIT_OK
from zraft.cli.output import Output, join_and, plural
from zraft.testing.checker.counterexample import Counterexample, describe_operation, spell
from zraft.testing.checker.history import Operation, to_fields
from zraft.testing.checker.linearizability import CheckResult
from zraft.testing.checker.store import StoreResult

BAR_COLUMNS = 28
MAX_BARS = 12
MAX_SHOWN = 3
MAX_STATES = 5
NOTHING_SUCCEEDED = "no operation succeeded with a result to check, so the history proves nothing"

EXIT_OF = {
    "linearizable": EXIT_OK,
    "not-linearizable": EXIT_CHECK_FAILED,
    "undecided": EXIT_INCONCLUSIVE,
    "consistent": EXIT_OK,
    "inconsistent": EXIT_CHECK_FAILED,
}


def verdict_document(result: CheckResult | StoreResult) -> dict[str, Any]:
    """Return the JSON form of a verdict. The fields of both results are a published contract."""
    document = {field.name: getattr(result, field.name) for field in fields(result)}
    if isinstance(result, StoreResult):
        return document | {"complaints": [one._asdict() for one in result.complaints]}
    return document | {"counterexamples": [*map(_counterexample_document, result.counterexamples)]}


def _counterexample_document(found: Counterexample) -> dict[str, Any]:
    return {
        "key": found.key,
        "why": found.why,
        "operation": to_fields(found.operation),
        "states_before": found.states,
        "other_states": found.has_other_states,
        "core": [to_fields(op) for op in found.core],
        "minimal": found.is_minimal,
        "of": found.count,
        "concurrent": [to_fields(op) for op in found.concurrent],
    }


def _write_store_verdict(out: Output, result: StoreResult) -> None:
    counts = {
        "transaction": result.transactions,
        "watch answer": result.heard,
        "revision": result.revisions,
        "held lock": result.holds,
        "delivered job": result.deliveries,
    }
    checked = "".join(f"{plural(count, what)}, " for what, count in counts.items() if count)
    amount = f"({checked}checked in {format_ms(result.elapsed_ms)})"
    match result.verdict:
        case "consistent":
            out.line(f"consistent {out.paint('✓', 'green')}  {amount}")
        case "undecided":
            out.line(f"consistent {out.paint('?', 'yellow')}  undecided {amount}")
            if result.unexplained:
                out.line(f"  no recorded operation explains revision {result.unexplained[0]}")
            else:
                out.line(f"  {NOTHING_SUCCEEDED}")
        case "inconsistent":
            for rule, revision, _, why in result.complaints[:MAX_SHOWN]:
                where = f", revision {revision}" if revision else ""
                head = f"consistent {out.paint('✗', 'bold red')}  {rule}{where}: "
                out.line(f"{head}{why}")
            more = len(result.complaints) - MAX_SHOWN
            if more > 0:
                out.line(f"consistent {out.paint('✗', 'bold red')}  {plural(more, 'more time')}")
            out.line(amount)


def write_verdict(out: Output, result: CheckResult | StoreResult) -> None:
    """Write a verdict for people."""
    if isinstance(result, StoreResult):
        _write_store_verdict(out, result)
        return
    amount = f"{plural(result.operations, 'op')}, {plural(result.keys, 'key')}"
    took = f"checked in {format_ms(result.elapsed_ms)}"
    match result.verdict:
        case "linearizable":
            out.line(f"linearizable {out.paint('✓', 'green')}  ({amount}, {took})")
        case "undecided":
            out.line(f"linearizable {out.paint('?', 'yellow')}  undecided ({amount}, {took})")
            if result.undecided:
                keys = _listed(result.undecided)
                out.line(f"  time or memory ran out on {keys}; no violation was found so far")
            else:
                out.line(f"  {NOTHING_SUCCEEDED}")
        case "not-linearizable":
            for found in result.counterexamples[:MAX_SHOWN]:
                _write_counterexample(out, found)
            more = len(result.not_linearizable) - MAX_SHOWN
            if more > 0:
                out.line(
                    f"linearizable {out.paint('✗', 'bold red')}  on {plural(more, 'more key')}"
                )
            out.line(f"({amount}, {took})")
    if result.index_differs:
        out.line(
            f"{out.paint('!', 'yellow')} the log indices in the notes contradict the answers on "
            f"{_listed(result.index_differs)}"
        )


def _listed(keys: Sequence[str]) -> str:
    shown = [f'"{key}"' for key in keys[:MAX_STATES]]
    if len(keys) > MAX_STATES:
        shown.append(f"{len(keys) - MAX_STATES} more keys")
    return f"key{'s' if len(keys) > 1 else ''} {join_and(shown)}"


def _write_counterexample(out: Output, found: Counterexample) -> None:
    key = f'key "{found.key}": ' if found.key else ""
    out.line(f"linearizable {out.paint('✗', 'bold red')}  {key}{found.why}")
    shown = found.core
    if len(shown) > MAX_BARS:
        shown = shown[-MAX_BARS:]
        out.line(f"  … {len(found.core) - MAX_BARS} earlier ones")
    for row in _rows(shown, found.operation):
        out.line(f"  {row}".rstrip())
    out.line(f"  state before: {_spell_states(found)}")
    count = f"{len(found.core)} of {found.count} ops on this key"
    if len(found.core) == 1:
        out.line(f"  minimal: this {count} is impossible, whatever the others did")
    elif found.is_minimal:
        out.line(f"  minimal: these {count} contradict each other, whatever the others did")
    else:
        out.line(f"  these {count} contradict each other; time ran out before it found fewer")


def _spell_states(found: Counterexample) -> str:
    states = [spell(state) for state in found.states]
    if found.has_other_states:
        states.append("a value that was never read")
    if len(states) == 1:
        return f"{states[0]} is the only legal value when it returned"
    if len(states) > MAX_STATES:
        states = [*states[:MAX_STATES], f"{len(states) - MAX_STATES} others"]
    return f"one of {', '.join(states)}"


def _rows(core: Sequence[Operation], unplaced: Operation) -> list[str]:
    """Return one line per operation: process, description, time as a bar, and note."""
    texts = [(str(op.process), describe_operation(op)) for op in core]
    who = max(len(process) for process, _ in texts)
    what = max(len(text) for _, text in texts)
    rows = []
    for op, (process, text), bar in zip(core, texts, _bars(core), strict=True):
        mark = "  ← cannot be placed" if op is unplaced else ""
        row = f"{process:<{who}}  {text:<{what}}  {bar}  {_note_text(op.note)}"
        rows.append(row.rstrip() + mark)
    return rows


def _bars(core: Sequence[Operation]) -> list[str]:
    """Return each operation's time as a bar. Columns are ranks of times: order is what matters."""
    returns = {op.return_ns for op in core if op.return_ns is not None}
    times = sorted({op.invoke_ns for op in core} | returns)
    step = max(1.0, (BAR_COLUMNS - 1) / max(1, len(times) - 1))
    step = min(step, 5.0)
    column = {time_ns: round(rank * step) for rank, time_ns in enumerate(times)}
    width = max(column.values(), default=0) + 2
    bars = []
    for op in core:
        begin = column[op.invoke_ns]
        end = width if op.return_ns is None else column[op.return_ns]
        ending = "…" if op.return_ns is None else "┤"
        bar = " " * begin + "├" + "─" * max(0, end - begin - 1) + ending
        bars.append(bar.ljust(width + 1))
    return bars


def _note_text(note: Mapping[str, Any]) -> str:
    words = [str(note["node"])] if "node" in note else []
    words += [f"{name} {note[name]}" for name in ("index", "term", "line") if name in note]
    return " ".join(words)
