"""Half-read results in SQLAlchemy. test_django.py has those of Django."""

import gc
import subprocess
import sys
import weakref

import pytest
from sqlalchemy import column, func, select, table, text
from sqlalchemy.orm import Session

from tests.cluster.sqlite.engines import DRIVERS, with_engine
from tests.cluster.sqlite.orms import run_sql
from zraft.sqlite.open_results import spooled

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

V = table("t", column("v")).c.v
ROWS = 3000  # more than SQLAlchemy buffers of a stream
STREAMS = [{"stream_results": True}, {"yield_per": 2}]


@pytest.fixture(params=DRIVERS)
def url(request, name):
    numbers = f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})"
    run_sql(name, f"CREATE TABLE t AS {numbers} SELECT 0 AS v FROM n")
    return f"sqlite+{request.param}:///{name}"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{}, {"no_parameters": True}])
def test_a_half_read_result_keeps_no_snapshot(url, name, options):
    def work(engine):
        with engine.connect() as connection:
            result = connection.exec_driver_sql("SELECT v FROM t", execution_options=options)
            assert result.fetchone() == (0,)
            run_sql(name, "UPDATE t SET v = 1")
            assert connection.scalar(select(V)) == 1
            assert result.fetchall() == [(0,)] * (ROWS - 1)

    with_engine(url, work)


@pytest.mark.parametrize("reset", ["rollback", None])
@pytest.mark.parametrize("options", STREAMS)
def test_a_half_read_stream_takes_its_connection_out_of_the_pool(url, name, options, reset):
    def work(engine):
        with engine.connect() as connection:
            old = weakref.ref(connection.connection.driver_connection)
            stream = connection.execute(select(V), execution_options=options)
            assert stream.fetchone() == (0,)
        thread = getattr(old(), "_thread", None)  # of aiosqlite
        run_sql(name, "UPDATE t SET v = 1")
        with Session(engine) as session:
            assert session.scalar(select(V)) == 1
        assert stream.fetchall() == [(0,)] * (ROWS - 1)
        del stream, connection
        gc.collect()
        if "_aio:" in url:
            thread.join(60)
            assert not thread.is_alive()
        assert old() is None

    with_engine(url, work, pool_size=1, max_overflow=0, pool_reset_on_return=reset)


def test_a_raw_cursor_does_so_too(url, name):
    def work(engine):
        raw = engine.raw_connection()
        cursor = raw.cursor()
        cursor.execute("SELECT v FROM t")
        raw.close()
        run_sql(name, "UPDATE t SET v = 1")
        with engine.connect() as connection:
            assert connection.scalar(select(V)) == 1
        assert cursor.fetchone() == (0,)

    with_engine(url, work)


def test_a_stream_reads_only_what_is_asked_for_and_a_closed_one_frees_its_connection(url):
    def work(engine):
        seen = []
        with Session(engine) as session:
            first = session.connection().connection.dbapi_connection
            first.create_function("note", 1, seen.append)
            noted = select(func.note(V))
            for options in STREAMS:
                with session.execute(noted, execution_options=options) as stream:
                    stream.fetchone()
            for _ in session.query(func.note(V)).yield_per(2):
                break
        assert 3 <= len(seen) < 100
        with engine.connect() as connection:
            assert connection.connection.dbapi_connection is first

    with_engine(url, work)


def test_spooled_rows_keep_their_values_and_types():
    rows = [(None, -(2**63), 2**63 - 1, 1.0, 0.1, float("inf"), "größe\0", b"\xff", "", b"")] * 250
    assert repr([*spooled(iter(rows))]) == repr(rows)


FORK = """
import os
from zraft.sqlite import open_results

open_results.SPOOL_MEMORY_BYTES = 1000
rows = [(number, "x" * 50) for number in range(10_000)]
result = open_results.spooled(iter(rows))
first = next(result)
if os.fork():
    assert os.wait()[1] == 0
    assert [first, *result] == rows
else:
    {}
"""


@pytest.mark.parametrize("child", ["result.close()", "assert [first, *result] == rows"])
def test_a_fork_does_not_disturb_spooled_rows(child):
    subprocess.run([sys.executable, "-c", FORK.format(child)], check=True, timeout=60)


def test_a_database_in_memory_keeps_its_connection():
    def work(engine):
        with engine.begin() as connection:
            connection.execute(text("CREATE TABLE t AS VALUES (1), (2), (3), (4)"))
            stream = connection.execute(text("SELECT * FROM t"), execution_options=STREAMS[1])
        with engine.connect() as connection:
            assert connection.scalar(text("SELECT count(*) FROM t")) == len(stream.all())

    with_engine("sqlite+zraft:///:memory:", work)
