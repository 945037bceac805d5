"""Plays all stories of edits and losses, and exits with 8 if a verdict is not the expected one."""

import argparse
import gc
import sys
from collections import Counter

from tests.stories import search

LETTERS = {"C": "changed a result", "w": "waited", "u": "needed one code", "S": "were stuck"}


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="scripts/long stories", description=__doc__)
    parser.add_argument("words", nargs="*", help="only the series whose names have all of these")
    parser.add_argument("--rewrite", action="store_true", help="pin the verdicts")
    given = parser.parse_args(arguments)
    chosen = [one for one in search.ALL_SERIES if all(word in str(one) for word in given.words)]
    if not chosen:
        parser.error(f"no series has these words; one is named: {search.ALL_SERIES[0]}")
    pinned, played, complaints = search.read_pinned(), {}, []
    counts = Counter()
    for series in chosen:
        verdicts = played[str(series)] = search.play(series)
        sys.stdout.write(f"{series} {verdicts}\n")
        sys.stdout.flush()
        counts.update(verdicts.replace("-", ""))
        if not given.rewrite or search.breaks_guarantee(verdicts):
            complaints += filter(None, [search.complaint(series, verdicts, pinned)])
    if given.rewrite:
        search.write_pinned(pinned | played)
    parts = ", ".join(f"{counts[letter]} {text}" for letter, text in LETTERS.items())
    sys.stdout.write(f"{counts.total()} stories: {parts}\n")
    for complaint in complaints:
        sys.stdout.write(f"✗ {complaint}\n")
    return 8 if complaints else 0


if __name__ == "__main__":
    gc.freeze()
    gc.set_threshold(20_000)  # as in the tests
    sys.exit(main())
