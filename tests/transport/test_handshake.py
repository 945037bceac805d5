"""Trial handshakes tell a host with another key from one that is gone."""

import socket
import subprocess
import sys

import pytest
import zmq

from zraft.topology.addresses import tcp_endpoint
from zraft.topology.keys import new_key_pair
from zraft.transport.handshake import Handshake, try_handshakes

HOST, CLIENT = new_key_pair(), new_key_pair()
PATIENT_MS = 20_000


def outcome(port, key=HOST.public, timeout_ms=PATIENT_MS):
    endpoint = tcp_endpoint("127.0.0.1", port, key.hex())
    return try_handshakes([endpoint], CLIENT, timeout_ms)[endpoint]


@pytest.fixture
def listener():
    with socket.socket() as made:
        made.bind(("127.0.0.1", 0))
        yield made


def test_a_host_proves_its_key_and_no_other():
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.set(zmq.CURVE_SERVER, 1)
        router.set(zmq.CURVE_SECRETKEY, HOST.secret)
        port = router.bind_to_random_port("tcp://127.0.0.1")
        assert outcome(port) is Handshake.ACCEPTED
        assert outcome(port, new_key_pair().public) is Handshake.OTHER_KEY


def test_a_closed_port_and_a_paused_process_have_no_other_key(listener):
    port = listener.getsockname()[1]
    assert outcome(port) is Handshake.NONE
    listener.listen()
    assert outcome(port, timeout_ms=100) is Handshake.NONE


def test_a_proxy_without_a_node_has_no_other_key(listener):
    """It hangs up too, but without ZeroMQ's greeting."""
    listener.listen()
    script = f"s = socket.socket(fileno={listener.fileno()})\nwhile True: s.accept()[0].close()"
    command = [sys.executable, "-c", f"import socket\n{script}"]
    with subprocess.Popen(command, pass_fds=[listener.fileno()]) as proxy:
        try:
            assert outcome(listener.getsockname()[1]) is Handshake.NONE
        finally:
            proxy.kill()
