"""Trial CURVE handshakes, which tell why nodes over tcp do not answer.

Only `ACCEPTED` is authenticated. An on-path attacker can cause the other outcomes, so they may
word an error, and must never change which key is trusted.
"""

import struct
from collections.abc import Collection
from contextlib import ExitStack, closing
from enum import Enum, auto

import zmq

from zraft import clock
from zraft.topology.keys import KeyPair
from zraft.transport.deadlines import Deadline
from zraft.transport.probe import Probe
from zraft.transport.tcp import connect, is_unresolved


class Handshake(Enum):
    """How a handshake ended."""

    ACCEPTED = auto()  # it proved the endpoint's key, and accepts ours
    OTHER_KEY = auto()  # it greets, and hangs up: it cannot decrypt what was meant for that key
    REVOKED = auto()  # it proved the endpoint's key, and has revoked ours
    NONE = auto()  # nothing listens, it is silent, or it does not know our key


_OUTCOMES: dict[int, Handshake] = {
    zmq.EVENT_HANDSHAKE_SUCCEEDED: Handshake.ACCEPTED,
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: Handshake.OTHER_KEY,
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: Handshake.REVOKED,
    zmq.EVENT_CONNECT_RETRIED: Handshake.NONE,
}


def try_handshakes(
    endpoints: Collection[str], keys: KeyPair, timeout_ms: int
) -> dict[str, Handshake]:
    """Try all endpoints at once, until one accepts; return the outcome for each."""
    outcomes = dict.fromkeys(endpoints, Handshake.NONE)
    deadline = Deadline(timeout_ms)
    with zmq.Context(io_threads=1) as context, ExitStack() as sockets:
        poller = zmq.Poller()
        monitors: dict[object, str] = {}
        for endpoint in (one for one in endpoints if not is_unresolved(one)):
            dealer = sockets.enter_context(context.socket(zmq.DEALER))
            dealer.set(zmq.LINGER, 0)
            dealer.set(zmq.HANDSHAKE_IVL, 0)  # its timeout would look like a hang-up
            monitor = sockets.enter_context(dealer.get_monitor_socket(sum(_OUTCOMES)))
            sockets.callback(dealer.disable_monitor)  # an event without a reader blocks libzmq
            connect(dealer, endpoint, keys)
            poller.register(monitor, zmq.POLLIN)
            monitors[monitor] = endpoint
        while monitors and not deadline.over and Handshake.ACCEPTED not in outcomes.values():
            for monitor, _ in poller.poll(deadline.left_ms):
                (event,) = struct.unpack_from("=H", monitor.recv_multipart()[0])
                outcomes[monitors.pop(monitor)] = _OUTCOMES[event]
                poller.unregister(monitor)
    for endpoint, outcome in outcomes.items():
        if outcome is Handshake.OTHER_KEY and not greets(endpoint, timeout_ms):
            outcomes[endpoint] = Handshake.NONE
    return outcomes


def greets(endpoint: str, timeout_ms: int) -> bool:
    """Return whether a live process is there. A dying one, or a proxy without one, hangs up too."""
    deadline = Deadline(timeout_ms)
    with closing(Probe(endpoint, clock.now_ms() + timeout_ms)) as probe:
        while (pollable := probe.pollable()) is not None and not deadline.over:
            if zmq.zmq_poll([pollable], deadline.left_ms):
                probe.on_ready()
        return probe.outcome == "greeted"
