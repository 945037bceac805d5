"""What users see of the key with which the leader queues the writers of a database."""

import json
from contextlib import closing

import pytest

import zraft.sqlite
from tests.cluster.in_process import run_in_process
from zraft.cli.kv_text.values import format_lease
from zraft.protocol.turns import LEADERS_LEASE

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def run(cluster, *words):
    done = run_in_process([*words, "-C", cluster.name], cluster.environ)
    assert done.returncode == 0, done.stderr
    return done.stdout.decode()


def test_it_is_neither_exported_nor_imported(cluster, name, tmp_path):
    key, path = f"sqlite/{name}/l/", tmp_path / "export"
    with closing(zraft.sqlite.connect(name, timeout=0, isolation_level=None)) as db:
        db.execute("CREATE TABLE t (v)")
        db.execute("BEGIN IMMEDIATE")
        db.execute("INSERT INTO t VALUES (1)")
        db.commit()
        *lines, end = map(json.loads, run(cluster, "kv", "export").splitlines())
        assert str(format_lease(LEADERS_LEASE)) not in {line.get("lease") for line in lines}
        older = {
            "key": key + "0",
            "value": "",
            "lease": format_lease(LEADERS_LEASE),
            "left_ms": 10**6,
        }
        path.write_text("\n".join(map(json.dumps, [lines[0], older, end | {"keys": 1}])))
        run(cluster, "kv", "import", str(path))
        db.execute("INSERT INTO t VALUES (2)")


def test_the_list_shows_a_writer_only_while_one_has_the_turn(cluster, name):
    def writers():
        databases = json.loads(run(cluster, "sqlite", "list", "--json"))["databases"]
        return [one["writer"] for one in databases if one["name"] == name]

    with closing(zraft.sqlite.connect(name, isolation_level=None)) as db:
        db.execute("CREATE TABLE t (v)")
        db.execute("BEGIN IMMEDIATE")
        assert writers()[0].startswith("pid ")
        db.execute("INSERT INTO t VALUES (1)")
        db.commit()
        assert writers() == [None]
