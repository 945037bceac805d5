"""What `zraft cluster restart` prints while it waits."""

import io
from types import SimpleNamespace

from zraft.cli.commands.cluster.restart import show_restart_event
from zraft.cli.output import Output
from zraft.cluster.control import RestartEvent


def test_a_long_wait_for_a_quorum_is_told_once_also_without_a_terminal():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode="table")
    run, told = SimpleNamespace(out=out, suffix=""), set()
    for ms in (20, 4_000, 5_000):
        event = RestartEvent(kind="waiting", name="n1", elapsed_ms=ms, message=str(ms))
        show_restart_event(run, event, told)
    assert out.stderr.getvalue() == "  waiting: 4000; see zraft cluster status\n"
