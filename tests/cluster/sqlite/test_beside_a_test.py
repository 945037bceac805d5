"""A connection from before a user's test does not reach the real cluster during that test."""

import os
import sqlite3
from contextlib import closing
from unittest import mock

import pytest

import zraft.sqlite
from zraft.client.net.redirection import redirect

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_connection_from_before_a_test_refuses_its_writes(name):
    with closing(zraft.sqlite.connect(name, isolation_level=None)) as early:
        early.execute("CREATE TABLE orders AS SELECT 1")
        with redirect("of-a-test"), pytest.raises(sqlite3.OperationalError, match="connect again"):
            early.execute("DELETE FROM orders")
    with closing(zraft.sqlite.connect(name)) as again:
        assert again.execute("SELECT * FROM orders").fetchall() == [(1,)]


def test_a_test_that_selects_the_real_cluster_does_not_reach_it(cluster, name):
    with (
        redirect("of-a-test"),
        mock.patch.dict(os.environ, ZRAFT_CLUSTER=cluster.name),
        pytest.raises(sqlite3.OperationalError, match="of-a-test"),
    ):
        zraft.sqlite.connect(name)
