"""A command from another tool leads to ours."""

import re

import pytest

from zraft.cli.guesses import EQUIVALENTS
from zraft.cli.main import main


@pytest.fixture
def hints(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path))

    def type_(guess):
        assert main(guess.split()) == 2
        return re.findall(r'did you mean (?:"zraft )?(.*?)"?\?', capsys.readouterr().err)

    return type_


@pytest.mark.slow
@pytest.mark.parametrize("ours", sorted({one for one in EQUIVALENTS.values() if one[0] != "-"}))
def test_each_guess_of_the_table_is_refused_and_leads_to_a_command_that_exists(ours, hints):
    for guess in (guess for guess, meant in EQUIVALENTS.items() if meant == ours):
        assert hints(guess)[0] == ours, guess
    assert main([*ours.partition(" -- ")[0].split(), "--help"]) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("guess", "meant"),
    [
        ("put a 1", ["kv put"]),
        ("SET a 1", ["kv put KEY VALUE"]),
        ("queue info", ["queue list"]),
        ("lease ls", ["lease list"]),
        ("stop n1", ["cluster down", "node stop"]),
        ("member list", ["node list"]),
        ("node unpause n1", ["node resume"]),
        ("node strat n1", ["node start"]),
        ("node kull n1", ["node kill"]),
        ("node prom n1", ["node promote"]),
        ("kv pur a 1", ["kv put"]),
        ("backup restore -f a.zbak", ["backup restore FILE"]),
        ("node inspect n1 log", ["wal"]),
        ("logs tial -f", ["logs tail"]),
        ("logs wiat election.won", ["logs wait"]),
        ("logs --tail=5", ["logs tail -n N"]),
        ("kv get a -w json", ["--output"]),
        ("node kill leader -w", ["node kill NODE --wait"]),
        ("cluster down -y", ["--yes"]),
        ("cluster list -y", []),
    ],
)
def test_a_guess_leads_to_its_meaning(guess, meant, hints):
    assert hints(guess) == meant


@pytest.mark.slow
@pytest.mark.parametrize("noun", ["node", "cluster", "snapshot", "lease", "fault", "host", "key"])
@pytest.mark.parametrize("verb", ["stat", "stauts", "state", "info", "describe", "health", "read"])
def test_a_guess_that_only_looks_is_never_led_to_a_change(noun, verb, hints):
    verbs = {hint.split()[1] for hint in hints(f"{noun} {verb}")}
    assert verbs <= {"status", "list", "inspect", "verify"}


@pytest.mark.parametrize(
    "guess", ["queue progress", "backup storage", "cluster display", "node address", "fault errors"]
)
def test_another_word_is_no_typo_of_a_verb_that_changes_something(guess, hints):
    assert hints(guess) == []


@pytest.mark.parametrize(
    ("line", "advice"),
    [("node transfer-leadership n2", "after its flag"), ("kv put a two words", "put quotes")],
)
def test_the_advice_for_a_surplus_word_fits_the_command(line, advice, capsys):
    assert main(line.split()) == 2
    assert advice in capsys.readouterr().err
