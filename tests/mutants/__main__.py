"""The command line of `scripts/long mutants`, and its report."""

from __future__ import annotations

import argparse
import re
import sys
from itertools import accumulate
from pathlib import Path

from scripts.benchmarks.command import EXIT_CHECK_FAILED, positive, run, tell, write
from tests.mutants.mutations import Mutant, draw, mutants_of
from tests.mutants.progress import Progress
from tests.mutants.workspace import ROOT, Workspace, copy_of
from zraft.errors import ConfigError
from zraft.system.interrupts import exit_on_signals

SOURCES = "zraft/core", "zraft/node/server"
OWN_TESTS = "tests/paper", "tests/interaction", "tests/unit/core", "tests/unit/node"
OTHER_TESTS = "tests/unit", "tests/property"  # the files that import one of these:
DRIVERS = re.compile(
    r"^from (tests\.support\.\w+_bench|zraft\.(testing\.bare|node\.server"
    r"|core\.(raft|log|quorum|configuration)))\b",
    re.MULTILINE,
)


def near_tests(root: Path) -> list[str]:
    """Return the files of tests that run the core or the server in their own process."""
    own, others = (
        {path for top in tops for path in (root / top).rglob("test_*.py")}
        for tops in (OWN_TESTS, OTHER_TESTS)
    )
    own |= {path for path in others if DRIVERS.search(path.read_text("utf-8"))}
    return sorted(str(path.relative_to(root)) for path in own)


def choose(sources: dict[str, bytes], options: argparse.Namespace) -> list[Mutant]:
    """Return the mutants that were named, or else a draw."""
    mutants = {one.name: one for path, text in sources.items() for one in mutants_of(path, text)}
    if not options.only:
        tell(f"drawing from {len(mutants)} mutants with the seed {options.seed}")
        return draw(mutants.values(), options.count, options.seed)
    if unknown := [name for name in options.only if name not in mutants]:
        raise ConfigError(
            f"there is no mutant {unknown[0]}",
            why="a name ends when the code that it changes does",
            try_="draw again, without --only",
        )
    return [mutants[name] for name in options.only]


def within(budget_s: float, tests: list[str], costs_s: dict[str, float]) -> dict[str, float]:
    """Return the costs of the tests that begin before the budget is spent."""
    starts_s = accumulate((costs_s[test] for test in tests), initial=0)
    return {
        t: costs_s[t] for t, start_s in zip(tests, starts_s, strict=False) if start_s < budget_s
    }


def hunt(workspace: Workspace, options: argparse.Namespace) -> int:
    """Try each mutant that is not decided yet, and print the survivors."""
    root = workspace.root
    paths = sorted(path for top in SOURCES for path in (root / top).rglob("*.py"))
    sources = {str(path.relative_to(root)): path.read_bytes() for path in paths}
    mutants, tests = choose(sources, options), options.tests or near_tests(root)
    progress = Progress.load(options.progress, workspace.digest(), tests)
    progress.save(options.progress)  # a bad path shows now, not after minutes
    if progress.coverage is None:
        tell("running the tests once, to see what they reach")
        progress.coverage = workspace.measure(sources, tests)
        progress.save(options.progress)
    survivors = 0
    for number, mutant in enumerate(mutants, 1):
        reaching = progress.coverage.tests_of(mutant.path, mutant.line)
        plan = within(options.budget, reaching, progress.coverage.costs_s)
        verdict = None if options.only else progress.verdicts.get(mutant.name)
        if verdict is None or (not verdict.killer and verdict.tests < len(plan)):
            verdict = progress.verdicts[mutant.name] = workspace.try_mutant(mutant, plan)
            progress.save(options.progress)
        fate = f"survived {verdict.tests} of the {len(reaching)} tests that reach it"
        if verdict.killer:
            fate = f"killed by {verdict.killer}"
        else:
            survivors += 1
            write(f"# {mutant.name} {fate}\n{mutant.diff()}")
        tell(f"{number}/{len(mutants)} {mutant.name} {mutant.path}:{mutant.line} {fate}")
    write(f"# {len(mutants) - survivors} killed, {survivors} survived")
    return EXIT_CHECK_FAILED if survivors else 0


def _count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a positive whole number")
    return int(text)


def _test(text: str) -> str:
    if Path(text).is_absolute() or ".." in Path(text).parts:  # it would not be in the copy
        raise argparse.ArgumentTypeError(f"give {text} from the checkout's root, as in tests/paper")
    return text


def main(arguments: list[str], root: Path = ROOT) -> int:
    """Parse the arguments, and try mutants on a copy of `root`."""
    parser = argparse.ArgumentParser(
        prog="scripts/long mutants",
        description=f"Make small changes to {' and '.join(SOURCES)}, one at a time and in a "
        "temporary copy, and run the tests that reach each. Prints the changes that no test "
        f"notices as diffs, and exits with {EXIT_CHECK_FAILED} if there are any.",
    )
    add = parser.add_argument
    add("tests", nargs="*", type=_test, metavar="TEST", help="as in pytest (those near the code)")
    add("--count", type=_count, default=100, help="how many mutants to draw (100)")
    add("--seed", type=int, default=0, help="of the draw (0)")
    add("--only", type=lambda text: text.split(","), metavar="NAME,…", help="instead of a draw")
    add("--budget", type=positive, default=15, metavar="S", help="CPU seconds for a mutant (15)")
    add("--progress", type=Path, metavar="FILE", help="record the run here, and resume from it")
    options = parser.parse_args(arguments)

    def command() -> int:
        with exit_on_signals(), copy_of(root) as workspace:
            return hunt(workspace, options)

    return run(command)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
