"""`config init` and `config validate`: a file that explains itself, and what is wrong with one."""

import io
import json
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

import zraft
from zraft.cli.commands.config import cluster_settings, temporary_settings
from zraft.cli.main import main
from zraft.config import KEYS, READY_MADE, Config, load_config

CONFIGS = Path(__file__).parents[4] / "configs"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "home"))


def test_init_writes_every_key_commented_out(capsys: pytest.CaptureFixture[str]) -> None:
    """The file changes nothing until a key is uncommented; then it is that key."""
    assert main(["config", "init"]) == 0
    assert "wrote zraft.toml" in capsys.readouterr().out
    path = Path("zraft.toml")
    text = path.read_text()
    for key in KEYS:
        assert f"\n#{key.partition('.')[2]} = " in text
    config, origins = load_config(None, {}, {})
    assert config == Config()
    assert set(origins.values()) == {"default"}
    path.write_text(text.replace("#heartbeat_ms = 50", "heartbeat_ms = 60"))
    assert main(["config", "validate", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["settings"] == {"timing.heartbeat_ms": 60}


@pytest.mark.parametrize("value", ['/a "b"', "/a\\b", "/a\nb\x7f\t", "/größe/😀"])
def test_settings_are_printed_as_toml(value, capsys, monkeypatch):
    monkeypatch.setenv("ZRAFT_ETCD_CERT", value)
    assert main(["config", "show"]) == 0
    shown = capsys.readouterr().out
    assert tomllib.loads(shown)["etcd"]["cert"] == value
    Path("shown.toml").write_text(shown, "utf-8")
    assert main(["config", "validate", "shown.toml"]) == 0
    assert tomllib.loads(capsys.readouterr().out) == tomllib.loads(shown)


def test_toml_is_utf_8_in_any_locale_and_cannot_control_a_terminal(monkeypatch):
    monkeypatch.setenv("ZRAFT_ETCD_CERT", "/größe\x9b\x1b")
    monkeypatch.setattr("sys.stdout", stdout := io.TextIOWrapper(io.BytesIO(), "ascii"))
    assert main(["config", "show"]) == 0
    assert 'cert = "/größe\\u009b\\u001b"\n'.encode() in stdout.buffer.getvalue()


def test_a_value_that_toml_cannot_hold_is_refused(capsys, monkeypatch):
    monkeypatch.setenv("ZRAFT_ETCD_CERT", "/caf\udce9")
    assert main(["config", "show"]) == 78
    assert "is not UTF-8" in capsys.readouterr().err


@pytest.mark.parametrize("name", READY_MADE)
def test_ready_made_files_are_written_and_valid(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Those of configs/, word for word."""
    assert main(["config", "init", "--from", name, "mine.toml"]) == 0
    assert main(["config", "validate", "mine.toml"]) == 0
    assert "mine.toml is valid" in capsys.readouterr().err
    if name != "default":
        assert Path("mine.toml").read_text() == (CONFIGS / f"{name}.toml").read_text()
    assert set(READY_MADE) == {path.stem for path in CONFIGS.glob("*.toml")}


@pytest.mark.parametrize(
    ("line", "warns"),
    [
        ("max_key_bytes = 100", True),
        ("max_key_bytes = 8192", False),
        ("max_request_bytes = 4096", False),
    ],
)
def test_the_setting_without_an_effect_warns_and_constrains_no_other(line, warns, capsys) -> None:
    Path("zraft.toml").write_text(f"[limits]\n{line}\n")
    assert main(["config", "validate"]) == 0
    assert ("limits.max_key_bytes has no effect" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("key", "value", "in_vain", "effective"),
    [
        ("reads.clock_drift_percent", 20, "", "reads.lease = true"),
        ("logging.trace_events_per_s", 5, 'logging.trace = "full"', ""),
        ("supervisor.crash_limit", 2, "supervisor.restart = false", ""),
        ("supervisor.crash_window_s", 2, "supervisor.restart = false", ""),
        ("store.history_ms", 5000, 'machine.name = "examples.bank:Bank"', ""),
    ],
)
def test_a_setting_that_another_disables_warns(key, value, in_vain, effective, capsys) -> None:
    for other, warns in ((in_vain, True), (effective, False)):
        Path("zraft.toml").write_text(f"{key} = {value}\n{other}\n")
        assert main(["config", "validate"]) == 0
        assert (f"zraft.toml: {key} has no effect" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(("mib", "warns"), [(3, False), (4, True)])
def test_a_batch_beyond_a_frame_warns(mib, warns, capsys) -> None:
    text = f'[replication]\nmax_inflight_bytes = "8 MiB"\nmax_batch_bytes = "{mib} MiB"\n'
    Path("zraft.toml").write_text(text)
    assert main(["config", "validate"]) == 0
    assert ("has no effect beyond 3 MiB" in capsys.readouterr().err) == warns


def test_each_way_to_start_a_cluster_warns_of_a_setting_without_an_effect(caplog, tmp_path) -> None:
    warnings = []
    variables = {"ZRAFT_LIMITS_MAX_KEY_BYTES": "100"}
    out = SimpleNamespace(warning=warnings.append)
    run = SimpleNamespace(out=out, environ=variables, directory=tmp_path / "none")
    cluster_settings(run, None, None, None)
    temporary_settings(run, None, variables, {})
    zraft.start(settings={"limits": {"max_key_bytes": 100}})
    said = "limits.max_key_bytes has no effect; a key has at most 8 KiB"
    assert warnings == 2 * [f"ZRAFT_LIMITS_MAX_KEY_BYTES: {said}"]
    assert caplog.messages == [said]


def test_init_replaces_nothing_unless_it_is_told_to(capsys: pytest.CaptureFixture[str]) -> None:
    """It may hold somebody's settings."""
    Path("zraft.toml").write_text("[timing]\nheartbeat_ms = 40\n")
    assert main(["config", "init"]) == 2
    assert "zraft.toml already exists" in capsys.readouterr().err
    assert "heartbeat_ms = 40" in Path("zraft.toml").read_text()
    assert main(["config", "init", "--force"]) == 0
    assert "#heartbeat_ms = 50" in Path("zraft.toml").read_text()
    assert main(["config", "init", "--from", "clasroom"]) == 2
    assert "classroom" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[timing]\nheartbeet_ms = 50\n", "did you mean timing.heartbeat_ms"),
        ("[timing]\nheartbeat_ms = 140\n", "timing.heartbeat_ms"),
        ("[timing\n", "is not TOML"),
        ('[machine]\nname = "no_such_package.at_all:X"\n', "there is no module"),
        (None, "cannot be read"),
    ],
)
def test_validate_says_what_is_wrong(
    text: str | None, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Exit 78, as `cluster up` would end; also for a state machine that can not be had."""
    if text is not None:
        Path("zraft.toml").write_text(text)
    assert main(["config", "validate"]) == 78
    assert words in capsys.readouterr().err


@pytest.mark.parametrize("command", ["config validate", "config show --config", "run --config"])
@pytest.mark.parametrize("path", ["./wan", "wan/", "./dev"])
def test_a_path_never_stands_for_ready_made_settings(command, path, capsys):
    Path("dev").mkdir()
    program = ["--", "true"] if command.startswith("run") else []
    assert main([*command.split(), path, *program]) == 78
    assert "the configuration file cannot be read" in capsys.readouterr().err


def test_a_bare_name_stands_for_ready_made_settings_and_a_path_for_its_file(capsys):
    assert main(["config", "validate", "classroom", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["settings"]["timing.heartbeat_ms"] == 2000
    Path("wan").write_text("[timing]\nheartbeat_ms = 7")
    assert main(["config", "validate", "./wan", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert (document["file"], document["settings"]) == (
        str(Path("wan").absolute()),
        {"timing.heartbeat_ms": 7},
    )
