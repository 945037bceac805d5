"""`zraft sim run --state-machine`: each mistake is found and named, and sound classes pass."""

from __future__ import annotations

import json
import re
import shlex

import pytest

from zraft.cli.main import main
from zraft.errors import ConfigError
from zraft.testing.sim.runner import run_seed

pytestmark = pytest.mark.slow

SEED, TIME_S = 2, 2.0


@pytest.mark.parametrize(
    "machine", ["tests.support.wrong_machines:ManyTypes", "examples.bank:Bank"]
)
def test_a_sound_class_passes(machine: str) -> None:
    outcome = run_seed(SEED, time_s=TIME_S, nodes=3, machine=machine)
    assert outcome.violations == []
    assert outcome.statuses["ok"] > 30
    assert outcome.faults


@pytest.mark.parametrize(
    ("kind", "said"),
    [
        ("ReadsTheClock", r"nondeterminism: take_stock\(\) at index \d+ .* two equal replicas"),
        ("IteratesOverASet", r"nondeterminism: articles\(\) at index \d+ .* in another process"),
        ("DividesByZero", r"exception: share\(.*among=0\) raised ZeroDiv.*machines.py, line \d+"),
        ("WritesInAQuery", "exception: .* peek is a query, but changed reservations"),
        ("RemembersInAGlobal", "divergence: node "),
        ("ForgetsAField", "snapshot: .* did something else after a restore"),
        ("DoesNotFreeze", "snapshot: the state restored at index .* is not the one saved"),
    ],
)
def test_a_mistake_is_found_and_named(kind: str, said: str) -> None:
    outcome = run_seed(SEED, time_s=TIME_S, nodes=3, machine=f"tests.support.wrong_machines:{kind}")
    assert re.search(said, "".join(outcome.violations))


def test_the_printed_command_replays_the_failure(capsys: pytest.CaptureFixture[str]) -> None:
    machine = "tests.support.wrong_machines:DividesByZero"
    assert main(["sim", "run", "--state-machine", machine, "--json"]) == 8
    first = json.loads(capsys.readouterr().out)
    assert main([*shlex.split(first["replay"], comments=True)[1:], "--json"]) == 8
    again = json.loads(capsys.readouterr().out)
    assert (again["violations"], again["trace_hash"]) == (first["violations"], first["trace_hash"])


def test_a_machine_of_bytes_has_to_bring_its_commands() -> None:
    with pytest.raises(ConfigError, match="random_command"):
        run_seed(SEED, machine="zraft.machine.kv:KV")
