"""A user debugs a command on real nodes: its exception, what it prints, and its coverage."""

import json
import subprocess
import sys

import pytest

from tests.cluster.supervised import home

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SHOP = """\
import errors, zraft
class Shop(zraft.Replicated):
    @zraft.command
    def sell(self, row: int) -> None:
        print("row", row)
        if row > 9:
            return
        raise errors.SoldOut(row)
    @zraft.command
    def total(self) -> int:
        return pirce
"""
TEST = """
import errors, pytest
from shop import Shop
from tests.cluster.harness import wait_until

@pytest.mark.zraft(objects=[Shop], nodes=2)
def test_shop(zraft_cluster):
    (follower,) = {"n1", "n2"} - {zraft_cluster.leader()}
    shop = zraft_cluster.client(timeout=60).proxy(Shop, at=follower)
    with pytest.raises(errors.SoldOut, match='shop.py", line 8, in sell'):
        shop.sell(3)

    def printed():
        return [event["text"] for event in zraft_cluster.events("machine.printed")]

    wait_until("both log it", lambda: printed() == ["row 3"] * 2 or None, timeout_ms=60_000)
    with pytest.raises(NameError, match="(?s)'pirce' is not defined.*line 11, in total"):
        shop.total()
    zraft_cluster.kill("all")
"""


@pytest.mark.thorough
def test_exceptions_prints_and_lines_of_killed_nodes_reach_the_test(tmp_path, request):
    (tmp_path / "errors.py").write_text("class SoldOut(Exception): pass")
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(TEST)
    (tmp_path / ".coveragerc").write_text("[run]\nbranch = 1\nrelative_files = 1\nsource = .")
    with home() as place:
        environ = place.environ | {"PYTHONPATH": str(request.config.rootpath)}
        for words in ("run -m pytest -W error -p no:xdist", "json"):
            command = [sys.executable, "-m", "coverage", *words.split()]
            subprocess.run(command, cwd=tmp_path, env=environ, check=True)
    files = json.loads((tmp_path / "coverage.json").read_text())["files"]
    assert files.keys() == {"errors.py", "shop.py", "test_shop.py"}
    shop = files["shop.py"]
    assert (shop["missing_lines"], shop["missing_branches"]) == ([7], [[6, 7]])
