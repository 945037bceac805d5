"""What a deploy compares before it holds anything, and what it tells the user."""

import pytest

import zraft
from tests.unit.cluster.lifecycle.scripted import Scripted
from zraft.cluster.lifecycle.installed import check_fit
from zraft.cluster.lifecycle.preflight import check_restart, compare_hosts
from zraft.errors import ConfigError, ControlError, LevelError
from zraft.machine.levels import NEWEST
from zraft.machine.load import make_machine
from zraft.protocol.supervisor import ClassesReply

BUILD = {"module bank": "#1", "module yaml": "6.0#2", "Python": "3.11", "SQLite": "3.40#3"}


def compare(*, shape=1, **parts):
    other = BUILD | {name.replace("_", " "): part for name, part in parts.items()}
    return compare_hosts(
        {"a": ClassesReply(build=BUILD, shape=1), "b": ClassesReply(build=other, shape=shape)}
    )


@pytest.mark.parametrize(
    ("difference", "said"),
    [
        ({"module_bank": "#9"}, "on b module bank has other source code"),
        ({"module_yaml": "6.1#9"}, "yaml is 6.1 instead of 6.0"),
        ({"Python": "3.13"}, "Python is 3.13 instead of 3.11"),
        ({"shape": 2}, "on b the classes differ"),
    ],
)
def test_hosts_with_different_code_are_refused(difference, said):
    with pytest.raises(ConfigError, match=said):
        compare(**difference)


def test_what_follows_from_the_operating_system_is_only_a_warning():
    assert compare() == []
    for difference in ({"SQLite": "3.46#4"}, {"module_yaml": "6.0#9"}, {"module_distro": "1#1"}):
        (warning,) = compare(**difference)
        assert "compare digests before each reply" in warning


def test_a_restart_goes_ahead_under_a_supervisor_that_is_too_old_for_the_check():
    cluster = Scripted(3)
    cluster.file.settings["machine"] = {"objects": "bank:Account"}
    asked = []

    def ask(requests, _timeout_ms):
        asked.extend(requests)
        raise ControlError("not a request")

    check_restart(cluster, ask)
    assert asked == [None]


def machine_of(body, base="Replicated"):
    names = {"zraft": zraft, "__name__": __name__}
    exec(f"class Shop(zraft.{base}):\n" + "".join(f"    {line}\n" for line in body), names)
    return make_machine(names["Shop"], "Shop")


def refusal(deployed, installed, *, held=True):
    logged = deployed.describe_installed(deployed.newest_version, NEWEST.number)
    try:
        check_fit({"Shop": installed}, logged._replace(name="Shop"), held=held)
    except LevelError as error:
        return error
    return None


def kept(deployed, installed):
    return [line.strip() for line in refusal(deployed, installed).why.splitlines()[1:]]


SELL = ["@zraft.command", "def sell(self) -> None: ..."]


@pytest.mark.parametrize(
    "field",
    [
        "count: int = 3",
        "price: float = 0.5",
        "is_open: bool = True",
        "note: str | None = None",
        "owner: str = 'Zoë'",
        "logo: bytes = b'x'",
        "stock: dict[str, list[int]]",
        "tags: set[str]",
    ],
)
def test_a_rollback_fits_once_it_has_the_line_that_was_printed(field):
    deployed = machine_of([field, *SELL])
    assert kept(deployed, machine_of(SELL)) == [field]
    assert refusal(deployed, machine_of([field, *SELL])) is None


def test_a_type_that_the_log_cannot_spell_is_left_to_the_user():
    deployed = machine_of(["pairs: list[tuple[int, int]]", *SELL])
    assert kept(deployed, machine_of(SELL)) == ["pairs: ...  # as the deployed class declares it"]


def test_a_rollback_keeps_migrations_and_versions():
    first = "1: 'CREATE TABLE t (a)'"
    second = "2: 'ALTER TABLE t ADD COLUMN b'"
    deployed = machine_of([f"schema = {{{first}, {second}}}", *SELL], "Database")
    old = machine_of([f"schema = {{{first}}}", *SELL], "Database")
    assert kept(deployed, old) == [f"{second},  # in `schema`"]
    deployed = machine_of(["@zraft.command(version=2)", SELL[1]])
    assert kept(deployed, machine_of(SELL))[0].startswith("@zraft.command(version=2)")


def test_a_changed_field_is_refused_and_a_changed_command_needs_the_hold():
    deployed = machine_of(["count: int = 0", *SELL])
    assert (
        "it was int, and is now str"
        in refusal(deployed, machine_of(["count: str = ''", *SELL])).why
    )
    changed = machine_of(["count: int = 0", SELL[0], "def sell(self, many: int) -> None: ..."])
    assert refusal(deployed, changed) is None
    assert refusal(deployed, changed, held=False).try_ == ("zraft cluster deploy",)
