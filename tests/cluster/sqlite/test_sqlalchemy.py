"""SQLAlchemy's dialects on a real node. `scripts/long frameworks` runs SQLAlchemy's own suite."""

import asyncio
import sqlite3
import subprocess
import sys

import pytest
from sqlalchemy import AsyncAdaptedQueuePool, create_engine, event, exc, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from tests.cluster.sqlite.orms import another_writer, replace_database, run_sql

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture
def engine_for(name):
    """Make engines, by default for a database whose table `t` has the value "old"."""
    run_sql(name, "CREATE TABLE t AS SELECT 'old' AS v")
    engines = []

    def make(url=name, **options):
        engines.append(create_engine(f"sqlite+zraft:///{url}", **options))
        return engines[-1]

    yield make
    for engine in engines:
        engine.dispose()


def value(engine, sql="SELECT v FROM t"):
    with engine.connect() as connection:
        return connection.scalar(text(sql))


def with_async_engine(name, work, **options):
    async def main():
        engine = create_async_engine(f"sqlite+zraft_aio:///{name}", **options)
        try:
            return await work(engine)
        finally:
            await engine.dispose()

    return asyncio.run(main())


async def async_value(engine, sql="SELECT v FROM t"):
    async with engine.connect() as connection:
        return await connection.scalar(text(sql))


@pytest.mark.parametrize("driver", ["zraft", "zraft_aio"])
@pytest.mark.parametrize(
    ("rest", "complaint"),
    [
        ("shop", "three slashes"),
        ("host:1/shop", "has a host"),
        ("user@/shop", "has a host, port, user"),
        (":secret@/shop", "or password"),
        ("/shop?clustr=prod", 'unknown option "clustr"'),
        ("/shop?cluster=a&cluster=b", "more than once"),
        ("/shop?for_update=ture", "must be true or false, not 'ture'"),
        ("", "names no database"),
        ("//srv/app.db", "zraft -C default sqlite import app /srv/app.db"),
        ("/./app.db", "zraft -C default sqlite import app ./app.db"),
    ],
)
def test_rule_1_what_would_be_ignored_is_refused(driver, rest, complaint):
    create = create_engine if driver == "zraft" else create_async_engine
    with pytest.raises(exc.ArgumentError, match=complaint) as caught:
        create(f"sqlite+{driver}://{rest}")
    assert "secret" not in str(caught.value)


def test_rule_1_the_url_names_the_cluster(engine_for, cluster, name, monkeypatch):
    monkeypatch.setenv("ZRAFT_CLUSTER", "another")
    assert value(engine_for(f"{name}?cluster={cluster.name}")) == "old"


def test_rule_16_the_name_stays_as_written(engine_for, name):
    with engine_for().begin() as connection:
        connection.execute(text("UPDATE t SET v = 'changed'"))
    assert run_sql(name, "SELECT v FROM t") == [("changed",)]


def test_the_name_of_a_file_works_only_once_the_cluster_has_it(engine_for):
    engine = engine_for("app.db")
    with pytest.raises(exc.ProgrammingError, match=r"zraft -C \S+ sqlite import app app\.db"):
        value(engine)
    run_sql("app.db", "CREATE TABLE t AS SELECT 'imported' AS v")
    assert value(engine) == "imported"


def test_a_database_in_memory_needs_no_cluster(engine_for, monkeypatch):
    monkeypatch.setenv("ZRAFT_CLUSTER", "another")
    assert value(engine_for(":memory:"), "SELECT 7") == 7


def test_the_timeout_is_20_seconds_unless_one_is_given(engine_for, name):
    pragma = "PRAGMA busy_timeout"
    assert value(engine_for(), pragma) == 20_000
    assert value(engine_for(f"{name}?timeout=1.5"), pragma) == 1500
    assert value(engine_for(connect_args={"timeout": 3}), pragma) == 3000
    assert with_async_engine(name, lambda engine: async_value(engine, pragma)) == 20_000


def test_the_usual_hook_for_foreign_keys_works(engine_for):
    engine = engine_for()

    @event.listens_for(engine, "connect")
    def enforce(connection, _record):
        if isinstance(connection, sqlite3.Connection):
            connection.execute("PRAGMA foreign_keys = ON")

    assert value(engine, "PRAGMA foreign_keys") == 1


def test_rule_18_a_session_that_reads_takes_no_turn(engine_for, name):
    with Session(engine_for(f"{name}?timeout=0")) as session, another_writer(name) as writer:
        assert session.scalar(text("SELECT v FROM t")) == "old"
        writer.execute("UPDATE t SET v = 'other'")
        writer.commit()
        session.execute(text("UPDATE t SET v = v || ' mine'"))  # and holds no old snapshot
        session.commit()
    assert run_sql(name, "SELECT v FROM t") == [("other mine",)]


def test_a_pool_replaces_its_connections_after_one_failure(engine_for, name):
    engine = engine_for()
    with engine.connect() as first, engine.connect() as second:
        assert first.scalar(text("SELECT v FROM t")) == second.scalar(text("SELECT v FROM t"))
    replace_database(name)
    with pytest.raises(exc.OperationalError) as caught:
        value(engine)
    assert caught.value.orig.sqlite_errorname == "SQLITE_IOERR_VNODE"
    assert [value(engine), value(engine)] == ["new", "new"]


def test_with_pre_ping_nothing_fails(engine_for, name):
    engine = engine_for(pool_pre_ping=True)
    assert value(engine) == "old"
    replace_database(name)
    assert value(engine) == "new"


def test_a_pool_keeps_a_connection_that_has_waited_in_vain(engine_for, name):
    with (
        engine_for(f"{name}?timeout=0").connect() as connection,
        another_writer(name),
        pytest.raises(exc.OperationalError, match="database is locked") as caught,
    ):
        connection.execute(text("DELETE FROM t"))
    assert not caught.value.connection_invalidated


@pytest.mark.usefixtures("engine_for")
@pytest.mark.parametrize("pings", [False, True])
def test_a_pool_for_asyncio_replaces_its_connection(name, pings):
    async def work(engine):
        assert await async_value(engine) == "old"
        replace_database(name)
        if not pings:
            with pytest.raises(exc.OperationalError, match="connect again"):
                await async_value(engine)
        return await async_value(engine)

    pool = AsyncAdaptedQueuePool  # the default, except in early releases of 2.0
    assert with_async_engine(name, work, poolclass=pool, pool_pre_ping=pings) == "new"


@pytest.mark.usefixtures("engine_for")
def test_rule_17_the_loop_runs_while_a_write_waits_for_the_turn(name):
    async def work(engine):
        started, loop = asyncio.Event(), asyncio.get_running_loop()
        async with engine.begin() as connection:
            raw = (await connection.get_raw_connection()).driver_connection
            await raw.set_trace_callback(lambda _sql: loop.call_soon_threadsafe(started.set))
            with another_writer(name):  # only the loop can end this block
                write = asyncio.create_task(connection.execute(text("UPDATE t SET v = 'async'")))
                await started.wait()
                assert not write.done()
            await write

    with_async_engine(name, work)
    assert run_sql(name, "SELECT v FROM t") == [("async",)]


def test_a_program_ends_although_its_pool_has_a_connection(name):
    program = f"""if True:
        import asyncio
        from sqlalchemy.ext.asyncio import create_async_engine

        engine = create_async_engine("sqlite+zraft_aio:///{name}")

        async def main():
            async with engine.begin() as connection:
                await connection.exec_driver_sql("CREATE TABLE t AS SELECT 1")

        asyncio.run(main())
    """
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert run_sql(name, "SELECT * FROM t") == [(1,)]
