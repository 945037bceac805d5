"""`zraft sim run --state-machine`: each mistake is found and named, and sound classes pass."""

import json
import re
import shlex

import pytest

from tests.support.sim_worlds import MS, make_world, run
from zraft.cli.main import main
from zraft.core.model import EntryType
from zraft.errors import ConfigError
from zraft.machine.levels import NEWEST, decode_class_version, decode_level
from zraft.node.server.user_code.forced_compaction import ForcedCompaction
from zraft.protocol.entries import decode_entry
from zraft.testing.sim.runner import run_seed

SEED, TIME_S = 2, 2.0
WORLD = "snapshots,sessions"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "machine", ["tests.support.wrong_machines:ManyTypes", "examples.bank:Bank"]
)
def test_a_sound_class_passes(machine: str) -> None:
    outcome = run_seed(SEED, time_s=TIME_S, nodes=3, world=WORLD, machine=machine)
    assert outcome.violations == []
    assert outcome.statuses["ok"] > 30
    assert outcome.faults


@pytest.mark.ci_cases(3)
@pytest.mark.slow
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
    outcome = run_seed(
        SEED, time_s=TIME_S, nodes=3, world=WORLD, machine=f"tests.support.wrong_machines:{kind}"
    )
    assert re.search(said, "".join(outcome.violations))


@pytest.mark.thorough
def test_classes_beside_the_store_are_simulated_together(capsys):
    sound = "tests.support.shop:Shop tests.support.shop:Jobs"
    outcome = run_seed(SEED, time_s=TIME_S / 2, nodes=3, world=WORLD, objects=sound)
    assert (outcome.violations, outcome.statuses["ok"] > 30) == ([], True)
    wrong = "tests.support.wrong_machines:ReadsTheClock"
    assert main(["sim", "run", "--object", sound, "--object", wrong, "--json"]) == 8
    found = json.loads(capsys.readouterr().out)
    assert "nondeterminism: ReadsTheClock.take_stock()" in found["violations"][0]
    assert f"shop:Jobs --object {wrong}" in found["replay"]


@pytest.mark.slow
def test_the_printed_command_replays_the_failure(capsys: pytest.CaptureFixture[str]) -> None:
    machine = "tests.support.wrong_machines:DividesByZero"
    assert main(["sim", "run", "--state-machine", machine, "--json"]) == 8
    first = json.loads(capsys.readouterr().out)
    assert main([*shlex.split(first["replay"], comments=True)[1:], "--json"]) == 8
    again = json.loads(capsys.readouterr().out)
    assert (again["violations"], again["trace_hash"]) == (first["violations"], first["trace_hash"])


@pytest.mark.thorough
def test_an_upgrade_to_level_6_repeats_the_schema_and_holds_commands_for_it(monkeypatch):
    """Seeds start a user's class at the newest level, so only this world runs the upgrade."""
    machine = "tests.support.wrong_machines:ManyTypes"
    monkeypatch.setattr(ForcedCompaction, "compact_through", lambda *_: None)  # to read the log
    world = make_world(machine=machine, old_level=5, upgrade_us=500 * MS, think_us=10 * MS)
    old_term = world.nodes.leader().raft.term
    for node in world.nodes.values():
        node.crash(power=False)
    run(world, 1500)
    log = world.nodes.leader().raft.state.log
    entries = [decode_entry(log.payload(index)) for index in range(1, log.last_index + 1)]
    levels = [entry.body for entry in entries if entry.type == EntryType.LEVEL]
    assert [decode_level(body).number for body in levels] == [5, NEWEST.number]
    assert all(decode_class_version(body).schema for body in levels)
    upgraded = [entry.type for index, entry in enumerate(entries, 1) if log.term(index) > old_term]
    assert upgraded.index(EntryType.LEVEL) < upgraded.index(EntryType.COMMAND)


def test_a_machine_of_bytes_has_to_bring_its_commands() -> None:
    with pytest.raises(ConfigError, match="random_command"):
        run_seed(SEED, machine="zraft.machine.kv:KV")
