"""The adapter of examples/sqlalchemy_core.py, on a replica with a log."""

from datetime import date

import pytest

from tests.support.durable_logs import OnDisk
from zraft.machine.base import CommandError


@pytest.mark.slow
def test_sqlalchemy_core_converts_values_and_replays_alike(tmp_path):
    from examples.sqlalchemy_core import Tasks  # SQLAlchemy is slow to import

    node = OnDisk(Tasks, tmp_path)
    ids = [
        node.proxy.add(title, date(2027, 1, day)) for title, day in (("b", 5), ("a", 4), ("c", 6))
    ]
    assert node.proxy.finish([ids[2], 99]) == 1
    assert node.proxy.unfinished() == [("a", date(2027, 1, 4)), ("b", date(2027, 1, 5))]
    node.check()


@pytest.mark.slow
def test_no_write_stays_that_sqlalchemy_has_rolled_back(tmp_path):
    from tests.support.sqlalchemy_tags import Tags

    node = OnDisk(Tags, tmp_path)
    tags = node.proxy
    tags.add(["old"])
    for fails_halfway in (tags.catch_inside, tags.catch_outside, tags.catch_many):
        with pytest.raises(CommandError, match="transactions"):
            fails_halfway(["new", "old"])
    with pytest.raises(CommandError, match="transactions"):
        tags.roll_back()
    with pytest.raises(KeyError, match="of the class"):
        tags.raise_after_a_write()
    tags.catch_inside(["old"])  # these have written nothing, so they may go on
    tags.catch_outside(["old"])
    assert tags.find("new") is None
    assert tags.find("old") == "old"
    assert tags.count() == 1
    node.check()
