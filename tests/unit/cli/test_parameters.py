"""What the parser makes of the words that people type. These also run with the newest typer."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest
import typer

from zraft.cli.commands.fault.nodes import parse_clock_rate
from zraft.cli.main import NOUNS, VERBS, load_command, main
from zraft.cli.options import GLOBAL_FLAGS
from zraft.cli.parameters import argument, convert_directly, for_typer, option, switch
from zraft.cli.shared.etcd_flags import EtcdFlags
from zraft.errors import ControlError
from zraft.testing.live.faults.nemesis import parse_nemeses


def parsed(line):
    """Return the parameters of a command, without running it."""
    name, *words = line.split(" ")
    command = load_command(name)
    if hasattr(command, "list_commands"):
        name, *words = words
        command = command.get_command(None, name)
    return command.make_context(name, words).params


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("run --nemesis pause -qn3 --nemesis=Clock,kill -- true", "nemesis", "pause,clock,kill"),
        ("run --nemesis kill -- x --nemesis pause", "program", ["x", "--nemesis", "pause"]),
        ("run --nemesis clock --nemesis None -- true", "nemesis", "none"),
        ("run --nemesis clock --nemesis= -- true", "nemesis", ""),
        ("check run --nemesis clock --nemesis none --nemesis kill", "nemesis", "none,kill"),
        ("check run --out --nemesis --nemesis kill", "nemesis", "kill"),
        ("fault disk-slow n1 --on read --ms 1 --on WRITE", "on", "read,write"),
        ("fault one-way --from n1 --to n3 --from n2", "from_", "n1,n2"),
        ("kv get Key --consistency Stale", "consistency", "stale"),
        ("kv get K\udce9y", "key", "K\udce9y"),
        ("kv scan --limit 10k", "limit", 10_000),
        ("kv scan", "limit", None),
        (f"check run --seed {2**64 - 1}", "seed", 2**64 - 1),
    ],
)
def test_values(line, name, value):
    assert parsed(line)[name] == value


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("run -n 10", "--nodes: 10 is not in the range 1 to 9"),
        ("kv scan --limit 0", "--limit: 0 is not in the range at least 1"),
        ("kv scan --limit few", "--limit: 'few' is not a whole number"),
        ("doctor --skip-entry 1 --skip-entry 0", "--skip-entry: 0 is not in the range"),
        ("run --nemesis", "--nemesis needs a value"),
        ("run --etcd 0 -- true", "--etcd takes no value"),
        ("run pytest -x", 'put -- before "pytest"'),
    ],
)
def test_refusals(line, said):
    with pytest.raises(ControlError, match=re.escape(said)):
        parsed(line)


@pytest.mark.parametrize(
    ("line", "taken", "program"),
    [
        ("run pytest -q", "-q", ["pytest"]),
        ("run -q head -n 3 file --seed=1", "-n --seed", ["head", "file"]),
        ("lock build make -q", "-q", ["make"]),
        ("elect -q boss tail -f log", "-f", ["tail", "log"]),
        ("run -qn 3 --out runs make test", "", ["make", "test"]),
        ("lock build --ttl 5s -q make", "", ["make"]),
        ("lock build -- make -q", "", ["make", "-q"]),
    ],
)
def test_a_flag_behind_the_command_stays_ours_with_a_warning(line, taken, program, capsys):
    assert [*parsed(line)["program"]] == program
    warnings = re.findall(r"warning: zraft took (.*) as its own", capsys.readouterr().err)
    assert warnings == ([taken] if taken else [])


def test_help_has_ranges_and_warns_if_it_was_meant_for_the_command(capsys):
    assert main(["run", "df", "-h"]) == main(["check", "run", "-h"]) == 0
    out, err = capsys.readouterr()
    assert "[default: 5; 1 to 9]" in " ".join(out.split())
    assert "zraft took -h" in err


def test_groups_of_faults_add_up_too():
    assert parse_nemeses("kill,none") == ["kill"]
    assert parse_nemeses("all,kill") == parse_nemeses("all") != []


@pytest.mark.parametrize("text", ["1.5", "1.5x", "150%", "150 %"])
def test_the_rate_of_a_clock(text):
    assert parse_clock_rate(text) == 1.5


def test_the_etcd_address_may_be_a_url_whose_scheme_is_true():
    def listen(text, cert=None):
        return EtcdFlags(text, cert, cert, None, False).overrides({}, {})["listen"]

    assert listen("http://127.0.0.1:2379/") == "127.0.0.1:2379"
    assert listen("https://localhost:2379", Path("cert.pem")) == "2379"
    for text, cert in (("https://127.0.0.1:2379", None), ("http://[::1]:2379", Path("cert.pem"))):
        with pytest.raises(ControlError, match="does not fit"):
            listen(text, cert)


def verbs(command):
    if not hasattr(command, "list_commands"):
        return [command]
    return [command.get_command(None, name) for name in command.list_commands(None)]


def outcome(process_value, *arguments):
    try:
        value = process_value(*arguments)
    except typer.TyperException as error:
        return type(error), error.message
    return list(value) if isinstance(value, tuple) else value


@pytest.mark.parametrize("name", [*NOUNS, *VERBS])
def test_direct_conversion_gives_the_values_and_errors_of_typer(name):
    for verb in verbs(load_command(name)):
        context = verb.context_class(verb)
        convert_directly(verb.params, verb.callback)
        for one in [*verb.params, *GLOBAL_FLAGS]:
            values = ["Größe", " 3", "10k", "-1", ""]
            if one.multiple or one.nargs == -1:
                values = [(), *((value, "1") for value in values)]
            for value in [None, one.default, *values]:
                of_typer = outcome(type(one).process_value, one, context, value)
                if of_typer == [] and one.default is None:
                    of_typer = None  # an older typer converts it only when it calls the verb
                assert outcome(one.process_value, context, value) == of_typer, (one.name, value)


def test_nothing_private_of_typer_is_imported():
    sources = (Path(__file__).parents[3] / "zraft" / "cli").rglob("*.py")
    assert [path for path in sources if re.search(r"typer(\.| import )_", path.read_text())] == []


def test_a_verb_gets_a_group_of_flags_as_one_value():
    class Size(NamedTuple):
        width: int = option("N", "Across.", default=1)
        height: int = option("N", "Down.", default=2)

    def draw(name: str = argument("NAME"), *, size: Size, fill: bool = switch("Fill it.")):
        return name, size, fill

    app = typer.Typer(add_completion=False)
    app.command()(for_typer(draw))
    verb = typer.main.get_command(app)
    assert [one.name for one in verb.params] == ["name", "width", "height", "fill"]
    assert verb(["box", "--height", "3k"], standalone_mode=False) == ("box", Size(1, 3000), False)
