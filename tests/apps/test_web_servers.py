"""Django and SQLAlchemy on `zraft.sqlite`, under the servers with which people deploy them."""

import os
import signal
from functools import partial

import psutil
import pytest

import zraft
from tests.apps.web_shop import WebShop, status_of
from tests.cluster.supervised import home

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

SERVERS = {
    "django": [
        "gunicorn django_shop:wsgi -w 2",
        "gunicorn django_shop:wsgi -w 2 --threads 3 --preload --env CONN_MAX_AGE=600",
        "gunicorn django_shop:wsgi -k gevent",
        "gunicorn django_shop:wsgi -k gevent -w 2 --preload --config python:patch_first",
    ],
    "flask": [
        "gunicorn flask_shop:wsgi -w 2 --preload",
        "gunicorn flask_shop:wsgi --threads 3",
        "gunicorn flask_shop:wsgi -k gevent",
        "gunicorn flask_shop:wsgi -k gevent -w 2 --preload",
    ],
    "fastapi": [
        "uvicorn fastapi_shop:asgi --workers 2 --timeout-worker-healthcheck 60",
        "uvicorn django_shop:asgi",
    ],
}
"""The servers that run side by side on one database, by the shop whose worker joins them."""


@pytest.fixture
def cluster():
    with home() as place, zraft.start(environ=place.environ) as started:
        yield started


@pytest.fixture
def shop(python, cluster, tmp_path, port):
    with WebShop(python, cluster, tmp_path, port) as made:
        yield made


@pytest.mark.parametrize("framework", SERVERS)
def test_shops_outlive_a_leader_a_rolling_restart_and_an_outage(shop, cluster, framework):
    shop.start_worker(f"{framework}_shop:ship")
    shop.serve(*SERVERS[framework])
    shop.let_customers_in()

    [killed] = cluster.kill("leader")
    shop.sell()
    assert cluster.leader() != killed
    cluster.restart(killed)
    assert cluster.up().rolling_restart().left == []
    shop.sell()
    assert shop.failures() == []

    cluster.kill("leader", "follower")
    shop.wait_until(
        "requests fail", lambda: {one["port"] for one in shop.failures()} == {*shop.ports}
    )
    cluster.restart("down")
    shop.sell()
    shop.check()
    assert {answer["status"] for answer in shop.failures()} == {500}


def stall(shop, request):
    """Send a request that stays in its transaction; return its socket and its worker's pid."""
    connection = shop.send(f"POST /stall/{request}")
    holder = shop.wait_until("it has the turn", lambda: shop.turn().holder)
    return connection, int(holder.split()[1])


@pytest.mark.parametrize("framework", ["django", "flask"])
def test_a_worker_that_is_killed_in_a_transaction_fails_no_other_request(shop, framework):
    shop.serve(f"gunicorn {framework}_shop:wsgi -w 3 --preload")
    _, pid = stall(shop, "sleep/100")
    shop.start_customers()
    shop.wait_until("others wait for the turn", lambda: shop.turn().waiting == 2)
    os.kill(pid, signal.SIGKILL)
    shop.sell()
    assert "sleep" not in shop.check()
    assert shop.failures() == []


def test_a_worker_that_holds_the_gil_too_long_gets_an_error_and_one_that_sleeps_does_not(shop):
    shop.serve("gunicorn django_shop:wsgi -w 3 --preload")
    assert status_of(shop.send("POST /stall/sleep/13")) == 200
    connection, _ = stall(shop, "gil/13")
    shop.let_customers_in()
    assert status_of(connection) == 500
    assert "has lost its turn to write; nothing was committed" in shop.output_of("server0")
    shop.sell()
    assert shop.check().keys() & {"sleep", "gil"} == {"sleep"}
    assert shop.failures() == []


@pytest.mark.parametrize("options", ["--preload", "-k gevent"])
def test_workers_that_are_reloaded_or_recycled_leave_no_turn_behind(shop, options):
    server = shop.serve(f"gunicorn django_shop:wsgi -w 2 --max-requests 15 {options}")
    shop.let_customers_in()

    def is_recycled(enough):
        if (holder := shop.turn().holder) and not psutil.pid_exists(int(holder.split()[1])):
            assert holder != shop.turn().holder, "a worker has ended, and its turn is left"
        return shop.output_of("server0").count("Autorestarting worker") >= enough

    for enough in 2, 4:
        server.send_signal(signal.SIGHUP)
        shop.wait_until("workers were recycled", partial(is_recycled, enough))
    shop.check()
    assert shop.output_of("server0").count("Handling signal: hup") == 2
    assert shop.failures() == []
