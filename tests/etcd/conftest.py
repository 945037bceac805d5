"""Fixtures of the gateway's tests."""

import pytest

from tests.cluster.conftest import borrow, no_connection_left  # noqa: F401
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient


@pytest.fixture(scope="module")
def url():
    """The gateway of a single node, which the tests of a file share."""
    with etcd_cluster() as (live, urls):
        live.cluster.close()
        yield urls["n1"]


@pytest.fixture
def client(url):
    with GrpcClient(url) as connected:
        yield connected
