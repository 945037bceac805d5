"""One resolver makes the settings of every start, and each caller keeps its sources."""

from collections import Counter
from pathlib import Path
from types import MappingProxyType

import pytest

import zraft
from zraft.cluster.settings_resolver import Given, OtherMachine, resolve_settings
from zraft.config import RECORDED, Config, Machine, Timing, load_config, to_jsonable, to_recorded
from zraft.errors import ConfigError
from zraft.local import up_spec
from zraft.topology.paths import FORMAT, ClusterFile, render_cluster_file

EARLIER, _ = load_config(
    {
        "timing": {"heartbeat_ms": 10},
        "testing": {"faults": "refused"},
        "machine": {"objects": "shop:Shop", "directory": "/srv"},
        "etcd": {"listen": "2379", "insecure": True, "watches": 7},
    },
    {},
    {},
)


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("count", "value", "origin"),
    [(0, 10, RECORDED), (1, 20, "settings"), (2, 30, "ZRAFT_TIMING_HEARTBEAT_MS"), (3, 40, "flag")],
)
def test_each_source_overrides_those_before_it(count, value, origin):
    key = "timing.heartbeat_ms"
    sources = {"timing": {"heartbeat_ms": 20}}, {"ZRAFT_TIMING_HEARTBEAT_MS": "30"}, {key: 40}
    config, origins = resolve_settings(Given(*sources[:count]), EARLIER)
    assert (config.timing.heartbeat_ms, origins[key]) == (value, origin)


def test_a_file_resets_all_but_the_classes_and_the_refusal_of_faults():
    config = resolve_settings(Given({}), EARLIER).config
    assert config == Config(machine=EARLIER.machine, testing=EARLIER.testing)


def test_a_new_cluster_gets_the_settings_of_another_but_not_its_classes():
    config = resolve_settings(Given(), like=EARLIER).config
    assert (config.timing, config.machine) == (EARLIER.timing, Machine())


def test_a_state_machine_may_move_but_not_change():
    recorded, moved = Config(machine=Machine("bank:Bank", "/old")), Machine("bank:Bank", "/new")
    assert resolve_settings(Given(), recorded).config == recorded
    assert resolve_settings(Given(machine=moved), recorded).config.machine == moved
    with pytest.raises(OtherMachine, match="replicates bank:Bank, not zraft"):
        resolve_settings(Given(machine=Machine()), recorded)


@pytest.mark.parametrize(
    ("section", "name", "given", "value"),
    [
        ("store", "max_bytes", "64 MiB", 64 << 20),
        ("store", "history_ms", "2h", 7_200_000),
        ("reads", "lease", "on", True),
        ("metrics", "queues", ["mail", "sms"], "mail,sms"),
    ],
)
def test_a_program_may_write_a_value_as_a_file_does(section, name, given, value):
    Path("file.toml").write_text(f"[{section}]\n{name} = {given!r}\n")
    settings = up_spec(settings={section: {name: given}}).settings
    assert settings == resolve_settings(Given(Path("file.toml"))).settings
    assert settings[section][name] == value


@pytest.mark.parametrize("timing", [Timing(heartbeat_ms=9), MappingProxyType({"heartbeat_ms": 9})])
def test_a_programs_section_need_not_be_a_dict(timing):
    assert up_spec(settings={"timing": timing}).settings["timing"]["heartbeat_ms"] == 9


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"timing": {"heartbeat": 9}}, "did you mean timing.heartbeat_ms"),
        ({"timing": {"heartbeat_ms": None}}, "a whole number"),
        ({"timing": 9}, "'timing' is not a section"),
        ({"timings": {}}, "the sections are timing,"),
    ],
)
def test_a_programs_mistake_is_named(settings, words):
    with pytest.raises(ConfigError, match=words):
        up_spec(settings=settings)


def test_a_program_ignores_the_file_the_variables_and_a_machine_section(monkeypatch, caplog):
    Path("zraft.toml").write_text("not TOML")
    monkeypatch.setenv("ZRAFT_TIMING_HEARTBEAT_MS", "9")
    assert up_spec().settings == to_jsonable(Config())
    assert not caplog.messages
    assert up_spec(settings={"machine": {"name": "no:Such"}}).settings == to_jsonable(Config())
    assert '"machine" of the settings has no effect' in caplog.text


@pytest.mark.parametrize(("etcd", "listen"), [(False, ""), (True, "0")])
def test_a_program_keeps_the_recorded_settings_but_not_the_open_ports(etcd, listen, caplog):
    file = ClusterFile(
        FORMAT, "c", "0" * 16, "ipc", "/run", 0, False, settings=to_recorded(EARLIER)
    )
    Path("cluster.toml").write_text(render_cluster_file(file))
    expected = to_jsonable(EARLIER)
    expected["etcd"] |= {"listen": listen, "insecure": False}
    assert up_spec(directory=".", etcd=etcd).settings == expected
    assert not caplog.messages


@pytest.mark.parametrize("setting", ["name", "objects"])
def test_an_installed_class_needs_no_right_to_enter_the_working_directory(monkeypatch, setting):
    def refuse(path):
        raise PermissionError(13, "Permission denied", path)

    given = Given({"machine": {setting: "examples.inventory:Inventory"}})
    with monkeypatch.context() as patch:
        patch.setattr("os.chdir", refuse)  # a mode would not stop root
        config, _ = resolve_settings(given)
    assert getattr(config.machine, setting) == "examples.inventory:Inventory"


class Words(zraft.Replicated):
    counts: Counter[str] = Counter()  # noqa: RUF012  # a field

    @zraft.command
    def see(self, word: str) -> None:
        self.counts[word] += 1


@pytest.mark.filterwarnings("ignore:the Counter in Words.counts")
def test_a_counter_field_is_refused_unless_its_class_is_in_a_log():
    name = f"{__name__}:Words"
    for given, recorded in [
        (Given(machine=Machine(name)), None),
        (Given(objects=[Words]), None),
        (Given(objects=[Words]), Config()),
    ]:
        with pytest.raises(ConfigError, match=r"Words\.counts cannot be replicated"):
            resolve_settings(given, recorded)
    restored = resolve_settings(Given(variables={"ZRAFT_MACHINE_OBJECTS": name})).config
    assert resolve_settings(Given(objects=[Words]), restored).config.machine == restored.machine
