"""What the status says about the size of the store."""

import pytest

from zraft.cluster.health.replicas import StoreUsage


@pytest.mark.parametrize(("estimate", "shown"), [(300, 300), (450, 400)])
def test_the_largest_database_is_never_shown_as_larger_than_the_store(estimate, shown):
    usage = StoreUsage(
        revision=1,
        bytes=500,
        max_bytes=1000,
        reclaimable_bytes=100,
        largest_database_bytes=estimate,
        nearly_full=False,
        full=False,
    )
    assert usage.text.startswith("400 bytes of ")
    assert usage.text.endswith(f"takes about {shown} bytes")
