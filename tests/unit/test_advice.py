"""Suggested commands parse, and act on their own cluster and host."""

import ast
import re
import subprocess
from pathlib import Path

import msgspec
import pytest
import typer

from tests.unit.cli.test_quoted_commands import Quote, check
from zraft.advice import Advisor, commands_of, suggest
from zraft.errors import Conflict, ControlError, ZraftError
from zraft.machine.levels import NEWEST
from zraft.machine.objects.calls import encode_error
from zraft.protocol.node import ControlFailure
from zraft.topology.paths import advisor_for
from zraft.transport.control import error_of

ROOT = Path(__file__).parents[2]
SHOP = Advisor("shop")
DEFAULT = Advisor("default", is_default=True)

COMPUTED_WORDS = {
    "cli/commands/fault/links.py": ["fault drop", "fault delay"],
    "cli/commands/kv/bounds.py": ["kv export", "kv ls", "kv scan", "kv count", "kv watch"],
    "cli/commands/kv/verbs.py": ["kv get", "kv delete"],
    "cli/commands/node/membership.py": ["node remove", "node replace", "node demote"],
    "cluster/health/failures.py": ["node start", "node resume"],
    "cluster/members/membership.py": ["node remove", "node replace", "node demote"],
}
"""For each file that computes the verb of a suggestion: the verbs that it can be."""


def suggestions():
    """Yield the place and the arguments of each `suggest(...)`, with "1" for what is computed."""
    for path in sorted([*ROOT.glob("zraft/**/*.py"), *ROOT.glob("supervisor/**/*.py")]):
        source, name = path.read_text(encoding="utf-8"), str(path).rpartition("/zraft/")[2]
        for call in (
            ast.walk(ast.parse(source)) if re.search(r"advice import .*suggest", source) else ()
        ):
            if isinstance(call, ast.Call) and ast.unparse(call.func) == "suggest":
                first, *rest = call.args
                is_fixed = isinstance(first, ast.Constant)
                values = [getattr(one, "value", None) for one in rest]
                arguments = [one if isinstance(one, str) else "1" for one in values]
                flags = [one.arg for one in call.keywords if one.arg]
                for words in [first.value] if is_fixed else COMPUTED_WORDS[name]:
                    yield f"{path.relative_to(ROOT)}:{call.lineno}", words, arguments, flags


def refusal(words, arguments, flags):
    """Return why the command line refuses this. Each flag may be a switch, or take a value."""
    chosen = {}

    def parse():
        (command,) = commands_of(suggest(words, *arguments, **chosen))
        check(Quote("", [*command.argv], whole=False))

    try:
        parse()
        for name in sorted({*flags} - {"on", "cluster", "note"}):
            try:
                chosen[name] = True
                parse()
            except ControlError, typer.TyperException:
                chosen[name] = "1"
                parse()
    except (ControlError, typer.TyperException, AssertionError) as error:
        return str(error)
    return None


@pytest.mark.slow
def test_the_command_line_parses_every_suggestion():
    found = [*suggestions()]
    assert len(found) > 500
    assert {place: why for place, *call in found if (why := refusal(*call))} == {}
    assert refusal("node strat", [], [])
    assert refusal("node start", ["n1"], ["forse"])


@pytest.mark.slow
def test_no_error_spells_its_command_as_text():
    spelled = re.compile(r"\bzraft (?:-C|cluster|node|host|kv|key|lease|queue|sqlite|backup) ")
    found = [
        f"{path.relative_to(ROOT)}:{text.lineno}"
        for path in [*ROOT.glob("zraft/**/*.py"), *ROOT.glob("supervisor/**/*.py")]
        if "try_=" in (source := path.read_text(encoding="utf-8"))
        for keyword in ast.walk(ast.parse(source))
        if isinstance(keyword, ast.keyword) and keyword.arg == "try_"
        for text in ast.walk(keyword)
        if isinstance(text, ast.Constant) and spelled.search(str(text.value))
    ]
    assert found == []


