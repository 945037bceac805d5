"""The runbook's recipe for lost files, and small files that a power cut has emptied."""

import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_emptied_small_files_are_rebuilt_and_a_shortened_log_is_replaced() -> None:
    with three_hosts() as site:
        site.a.sh("zraft kv put hello world")
        for host, node in ((site.b, "n2"), (site.c, "n3")):
            host.power_off()
            for name in ("known", "names", f"{node}/node", f"{node}/exit", f"{node}/progress"):
                (host.home / "default" / f"{name}.json").write_bytes(b"")
        site.b.sh("zraft cluster up")
        site.c.sh("zraft cluster up")

        site.a.sh("zraft node stop n1")
        cut = site.a.json("fault", "disk-rot", "n1", "--shorten", "1", "--yes")
        assert cut["last_index"] < cut["index_before"]
        assert cut["path"] in site.a.sh("zraft node start n1", expect=65)
        diagnosis, _ = site.run(recipe("A node has lost files"))
        assert f"n1 will not start: {cut['path']}: a shortened" in diagnosis
        assert site.a.sh("zraft kv get hello") == "world\n"

        site.a.sh("zraft snapshot take n1")
        directory = site.a.home / "default" / "n1"
        for snapshot in directory.glob("snap/*.snap"):
            snapshot.unlink()
        wait_until(
            "a new snapshot", lambda: next(directory.glob("snap/*.snap"), None), timeout_ms=60_000
        )
        path = directory / "mark"
        path.unlink()
        assert f"{path} was deleted" in site.a.sh("zraft cluster status --exit-code", expect=10)
