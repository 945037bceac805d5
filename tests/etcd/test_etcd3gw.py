"""The tests that ship with etcd3gw, a client of etcd's JSON API, pass unmodified."""

from collections import Counter

import pytest

from tests.conformance import library_tests
from tests.conformance.clusters import open_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_etcd3gw_passes_its_own_tests_at_a_follower(tmp_path):
    with (
        open_cluster(tmp_path) as cluster,
        library_tests.etcd3gw(cluster.urls[cluster.followers()[0]], tmp_path) as run,
    ):
        outcomes = run.finish()
    assert Counter(outcomes.values()) == {"PASSED": library_tests.ETCD3GW_TESTS}, (
        run.program.output()
    )
