"""The ways into the program that people try first."""

import os
import re
import subprocess
import sys

import pytest

from zraft import __version__
from zraft.cli.main import NOUNS, VERBS, load_command, main


def test_the_package_runs_as_the_program():
    printed = subprocess.check_output([sys.executable, "-m", "zraft", "--version"], text=True)
    assert printed == f"zraft {__version__}\n"


@pytest.mark.parametrize("words", ["kv", "kv put", "lock"])
def test_help_takes_the_name_of_a_command(words, capsys):
    assert main(["help", *words.split()]) == 0
    assert f"Usage: zraft {words} " in capsys.readouterr().out


def test_the_help_has_every_command_in_a_group(capsys):
    assert main(["--help"]) == 0
    groups = capsys.readouterr().out.partition(":\n")[2]
    listed = re.findall(r"(?m)^  (\w+) ?(\w*)  ", groups)
    assert {noun for noun, _ in listed} == {*NOUNS, *VERBS}
    assert all(verb in load_command(noun).commands for noun, verb in listed if verb)


def test_the_help_starts_with_the_first_job(capsys):
    assert main(["--help"]) == 0
    examples, first_group = capsys.readouterr().out.split("\n\n")[1:3]
    assert re.findall(r"zraft (\w+ \w+)", examples) == ["cluster up", "node kill", "logs tail"]
    assert re.findall(r"(?m)^  (\w+)", first_group) == ["cluster", "node", "logs"]


@pytest.mark.slow
@pytest.mark.parametrize("noun", [*NOUNS, *VERBS])
def test_a_long_list_of_options_has_each_one_in_a_group(noun, capsys):
    top = load_command(noun)
    verbs = top.list_commands(None) if noun in NOUNS else [""]
    for verb in verbs:
        command = top.get_command(None, verb) if verb else top
        flags = [one.opts[0] for one in command.params if one.param_type_name == "option"]
        if len(flags) >= 10 or command.option_groups:
            assert main([*f"{noun} {verb}".split(), "--help"]) == 0
            grouped = capsys.readouterr().out.partition("Usage:")[2].partition("Global")[0]
            assert "Options:" not in grouped, verb
            assert sorted(re.findall(r"(?m)^  (?:-\w, )?(--[\w-]+)", grouped)) == sorted(flags)


def test_help_may_follow_a_noun(capsys):
    assert main(["kv", "help", "put"]) == 0
    assert "Usage: zraft kv put " in capsys.readouterr().out


def test_flags_of_a_wrapped_command_do_not_shape_the_error(capsys):
    assert main(["lock", "--nonsense", "--", "curl", "--json"]) == 2
    assert capsys.readouterr().err.startswith("error[usage]")


@pytest.mark.slow
def test_an_error_keeps_its_exit_code_if_stderr_has_no_reader():
    reader, writer = os.pipe()
    os.close(reader)
    code = subprocess.call([sys.executable, "-m", "zraft", "nonsense"], stderr=writer)
    os.close(writer)
    assert code == 2


def test_a_name_that_is_not_text_is_a_usage_error(monkeypatch, capsys):
    monkeypatch.setattr("zraft.cli.options.check_cluster_name", str.encode)
    assert main(["cluster", "status", "-C", "caf\udce9"]) == 2
    assert r'"caf\udce9" is not UTF-8' in capsys.readouterr().err
