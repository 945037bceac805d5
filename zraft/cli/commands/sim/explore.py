"""`zraft sim explore` and `zraft sim play`: search the core's runs, and play what was found."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import psutil

from zraft.advice import Text, suggest
from zraft.cli.commands.sim.options import COUNTEREXAMPLE, with_bug
from zraft.cli.durations import format_ms
from zraft.cli.errors import (
    EXIT_CHECK_FAILED,
    EXIT_INCONCLUSIVE,
    EXIT_INTERRUPTED,
    EXIT_OK,
    usage_error,
)
from zraft.cli.options import CommandContext
from zraft.cli.output import document_of, plural
from zraft.inputs.files import read_text
from zraft.inputs.units import format_size
from zraft.testing.explore.profiles import LONG, STANDARD, Profile, named
from zraft.testing.explore.runner import Limits, Progress, Report, Verdict, explore
from zraft.testing.live.directory import run_directory
from zraft.testing.rafttest.core_cluster import Watcher
from zraft.testing.rafttest.playing import Played, play
from zraft.text import printable

SCRIPT_BYTES = 1 << 20

_EXIT_CODES = {
    Verdict.CLEAN: EXIT_OK,
    Verdict.VIOLATION: EXIT_CHECK_FAILED,
    Verdict.UNDECIDED: EXIT_INCONCLUSIVE,
}


def choose_profiles(name: str | None, nodes: int | None, *, is_long: bool) -> list[Profile]:
    """Return the profiles that the command line names."""
    offered = LONG if is_long else STANDARD
    profiles = list(offered) if name is None else named(offered, name)
    if name is not None and not profiles:
        known = [profile.name for profile in offered]
        raise usage_error(f'no profile "{printable(name)}"', known, name)
    return profiles if nodes is None else [profile.with_nodes(nodes) for profile in profiles]


def list_profiles(run: CommandContext, profiles: Sequence[Profile]) -> int:
    """Print the bounds of profiles."""
    rows = [[one.name, _nodes_text(one), str(one.moves), _bounds_text(one)] for one in profiles]
    document = document_of("zraft.sim.profiles/1", profiles=[*map(_bounds, profiles)])
    run.out.result(document, lambda: run.out.table(["PROFILE", "NODES", "MOVES", "AT MOST"], rows))
    return EXIT_OK


def search(
    run: CommandContext, profiles: Sequence[Profile], limits: Limits, broken: str | None, out: Path
) -> int:
    """Search the profiles, print the verdict, and return the exit code."""
    if limits.memory_bytes is None:
        limits = limits._replace(memory_bytes=psutil.virtual_memory().total // 2)
    finished: list[str] = []

    def show(progress: Progress) -> None:
        name, states = progress.profile.name, f"{progress.states:,} states"
        if progress.is_complete:
            finished.append(name)
            if not run.out.machine:
                run.out.message(f"searched {name} ({len(finished)} of {len(profiles)}): {states}")
        else:
            depth = f"move {progress.depth + 1} of {progress.profile.moves}"
            run.out.progress(f"searching {name}, {depth}: {progress.share:.0%}, {states}")

    with with_bug(broken), run.out.working("searching"):
        report = explore(profiles, limits, show)
    file = None if report.found is None else _save(run, report.found[1].script, out)

    def human() -> None:
        if report.found is None:
            rows = [_row(progress) for progress in report.progress]
            run.out.table(["PROFILE", "NODES", "MOVES", "STATES", "AT MOST"], rows)
        run.out.lines(map(run.out.render, _summary(report, limits, broken, file)))

    run.out.result(_document(report, broken, file), human)
    return EXIT_INTERRUPTED if report.limit == "interrupt" else _EXIT_CODES[report.verdict]


def _save(run: CommandContext, script: str, out: Path) -> str | None:
    """Write a counterexample into a new directory. A search is not lost if that fails."""
    try:
        with run_directory(out, "explore") as directory:
            try:
                (directory / COUNTEREXAMPLE).write_text(script, encoding="utf-8")
            except OSError:
                (directory / COUNTEREXAMPLE).unlink(missing_ok=True)  # half a script would pass
                raise
    except OSError as error:
        where = printable(str(out))
        run.out.warning(f"cannot write into {where}: {error.strerror}; choose another with --out")
        return None
    return str(out / directory.name / COUNTEREXAMPLE)


def _nodes_text(profile: Profile) -> str:
    voters = profile.nodes - profile.spares
    return f"{voters}+{profile.spares}" if profile.spares else str(voters)


def _bounds_text(profile: Profile) -> str:
    """Return the counts, grouped as in `2 writes, reads; 1 cuts`, and then the settings."""
    groups: dict[int, list[str]] = {}
    for kind, count in profile.counts.items():
        groups.setdefault(count, []).append(kind)
    parts = [f"{count}× {' '.join(groups[count])}" for count in sorted(groups, reverse=True)]
    return ", ".join(parts) + "".join(f"; {word}" for word in profile.options)


def _row(progress: Progress) -> list[str]:
    profile, states = progress.profile, f"{progress.states:,}"
    moves = str(profile.moves) if progress.is_complete else f"{progress.depth} of {profile.moves}"
    return [profile.name, _nodes_text(profile), moves, states, _bounds_text(profile)]


def _summary(
    report: Report, limits: Limits, broken: str | None, file: str | None
) -> Iterator[Text]:
    effort = (
        f"{report.states:,} state{'s' * (report.states != 1)} in {format_ms(report.elapsed_ms)}"
    )
    if report.found is not None:
        profile, example = report.found
        yield f"✗ {example.violation}"
        length = plural(len(example.moves) - 1, "move")
        kind = "a" if report.limit else "the shortest"
        yield f"  found by {profile.name} in {format_ms(report.elapsed_ms)}"
        yield f"  {kind} counterexample has {length} after the first election:"
        for number, (move, state) in enumerate(zip(example.moves, example.states, strict=True)):
            yield from (f"  {number}. {move}", f"       {state}")
        if file is not None:
            yield "  replay: " + suggest("sim play", file, break_=broken)
            see = suggest(
                "dashboard export counterexample.html", from_=file, break_=broken, cluster=""
            )
            yield "  see it: " + see
    elif report.verdict is Verdict.CLEAN:
        yield f"✓ no violation, exhaustive within these bounds: {effort}"
    elif report.limit == "interrupt":
        yield f"? undecided: interrupted after {effort}"
    elif report.limit == "time":
        yield f"? undecided: the time ran out after {effort}; raise --time"
    else:
        allowed = format_size(limits.memory_bytes or 0)
        yield f"? undecided: memory ran out after {effort}; --memory is {allowed}"


def _bounds(profile: Profile) -> dict[str, Any]:
    return {
        "name": profile.name,
        "nodes": profile.nodes,
        "spares": profile.spares,
        "moves": profile.moves,
        "at_most": profile.counts,
        "options": profile.options,
    }


def _document(report: Report, broken: str | None, file: str | None) -> dict[str, Any]:
    found = None
    if report.found is not None:
        profile, example = report.found
        found = {"profile": profile.name, "file": file, **example._asdict()}
    return document_of(
        "zraft.sim.explore/1",
        ok=report.verdict is Verdict.CLEAN,
        verdict=report.verdict.value,
        limit=report.limit,
        bug=broken,
        states=report.states,
        elapsed_ms=report.elapsed_ms,
        profiles=[
            _bounds(one.profile) | {"searched_moves": one.depth, "states": one.states}
            for one in report.progress
        ],
        counterexample=found,
    )


def play_file(file: str, broken: str | None, watcher: Watcher | None = None) -> Played:
    """Play an interaction file, perhaps with a planted bug."""
    bug = with_bug(broken)
    source = Path(file) / COUNTEREXAMPLE if Path(file).is_dir() else file
    text = read_text(source, what="the interaction file", limit_bytes=SCRIPT_BYTES)
    with bug:
        return play(text, watcher)


def show_play(run: CommandContext, file: str, broken: str | None) -> int:
    """Play an interaction file, print its steps and the verdict, and return the exit code."""
    played = play_file(file, broken)
    verdict = "✓ no violation" if played.ok else f"✗ {played.violation}"
    run.out.result(played, lambda: run.out.lines([*played.trace, verdict]))
    if played.differs_at is not None:
        run.out.warning(f"from line {played.differs_at} on, this run differs from the recorded one")
    return EXIT_OK if played.ok else EXIT_CHECK_FAILED
