"""The summary of `zraft run`. It states what happened, and names a cause only after shrinking."""

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from zraft.advice import quoted
from zraft.cli.output import Output, document_of, plural
from zraft.protocol.results import to_json
from zraft.testing.live.run.findings import Narrator, Weight, ranked
from zraft.testing.live.run.results import Result, Shrunk
lazy from zraft.testing.live.run.calls import KeptCalls, Touched

SHOWN = 6
SHOWN_OF_A_KIND = 3  # in the JSON
FEW_CALLS = 200  # for which an exhaustive search takes minutes
FENCING = (
    "zraft ended the lease early, as a long stall would. Its holder goes on without knowing,\n"
    "so a write must be fenced, or safe to repeat: docs/build/locks.md#fencing-tokens"
)


def write_summary(
    out: Output,
    result: Result,
    program: Sequence[str],
    flags: Sequence[str],
    runs: int,
    shrunk: Shrunk | None = None,
) -> None:
    """Write the summary of the last of `runs` runs. A replay needs `flags` again."""
    code, seed, directory = result.ended.code, result.seed, result.directory
    if out.mode == "json":
        out.stderr.write(to_json(run_document(result, runs, shrunk)) + "\n")
        return
    struck = sum(result.faults.values())
    if code and (result.faults or shrunk):
        out.message(f"{out.paint_err('✗', 'bold red')} {_headline(program, result, shrunk)}")
        for line in _findings(result):
            out.message(f"  {line}")
        if shrunk and struck:
            if struck == 1 and any(call.ended for call in result.calls.calls):
                out.message(FENCING)
            out.message(_about_shrinking(shrunk))
        elif shrunk and shrunk.before:
            out.message("If it usually passes, an earlier run may have left files or other state.")
            out.message(f"the first failure: {quoted(shortened(Path(shrunk.first_directory)))}")
        repeat = ["--repeat", "10"] if shrunk and shrunk.replays_failed < shrunk.replays else []
        words = replay_words(directory, [*repeat, *flags], program)
        out.message(f"again: zraft run --replay {words}")
        if struck > 1 and not (shrunk and shrunk.ended == "done"):
            out.message(f"find the cause: zraft run --shrink --replay {words}")
    if runs > 1 and not (code or result.is_interrupted):
        out.message(f"{out.paint_err('✓', 'bold green')} all {runs} runs passed. The last one:")
    shows_zeros = not (shrunk or result.is_restricted)
    counts = ", ".join(f"{n} {kind}" for kind, n in result.faults.items() if n or shows_zeros)
    out.message(f"zraft run: exit code {code}, seed {seed}; faults: {counts or 'none'}")
    if (kept := len(result.calls.calls)) < result.calls.total:
        out.message(f"zraft run: the recording holds {kept} of {result.calls.total} calls")
    is_seeded_pass = result.faults and not (code or result.is_restricted or result.is_interrupted)
    if is_seeded_pass and 0 < result.calls.total <= FEW_CALLS:
        out.message("zraft run: a seed spares most calls of a short test; --exhaustive tries each")
    out.message(f"recording: zraft dashboard export run.html --from {quoted(directory)}")
    if not (shrunk or result.is_interrupted) and (caveat := _caveat(result)):
        out.message(f"zraft run: {caveat}")


def run_document(result: Result, runs: int, shrunk: Shrunk | None = None) -> dict[str, object]:
    """Return the summary for `--json`."""
    code = result.ended.code
    document = document_of("zraft.run/1", ok=code == 0, exit=code, seed=result.seed)
    document |= {"faults": result.faults, "directory": str(result.directory), "runs": runs}
    document |= _about_calls(result.calls)
    return document | {"findings": [*_findings(result)], "shrunk": msgspec.to_builtins(shrunk)}


def replay_words(directory: Path, flags: Sequence[str], program: Sequence[str]) -> str:
    """Return what follows `--replay` in the command that repeats a run."""
    return " ".join(map(quoted, [shortened(directory), *flags, "--", *program]))


