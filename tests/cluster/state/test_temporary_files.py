"""Where a node's SQLite keeps the temporary files of a large sort."""

import os
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

import pytest

import zraft
from tests.cluster.supervised import home
from zraft.system import disk_space

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]


class Sorter(zraft.Database):
    schema: ClassVar = {1: "CREATE TABLE unused (id INTEGER)"}

    @zraft.command
    def sort(self) -> list[str]:
        """Return the directories of the temporary files that are open during a sort of 20 MB."""
        rows = self.db.execute(
            "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT 200)"
            " SELECT n, zeroblob(100000) || n FROM numbers ORDER BY -n"
        )
        rows.fetchone()
        paths = []
        for descriptor in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):  # that of the listing itself
                paths.append(descriptor.readlink())
        names = ("etilqs", "#")  # a newer SQLite opens them without a name
        return [os.fspath(path.parent) for path in paths if path.name.startswith(names)]


@pytest.mark.thorough
def test_they_are_in_the_nodes_directory():
    with home() as place:
        environ = {name: value for name, value in place.environ.items() if name != "SQLITE_TMPDIR"}
        environ["TMPDIR"] = str(place.base)  # on the same disk, so it has no more room
        with zraft.start(objects=[Sorter], nodes=1, environ=environ) as cluster:
            directories = cluster.proxy(Sorter, timeout=60).sort()
            assert set(map(Path, directories)) == {(cluster.up().directory / "n1").resolve()}


@pytest.mark.parametrize("has_more_room", [True, False])
def test_another_disk_is_used_only_if_it_has_more_room(tmp_path, monkeypatch, has_more_room):
    other = Path("/dev/shm")
    own = tmp_path if tmp_path.stat().st_dev != other.stat().st_dev else Path("/proc")
    monkeypatch.setenv("TMPDIR", str(other))
    monkeypatch.setattr(disk_space, "spare_bytes", {own: 1, other: 2 * has_more_room}.get)
    assert disk_space.temporary_directory(own) == (other if has_more_room else own)
