"""`cached_reads` with real clients and frameworks. No check expires, which could hide a fault."""

import asyncio
import os
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import Context

import pytest

import zraft
from tests.cluster.sqlite.engines import DRIVERS, with_engine
from tests.cluster.sqlite.test_recipes import recipe
from tests.support.sqlite_bench import one
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Consistency
from zraft.sqlite import cached_reads, connecting, read_blocks
from zraft.sqlite.store.cluster import SharedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Other:
    """Another process: it has its own cache, and no block hears its answers."""

    def __init__(self, client, name):
        self.client, self.name, self.cluster = client, name, SharedCluster(client)

    def connect(self, **options):
        return closing(connecting.open_in(self.cluster, self.name, isolation_level=None, **options))

    def run(self, sql="UPDATE t SET v = v + 1"):
        def run():
            with self.connect() as db:
                db.execute(sql)

        Context().run(run)

    def misses_a_commit(self, read):
        read()  # it may have to fetch a block, whose answer voids the check
        before = read()
        self.run()
        return read() == before


@pytest.fixture
def other(name, monkeypatch):
    monkeypatch.setattr(read_blocks, "REUSE_MS", 10**9)
    with zraft.Client() as client:
        made = Other(client, name)
        made.run("CREATE TABLE t AS SELECT 0 AS v")
        with closing(made.cluster):
            yield made


@pytest.fixture
def db(name, other):
    with closing(zraft.sqlite.connect(name, isolation_level=None, check_same_thread=False)) as made:
        yield made


async def get_with_asyncio():
    async with zraft.AsyncClient() as client:
        await client.kv.get("flag")


def submit_and_wait(client):
    client.submit(encode_put(b"flag", b""), Consistency.WRITE)
    assert client.wait()


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("source", ["lock", "asyncio", "wait", "watch", "cache"])
def test_rule_2_each_kind_of_answer_voids_the_check(db, other, source):
    client = other.client
    revision = client.kv.put("flags/new", "").revision
    lock, cache = client.lock("lock"), client.cache("flags/")
    hear = {
        "lock": lambda: (lock.acquire(), Context().run(lock.release)),
        "asyncio": lambda: asyncio.run(get_with_asyncio()),
        "wait": lambda: submit_and_wait(client),
        "watch": lambda: next(client.kv.watch("flags/new", from_revision=revision)),
        "cache": lambda: cache["new"],
    }[source]
    with cached_reads():
        assert other.misses_a_commit(lambda: one(db))
        hear()
        assert one(db) == 1


@pytest.mark.thorough
def test_a_counter_under_a_lock_stays_exact(name, other):
    @cached_reads()
    def count(_):
        process = Other(client := zraft.Client(), name)
        with closing(process.cluster), process.connect() as db:
            for _ in range(8):
                one(db)
                with client.lock("counter"):
                    db.execute("UPDATE t SET v = ?", [one(db) + 1])

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(count, range(3)))
    with other.connect() as db:
        assert one(db) == 24


def test_rule_5_a_fork_is_outside_the_block(db, other):
    with cached_reads():
        if not (pid := os.fork()):
            code = 2
            try:
                code = Other(zraft.Client(), other.name).misses_a_commit(lambda: one(db))
            finally:
                os._exit(code)
    assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.parametrize("driver", DRIVERS)
def test_the_block_reaches_the_connections_of_sqlalchemy_and_ends_there(name, other, driver):
    def work(engine):
        def read():
            with engine.connect() as connection:
                return connection.exec_driver_sql("SELECT v FROM t").scalar()

        with cached_reads():
            assert other.misses_a_commit(read)
        assert not other.misses_a_commit(read)

    with_engine(f"sqlite+{driver}:///{name}", work)


@pytest.mark.thorough
def test_the_recipe_for_flask(db, other):
    import flask

    app = flask.Flask(__name__)
    exec(recipe("Faster pages", "wsgi_app"), {"app": app, "zraft": zraft})

    @app.route("/", methods=["GET", "POST"])
    def view():
        return "", {"cached": other.misses_a_commit(lambda: one(db))}

    ask = app.test_client().open
    seen = [ask("/", method=method).headers["cached"] for method in ("GET", "POST", "HEAD")]
    assert seen == ["True", "False", "True"]


@pytest.mark.thorough
@pytest.mark.parametrize("path", ["/sync", "/async"])
def test_the_recipe_for_fastapi(db, other, path):
    import fastapi

    app, seen = fastapi.FastAPI(), []
    exec(recipe("Faster pages", "call_next"), {"app": app, "zraft": zraft})

    @app.api_route("/sync", methods=["GET", "POST", "HEAD"])
    def view():
        seen.append(other.misses_a_commit(lambda: one(db)))

    @app.api_route("/async", methods=["GET", "POST", "HEAD"])
    async def async_view():
        view()

    async def main():
        for method in ("GET", "POST", "HEAD"):
            scope = {"type": "http", "method": method, "path": path, "query_string": b""}
            await app(scope | {"headers": []}, asyncio.Queue().get, asyncio.Queue().put)

    asyncio.run(main())
    assert seen == [True, False, True]


PRELUDE = """
import sys, zraft.sqlite
from tests.cluster.sqlite.test_cached_reads import Other

zraft.sqlite.read_blocks.REUSE_MS = 10**9
other = Other(zraft.Client(), sys.argv[1])
"""


def printed_by(program, name, first=""):
    code = first + PRELUDE + textwrap.dedent(program)
    done = subprocess.run(
        [sys.executable, "-c", code, name], capture_output=True, text=True, check=False, timeout=120
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.thorough
@pytest.mark.usefixtures("other")
def test_rule_8_djangos_middleware_takes_get_and_head_under_wsgi_and_asgi(name):
    program = """
        import asyncio, django
        from django.conf import settings
        from django.db import connection
        from django.http import HttpResponse, StreamingHttpResponse
        from django.test import AsyncClient, Client
        from django.urls import path

        settings.configure(
            DATABASES={"default": {"ENGINE": "zraft.sqlite.django", "NAME": sys.argv[1]}},
            MIDDLEWARE=["zraft.sqlite.django.middleware.cached_reads"],
            ROOT_URLCONF="__main__",
            ALLOWED_HOSTS=["testserver"],
        )
        django.setup()

        def report():
            print(other.misses_a_commit(lambda: connection.cursor().execute(QUERY).fetchall()))
            return ""

        QUERY = "SELECT v FROM t"
        urlpatterns = [
            path("", lambda _: HttpResponse(report())),
            path("stream", lambda _: StreamingHttpResponse(report() for _ in "1")),
        ]
        for method in ("GET", "POST", "HEAD"):
            Client().generic(method, "/")
            asyncio.run(AsyncClient().generic(method, "/"))
        list(Client().get("/stream"))
    """
    assert printed_by(program, name) == [*["True"] * 2, *["False"] * 2, *["True"] * 2, "False"]


@pytest.mark.thorough
@pytest.mark.usefixtures("other")
def test_rule_5_each_greenlet_has_its_own_block(name):
    program = """
        import gevent

        db = zraft.sqlite.connect(sys.argv[1])

        def report():
            print(other.misses_a_commit(lambda: db.execute("SELECT v FROM t").fetchall()))

        with zraft.sqlite.cached_reads():
            gevent.spawn(report).get()
            report()
    """
    patch = "from gevent import monkey; monkey.patch_all()"
    assert printed_by(program, name, patch) == ["False", "True"]
