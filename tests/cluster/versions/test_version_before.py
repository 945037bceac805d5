"""The last release and this version in one cluster: real processes, one log, then the upgrade."""

import asyncio
import os
import random
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.cluster.bare_nodes import BareNodes, bare_nodes
from tests.cluster.harness import STEADY, wait_until
from tests.releases.programs import LAST, python, unpack
from zraft import clock
from zraft._version import __version__
from zraft.machine.kv.commands import (
    encode_cas,
    encode_delete,
    encode_incr,
    encode_put,
)
from zraft.machine.kv.results import decode_incr_result
from zraft.machine.levels import NEWEST
from zraft.machine.session_ops import SessionOp, encode_op
from zraft.protocol.client import Code, Consistency, Flag, Request
from zraft.protocol.entries import pack
from zraft.protocol.node import Accepted, TransferLeadership

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("history")]

OLD = "n2"
OPERATIONS = 5_000
BATCH = 100
TTL_MS = 300
REPLAY_MS = 60_000  # a restarted node replays the whole log first
REFUSED = (b"", b"\xc1", pack([99]), pack([1, b""]), pack([3, b"k", 7, b"v"]))


def operations(rng: random.Random, session: int, sequence: int) -> list[Request]:
    """Return a batch of writes: with and without names, some of which the store refuses."""
    requests = []
    for number in range(BATCH):
        key = b"k%d" % rng.randrange(50)
        body = rng.choice(
            (
                encode_put(key, rng.randbytes(20)),
                encode_delete(key),
                encode_cas(key, None, b"new"),
                rng.choice(REFUSED),
            )
        )
        named = (session, sequence + number, sequence) if rng.random() < 0.5 else (0, 0, 0)
        requests.append(Request(number + 1, *named, 10_000, Consistency.WRITE, Flag.NONE, body))
    return requests


def open_session(nodes: BareNodes, node: str) -> int:
    """Open a session; its id is the index of its entry."""
    opening = encode_op(SessionOp.OPEN)
    reply = nodes.request(node, opening, Consistency.WRITE, flags=Flag.SESSION)
    assert reply.code == Code.OK, reply
    return reply.index


def have_lead(nodes: BareNodes, name: str) -> None:
    """Hand leadership to `name`, unless it leads."""
    if (leader := nodes.leader()) != name:
        reply = nodes.ask(leader, TransferLeadership(to=name))
        assert isinstance(reply, Accepted), reply
        wait_until(f"{name} leads", lambda: nodes.leader() == name or None, timeout_ms=10_000)


def agree(nodes: BareNodes) -> None:
    """Wait until all have applied the same, and compare their states."""

    def same_place() -> list[str | None] | None:
        views = [nodes.status(name) for name in nodes.names]
        places = {(view.applied, view.last_index) for view in views}
        return [view.state_hash for view in views] if len(places) == 1 else None

    hashes = wait_until("all have applied the same", same_place, timeout_ms=REPLAY_MS)
    assert len(set(hashes)) == 1, hashes


