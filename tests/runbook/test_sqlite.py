"""The runbook's recipes for the databases of `zraft.sqlite`."""

import re
import sqlite3
from contextlib import closing

import pytest

from tests.runbook.harness import recipe, section, three_hosts
from zraft import clock
from zraft.inputs.times import format_time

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
        before = format_time(clock.wall_time_ns() // 1000)
        sql("DELETE FROM orders; INSERT INTO orders VALUES (3, 30)")
        export, look, copy_back, *go_back = recipe("Undo a wrong DELETE in an SQLite database")
        export = export._replace(command=export.command.replace("10min", before))
        assert site.run([export, look, copy_back])[1].split()[-1] == "2"
        assert sql(ORDERS) == "1\t10\n2\t20\n3\t30\n"

        text = section("Undo a wrong DELETE in an SQLite database")
        update = re.search(r"`(UPDATE orders .*?)`", text)[1]
        sql(f"UPDATE orders SET total = 0; ATTACH 'good.db' AS good; {update}")
        site.run(go_back)
        assert rows_in(site.a.files / "wrong.db") == [(1, 10), (2, 20), (3, 0)]
        assert sql(ORDERS) == "1\t10\n2\t20\n"

        site.a.sh("zraft cluster wait --for converged")
        site.b.power_off()
        site.c.power_off()
        site.a.sh("zraft sqlite export shop saved.db --timeout 1s", expect=6)
        site.run(recipe("Save an SQLite database without a quorum"))
        assert rows_in(site.a.files / "saved.db") == [(1, 10), (2, 20)]
