"""`cluster use`: what it prints, and what it refuses."""

import io
import json
import os
from contextlib import redirect_stdout
from pathlib import Path

import pytest

from tests.unit.cluster.connect.test_credentials import ACCESS
from zraft.cli.main import main
from zraft.cluster.connect.credentials import JoinCode, render_access_file
from zraft.cluster.provision import join
from zraft.errors import Unavailable


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a home without clusters, in which prod.zraft lies."""
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("ZRAFT_CLUSTER", raising=False)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "prod.zraft").write_text(render_access_file(ACCESS))
    return tmp_path


def test_the_cluster_gets_the_name_of_the_file(
    home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """One line, and the same in JSON; again changes nothing."""
    assert main(["cluster", "use", "prod.zraft"]) == 0
    assert capsys.readouterr().out == "prod: 3 hosts, role client\n"
    assert main(["cluster", "use", "prod.zraft", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["hosts"] == [member.host for member in ACCESS.members]
    assert (home / "state" / "prod" / "cluster.toml").exists()


def test_stdin_and_another_name(
    home: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The secret need not touch the disk twice."""
    monkeypatch.setattr("sys.stdin", io.StringIO(render_access_file(ACCESS)))
    assert main(["cluster", "use", "-", "-C", "far"]) == 0
    assert capsys.readouterr().out.startswith("far: ")


def test_what_is_no_access_file_is_named(home: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """With the way to one, and the exit codes of the contract."""
    assert main(["cluster", "use", "nope.zraft"]) == 2
    assert "nope.zraft: the access file cannot be read" in capsys.readouterr().err
    (home / "empty.zraft").touch()
    assert main(["cluster", "use", "empty.zraft"]) == 65
    assert "zraft -C default key add" in capsys.readouterr().err


@pytest.mark.usefixtures("home")
def test_a_join_code_can_come_from_stdin(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Arguments are visible to every user of the machine."""
    code = JoinCode("127.0.0.1", 1, bytes(32), b"s" * 32)
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{code}\n"))
    assert main(["cluster", "join", "-", "--host", "192.0.2.1:21000"]) != 0
    assert "192.0.2.1" in capsys.readouterr().err  # it went as far as to listen there


@pytest.mark.usefixtures("home")
def test_with_json_a_warning_of_a_join_is_part_of_its_error(capsys, monkeypatch):
    def warn_and_fail(_spec, _environ, report):
        report(join.JoinEvent("warning", "the import starts a thread"))
        raise Unavailable("n4 did not start")

    monkeypatch.setattr("zraft.cli.commands.cluster.join.JoinOperation", warn_and_fail)
    code = JoinCode("127.0.0.1", 21000, bytes(32), b"s" * 32)
    assert main(["cluster", "join", str(code), "--host", "127.0.0.1", "--json"]) == 6
    error = json.loads(capsys.readouterr().err)["error"]
    assert error["why"] == "warning: the import starts a thread"


def test_a_pipe_or_an_odd_file_name_gives_no_odd_cluster_name(home, capsys):
    """`<(…)` is called /dev/fd/63, and a second download `prod (1).zraft`."""
    text = render_access_file(ACCESS)
    read_end, write_end = os.pipe()
    with open(write_end, "w") as pipe:
        pipe.write(text)
    with open(read_end):
        assert main(["cluster", "use", f"/dev/fd/{read_end}"]) == 0
    assert capsys.readouterr().out.startswith(f"{ACCESS.cluster}: ")
    (home / "prod (1).zraft").write_text(text)
    assert main(["cluster", "use", "prod (1).zraft"]) == 2
    assert "zraft -C NAME cluster use 'prod (1).zraft'" in capsys.readouterr().err


@pytest.mark.parametrize(("flags", "warns"), [(["-C", "prod"], False), ([], True)])
def test_a_piped_invitation_may_name_its_cluster(home, capsys, monkeypatch, flags, warns):
    code, asked = JoinCode("127.0.0.1", 21000, bytes(32), bytes(32)), []

    def record(spec, *_):
        asked.append(spec.code)
        raise Unavailable("it stops here")

    monkeypatch.setattr("zraft.cli.commands.cluster.join.JoinOperation", record)
    monkeypatch.setattr("sys.stdin", io.StringIO(f"echo {code} | zraft -C prod cluster join -\n"))
    assert main(["cluster", "join", "-", *flags]) == 6
    assert asked == [code]
    assert ("-C prod in the text has no effect" in capsys.readouterr().err) == warns


def test_an_invitation_names_its_cluster_and_keeps_its_code_from_other_users(home, monkeypatch):
    monkeypatch.setattr("zraft.cluster.control.Cluster.open", lambda *_: None)
    monkeypatch.setattr("zraft.cli.commands.cluster.join.make_code", lambda *_, **__: "CODE")
    monkeypatch.setenv("ZRAFT_CLUSTER", "prod")  # the other machine lacks this
    file = home / "code.txt"
    with file.open("w") as stdout, redirect_stdout(stdout):
        file.chmod(0o644)
        assert main(["cluster", "invite"]) == 0
    assert file.read_text() == "  echo CODE | zraft -C prod cluster join -\n"
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("flags", [["-n", "99"], ["--config", "missing.toml"]])
def test_a_refused_up_leaves_no_key_of_a_hosts_file(home, capsys, flags):
    assert main(["host", "keys", "127.0.0.1:22100"]) == 0
    (home / "hosts.toml").write_text(capsys.readouterr().out)
    assert main(["cluster", "up", "--hosts", "hosts.toml", "--host", "127.0.0.1", *flags]) != 0
    assert flags[1] in capsys.readouterr().err
    assert [*home.glob("state/*")] == []


def test_a_command_without_a_name_points_at_the_installed_cluster(
    home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A new cluster on the laptop would take the writes that are meant for the real one."""
    assert main(["kv", "get", "a"]) == 3
    assert "try: zraft -C default cluster up" in capsys.readouterr().err
    assert main(["cluster", "use", "prod.zraft"]) == 0
    assert main(["kv", "get", "a"]) == 3
    assert "try: export ZRAFT_CLUSTER=prod " in capsys.readouterr().err


def test_absent_without_a_hosts_file_is_refused(home, capsys):
    assert main(["cluster", "up", "--absent", "x"]) == 2
    assert "--absent needs --hosts" in capsys.readouterr().err
    assert not (home / "state").exists()
