"""A new member has caught up only once it has run its entries."""

import pytest

from tests.unit.cluster.lifecycle.scripted import Scripted
from zraft.errors import Unavailable


def test_a_voter_that_exits_before_it_has_settled_its_entries_has_not_caught_up():
    cluster = Scripted(3)
    cluster.change("n3", build="b")
    cluster.change("n1", settled_index=0)
    cluster._due += [lambda: None] * 5 + [lambda: cluster.exit("n1")]
    with pytest.raises(Unavailable, match=r"(?s)n1 has joined, but stopped before.*the reason"):
        cluster.promote("n1")
