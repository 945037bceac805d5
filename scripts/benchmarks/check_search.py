"""Check that `zraft run --exhaustive` finds a bug at every position, and measure its cost.

    scripts/long search bugs      # each position has a bug: all must be found
    scripts/long search sound     # none has: every fault must strike
    scripts/long search cost      # a run of a search, against a plain run

The program is tests/support/planted_bugs.py, or with --etcdctl its twin for the shell. A bug shows
only under a fault at its own step, and exits with its position. So one search of the program with
all bugs stands for a search of each. The script exits with 1 if a check fails.
"""

import argparse
import json
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.support.costs import Costs

PROGRAM = Path(__file__).parents[2] / "tests" / "support" / "planted_bugs"
LATER_POSITIONS = [91, 92, 101, 102, 111, 112]
MOST_COST = 1.2


def run(given: argparse.Namespace, bugs: list[int], *flags: str) -> dict[str, Any]:
    """Run the program under `zraft run`; return the summary."""
    shell = ["--etcd", "--", "sh", f"{PROGRAM}.sh"]
    command = shell if given.etcdctl else ["--", sys.executable, f"{PROGRAM}.py"]
    with tempfile.TemporaryDirectory() as out:
        words = [sys.executable, "-m", "zraft", "run", "-n1", "--json", "--out", out, *flags]
        words += [*command, *map(str, [given.writes, *bugs])]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
    summary = done.stderr.rstrip().rpartition("\n")[2]
    if '"zraft.run/1"' not in summary:
        sys.exit(f"zraft run has failed:\n{done.stderr}")
    document: dict[str, Any] = json.loads(summary)
    return document


def check(given: argparse.Namespace, bugs: list[int]) -> bool:
    """Search; return whether each bug is found at one place, and all other faults are survived."""
    signal.signal(signal.SIGINT, lambda *_: None)  # zraft gets it too, and reports what it has
    summary = run(given, bugs, "--exhaustive")
    search = summary["exhaustive"]
    found = []
    for place in search["places"]:
        if place["result"] != "survived":
            code = place["failure"] and place["failure"]["exit"]
            print(f"{place['result']}, exit {code}: {place['text']}")
            found.append(code if place["result"] == "failed" else 0)
    print(f"{search['ended']} in {summary['runs']} runs: {search['counts']}")
    return search["ended"] == "done" and bool(search["places"]) and sorted(found) == bugs


def cost(given: argparse.Namespace) -> bool:
    """Alternate plain runs and searches; return whether a run of a search is cheap enough."""
    processor = Costs()
    ratios = []
    for _ in range(given.rounds):
        costs = []
        for flags, times in (([], 3), (["--exhaustive-runs", str(given.runs)], 1)):
            began_s, cpu_s = time.monotonic(), processor.cpu_s()
            runs = sum(run(given, [], *flags)["runs"] for _ in range(times))
            costs.append(((time.monotonic() - began_s) / runs, (processor.cpu_s() - cpu_s) / runs))
        (plain_s, plain_cpu_s), (search_s, search_cpu_s) = costs
        print(f"plain: {plain_s:.2f} s, CPU {plain_cpu_s:.2f} s", end="; ")
        print(f"search: {search_s:.2f} s, CPU {search_cpu_s:.2f} s", flush=True)
        ratios.append((search_s / plain_s, search_cpu_s / plain_cpu_s))
    wall, cpu = map(statistics.median, zip(*ratios, strict=True))
    print(f"a run of a search costs {wall:.2f} of a plain run's time, and {cpu:.2f} of its CPU")
    return bool(max(wall, cpu) <= MOST_COST)


def main() -> bool:
    """Make the chosen check; return whether it holds."""
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("check", choices=["bugs", "sound", "cost"])
    parser.add_argument("--etcdctl", action="store_true")
    parser.add_argument("--writes", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3, help="of cost")
    parser.add_argument("--runs", type=int, default=10, help="of each search, in cost")
    given = parser.parse_args()
    if given.check == "cost":
        return cost(given)
    everywhere = [*range(1, given.writes + 1), *LATER_POSITIONS]
    return check(given, everywhere if given.check == "bugs" else [])


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
