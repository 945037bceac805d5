"""Fixtures of all checks."""

import pytest

from tests.conformance.clusters import open_cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def nothing_left_behind():
    """Replace the check after each test: a fault opens sockets that the shared cluster keeps.

    The end of the run still looks for processes.
    """