@pytest.mark.thorough
def test_two_versions_share_a_log_until_the_upgrade(tmp_path: Path) -> None:
    """Each node leads once; refusals and ended sessions give equal states; then the level rises."""
    old_node = (*python(unpack(LAST, tmp_path)), "-m", "zraft.node")
    old_level = LAST.level
    added = 41  # by all that `incr` does
    rng = random.Random(5)
    codes: Counter[int] = Counter()
    with bare_nodes(3, {"sessions": {"ttl_ms": TTL_MS}, **STEADY}) as nodes:
        for name in nodes.names:
            command = {"command": old_node} if name == OLD else {}
            assert nodes.start(name, **command).ready, nodes.err(name)
        assert nodes.status(OLD).version == LAST.version
        for leader in ("n1", OLD, "n3"):
            have_lead(nodes, leader)
            session, sequence = open_session(nodes, leader), 1
            for batch in range(OPERATIONS // BATCH // 3 + 1):
                asked = nodes.names[batch % 3]
                replies = nodes.request_all(asked, operations(rng, session, sequence))
                codes.update(reply.code for reply in replies)
                sequence += BATCH
            clock.pause(TTL_MS + 100)  # the session ends by log time, which is the leader's
            ended = nodes.request_all(leader, operations(rng, session, sequence))
            codes.update(reply.code for reply in ended)
            early = nodes.request(leader, encode_incr(b"n", 1), Consistency.WRITE)
            assert early.code == Code.OK
            added += 1
            agree(nodes)
        assert sum(codes.values()) >= OPERATIONS
        assert set(codes) == {Code.OK, Code.INVALID, Code.SESSION_EXPIRED}, codes
        assert {nodes.status(name).level for name in nodes.names} == {old_level}

        nodes.runs[OLD].kill()
        assert nodes.start(OLD).ready, nodes.err(OLD)
        wait_until(
            "the level rises",
            lambda: {nodes.status(name).level for name in nodes.names} == {NEWEST.number} or None,
            timeout_ms=REPLAY_MS,
        )
        assert nodes.status(OLD).version == __version__
        reply = nodes.request(OLD, encode_incr(b"n", 41), Consistency.WRITE)
        assert decode_incr_result(reply.body).value == added
        agree(nodes)

        nodes.runs[OLD].kill()
        is_ready = nodes.start(OLD, command=old_node).ready  # the mark's format may refuse it first
        if old_level == NEWEST.number:  # so you can go back
            assert is_ready, nodes.err(OLD)
            agree(nodes)
        else:
            assert nodes.runs[OLD].end() != 0, "it goes on with a state that it does not understand"


IDLE_WATCHER = """
import sys, zraft
node = sys.argv[1]
with zraft.Client("c", timeout=30) as client:
    for number, changes in enumerate(client.kv.changes(node, at=node)):
        if changes.events:
            break
        if number == 3:
            client.kv.put(node, "heard")
print(changes.events[0].value.decode())
"""


@pytest.mark.thorough
def test_idle_watches_work_between_clients_and_nodes_of_both_versions(tmp_path):
    """Each reports progress for longer than a short subscription lasts, and then a change."""
    old = python(unpack(LAST, tmp_path))
    with bare_nodes(3, STEADY) as nodes:
        for name in nodes.names:
            command = {"command": (*old, "-m", "zraft.node")} if name == OLD else {}
            assert nodes.start(name, **command).ready, nodes.err(name)
        wait_until(  # a new cluster starts at level 1, which refuses watches
            "the level rises",
            lambda: {nodes.status(name).level for name in nodes.names} == {LAST.level} or None,
            timeout_ms=30_000,
        )
        environ = {**os.environ, "ZRAFT_HOME": str(nodes.base)}

        async def watch(program, node):
            words = *program, "-c", IDLE_WATCHER, node
            done = await asyncio.to_thread(
                subprocess.run, words, env=environ, capture_output=True, text=True, timeout=50
            )
            return done.stdout + done.stderr

        async def watch_all():
            new = (sys.executable,)
            return await asyncio.gather(watch(old, "n1"), watch(new, OLD), watch(new, "n3"))

        assert asyncio.run(watch_all()) == ["heard\n"] * 3


READER = """
import sys, zraft
with zraft.Client("c", timeout=30) as client:
    for number in range(int(sys.argv[1])):
        client.kv.put("k", str(number))
        assert client.kv.get("k") == b"%d" % number
        if client.core.counters["reads_witnessed"] == 20:
            break
    print(client.core.counters["reads_witnessed"])
"""


@pytest.mark.thorough
def test_reads_use_witnesses_between_clients_and_leaders_of_both_versions(tmp_path):
    old, new = python(unpack(LAST, tmp_path)), (sys.executable,)
    with bare_nodes(3, STEADY) as nodes:
        for name in nodes.names:
            command = {"command": (*old, "-m", "zraft.node")} if name == OLD else {}
            assert nodes.start(name, **command).ready, nodes.err(name)
        environ = {**os.environ, "ZRAFT_HOME": str(nodes.base)}

        def check_witnessed(program):
            words = *program, "-c", READER, "5000"
            assert int(subprocess.check_output(words, env=environ, timeout=50)) == 20

        have_lead(nodes, "n1")
        check_witnessed(new)
        check_witnessed(old)
        have_lead(nodes, OLD)
        check_witnessed(new)
