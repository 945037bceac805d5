"""The summary of `zraft run`. It states what happened, and claims no cause."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zraft.cli.output import Output, plural, to_json
from zraft.inputs.text import printable, quoted

if TYPE_CHECKING:
    from zraft.cli.commands.lock.runner import ExitStatus
    from zraft.testing.live.run.calls import KeptCalls, Touched

SHOWN_OF_A_KIND = 3


class Result(NamedTuple):
    """How one run ended. `faults` counts those that had an effect, by kind."""

    ended: ExitStatus
    is_interrupted: bool
    seed: int
    faults: Mapping[str, int]
    directory: Path
    calls: KeptCalls


def write_summary(
    out: Output, result: Result, program: Sequence[str], flags: Sequence[str], runs: int
) -> None:
    """Write the summary of the last of `runs` runs. A replay needs `flags` again."""
    code, seed, directory = result.ended.code, result.seed, result.directory
    if out.mode == "json":
        document = {"schema": "zraft.run/1", "ok": code == 0, "exit": code, "seed": seed}
        document |= {"faults": result.faults, "directory": str(directory), "runs": runs}
        document |= _about_calls(result.calls)
        out.stderr.write(to_json(document) + "\n")
        return
    if code and result.faults:
        first, *others = _failure(program, code, result.calls)
        out.message("\n".join([f"{out.paint_err('✗', 'bold red')} {first}", *others]))
        words = [_shortened(directory), *flags, "--", *program]
        out.message(f"again: zraft run --replay {' '.join(map(quoted, words))}")
    counts = ", ".join(f"{count} {kind}" for kind, count in result.faults.items())
    out.message(f"zraft run: exit code {code}, seed {seed}; faults: {counts or 'none'}")
    if (kept := len(result.calls.calls)) < result.calls.total:
        out.message(f"zraft run: the recording holds {kept} of {result.calls.total} calls")
    out.message(f"recording: zraft dashboard export run.html --from {quoted(directory)}")


def _about_calls(calls: KeptCalls) -> dict[str, object]:
    return {
        "calls": calls.total,
        "calls_left_out": calls.total - len(calls.calls),
        "calls_touched": calls.total_touched,
        "touched": [one.describe() for one in _newest_of_each_kind(calls.touched())],
    }


def _failure(program: Sequence[str], code: int, calls: KeptCalls) -> Iterator[str]:
    """Yield the lines about a command that has failed."""
    ended = f"{_name_of(program)} exited {code}."
    shown = _newest_of_each_kind(calls.touched())
    if shown:
        yield f"{ended} Faults that touched its calls:"
    elif calls.total:
        yield f"{ended} No fault at the client touched its {plural(calls.total, 'call')}."
    else:
        yield f"{ended} It made no calls to the cluster."
    yield from (f"  {printable(one.describe())}" for one in shown)
    if more := calls.total_touched - len(shown):
        yield f"  and {more} more"
    if calls.pauses:
        yield "Pauses of its processes:"
        yield from (f"  {printable(pause.what)}" for pause in calls.pauses[-SHOWN_OF_A_KIND:])
        if (more := len(calls.pauses) - SHOWN_OF_A_KIND) > 0:
            yield f"  and {more} more"


def _newest_of_each_kind(touched: Sequence[Touched]) -> list[Touched]:
    seen: Counter[str] = Counter()
    newest = []
    for one in reversed(touched):
        seen[one.call.fault] += 1
        if seen[one.call.fault] <= SHOWN_OF_A_KIND:
            newest.append(one)
    return newest[::-1]


def _name_of(program: Sequence[str]) -> str:
    """Return `go test` for `go test ./...`, and `sh` for `/bin/sh -c ...`."""
    words = [program[0], *(word for word in program[1:2] if not word.startswith("-"))]
    return " ".join(quoted(Path(word).name or word) for word in words)


def _shortened(path: Path) -> str:
    here = Path.cwd()
    return str(path.relative_to(here) if path.is_relative_to(here) else path)
