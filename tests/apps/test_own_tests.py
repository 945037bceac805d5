"""An application on `zraft.sqlite` is tested with the fixture `zraft_cluster` and `zraft run`."""

import subprocess
import sys

import pytest

from tests.apps.web_shop import PATIENCE_S, SCHEMA, SOURCE
from tests.cluster.supervised import home

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

WITH_FIXTURE = f"""
import django, pytest, sqlalchemy
from django.conf import settings
from django.db import connection

settings.configure(DATABASES=dict(default=dict(ENGINE="zraft.sqlite.django", NAME="shop")))
django.setup()
engine = sqlalchemy.create_engine("sqlite+zraft:///shop")


@pytest.fixture
def cluster(zraft_cluster):
    engine.dispose()
    connection.close()
    return zraft_cluster


@pytest.mark.parametrize("token", ["first", "second"])
def test_each_test_has_a_new_database(cluster, token):
    with engine.begin() as transaction:
        transaction.exec_driver_sql({SCHEMA!r})
    cluster.kill("leader")
    connection.cursor().execute("INSERT INTO orders (token) VALUES (%s)", [token])
    with engine.connect() as reader:
        assert reader.exec_driver_sql("SELECT token FROM orders").all() == [(token,)]
    assert cluster.client().kv.get("sqlite/shop/h")
"""
UNDER_FAULTS = f"""
import itertools, os, zraft, zraft.sqlite

db = zraft.sqlite.connect("shop")
db.execute({SCHEMA!r})

from flask_shop import wsgi

faults = zraft.Cluster.open(os.environ["ZRAFT_CLUSTER"], os.environ).faults
for number in itertools.count(1):
    assert wsgi.test_client().post(f"/orders/{{number}}").json["found"]
    if min(fault.hits for fault in faults.list()) >= 3:
        break
assert db.execute("SELECT count(*) FROM orders").fetchall() == [(number,)]
"""


def run(words, **variables):
    with home() as place:
        environ = place.environ | variables
        how = {"env": environ, "cwd": place.base, "timeout": PATIENCE_S, "text": True}
        done = subprocess.run(words, capture_output=True, check=False, **how)
        assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_engines_at_module_level_follow_the_fixture(tmp_path):
    tests = tmp_path / "test_shop.py"
    tests.write_text(WITH_FIXTURE)
    assert "2 passed" in run([sys.executable, "-m", "pytest", tests])


def test_zraft_run_loses_messages_and_no_request_fails(python):
    words = ["run", "-n", "1", "--nemesis", "lose-reply,lose-request", "--seed", "1"]
    program = [python, "-c", UNDER_FAULTS]
    run([python, "-m", "zraft", *words, "--", *program], SHOP="shop", PYTHONPATH=str(SOURCE))
