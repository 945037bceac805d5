"""A node that the tests of a file share, and a database of its own for each test."""

import re

import pytest

import zraft
from zraft.sqlite import connecting


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A cluster that is not the selected one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZRAFT_HOME", str(tmp_path_factory.mktemp("h")))
        patch.delenv("ZRAFT_CLUSTER", raising=False)
        with zraft.start(nodes=1) as started:
            yield started


@pytest.fixture
def name(cluster, request, monkeypatch, nothing_left_behind):
    """A name for a database of the cluster, which is now the selected one."""
    monkeypatch.setenv("ZRAFT_CLUSTER", cluster.name)
    yield re.sub(r"\W", "-", request.node.name, flags=re.ASCII)[:100]
    for key in list(connecting._clusters):
        connecting._close(key)
