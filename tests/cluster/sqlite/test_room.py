"""What `cluster status` says as a database grows towards the store's quota."""

import random
import sqlite3
from contextlib import closing

import pytest

import zraft
import zraft.sqlite
from zraft.advice import Advisor
from zraft.cluster.control import Cluster
from zraft.cluster.health.problems.codes import CODES
from zraft.sqlite.store import file

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZRAFT_HOME", str(tmp_path_factory.mktemp("h")))
        with zraft.start(nodes=1, settings={"store": {"max_bytes": "8MiB"}}) as started:
            yield started


def test_a_problem_is_named_while_a_vacuum_still_fits_and_its_advice_ends_it(
    cluster, name, monkeypatch
):
    def codes():
        with closing(Cluster.open(cluster.name, cluster.environ)) as control:
            return [one.code for one in control.problems()]

    values = random.Random(1)
    with closing(zraft.sqlite.connect(name, isolation_level=None)) as db:
        db.execute("CREATE TABLE files (data)")
        rows = 0
        while "database-large" not in codes():
            db.execute("INSERT INTO files VALUES (?)", (values.randbytes(250_000),))
            rows += 1
        assert 11 <= rows <= 13  # with their keys, 12 take 40 % of the quota
        db.execute("VACUUM")
        # The advice must also hold for a database that is too large for a VACUUM.
        monkeypatch.setattr(file, "MAX_TRANSACTION_BYTES", 1_000_000)
        assert "PRAGMA secure_delete = ON" in Advisor().render(CODES["database-large"].advice_for())
        db.execute("PRAGMA secure_delete = ON")
        for row in range(7, rows + 1):
            db.execute("DELETE FROM files WHERE rowid = ?", (row,))
        with pytest.raises(sqlite3.OperationalError, match=r"VACUUM .* on an exported file"):
            db.execute("VACUUM")
    assert "database-large" not in codes()
