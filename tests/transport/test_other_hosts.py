"""Asking the supervisors of several hosts at once: who did it, who did not, who may have."""

import subprocess
import sys
import tempfile
from collections.abc import Iterator

import pytest

from tests.support.cluster_files import tcp_cluster_file
from zraft import clock
from zraft.cluster.connect.supervisors.remote import (
    SILENT,
    UNKNOWN,
    Host,
    ask_hosts,
    host_of,
    other_hosts,
)
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import Act, ActReply, SupervisorReply
from zraft.topology.addresses import KnownMember
from zraft.transport.control import ControlSockets

HOUR_NS = 3_600_000_000_000

SUPERVISOR = """
import json, sys, zmq
endpoint, ahead_ns, answers = sys.argv[1], int(sys.argv[2]), sys.argv[3] == "answers"
router = zmq.Context().socket(zmq.ROUTER)
router.bind(endpoint)
print(flush=True)
while True:
    identity, body = router.recv_multipart()
    asked = json.loads(body)
    if asked["type"] == "hello":
        reply = dict(type="hello-reply", version="9", control_version=1, pid=1, directory="/",
                     mono_ns=ahead_ns)
    elif answers:
        router.send_multipart([identity, json.dumps(dict(type="progress", step="ready")).encode()])
        result = dict(name=asked["names"][0], action="kill", changed=True, mono_ns=ahead_ns + 5)
        reply = dict(type="act-reply", results=[result])
    else:
        continue
    router.send_multipart([identity, json.dumps(reply).encode()])
"""
"""Returns greetings, with a clock that stands; and answers requests, or falls silent."""


@pytest.fixture
def hosts() -> Iterator[list[Host]]:
    """A host that answers, one that falls silent after its greeting, and one that is off."""
    with tempfile.TemporaryDirectory(prefix="zt", dir="/tmp") as directory:
        found = [
            Host(name, f"ipc://{directory}/{name}", (f"n{number}",))
            for number, name in enumerate(["answers", "silent", "off"], 1)
        ]
        started = []
        for host in found[:2]:
            words = [sys.executable, "-c", SUPERVISOR, host.supervisor, str(HOUR_NS), host.name]
            started.append(subprocess.Popen(words, stdout=subprocess.PIPE))
        for popen in started:
            assert popen.stdout is not None
            popen.stdout.readline()
        yield found
        for popen in started:
            with popen:
                popen.kill()


def ask(sockets: ControlSockets, hosts: list[Host], timeout_ms: int) -> dict[str, SupervisorReply]:
    """Kill the node of every host; return what is known about each of them."""
    asked = ask_hosts(sockets, {host: Act(action="kill", names=[*host.nodes]) for host in hosts})
    return {host.name: reply for host, reply in asked.finish(timeout_ms).items()}


@pytest.mark.slow
def test_silence_before_and_after_the_request_are_two_things(hosts: list[Host]) -> None:
    """Whoever returns no greeting was asked nothing; whoever fell silent later may have done it."""
    with ControlSockets() as sockets:
        replies = ask(sockets, hosts, 500)
    off, silent = replies["off"], replies["silent"]
    assert isinstance(replies["answers"], ActReply)
    assert isinstance(off, ControlFailure)
    assert isinstance(silent, ControlFailure)
    assert (off.code, off.exit_code) == (SILENT, 6)
    assert (silent.code, silent.exit_code) == (UNKNOWN, 7)


@pytest.mark.slow
def test_moments_of_another_clock_become_ours(hosts: list[Host]) -> None:
    """Its clock is an hour ahead or so; what it did was done just now."""
    with ControlSockets() as sockets:
        began_ns = clock.monotonic_ns()
        reply = ask(sockets, hosts[:1], 5_000)["answers"]
    assert isinstance(reply, ActReply)
    (result,) = reply.results
    assert result.mono_ns is not None
    assert began_ns < result.mono_ns < clock.monotonic_ns() + 5


def member(name: str, host: str, slot: int = 0) -> KnownMember:
    """Return a member on another host, whose key is made of its name."""
    return KnownMember(name, name.encode().hex().rjust(16, "0"), f"{host}:21000/{slot}", "ab" * 32)


def test_nodes_of_one_host_have_one_supervisor() -> None:
    """They are asked together, and this host's nodes are on no other host."""
    cluster = tcp_cluster_file(
        elsewhere=[member("n1", "10.0.0.1"), member("n2", "10.0.0.2"), member("n3", "10.0.0.1", 1)],
    )
    assert [(host.name, host.nodes) for host in other_hosts(cluster)] == [
        ("10.0.0.1", ("n1", "n3")),
        ("10.0.0.2", ("n2",)),
    ]
    found = host_of(cluster, "n3")
    assert found is not None
    assert found.supervisor == f"tcp://10.0.0.1:21000/{'ab' * 32}"
    assert host_of(cluster, "n9") is None
