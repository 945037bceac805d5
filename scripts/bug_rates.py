"""Measure how often `zraft run --nemesis client` finds a bug, repeats it, and passes a repair.

    .venv/bin/python scripts/bug_rates.py                 # the programs of examples/bugs
    .venv/bin/python scripts/bug_rates.py --replayed-bug 'python mine.py' --runs 3
    .venv/bin/python scripts/bug_rates.py --flags=-n1 --shrinks 3 --bug 'python shop.py lock'

Each command is split as a shell would split it, and runs in the current directory. A bug counts as
found if its command fails without a Python traceback. It exits with 1 if fewer than 9 in 10 runs
of a bug or of its replays fail, if a repair fails once, or if fewer than 2 in 3 failures shrink
to two faults. Recordings stay in --out.
"""

import argparse
import json
import secrets
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

EXAMPLES = Path(__file__).parents[1] / "examples" / "bugs"
ENOUGH = 0.9


class Outcome(NamedTuple):
    """How one run ended: `passed`, `failed` or `crashed`; and where its recording is."""

    verdict: str
    directory: str
    fewest: int = 0  # faults, after shrinking


def run(command: str, out: str, *flags: str) -> Outcome:
    """Run a command once under `zraft run`, and print how it ended."""
    words = [sys.executable, "-m", "zraft", "run", "--json", "--out", out, *flags]
    done = subprocess.run(
        [*words, "--", *shlex.split(command)], capture_output=True, text=True, check=False
    )
    summary = done.stderr.rstrip().rpartition("\n")[2]
    if '"zraft.run/1"' not in summary:
        sys.exit(f"zraft run has failed:\n{done.stderr}")
    failure = "crashed" if "Traceback (most recent call last)" in done.stderr else "failed"
    document = json.loads(summary[summary.index('{"schema"') :])
    directory, shrunk = document["directory"], document["shrunk"] or {}
    outcome = Outcome(failure if done.returncode else "passed", directory, shrunk.get("after", 0))
    said = done.stdout.rstrip().rpartition("\n")[2]
    if shrunk:
        said = f"{shrunk} {document['findings']}"
    print(f"  {outcome.verdict}  {Path(directory).name}  {said}", file=sys.stderr, flush=True)
    return outcome


def report(command: str, what: str, outcomes: list[Outcome], wanted: str, share: float) -> bool:
    """Print one rate; return whether it is high enough."""
    count = sum(outcome.verdict == wanted for outcome in outcomes)
    is_enough = bool(outcomes) and count >= share * len(outcomes)
    mark = "ok " if is_enough else "LOW"
    print(f"{mark} {what:<8} {count:>2} of {len(outcomes):<2}  {command}", flush=True)
    return is_enough


def example(name: str, version: str) -> str:
    """Return the command of one of the examples."""
    return shlex.join([sys.executable, str(EXAMPLES / f"{name}.py"), version, "10"])


def parse() -> argparse.Namespace:
    """Return the arguments; without any command, those of the examples."""
    parser = argparse.ArgumentParser(usage=__doc__)
    for flag, text in {
        "--bug": "a program that should fail",
        "--replayed-bug": "the same, with one thread: each failed run is also replayed",
        "--repair": "a program that should pass",
    }.items():
        parser.add_argument(flag, action="append", default=[], metavar="COMMAND", help=text)
    parser.add_argument("--runs", type=int, default=10, help="runs of each bug")
    parser.add_argument("--repair-runs", type=int, default=20, help="runs of each repair")
    parser.add_argument("--shrinks", type=int, default=0, help="failures of each bug to shrink")
    parser.add_argument("--flags", default="--etcd", help="for zraft run")
    parser.add_argument("--nemesis", default="client")
    parser.add_argument("--seed", type=int, default=secrets.randbits(31), help="the first seed")
    parser.add_argument("--out", default="runs")
    given = parser.parse_args()
    if not (given.bug or given.replayed_bug or given.repair):
        given.bug = [example("lock", "bug")]
        given.replayed_bug = [example("retry", "bug"), example("watch", "bug")]
        given.repair = [example(name, "repair") for name in ("retry", "lock", "watch")]
    return given


def main() -> bool:
    """Measure all rates; return whether all are high enough."""
    given, results = parse(), []

    def runs(command: str, count: int) -> list[Outcome]:
        flags = [*shlex.split(given.flags), "--nemesis", given.nemesis, "--seed"]
        return [run(command, given.out, *flags, str(given.seed + n)) for n in range(count)]

    for command in [*given.replayed_bug, *given.bug]:
        outcomes = runs(command, given.runs)
        results.append(report(command, "found", outcomes, "failed", ENOUGH))
        failed = [one.directory for one in outcomes if one.verdict == "failed"]
        if chosen := failed[: given.shrinks]:
            tries = (run(command, given.out, "--shrink", "--replay", one) for one in chosen)
            judged = [one._replace(verdict="few") if 0 < one.fewest <= 2 else one for one in tries]
            results.append(report(command, "shrunk", judged, "few", 2 / 3))
        if command in given.replayed_bug:
            replays = [run(command, given.out, "--replay", directory) for directory in failed]
            results.append(report(command, "replayed", replays, "failed", ENOUGH))
    for command in given.repair:
        results.append(report(command, "passed", runs(command, given.repair_runs), "passed", 1))
    return all(results)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