def _caveat(result: Result) -> str:
    """Return what a run has not tested."""
    calls = result.calls.calls
    if not result.faults:
        return "no fault struck, because none was chosen; try --exhaustive, or --nemesis client"
    if not any(result.faults.values()):
        made = plural(result.calls.total, "call")
        return f"no fault struck, so this run says nothing about faults; the command made {made}"
    if not any(call.outcome in {"ok", "failed"} for call in calls):
        return "not one call to the cluster succeeded"
    if result.faults.get("outage") == 0 and not result.ended.code and not result.is_restricted:
        return "this run was too short for an outage; to test those, use --nemesis outage alone"
    return ""


def _about_calls(calls: KeptCalls) -> dict[str, object]:
    return {
        "calls": calls.total,
        "calls_left_out": calls.total - len(calls.calls),
        "calls_touched": calls.total_touched,
        "touched": [one.describe() for one in _newest_of_each_kind(calls.touched())],
    }


def _headline(program: Sequence[str], result: Result, shrunk: Shrunk | None) -> str:
    ended, calls = f"{name_of(program)} exited {result.ended.code}", result.calls
    if shrunk and not shrunk.after:
        return f"{ended} without any fault, so there is nothing to shrink."
    if shrunk and (shrunk.after < shrunk.before or shrunk.after == 1):
        enough = "One fault is" if shrunk.after == 1 else f"{shrunk.after} faults are"
        return f"{ended}. {enough} enough:"
    if calls.total_touched:
        return f"{ended}. Faults that touched its calls:"
    if calls.total:
        return f"{ended}. No fault at the client touched its {plural(calls.total, 'call')}."
    return f"{ended}. It made no calls to the cluster."


def _findings(result: Result) -> Iterator[str]:
    """Yield what the faults did. After shrinking, even an absorbed one may be the cause."""
    found = Narrator(result.calls).findings()
    is_all = result.is_restricted and len(result.struck) <= SHOWN
    seen = [one for one in found if is_all or one.weight > Weight.ABSORBED]
    topics = ranked(seen)
    for one in topics[:SHOWN]:
        yield f"{one.text} (and {one.similar} like it)" if one.similar else one.text
    if rest := topics[SHOWN:]:
        kinds = ", ".join(dict.fromkeys(one.kind for one in rest))
        yield f"and {len(rest)} more, which the recording lists: {kinds}"
    if absorbed := len(found) - len(seen):
        yield f"zraft's client absorbed {plural(absorbed, 'fault')}, by retries that are safe"
    if is_all:
        yield from (f"in the cluster: {what}" for what in result.in_cluster)


def _about_shrinking(shrunk: Shrunk) -> str:
    text = f"Shrunk from {plural(shrunk.before, 'fault')} to {shrunk.after}"
    text += f" in {plural(shrunk.runs, 'run')}"
    if shrunk.ended != "done":
        why = "--shrink-runs was reached" if shrunk.ended == "budget" else "it was interrupted"
        return f"{text}; then {why}."
    again = f"; {shrunk.replays_failed} of {plural(shrunk.replays, 'replay')} failed again"
    return f"{text}{again if shrunk.replays else ''}."


def _newest_of_each_kind(touched: Sequence[Touched]) -> list[Touched]:
    seen: Counter[str] = Counter()
    newest = []
    for one in reversed(touched):
        seen[one.call.fault] += 1
        if seen[one.call.fault] <= SHOWN_OF_A_KIND:
            newest.append(one)
    return newest[::-1]


def name_of(program: Sequence[str]) -> str:
    """Return `go test` for `go test ./...`, and `sh` for `/bin/sh -c ...`."""
    words = [program[0], *(word for word in program[1:2] if not word.startswith("-"))]
    return " ".join(quoted(Path(word).name or word) for word in words)


def shortened(path: Path) -> str:
    """Return a path relative to the current directory, if it lies below that."""
    here = Path.cwd()
    return str(path.relative_to(here) if path.is_relative_to(here) else path)
