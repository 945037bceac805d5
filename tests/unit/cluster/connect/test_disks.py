"""Copies of nodes' disks on other hosts: what a host may make its askers write."""

from pathlib import Path
from typing import cast

import pytest

from zraft.cluster.connect.disks import disk_of
from zraft.cluster.connect.view import ClusterView
from zraft.protocol.supervisor import FileEntry, FilesReply, ReadFiles
from zraft.storage.scratch import LOCK_NAME


class Host:
    """A host that names files where they have no business, and the one that is wanted."""

    name = "10.0.0.9"
    nodes = ("n9",)

    def ask(self, request: ReadFiles, _timeout_ms: int) -> FilesReply:
        """Hand out every file that is asked for."""
        names = ["n9/../../escaped", "n9/wal/../../../escaped", "/tmp/escaped", "n9/member.json"]
        files = [FileEntry(name, 1, 1, 0) for name in names]
        pieces = [b"x"] * len(request.pieces)
        return FilesReply(files=files, pieces=pieces, mono_ns=0, wall_ns=0, boot_ns=0)


class View:
    """A cluster whose only node is there."""

    @property
    def file(self) -> View:
        """Return what has the members."""
        return self

    def member(self, _name: str) -> None:
        """Know no member here."""

    def member_id(self, _name: str) -> int:
        """Return an id."""
        return 9

    def files_elsewhere(self) -> list[Host]:
        """Return the hosts."""
        return [Host()]


def test_a_host_writes_only_into_the_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever makes a backup may write more on this machine than that host should."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with disk_of(cast("ClusterView", View()), "n9", "everything") as directory:
        written = [
            path for path in tmp_path.rglob("*") if path.is_file() and path.name != LOCK_NAME
        ]
        assert written == [directory / "member.json"]
