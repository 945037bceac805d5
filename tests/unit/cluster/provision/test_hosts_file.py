"""Hosts files: what is printed is read back, and each machine finds itself."""

import socket
from pathlib import Path

import pytest

from zraft.cluster.provision.hosts_file import new_entries, read_hosts_file, render_hosts_file
from zraft.errors import ConfigError, ControlError


def test_a_hosts_file_is_read_back_and_grows(tmp_path: Path) -> None:
    """The hosts that are there keep their keys."""
    file = new_entries(["zraft-0.zraft", "10.0.0.2:21100"])
    path = tmp_path / "hosts.toml"
    path.write_text(render_hosts_file(file))
    assert read_hosts_file(path) == file
    more = new_entries(["zraft-2.zraft"], file)
    assert more.hosts[:2] == file.hosts
    assert len({host.key for host in more.hosts}) == 3
    assert [(host.address, host.port) for host in file.hosts] == [
        ("zraft-0.zraft", 21000),
        ("10.0.0.2", 21100),
    ]


def test_a_machine_finds_itself_by_name_or_number(monkeypatch: pytest.MonkeyPatch) -> None:
    """In a container, the name is that of the pod."""
    monkeypatch.setattr(socket, "gethostname", lambda: "zraft-1")
    file = new_entries(["zraft-0.zraft", "zraft-1.zraft", "10.0.0.3"])
    assert file.find("").name == "zraft-1.zraft"
    assert file.find("10.0.0.3").name == "10.0.0.3"
    monkeypatch.setattr(socket, "gethostname", lambda: "elsewhere")
    with pytest.raises(ControlError, match="is not in the hosts file"):
        file.find("10.0.0.9")


@pytest.mark.parametrize("names", [["a", "a"], [""], ["a:b"], [":21000"]])
def test_impossible_hosts_are_refused(names: list[str]) -> None:
    """Twice the same name would be two hosts at one place."""
    with pytest.raises(ControlError, match="cannot be one more host"):
        new_entries(names)


@pytest.mark.parametrize(
    "text", ["", "format = 1", "hosts = 3", "\x00", 'format = 1\n[[hosts]]\nname = "a"']
)
def test_what_is_no_hosts_file_is_refused(tmp_path: Path, text: str) -> None:
    """With the way to one."""
    path = tmp_path / "hosts.toml"
    path.write_text(text)
    with pytest.raises(ConfigError, match="is not a hosts file"):
        read_hosts_file(path)
