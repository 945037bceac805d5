"""The log tells a failed query from a failed command."""

import pytest

import zraft

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Faulty(zraft.Replicated):
    @zraft.command
    def write(self) -> int:
        return "text"

    @zraft.query
    def read(self) -> int:
        return "text"


def test_a_query_is_not_logged_as_a_command():
    with zraft.start(objects=[Faulty], nodes=1) as cluster:
        faulty = cluster.proxy(Faulty)
        for call in (faulty.write, faulty.read):
            with pytest.raises(zraft.InvalidCommand):
                call()
        command, query, *_ = cluster.events("apply.failed")
    assert (command["query"], query["query"]) == (False, True)
    assert command["msg"].startswith(f"the command at index {command['index']} raised")
    assert query["msg"].startswith("a query raised")
