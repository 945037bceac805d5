"""Tests that run side by side get different ports."""

from tests.support.ports import reserved_ports
from zraft.topology.addresses import PORTS_PER_CLUSTER


def test_ports_are_reserved_before_anybody_listens() -> None:
    """A node takes a moment to start, and may be down for a while."""
    with reserved_ports() as one, reserved_ports() as other:
        assert abs(one - other) >= PORTS_PER_CLUSTER
