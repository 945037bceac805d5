"""Run real processes through each pair of a lasting condition and an event. Exit 8 if one fails."""

import argparse
import contextlib
import fnmatch
import subprocess
import sys
import tempfile
import textwrap
import time
import traceback
from pathlib import Path

from tests.degraded import reach
from tests.degraded.conditions import CONDITIONS
from tests.degraded.events import EVENTS
from tests.degraded.matrix import is_possible, new_row
from tests.degraded.stage import Layout
from tests.releases.programs import RELEASES, ROOT, release, unpack


def parse():
    parser = argparse.ArgumentParser(
        prog="scripts/long degraded",
        description=__doc__,
        epilog=f"Conditions: {', '.join(CONDITIONS)}. Events: {', '.join(EVENTS)}.",
    )
    add = parser.add_argument
    add("pairs", nargs="*", default=["*"], metavar="CONDITION/EVENT", help="may contain *")
    add("--seed", type=int, default=0, help="add 1 for five voters, 2 for bursts, 4 for one host")
    add("--release", choices=[*map(str, RELEASES)], metavar="VERSION", help="run its program")
    add("--logs", type=Path, default=ROOT / "build/degraded", help="for steps and failures")
    add("--reach", type=Path, metavar="FILE", help="append the lines that run to this file")
    arguments = parser.parse_args()
    names = [
        f"{condition}/{event}"
        for condition in CONDITIONS
        for event in EVENTS
        if is_possible(condition, event, arguments.seed)
    ]
    chosen = set()
    for pattern in arguments.pairs:
        chosen.update(fnmatch.filter(names, pattern) or parser.error(f"no pair matches {pattern}"))
    return arguments, [name.split("/") for name in names if name in chosen]


def show(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def play_until_failure(condition, events, seed, environ, logs):
    """Take events from the list, and play them on a new cluster; return whether all have passed."""
    event = events.pop(0)
    try:
        with new_row(condition, seed, environ, lambda stage: stage.keep_logs(logs / event)) as row:
            while True:
                began_s = time.monotonic()
                refusals = row.play(event)
                show(
                    f"ok      {f'{condition}/{event}':<38}{time.monotonic() - began_s:4.0f} s,"
                    f" longest call {row.stage.load.longest_s:4.1f} s"
                    + "".join(f"\n          refused: {refusal}" for refusal in refusals)
                )
                if not events:
                    return True
                event = events.pop(0)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        traceback.print_exc()
        show(f"FAILED  {condition}/{event}: see {logs}\n{textwrap.indent(str(error), ' ' * 10)}")
        return False


def environ_for(arguments, scratch):
    paths = []
    if arguments.release:
        source = unpack(release(arguments.release), scratch / "release")
        paths += [source, source / "supervisor"]
    if arguments.reach:
        paths.append(reach.install(scratch, arguments.reach))
    return reach.first_on_path(paths)


def main():
    arguments, pairs = parse()
    seed, began_s, failures = arguments.seed, time.monotonic(), 0
    show(f"seed {seed}: {Layout.of(seed)}")
    with tempfile.TemporaryDirectory() as scratch:
        environ = environ_for(arguments, Path(scratch))
        for condition in dict(pairs):
            events = [event for one, event in pairs if one == condition]
            logs = arguments.logs / f"{condition}-{seed}"
            logs.mkdir(parents=True, exist_ok=True)
            with (logs / "steps.txt").open("w") as steps, contextlib.redirect_stderr(steps):
                while events:
                    failures += not play_until_failure(condition, events, seed, environ, logs)
    show(f"{failures} of {len(pairs)} pairs failed, in {time.monotonic() - began_s:.0f} s")
    return 8 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
