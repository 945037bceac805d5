"""Nodes without a supervisor, running and led: a test's own, or shared within its file."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.cluster.bare_nodes import BareNodes, bare_nodes
from tests.cluster.harness import OPEN, STEADY
from tests.cluster.lending import Lender


@pytest.fixture(autouse=True)
def no_connection_left(nothing_left_behind: None) -> Iterator[None]:
    """End the connections of clusters that tests share, before anybody looks what was left."""
    yield
    for cluster in OPEN:
        cluster.close()


@pytest.fixture(scope="module")
def borrow():
    """`with borrow(live_cluster, 3) as live` shares a cluster within a file; see `lending`."""
    with closing(Lender()) as lender:
        yield lender.lend


@pytest.fixture
def one() -> Iterator[BareNodes]:
    """One node, running and leading."""
    with bare_nodes(1) as nodes:
        nodes.start_all()
        nodes.leader()
        yield nodes


@pytest.fixture
def three() -> Iterator[BareNodes]:
    """Three nodes, running, with a leader."""
    with bare_nodes(3) as nodes:
        nodes.start_all()
        nodes.leader()
        yield nodes


@pytest.fixture
def steady() -> Iterator[BareNodes]:
    """Three nodes whose leader stays, also on a busy machine."""
    with bare_nodes(3, STEADY) as nodes:
        nodes.start_all()
        nodes.leader()
        yield nodes


@pytest.fixture
def shared_one(borrow) -> Iterator[BareNodes]:
    """Like `one`, but borrowed."""
    with borrow(bare_nodes, 1) as nodes:
        yield nodes


@pytest.fixture
def shared_three(borrow) -> Iterator[BareNodes]:
    """Like `three`, but borrowed."""
    with borrow(bare_nodes, 3) as nodes:
        yield nodes


@pytest.fixture
def shared_steady(borrow) -> Iterator[BareNodes]:
    """Like `steady`, but borrowed."""
    with borrow(bare_nodes, 3, STEADY) as nodes:
        yield nodes
