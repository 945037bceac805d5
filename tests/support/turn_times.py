"""Finds the turns of real nodes that are long enough to cost a leader its term.

An election would show them too, but a busy machine also starts elections. So a test gives its
cluster long timeouts, and this measures turns in processor time instead. An inner turn
counts as the end of one turn and the start of the next.
"""

from zraft.config import Timing

SITECUSTOMIZE = """\
import sys, time

if "zraft.node" in sys.orig_argv:
    from zraft.node.loop import Loop

    began_ns = 0

    def note():
        global began_ns
        took_ms = (time.thread_time_ns() - began_ns) // 1_000_000
        if took_ms >= {least_ms}:
            with open({file!r}, "a") as file:
                print(took_ms, file=file)
        began_ns = time.thread_time_ns()

    def turn(loop, usual=Loop.iterate):
        global began_ns
        began_ns = time.thread_time_ns()
        usual(loop)
        note()

    def run_inner_iteration(loop, usual=Loop.run_inner_iteration):
        usual(loop)
        note()

    Loop.iterate, Loop.run_inner_iteration = turn, run_inner_iteration
"""
NOTED_MS = 2


class TurnTimes:
    """Start a cluster with `environ`."""

    def __init__(self, directory):
        self._file = directory / "turns"
        code = SITECUSTOMIZE.format(least_ms=NOTED_MS, file=str(self._file))
        (directory / "sitecustomize.py").write_text(code)
        self.environ = {"PYTHONPATH": str(directory)}

    def reset(self):
        self._file.write_text("")

    def check(self):
        """Fail if a turn since `reset` has outlasted the default election timeout."""
        times_ms = [*map(int, self._file.read_text().split())]
        assert times_ms, "no turn was measured"
        assert max(times_ms) < Timing().election_min_ms
