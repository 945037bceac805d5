"""Runs each task on this checkout and on another release in turn, and prints their medians.

A figure is the processor time of the program, of its commands, and of all three nodes, less what
idle nodes use. Only the duration and the elections depend much on the machine's load.
"""

import sys
from collections import defaultdict
from contextlib import ExitStack
from statistics import median

from scripts.benchmarks.command import natural, positive, tell, write
from scripts.benchmarks.sqlite.timing import ratio_of
from scripts.benchmarks.tasks.contender import open_contender
from scripts.benchmarks.tasks.groups import GROUPS


def parser(words):
    sizes = " ".join(f"{name}: {group.__doc__}" for name, group in GROUPS.items())
    words.add_argument("groups", nargs="+", choices=GROUPS, metavar="GROUP", help=sizes)
    words.add_argument("--against", metavar="PYTHON", help="one that has another release of zraft")
    words.add_argument("--scale", type=positive, default=1, help="multiplies the sizes")
    words.add_argument("--transport", choices=["ipc", "tcp"], default="ipc")
    words.add_argument("--rounds", type=natural, default=3)
    words.add_argument("--dir", help="a directory on the disk to measure")


def main(options):
    pythons = [sys.executable, *filter(None, [options.against])]
    costs = defaultdict(lambda: [[] for _ in pythons])  # by title, then by release, then by round
    for number in range(options.rounds):
        for name in options.groups:
            for title, side, cost in run_group(name, pythons, options, is_reversed=number % 2):
                tell(f"round {number + 1}, {title}: {cost.cpu_s:.2f} s with {pythons[side]}")
                costs[title][side].append(cost)
    heads = ["task", "processor time", "duration", "elections"]
    if options.against:
        heads += [*(f"the other's {head}" for head in heads[1:]), "share of its processor time"]
    write(f"| {' | '.join(heads)} |")
    write("|---" * len(heads) + "|")
    for title, sides in costs.items():
        cells = [title]
        for cpu_s, wall_s, elections in (zip(*rounds, strict=True) for rounds in sides):
            cells += [f"{median(cpu_s):.2f} s", f"{median(wall_s):.2f} s", str(sum(elections))]
        if options.against:
            cells.append(ratio_of(*([cost.cpu_s for cost in rounds] for rounds in sides)))
        write(f"| {' | '.join(cells)} |")
    return 0


def run_group(name, pythons, options, *, is_reversed):
    """Yield each task's title, the number of a release, and its cost there."""
    with ExitStack() as stack:
        contenders = [
            stack.enter_context(
                open_contender(python, options.dir, options.transport, with_class=name == "classes")
            )
            for python in pythons
        ]
        for tasks in zip(*(GROUPS[name](one, options.scale) for one in contenders), strict=True):
            results = []
            for side, (title, task) in sorted(enumerate(tasks), reverse=is_reversed):
                result, cost = contenders[side].measure(task)
                results.append(result)
                yield title, side, cost
            assert results[0] == results[-1], f"the releases differ in {title}: {results}"
