"""The rules of `cached_reads`, by their numbers in docs/internals/design.md."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context

import pytest

from tests.support.sqlite_bench import Site, error_of, one
from zraft.sqlite import cached_reads, read_blocks
from zraft.sqlite.store.database import StoredDatabase

INCREMENT = "UPDATE t SET v = v + 1"


class Page:
    """A process with a warm cache, beside others whose answers no block hears."""

    def __init__(self, site):
        self.site, self.process = site, site.process()
        self.db = self.process.connect()
        self.value = one(self.db)
        self.process.kinds()

    def elsewhere(self, sql):
        Context().run(lambda: self.site.connect().executescript(sql))

    def fall_behind(self):
        """Inside a block: let another process commit, and see that a query misses that."""
        one(self.db)  # it may have to fetch a block, whose answer voids the check
        assert one(self.db) == self.value
        self.elsewhere(INCREMENT)
        assert one(self.db) == self.value
        self.value += 1

    def is_current(self):
        return one(self.db) == self.value


@pytest.fixture
def page(site):
    return Page(site)


@pytest.mark.parametrize(
    "sql",
    ["SELECT v FROM t", "WITH u AS (SELECT v FROM t) SELECT v FROM u", "SELECT ';' IS v FROM t"],
)
def test_a_page_makes_one_request_for_each_tenth_of_a_second(site, page, sql):
    with cached_reads():
        for _ in range(50):
            one(page.db, sql)
            one(page.process.connect())
            site.bench.now_ms += 5
    assert page.process.kinds() == ["read"] * 3


def test_the_ping_of_a_pool_is_always_sent_and_serves_as_the_check(page):
    with cached_reads():
        for sql in ["PRAGMA schema_version", "SELECT v FROM t"] * 2:
            one(page.db, sql)
    assert page.process.kinds() == ["read"] * 2


def test_without_a_block_each_query_checks(page):
    with cached_reads():
        page.fall_behind()
    assert page.is_current()
    page.process.kinds()
    assert (page.is_current(), page.is_current(), page.process.kinds()) == (
        True,
        True,
        ["read"] * 2,
    )


def test_rule_1_each_block_checks_at_its_first_query(page):
    for _ in range(3):
        with cached_reads():
            assert page.is_current()
            page.fall_behind()


def test_rule_2_an_answer_voids_the_check(site, page):
    with cached_reads():
        page.fall_behind()
        site.process().kv.get("a lock")
        assert page.is_current()


def test_rule_2_so_does_one_that_another_task_gets_during_the_check(site, page):
    def answer_late(request):
        answer = request.send()
        page.elsewhere(INCREMENT)
        copy_context().run(site.process().kv.get, "a lock")
        return answer

    with cached_reads():
        page.process.at(lambda _: True, answer_late)
        assert (one(page.db), one(page.db)) == (0, 1)


def test_rule_2_after_a_failure_the_second_attempt_works(site, page):
    page.elsewhere("CREATE TABLE cold AS SELECT 0 AS v")
    with cached_reads():
        page.fall_behind()
        page.elsewhere("UPDATE cold SET v = 2")
        site.compact()
        assert "snapshot too old" in error_of(one, page.db, "SELECT v FROM cold")[1]
        assert one(page.db, "SELECT v FROM cold") == 2


def test_rule_3_a_check_expires_counted_from_its_sending(site, page):
    def answer_slowly(request):
        site.bench.now_ms += 60
        return request.send()

    with cached_reads():
        page.process.at(lambda _: True, answer_slowly)
        page.fall_behind()
        site.bench.now_ms += 39
        assert not page.is_current()
        site.bench.now_ms += 1
        assert page.is_current()


@pytest.mark.parametrize(
    "step",
    [
        lambda db: db.execute("BEGIN"),
        lambda db: db.execute("SAVEPOINT s"),
        lambda db: db.execute("BEGIN IMMEDIATE"),
        lambda db: db.executescript("BEGIN; SELECT v FROM t"),
        lambda db: db.execute("BEGIN").execute("WITH u AS (SELECT v FROM t) SELECT v FROM u"),
        lambda db: setattr(db, "autocommit", False),
        lambda db: db.execute("UPDATE t SET v = 7 WHERE v < 0"),
        lambda db: db.execute("PRAGMA user_version"),
        lambda db: db.serialize(),
    ],
)
def test_rule_4_all_but_a_query_outside_a_transaction_checks(page, step):
    with cached_reads():
        page.fall_behind()
        step(page.db)
        assert page.is_current()


@pytest.mark.parametrize("before", ["", "WITH u AS (SELECT 1)"])
def test_rule_4_a_write_starts_from_the_newest_commit(site, page, before):
    page.db.execute("CREATE TEMP TABLE scratch (v)")  # so that nothing is announced
    with cached_reads():
        page.fall_behind()
        page.db.execute(f"{before} INSERT INTO scratch SELECT v FROM t")
    assert one(page.db, "SELECT v FROM scratch") == 1


@pytest.mark.parametrize("way", ["execute", "executescript", "from a query"])
def test_rule_4_ddl_sees_the_newest_schema(site, page, way):
    drop, db = "DROP TABLE IF EXISTS new", page.db

    class Drops:
        def __conform__(self, _protocol):
            return db.execute(drop).rowcount

    with cached_reads():
        one(db)
        page.elsewhere("CREATE TABLE new (v)")
        if way == "from a query":
            db.execute("SELECT :drops", {"drops": Drops()})
        else:
            getattr(db, way)(drop)
    assert site.rows("SELECT name FROM sqlite_schema") == [("t",)]


def test_rule_5_the_block_is_not_that_of_another_context(page):
    with cached_reads():
        page.fall_behind()
        assert Context().run(page.is_current)


@pytest.mark.parametrize("threads_inherit", [False, True])
def test_rule_5_where_threads_inherit_it_serves_only_its_own(page, monkeypatch, threads_inherit):
    monkeypatch.setattr(read_blocks, "_THREADS_INHERIT", threads_inherit)
    page.db = page.process.connect(check_same_thread=False)
    with cached_reads(), ThreadPoolExecutor(1) as pool:
        page.fall_behind()
        assert pool.submit(copy_context().run, page.is_current).result() == threads_inherit


def test_rule_5_blocks_that_have_ended_leave_the_chain():
    def chain():
        older = cached_reads()
        older.__enter__()
        for _ in range(10):  # like tasks that each start the next, and then end
            (newer := cached_reads()).__enter__()
            Context().run(older.__exit__)
            older = newer
        return read_blocks.current_block().outer.outer

    assert Context().run(chain) is None


def test_rule_5_it_ends_for_a_task_that_outlives_it(page):
    with (_kept := cached_reads()):
        context = copy_context()
    for expected in range(3):
        assert [context.run(one, page.db) for _ in range(2)] == [expected] * 2
        page.elsewhere(INCREMENT)


def test_rule_5_it_ends_even_if_an_interrupt_has_skipped_its_exit(page):
    def request():
        block = cached_reads()
        block.__enter__()
        page.fall_behind()
        del block
        assert page.is_current()

    Context().run(request)


def test_rule_5_a_generator_may_end_its_block_in_another_context(page):
    def body():
        with cached_reads():
            yield page.fall_behind()

    next(chunks := body())
    Context().run(chunks.close)
    assert page.is_current()


def test_rule_6_an_inner_block_checks_and_voids_the_outer_check_as_it_begins(page):
    with cached_reads():
        page.fall_behind()
        task = copy_context()
        with cached_reads():
            assert task.run(page.is_current)
        page.fall_behind()
        with cached_reads():
            assert page.is_current()


def test_rule_6_and_with_each_answer_and_as_it_ends(site, page):
    with cached_reads():
        task = copy_context()
        with cached_reads():
            task.run(page.fall_behind)
            site.process().kv.get("a lock")
            assert task.run(page.is_current)
            task.run(page.fall_behind)
        assert page.is_current()
        page.fall_behind()  # it serves again


@pytest.mark.parametrize("other", ["database", "cluster"])
def test_rule_7_a_check_serves_only_its_own_database_and_cache(page, other):
    far = Site()  # it has fewer revisions, so its check does not look newer than our cache
    neighbour = page.process.connect("other") if other == "database" else far.connect()
    neighbour.execute("CREATE TABLE t AS SELECT 0 AS v")
    page.db.execute("UPDATE t SET v = v")
    with cached_reads():
        page.elsewhere(INCREMENT)
        one(neighbour)
        assert one(page.db) == 1
    far.close()


def test_a_commit_of_the_same_process_is_seen_at_once(page):
    with cached_reads():
        one(page.db)
        Context().run(page.process.connect().execute, INCREMENT)
        assert one(page.db) == 1


def test_so_is_one_that_a_handler_has_made_on_this_connection_without_the_cache(page):
    with cached_reads():
        one(page.db)
        with page.process.cluster.cache._mutex:
            Context().run(page.db.execute, INCREMENT)
        assert one(page.db) == 1


def test_a_replaced_database_gives_old_rows_or_an_error(site, page):
    with cached_reads():
        one(page.db)
        Context().run(StoredDatabase(site.process().cluster, "db").drop)
        page.elsewhere("CREATE TABLE u AS SELECT 8 AS v; CREATE TABLE t AS SELECT 9 AS v")
        assert one(page.db) == 0
        for sql in (INCREMENT, "SELECT v FROM t"):
            assert error_of(page.db.execute, sql)[0] == "SQLITE_IOERR_VNODE"


def test_each_call_of_a_decorated_function_is_a_block(page):
    @cached_reads()
    def show(number):
        """Its docstring."""
        assert page.is_current()
        page.fall_behind()
        return number and show(number - 1)

    assert (show(2), show.__doc__, page.is_current()) == (0, "Its docstring.", True)


def test_so_is_each_call_of_an_async_one(page):
    @cached_reads()
    async def show():
        await asyncio.sleep(0)
        assert page.is_current()
        page.fall_behind()

    async def main():
        await asyncio.gather(show(), show())
        return page.is_current()

    assert inspect.iscoroutinefunction(show)
    assert asyncio.run(main())


def test_one_object_cannot_be_two_blocks_at_once():
    block = cached_reads()
    with block, pytest.raises(RuntimeError, match="for each `with`"), block:
        pass
