"""`host keys --into`: what it writes, and what it leaves alone."""

import errno
import json
import os
import stat
import subprocess
import time

import pytest

from tests.cluster.in_process import run_in_process
from zraft.cluster.connect.credentials import parse_access_file
from zraft.cluster.provision import hosts_file
from zraft.cluster.provision.hosts_file import parse_hosts_file, read_hosts_file
from zraft.errors import ConfigError


@pytest.fixture
def host_keys(tmp_path):
    def run(line, expect=0):
        environ = {"ZRAFT_HOME": str(tmp_path / "home")}
        done = run_in_process(["host", "keys", *line.split()], environ, cwd=tmp_path)
        assert done.returncode == expect, done.stderr
        return (done.stderr if expect else done.stdout).decode()

    return run


def test_the_files_belong_together_and_no_secret_is_in_two_places(host_keys, tmp_path):
    printed = host_keys("a.test [::1]:22000 --into keys --json")
    hosts = read_hosts_file(tmp_path / "keys/hosts.toml")
    assert hosts.create_until == pytest.approx(time.time() + 86_400, abs=600)
    secrets = [host.secret for host in hosts.hosts]
    for name, role, key in ("app", "client", hosts.app_key), ("admin", "admin", hosts.admin_key):
        access = parse_access_file((tmp_path / f"keys/{name}.zraft").read_text(), name)
        assert (access.role, access.key_pair.public.hex()) == (role, key)
        assert [one.address for one in access.members] == ["a.test:21000/0", "[::1]:22000/0"]
        secrets.append(access.secret)
    everything = printed + "".join(path.read_text() for path in tmp_path.glob("keys/*"))
    assert [everything.count(secret) for secret in secrets] == [1, 1, 1, 1]


@pytest.mark.parametrize("umask", [0o000, 0o077])
def test_the_directory_is_private_and_a_mounted_file_readable(host_keys, tmp_path, umask):
    before = os.umask(umask)
    try:
        (tmp_path / "keys").mkdir()
        host_keys("a.test --into keys")
    finally:
        os.umask(before)
    assert stat.S_IMODE((tmp_path / "keys").stat().st_mode) == 0o700
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.glob("keys/*")} == {0o644}


def test_nothing_is_overwritten(host_keys, tmp_path):
    host_keys("a.test --into keys")
    before = {path: path.read_bytes() for path in tmp_path.glob("keys/*")}
    assert "is not empty" in host_keys("a.test --into keys", expect=5)
    assert "is not a directory" in host_keys("a.test --into keys/app.zraft", expect=5)
    assert "exclude" in host_keys("b.test --add keys/hosts.toml --into more", expect=2)
    assert {path: path.read_bytes() for path in tmp_path.glob("keys/*")} == before


def test_after_a_full_disk_the_command_can_be_repeated(host_keys, tmp_path, monkeypatch):
    def fsync(_fd):
        if (tmp_path / "keys/admin.zraft").exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(hosts_file, "fsync", fsync)
        host_keys("a.test --into keys", expect=74)
    host_keys("a.test --into keys")


@pytest.mark.needs("history")
def test_git_ignores_the_keys(host_keys, tmp_path):
    host_keys("a.test --into keys")
    (tmp_path / "app.py").touch()
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    assert subprocess.check_output(["git", "status", "--porcelain"], cwd=tmp_path) == b"?? app.py\n"


@pytest.mark.parametrize(
    ("mark", "ignore"), [("Dockerfile", ".dockerignore"), ("Chart.yaml", ".helmignore")]
)
def test_it_warns_of_an_image_or_a_chart_that_would_get_the_keys(host_keys, tmp_path, mark, ignore):
    (tmp_path / mark).touch()
    (warning,) = json.loads(host_keys("a.test --into prod/keys --json"))["warnings"]
    assert warning.endswith(f"add the line prod/keys to its {ignore}")
    for text in "prod/keys\n", "# secrets\r\n/prod/\r\n", "**/keys":
        (tmp_path / ignore).write_text(text)
        assert hosts_file.packing_warnings(tmp_path / "prod/keys") == []


def test_a_file_with_more_hosts_keeps_the_keys_but_creates_no_cluster(host_keys, tmp_path):
    host_keys("a.test --into keys")
    first = read_hosts_file(tmp_path / "keys/hosts.toml")
    text = host_keys("b.test --add keys/hosts.toml")
    more = parse_hosts_file(text, "more")
    assert (first.may_create(), more.may_create()) == (True, False)
    assert more.access_keys == first.access_keys
    with pytest.raises(ConfigError) as refusal:
        parse_hosts_file(text.replace(first.app_key, first.app_key[1:]), "more")
    assert "app_key is not 64 hex digits" in refusal.value.why


def test_a_printed_file_is_one_that_older_releases_read(host_keys):
    assert host_keys("a.test").splitlines()[1:4] == ["format = 1", "", "[[hosts]]"]
