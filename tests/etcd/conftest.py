"""Fixtures that the gateway's tests share with the other process tests."""

from tests.cluster.conftest import no_connection_left  # noqa: F401
