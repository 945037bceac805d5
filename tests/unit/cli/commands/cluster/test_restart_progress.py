"""What `zraft cluster restart` and `zraft cluster deploy` print while they wait."""

import io
from types import SimpleNamespace

from msgspec.structs import replace

from tests.unit.cluster.health.test_conditions import view
from zraft.advice import suggest
from zraft.cli.commands.cluster.deploy import _show_event
from zraft.cli.commands.cluster.restart import show_restart_event
from zraft.cli.output import Output
from zraft.cluster.code.holding import HoldingOperation, _not_applied
from zraft.cluster.control import DeployEvent, RestartEvent
from zraft.protocol.node import RunningEntry


def test_a_long_wait_for_a_quorum_is_told_once_also_without_a_terminal():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode="table")
    run, told = SimpleNamespace(out=out, suffix=""), set()
    for ms in (20, 4_000, 5_000):
        event = RestartEvent(kind="waiting", name="n1", elapsed_ms=ms, message=str(ms))
        show_restart_event(run, event, told)
    assert out.stderr.getvalue() == "  waiting: 4000; see zraft cluster status\n"


def test_a_wait_that_needs_help_says_which():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode="table")
    start = suggest("node start n2")
    event = RestartEvent(kind="waiting", name="n1", elapsed_ms=4_000, message="n2", advice=(start,))
    show_restart_event(SimpleNamespace(out=out), event, set())
    assert out.stderr.getvalue() == "  waiting: n2; try: zraft node start n2\n"


def test_a_deploy_names_a_long_migration_once_although_its_age_changes():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode="table")
    run, told = SimpleNamespace(out=out), set()
    deploy = HoldingOperation(None, 60_000, lambda event: _show_event(run, event, told))
    for ms in (4_000, 5_000, 6_000):
        status = replace(view("n1", "n1", 2), running_entry=RunningEntry(7, "a migration", ms))
        deploy._tell_waiting(_not_applied(status, "the hold"), ms)
    assert out.stderr.getvalue() == "  waiting: n1 has run entry 7 (a migration) for 4 s\n"


def test_with_json_a_warning_of_a_deploy_does_not_precede_its_error():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode="json")
    event = DeployEvent(kind="warning", elapsed_ms=0, message="the import starts a thread")
    _show_event(SimpleNamespace(out=out), event, set())
    assert (out.stderr.getvalue(), out.held_warnings.texts) == ("", [event.message])
