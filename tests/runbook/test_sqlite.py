"""The runbook's recipes for the databases of `zraft.sqlite`."""

import re
import sqlite3
from contextlib import closing

import pytest

from tests.runbook.harness import recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ORDERS = "SELECT * FROM orders"


def rows_in(path):
    with closing(sqlite3.connect(path)) as db:
        return db.execute(ORDERS).fetchall()


def test_rows_come_back_after_a_mistake_and_can_be_saved_without_a_quorum():
    with three_hosts() as site:

        def sql(script):
            return site.a.sh(f'zraft sqlite shell shop "{script}" -o plain')

        sql("CREATE TABLE orders (id INTEGER PRIMARY KEY, total)")
        sql("INSERT INTO orders VALUES (1, 10), (2, 20)")
        sql("DELETE FROM orders; INSERT INTO orders VALUES (3, 30)")
        listing, *steps = recipe("Undo a wrong DELETE in an SQLite database")
        time = site.run([listing])[0].splitlines()[-2].split()[0]
        undo, *go_back = (x._replace(command=re.sub(r"2027\S+", time, x.command)) for x in steps)
        site.run([undo])
        assert sql(ORDERS) == "1\t10\n2\t20\n3\t30\n"

        site.run(go_back)
        assert rows_in(site.a.files / "wrong.db") == [(1, 10), (2, 20), (3, 30)]
        assert sql(ORDERS) == "1\t10\n2\t20\n"

        site.a.sh("zraft cluster wait --for converged")
        site.b.power_off()
        site.c.power_off()
        site.a.sh("zraft sqlite export shop saved.db --timeout 1s", expect=6)
        site.run(recipe("Save an SQLite database without a quorum"))
        assert rows_in(site.a.files / "saved.db") == [(1, 10), (2, 20)]
