"""Questions to control sockets: one connection for all of them, and no answer to another one."""

import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator

import pytest

from zraft import clock
from zraft.protocol.node import ControlDone, Heal, NodeRequest, Whoami
from zraft.protocol.supervisor import GetTable
from zraft.transport.control import ControlSockets, RunningSupervisor, SupervisorGone

NODE = """
import json, sys, zmq
router = zmq.Context().socket(zmq.ROUTER)
router.bind(sys.argv[1])
print(flush=True)
connections, late = [], []
while True:
    connection, frame = router.recv_multipart()
    if connection not in connections:
        connections.append(connection)
    question = json.loads(frame)["type"]
    message = f"{question} on connection {connections.index(connection) + 1}"
    answer = [connection, json.dumps({"type": "done", "message": message}).encode()]
    late.append(answer)
    if question == "heal":
        while late:
            router.send_multipart(late.pop(0))
"""
"""Answers `heal`, and everything before it only then; says what was asked on which connection."""

HEAL = Heal()


@pytest.fixture
def node() -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """A process that answers, and its endpoint."""
    with tempfile.TemporaryDirectory(prefix="zt", dir="/tmp") as directory:
        endpoint = f"ipc://{directory}/ctl"
        words = [sys.executable, "-c", NODE, endpoint]
        with subprocess.Popen(words, stdout=subprocess.PIPE) as popen:
            assert popen.stdout is not None
            popen.stdout.readline()
            yield endpoint, popen
            popen.kill()


def said(sockets: ControlSockets, endpoint: str, request: NodeRequest, timeout_ms: int) -> str:
    """Return what the node answers, empty when it does not."""
    reply = sockets.ask_nodes({"n1": endpoint}, request, timeout_ms)["n1"]
    return reply.message if isinstance(reply, ControlDone) else ""


def test_all_requests_go_through_one_connection(node: tuple[str, object]) -> None:
    """It is made by the first one, and anew after `close`."""
    endpoint, _ = node
    with ControlSockets() as sockets:
        for _ in range(3):
            assert said(sockets, endpoint, HEAL, 10_000) == "heal on connection 1"
        sockets.close()
        assert said(sockets, endpoint, HEAL, 10_000) == "heal on connection 2"


def test_a_late_answer_is_not_taken_for_that_to_the_next_request(
    node: tuple[str, object],
) -> None:
    """The connection on which an answer is missing is closed."""
    endpoint, _ = node
    with ControlSockets() as sockets:
        assert said(sockets, endpoint, HEAL, 10_000) == "heal on connection 1"
        assert said(sockets, endpoint, Whoami(), 100) == ""
        assert said(sockets, endpoint, HEAL, 10_000) == "heal on connection 2"


def test_a_process_that_ended_is_not_waited_for(
    node: tuple[str, subprocess.Popen[bytes]],
) -> None:
    """Neither a node, whose socket refuses, nor a supervisor, whose pid is gone."""
    endpoint, popen = node
    with ControlSockets() as sockets:
        assert said(sockets, endpoint, HEAL, 10_000)
        popen.kill()
        popen.wait()
        began_ms = clock.now_ms()
        assert said(sockets, endpoint, HEAL, 60_000) == ""
        with pytest.raises(SupervisorGone):
            sockets.ask_supervisor(
                RunningSupervisor(popen.pid, endpoint), GetTable(), timeout_ms=60_000
            )
        assert clock.now_ms() - began_ms < 30_000


def test_sockets_that_nobody_closed_leave_nothing(
    node: tuple[str, object], open_descriptors: Callable[[], int]
) -> None:
    """They end with their owner."""
    endpoint, _ = node
    before = open_descriptors()
    sockets = ControlSockets()
    assert said(sockets, endpoint, HEAL, 10_000)
    assert open_descriptors() > before
    del sockets
    assert open_descriptors() == before