@pytest.mark.parametrize("word", ["a b", "$(x)", "it's", "x: zraft node stop n1", "-x", "a\nb", ""])
def test_a_shell_reads_back_what_a_user_typed(word):
    line = SHOP.render(suggest("kv delete", word, prefix=True))
    script = f'zraft() {{ printf "%s\\0" "$@"; }}; {line}'
    words = subprocess.check_output(["bash", "-c", script], text=True).split("\0")[:-1]
    rest = ["--prefix", "--", word] if word == "-x" else [word, "--prefix"]
    assert words == ["-C", "shop", "kv", "delete", *rest]


def test_a_key_that_looks_like_a_flag_changes_neither_cluster_nor_host():
    for key in ("--help", "--here"):
        line = Advisor("shop", host="a").render(suggest("kv delete", key))
        assert line == f"zraft -C shop kv delete -- {key}"


def test_only_the_default_cluster_goes_unnamed_and_only_by_a_command_that_only_reads():
    assert DEFAULT.render(suggest("cluster status")) == "zraft cluster status"
    for words in "cluster down", "sqlite import", "kv put", "backup save", "a verb to come":
        assert DEFAULT.render(suggest(words)) == f"zraft -C default {words}"
    environ = {"ZRAFT_HOME": "/state", "ZRAFT_CLUSTER": "shop"}
    for name in ("shop", "default"):
        advisor = advisor_for(Path("/state", name), environ)
        assert advisor.render(suggest("cluster status")) == f"zraft -C {name} cluster status"


def test_a_command_may_be_for_another_cluster_or_for_none():
    assert SHOP.render(suggest("cluster up", cluster="NEW")) == "zraft -C NEW cluster up"
    assert SHOP.render(suggest("doctor", "/data/n1", cluster="")) == "zraft doctor /data/n1"
    assert SHOP.render(suggest("version")) == "zraft version"


def test_what_holds_on_this_machine_alone_is_not_advised_for_another():
    advisor = advisor_for(Path("/my tests/shop"), {"ZRAFT_HOME": "/state"})
    assert advisor.render(suggest("node list")) == "ZRAFT_HOME='/my tests' zraft -C shop node list"
    assert advisor.render(suggest("node list", on="b")) == "on b: zraft -C shop node list"
    assert Advisor("@access-file").render(suggest("node list", on="b")) == "on b: zraft node list"
    start = Advisor("@access-file").render(suggest("cluster up"))
    assert start == "on a host of the cluster: zraft cluster up"


def test_advice_for_one_host_names_it_wherever_it_is_read():
    node = Advisor("shop", host="10.0.0.1")
    purge = "if it is lost: " + suggest("cluster down --here")
    assert node.render(purge) == "on 10.0.0.1: if it is lost: zraft -C shop cluster down --here"
    assert node.render(suggest("node replace n1")) == "zraft -C shop node replace n1"


def test_an_error_keeps_the_first_cluster_that_it_is_given():
    error = ZraftError("no", try_=suggest("node list"))
    error.render_advice(SHOP)
    error.render_advice(Advisor("other"))
    error.advice += (suggest("cluster status"),)
    assert error.try_ == ("zraft -C shop node list", "zraft -C shop cluster status")


def received(reply, advisor):
    error = error_of(msgspec.msgpack.decode(msgspec.msgpack.encode(reply), type=ControlFailure))
    error.render_advice(advisor)
    return error.try_


def test_the_advice_of_a_node_gets_the_readers_name_for_the_cluster():
    reply = ControlFailure.of(ControlError("no", try_=(suggest("node remove", "n2"), "or wait")))
    assert received(reply, SHOP) == ("zraft -C shop node remove n2", "or wait")


@pytest.mark.parametrize("level", [1, NEWEST.number])
def test_the_replicated_result_of_an_error_has_no_values_of_advice(level):
    error = Conflict("no", try_=suggest("kv get a"))
    result = encode_error(error, is_replicated=True, level=level)
    attributes = msgspec.msgpack.decode(result)[1][2]
    assert [*attributes][:3] == ["what", "why", "try_"]
    assert attributes["try_"] == ["zraft kv get a"]
    assert b"advi" not in result
