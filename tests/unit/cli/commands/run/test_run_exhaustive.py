"""`zraft run --exhaustive`, with a function in place of the cluster and the command."""

import io
import json
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest

from zraft import clock
from zraft.cli.commands.run import run
from zraft.cli.main import main
from zraft.cli.output import Output
from zraft.errors import SupervisorError
from zraft.faults.calls.injections import Injection, InjectionPoint
from zraft.faults.calls.records import CallRecord
from zraft.system.child import ExitStatus
from zraft.testing.live.directory import make_directory
from zraft.testing.live.run.calls import select_calls
from zraft.testing.live.run.places import KINDS
from zraft.testing.live.run.results import Progress, Result

NUMBERS = range(1, 9)
PLACES = [
    InjectionPoint(
        Injection("lose-reply", number, "writes", 1, 7, number), "put", [b"line/%d" % number]
    )
    for number in NUMBERS
]


def lost_reply(number):
    usual = {"at_ms": 0, "node": "n1", "api": "etcd", "client": "pid 7", "call": "put"}
    usual |= {"outcome": "error", "fault": "lose-reply", "effect": "lost its reply"}
    return CallRecord(number=number, key=f"line/{number}", **usual)


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Give the place of each run, or 0, and the functions of that which decide the run."""
    program = SimpleNamespace(
        runs=[], plans=[], code=lambda _place: 0, reaches=lambda _place: True, stop_at=0
    )
    program.places = PLACES
    program.calls = len(NUMBERS)

    def run_once(_run, _program, plan, _settings, out, *, values, unattended, **_):
        place = plan.only[0].nth if plan.only else 0
        program.runs.append(place)
        program.plans.append(plan)
        struck = plan.only if program.reaches(place) else []
        ended = ExitStatus(program.code(place if struck else 0))
        plan.save(directory := make_directory(out, "run", len(program.runs)))
        calls = select_calls([lost_reply(strike.nth) for strike in struck], program.calls)
        if not values:
            calls.drop_values()
        if unattended:
            unattended.output.write(b"noise\n" * 999 + b"\x1b[2Jline/%d is wrong\xff\n" % place)
        is_stopped = len(program.runs) == program.stop_at
        counts = dict.fromkeys(plan.kinds, 0)
        places = program.places
        return Result(ended, is_stopped, 1, counts, directory, calls, struck, (), True, places)

    monkeypatch.setattr(run, "_run_once", run_once)
    monkeypatch.setattr(ExitStatus, "repeat", lambda status: status.code)  # it may send SIGINT
    monkeypatch.chdir(tmp_path)
    return program


def told(capsys, code, *flags):
    assert main(["run", "--exhaustive", *flags, "--", "true"]) == code
    return capsys.readouterr().err


def search(capsys, code, *flags):
    """Return how the search ended, and the result of each place."""
    summary = json.loads(told(capsys, code, "--json", *flags))
    assert (summary["exit"], summary["ok"]) == (code, code == 0)
    results = [place["result"] for place in summary["exhaustive"]["places"]]
    assert summary["exhaustive"]["all_survived"] == ({*results} == {"survived"})
    return summary["exhaustive"]["ended"], results


def test_a_sound_command_runs_once_for_each_place(program, capsys):
    assert "all 8 single faults survived, in 9 runs" in told(capsys, 0)
    assert program.runs == [0, *NUMBERS]
    assert len([*Path("runs").iterdir()]) == 1


def test_the_search_goes_on_after_a_failure_and_exits_as_the_first(program, capsys):
    program.code = lambda place: {2: 5, 3: 42, 6: 42}.get(place, 0)
    text = told(capsys, 5)
    assert program.runs == [0, 1, 2, 2, 3, 3, 4, 5, 6, 6, 7, 8]
    assert text.count("One fault is enough:") == 2
    assert 'pid 7: put on "line/3" lost its reply (and 1 like it)' in text
    assert "  | \\x1b[2Jline/3 is wrong\\xff\n" in text
    assert "8 single faults, in 12 runs: 5 survived, 3 failed" in text
    assert len([*Path("runs").iterdir()]) == 1 + 3
    program.runs.clear()
    for line in text.splitlines():
        if "--replay" in line:
            directory = shlex.split(line.partition("--replay")[2])[0]
            assert main(["run", "--replay", directory, "--", "true"]) in {5, 42}
    assert program.runs == [2, 3, 6]
    assert all(plan.is_of_search for plan in program.plans)


def test_a_failure_that_does_not_come_again_is_not_confirmed(program, capsys):
    program.code = lambda place: 3 if len(program.runs) == 2 else 4 * (place == 8)
    assert search(capsys, 4) == ("done", ["unconfirmed", *["survived"] * 6, "failed"])


def test_a_place_that_is_not_reached_again_is_listed_and_no_success_is_claimed(program, capsys):
    program.reaches = lambda place: place != 4 and len(program.runs) != 2
    text = told(capsys, 0)
    assert program.runs == [0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 8]
    assert '1 place could not be reached again:\n  lose-reply at put on "line/4"' in text
    assert "7 survived, 1 could not be reached again" in text
    assert "all 8" not in text


def test_a_command_that_fails_without_faults_is_run_once(program, capsys):
    program.code = lambda _place: 3
    assert "true exited 3 without any fault" in told(capsys, 3)
    assert program.runs == [0]


def test_a_fault_that_has_not_struck_is_not_blamed(program, capsys):
    program.reaches = lambda place: place != 2
    program.code = lambda _place: 3 * (len(program.runs) == 3)
    assert search(capsys, 3) == ("fails-without-faults", ["survived", *["untried"] * 7])


@pytest.mark.parametrize("broken_from", [2, 7])
def test_no_fault_is_blamed_for_state_that_an_earlier_run_has_broken(program, capsys, broken_from):
    program.code = lambda _place: 3 * (broken_from in program.runs)
    ended, results = search(capsys, 3)
    assert ended == "fails-without-faults"
    assert results[broken_from - 1] == "unconfirmed"
    assert "failed" not in results


@pytest.mark.parametrize(
    ("how", "code"),
    [
        ("budget", 0),
        ("in the command", 130),
        (KeyboardInterrupt(), 130),
        (SystemExit(143), 143),
        (SupervisorError("no cluster"), SupervisorError.exit_code),
    ],
)
@pytest.mark.parametrize("has_failed", [False, True])
def test_an_early_end_reports_what_is_known(program, capsys, how, code, has_failed):
    def code_of(place):
        if place == 3 and isinstance(how, BaseException):
            raise how
        return 42 * (has_failed and place == 1)

    program.code = code_of
    program.stop_at = 4 + has_failed
    flags = ["--exhaustive-runs", str(3 + has_failed)] if how == "budget" else []
    text = told(capsys, 42 if has_failed else code, *flags)
    assert f"{'1 survived, 1 failed' if has_failed else '2 survived'}, 6 not tried" in text
    assert ("--exhaustive-runs was reached" if flags else "was interrupted") in text


@pytest.mark.parametrize(("flags", "stop_at"), [(["--exhaustive-runs", "3"], 0), ([], 4)])
def test_an_early_end_confirms_no_failure_that_old_state_may_explain(
    program, capsys, flags, stop_at
):
    program.code = lambda _place: 3 * (len(program.runs) > 1)
    program.stop_at = stop_at
    assert search(capsys, 3, *flags)[1] == ["unconfirmed", *["untried"] * 7]


def test_a_place_that_was_missed_only_once_is_not_called_unreached(program, capsys):
    program.reaches = lambda _place: False
    assert search(capsys, 0, "--exhaustive-runs", "2") == ("budget", ["untried"] * 8)


def test_a_budget_that_is_too_small_names_a_larger_one(program, capsys):
    assert "needs at least 9 runs" in told(capsys, 0, "--exhaustive-runs", "3")
    program.code = lambda place: int(place == 8)
    assert "needs at least 11 runs" in told(capsys, 1, "--exhaustive-runs", "10")


def test_a_lost_lease_names_its_write_and_has_its_advice_beside_it(program, capsys):
    strike = Injection("expire", 1, "writes", 1, 7, 1)
    program.places = [InjectionPoint(strike, "put", [b"balance"], holder=b"wallet"), PLACES[1]]
    program.code = lambda place: int(place > 0)
    lease, reply = told(capsys, 1).split("One fault is enough:")[1:]
    assert 'the place: expire at put on "balance", under "wallet"' in lease
    assert "must be fenced" in lease
    assert "must be fenced" not in reply


@pytest.mark.parametrize(
    ("calls", "reason"), [(0, "made no call to this cluster"), (3, "made 3 calls; reads are not")]
)
def test_a_search_without_places_says_why(program, capsys, calls, reason):
    program.places = []
    program.calls = calls
    assert reason in told(capsys, 0)


def test_a_replay_says_that_its_place_is_gone(program, capsys):
    program.code = lambda place: int(place == 2)
    replay = shlex.split(told(capsys, 1).partition("again: zraft")[2].splitlines()[0])
    assert main(replay) == 1
    assert "search again" not in capsys.readouterr().err
    program.reaches = lambda _place: False
    assert main(replay) == 0
    assert "search again" in capsys.readouterr().err


def test_a_prefix_narrows_the_places(program, capsys):
    assert "all 1 single fault survived" in told(capsys, 0, "--prefix", "line/7")
    assert program.runs == [0, 7]
    assert "--prefix matches none of the 8 places" in told(capsys, 0, "--prefix", "other")


@pytest.mark.parametrize(
    ("nemesis", "kinds"), [("none", KINDS), ("client", KINDS), ("Expire", ["expire"])]
)
def test_nemesis_narrows_the_kinds(program, capsys, nemesis, kinds):
    told(capsys, 0, "--nemesis", nemesis, "--exhaustive-runs", "1")
    assert program.plans[0].kinds == [*kinds]


@pytest.mark.parametrize("mode", ["--json", "--no-color"])
def test_no_values_keeps_keys_out_of_the_summary(program, capsys, mode):
    program.code = lambda place: int(place in {2, 3})
    program.reaches = lambda place: place != 4
    assert "line/" not in told(capsys, 1, "--no-values", mode)


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--exhaustive --nemesis kill", 'cannot try "kill"'),
        ("--exhaustive --nemesis pause", "instead: zraft run --nemesis pause -- COMMAND"),
        ("--exhaustive --nemesis client,outage", 'cannot try "outage"'),
        ("--exhaustive --nemesis all", 'cannot try "all"'),
        ("--exhaustive --seed 0", "--seed contradicts"),
        ("--exhaustive --shrink-runs 3", "--shrink-runs contradicts"),
        ("--exhaustive --shrink", "--shrink contradicts"),
        ("--exhaustive --repeat 2", "--repeat contradicts"),
        ("--exhaustive --replay runs", "--replay contradicts"),
        ("--prefix line/", "--prefix needs --exhaustive"),
    ],
)
def test_flags_that_do_not_fit_are_refused(program, capsys, flags, error):
    assert main(["run", *flags.split(), "--", "true"]) == 2
    assert error in capsys.readouterr().err
    assert program.runs == []


def test_the_time_left_follows_from_the_runs_so_far(monkeypatch):
    times_ms = iter([0, 10_000, 100_000])
    monkeypatch.setattr(clock, "now_ms", lambda: next(times_ms))
    progress = Progress()
    assert progress.bar(5, 15) == "[#####...............] about 30s left"
    assert progress.bar(10, 10) == "[##########..........] about 1m40s left"


def test_a_terminal_shows_progress_in_one_line_that_a_message_replaces():
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={})
    out.show_progress("in a file")
    out.interactive = True
    out.show_progress("1 of 2")
    out.message("done")
    assert out.stderr.getvalue() == "\r\x1b[K\x1b[?7l1 of 2\x1b[?7h\r\x1b[Kdone\n"
