"""SQLAlchemy's requests for a lock take the writer's turn, or raise."""

import asyncio

import pytest
from sqlalchemy import exc, select, text, update
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from tests.cluster.sqlite.engines import DRIVERS, with_engine
from tests.cluster.sqlite.orms import another_writer, is_turn_taken, replace_database, run_sql

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Base(DeclarativeBase):
    pass


class Counter(Base):
    __tablename__ = "counter"
    id: Mapped[int] = mapped_column(primary_key=True)
    count: Mapped[int]


LOCKING = select(Counter).with_for_update()
REQUESTS = {
    "select": lambda session: session.scalar(LOCKING),
    "get": lambda session: session.get(Counter, 1, with_for_update=True),
    "refresh": lambda session: session.refresh(session.get(Counter, 1), with_for_update=True),
    "query": lambda session: session.query(Counter).with_for_update(skip_locked=True).one(),
    "subquery": lambda session: session.scalar(select(LOCKING.subquery())),
    "stream": lambda session: session.scalars(LOCKING.execution_options(yield_per=5)).all(),
    "bare": lambda session: session.scalar(LOCKING.execution_options(no_parameters=True)),
    "savepoint": lambda session: (session.begin_nested(), session.get(Counter, 1)),
}


@pytest.fixture
def name(name):
    run_sql(name, "CREATE TABLE counter (id INTEGER PRIMARY KEY, count)")
    run_sql(name, "INSERT INTO counter VALUES (1, 0)")
    return name


@pytest.fixture(params=DRIVERS)
def url(name, request):
    return f"sqlite+{request.param}:///{name}"


def stored(name):
    return run_sql(name, "SELECT count FROM counter")[0][0]


@pytest.mark.parametrize("kind", REQUESTS)
def test_a_request_for_a_lock_has_the_turn_until_the_transaction_ends(name, url, kind):
    def work(engine):
        for end in (Session.commit, Session.rollback):  # the second time comes from the cache
            with Session(engine) as session:
                session.scalar(select(Counter.count))
                assert not is_turn_taken(name)
                REQUESTS[kind](session)
                REQUESTS[kind](session)
                assert is_turn_taken(name)
                end(session)
                assert not is_turn_taken(name)

    with_engine(url, work)


@pytest.mark.parametrize(
    ("query", "arguments", "takes_turn"),
    [
        ("", {}, True),
        ("for_update=false", {}, False),
        ("for_update=true", {"for_update": False}, False),
        ("for_update=false", {"for_update": True}, True),
    ],
)
def test_the_option_turns_the_locks_off(name, url, query, arguments, takes_turn):
    def work(engine):
        for kind in ("select", "savepoint"):
            with Session(engine) as session:
                REQUESTS[kind](session)
                assert is_turn_taken(name) == takes_turn

    with_engine(f"{url}?{query}", work, connect_args=arguments)


@pytest.mark.parametrize(
    "options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"autocommit": True}}]
)
def test_under_autocommit_only_a_write_may_ask_for_a_lock(name, url, options):
    def work(engine):
        with Session(engine) as session:
            with pytest.raises(exc.ProgrammingError, match="cannot lock under AUTOCOMMIT"):
                session.scalar(LOCKING)
            chosen = select(Counter.id).with_for_update(skip_locked=True)
            session.execute(update(Counter).where(Counter.id.in_(chosen)).values(count=1))
            with session.begin_nested():
                session.scalar(LOCKING).count += 1
            assert not is_turn_taken(name)

    with_engine(url, work, **options)
    assert stored(name) == 2


def write_a_temporary_table(session, _name):
    session.execute(text("CREATE TEMP TABLE basket (id)"))
    session.execute(text("INSERT INTO basket VALUES (1)"))


def catch_a_timeout(session, name):
    with another_writer(name), pytest.raises(exc.OperationalError, match="is locked"):
        session.execute(update(Counter).values(count=1))


def begin_by_hand(session, _name):
    session.execute(text("BEGIN"))


@pytest.mark.parametrize("begin", [write_a_temporary_table, catch_a_timeout, begin_by_hand])
def test_a_transaction_that_began_without_the_turn_takes_it(name, url, begin):
    def work(engine):
        with Session(engine) as session:
            begin(session, name)
            assert not is_turn_taken(name)
            session.scalar(LOCKING)
            assert is_turn_taken(name)

    with_engine(f"{url}?timeout=0", work)


def test_a_lock_on_an_old_snapshot_raises(name, url):
    def work(engine):
        with Session(engine) as session:
            begin_by_hand(session, name)
            session.scalar(select(Counter.count))
            run_sql(name, "UPDATE counter SET count = 7")
            with pytest.raises(exc.OperationalError, match="is locked"):
                session.scalar(LOCKING)

    with_engine(url, work)


def test_a_lock_leaves_an_attached_database_alone(name, url):
    def work(engine):
        with Session(engine) as session:
            session.execute(text(f"ATTACH 'zraft:{name}.other' AS other"))
            session.scalar(LOCKING).count += 1
            assert not is_turn_taken(f"{name}.other")
            session.commit()

    with_engine(url, work)
    assert stored(name) == 1


def test_a_savepoint_is_part_of_its_transaction(name, url):
    def work(engine):
        with Session(engine) as session:
            with session.begin_nested():
                session.get(Counter, 1).count += 1
            session.rollback()
            with session.begin_nested():
                session.get(Counter, 1).count += 10
            undone = session.begin_nested()
            session.get(Counter, 1).count += 100
            session.flush()
            undone.rollback()
            session.commit()

    with_engine(url, work)
    assert stored(name) == 10


def test_a_loaded_object_needs_populate_existing(name, url):
    def work(engine):
        with Session(engine) as session:
            counter = session.get(Counter, 1)
            run_sql(name, "UPDATE counter SET count = 7")
            assert session.scalar(LOCKING).count == 0
            session.get(Counter, 1, with_for_update=True, populate_existing=True)
            assert counter.count == 7
            session.commit()
            assert counter.count == 7
            run_sql(name, "UPDATE counter SET count = 8")
            session.refresh(counter, with_for_update=True)
            assert counter.count == 8

    with_engine(url, work)


def test_a_failure_to_take_the_turn_is_an_error_like_any_other(name, url):
    def work(engine):
        with Session(engine) as session:
            session.scalar(select(Counter.count))
            with another_writer(name), pytest.raises(exc.OperationalError, match="is locked"):
                session.scalar(LOCKING)
            replace_database(name)
            with pytest.raises(exc.OperationalError, match="connect again") as caught:
                session.scalar(LOCKING)
        assert caught.value.connection_invalidated

    with_engine(f"{url}?timeout=0", work)


def test_tasks_lose_no_update(name):
    async def add(engine):
        for _ in range(5):
            async with AsyncSession(engine) as session, session.begin(), session.begin_nested():
                (await session.get(Counter, 1, with_for_update=True)).count += 1

    async def main():
        engine = create_async_engine(f"sqlite+zraft_aio:///{name}")
        await asyncio.gather(*(add(engine) for _ in range(4)))
        await engine.dispose()

    asyncio.run(main())
    assert stored(name) == 20


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_lock_works_in_memory(driver):
    def work(engine):
        Base.metadata.create_all(engine)
        with Session(engine) as session:
            assert session.scalar(LOCKING) is None

    with_engine(f"sqlite+{driver}:///:memory:", work)
