"""Where deploys and repairs meet other mechanisms: watches and unequal hosts."""

import msgspec
import pytest

from tests.support.deploys import FORMS, Nodes
from zraft.machine.base import Ctx
from zraft.machine.holds import RolloutChange, changed_rollout
from zraft.machine.levels import NEWEST, encode_level
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.protocol.client import Consistency, Flag
from zraft.protocol.entries import decode_entry, pack
from zraft.protocol.watched_queries import WatchedQuery

PAY = "def pay(self, amount: int) -> int:\n"


@pytest.mark.parametrize(("builds", "old_builds"), [((1,), (9,)), ((3,), (1, 2, 9))])
def test_only_a_deploy_of_other_code_replaces_the_builds_of_the_last(builds, old_builds):
    first = changed_rollout(None, RolloutChange(True, (9,), (1, 2)), Ctx(5, 1, 0))
    second = changed_rollout(first, RolloutChange(True, (9,), builds), Ctx(6, 1, 0))
    assert second.old_builds == old_builds


@pytest.mark.slow
def test_a_watched_query_sees_a_repair_at_the_same_index():
    nodes = Nodes(FORMS[0], 3, NEWEST.number)
    nodes.lead(1)
    nodes.call("pay", 10)
    nodes.hides_edits = True
    nodes.install((PAY, f"{PAY}        if amount == 1: open('/no/such/file')\n"))
    nodes.kill_and_start(3)
    nodes.run_for(2000)
    query = encode_addressed("Till", encode_call(nodes.kind, newest_methods(nodes.kind)["read"]))

    def watch(seen):
        body, flags = pack(WatchedQuery(query, seen)), Flag.QUERY | Flag.WAIT
        request = nodes.request(3, body, consistency=Consistency.LINEARIZABLE, flags=flags)
        nodes.run_for(100)
        return request

    before, _ = msgspec.msgpack.decode(nodes.only_answer(watch(b"")).body)
    request = watch(before)
    nodes.call("pay", 1)
    nodes.run_for(2500)

    after, _ = msgspec.msgpack.decode(nodes.only_answer(request).body)
    assert nodes.servers[3].replica.restores == 1
    assert after not in (b"", before)


@pytest.mark.parametrize("is_edited", [False, True])
def test_the_level_rises_only_if_the_replay_gives_the_old_results(is_edited):
    """Otherwise the advice to go back would lead to a release that refuses the log."""
    nodes = Nodes(FORMS[0], 3, NEWEST.number - 1)
    assert nodes.call("pay", 5) == 6
    nodes.install(*[(PAY, PAY + "        amount += 1\n")] * is_edited)
    nodes._settings = nodes._settings._replace(level=NEWEST.number)
    for node in nodes.ids:
        nodes.servers[node].replica.close()
        nodes.restart(node)
    nodes.run_for(5000)
    logs = [server.raft.state.log for server in nodes.servers.values()]
    entries = [
        decode_entry(log.payload(index))
        for log in logs
        for index in range(log.released_index + 1, log.last_index + 1)
    ]
    has_risen = any(one.body == encode_level(NEWEST.number) for one in entries)
    assert (has_risen, bool(nodes.exits)) == (not is_edited, is_edited)
    nodes.close()
