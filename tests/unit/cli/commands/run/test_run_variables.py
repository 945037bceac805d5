"""No variable keeps `zraft run` from running its command, and none gives it a fixed port."""

import os

import pytest

from zraft.cli.commands.run import run
from zraft.cli.main import main
from zraft.config import Config, to_jsonable

DEFAULTS = to_jsonable(Config())


class Started(BaseException):
    """Carries the settings with which a cluster would start."""


@pytest.fixture
def start(monkeypatch, capsys):
    """Return a function that gives the settings and the warnings, for `NAME=VALUE …`."""

    def run_once(_run, _program, _plan, settings, *_, **__):
        raise Started(settings)

    def started(variables, *flags):
        for name in [name for name in os.environ if name.startswith("ZRAFT_")]:
            monkeypatch.delenv(name)
        for name, _, value in (pair.partition("=") for pair in variables.split()):
            monkeypatch.setenv(f"ZRAFT_{name}", value)
        with pytest.raises(Started) as caught:
            main(["run", *flags, "--", "true"])
        return caught.value.args[0], capsys.readouterr().err

    monkeypatch.setattr(run, "_run_once", run_once)
    return started


@pytest.mark.parametrize("flags", [(), ("--etcd",)])
@pytest.mark.parametrize("listen", ["2379", "0.0.0.0:2379", "[::1]:2370"])
def test_a_real_clusters_port_becomes_a_free_one_on_loopback(start, listen, flags):
    settings, said = start(f"ETCD_LISTEN={listen} ETCD_CERT=real.pem ETCD_INSECURE=1", *flags)
    assert settings["etcd"] == DEFAULTS["etcd"] | {"listen": "0"}
    assert "ignores ZRAFT_ETCD_LISTEN, ZRAFT_ETCD_CERT, ZRAFT_ETCD_INSECURE" in said


@pytest.mark.parametrize("listen", ["0", "127.0.0.1:0", ""])
def test_a_free_port_is_taken_with_its_files(start, listen):
    settings, said = start(f"ETCD_LISTEN={listen} ETCD_CERT=/test.pem")
    assert (settings["etcd"]["listen"], settings["etcd"]["cert"], said) == (listen, "/test.pem", "")


def test_an_unknown_variable_is_named_without_its_value_and_the_others_apply(start):
    settings, said = start("STORE_PASSWORD=secret TIMING_HEARTBEET_MS=9 TIMING_HEARTBEAT_MS=60")
    assert settings["timing"]["heartbeat_ms"] == 60
    assert "ignores ZRAFT_STORE_PASSWORD" in said
    assert "did you mean ZRAFT_TIMING_HEARTBEAT_MS?" in said
    assert "secret" not in said


@pytest.mark.parametrize(
    "variable",
    [
        "LOGGING_TRACE=verbose",
        "TIMING_ELECTION_MIN_MS=5000",  # its maximum is in the real cluster's file
        "MACHINE_NAME=elsewhere:Shop",
        "ETCD_LISTEN=off",
    ],
)
def test_a_value_that_does_not_fit_gives_a_warning(start, variable):
    settings, said = start(variable)
    assert settings == DEFAULTS
    assert f"ignores ZRAFT_{variable.partition('=')[0]}" in said


def test_a_bad_file_is_still_refused(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("ZRAFT_TIMING_HEARTBEAT_MS", "60")
    (path := tmp_path / "bad.toml").write_text("[timing]\nheartbeet_ms = 1\n")
    assert main(["run", "--config", str(path), "--", "true"]) == 78
    assert "warning" not in capsys.readouterr().err
