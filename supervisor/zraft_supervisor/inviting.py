"""`AskToJoin`: what a new host is told, once this host has reached it at its own address.

The new host wants the log to hold its address and key. So this host calls there first. Whoever
answers has proved the key; whoever does not would be a member that nobody hears. A name is looked
up by a helper meanwhile (`zraft.topology.hostnames`).
"""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft._version import __version__
from zraft.errors import ControlError
from zraft.protocol.supervisor import AskToJoin, Hello, HelloReply, JoinOffer
from zraft.topology.addresses import PORTS_PER_CLUSTER, Known, NodeAddress
from zraft.topology.hostnames import is_name, read_numbers
from zraft.topology.keys import KeyPair
from zraft.topology.paths import ClusterFile
from zraft.transport.tcp import connect, leads_nowhere

CALL_MS = 4_000  # the new host waits five seconds for its answer
LOOK_MS = 100
MAX_OFFERS = 16  # at one time: whoever has an invitation may ask
MAX_ANSWER_BYTES = 4096


class PendingOffer:
    """See the module, and `requests.Pending`. Close it when it was answered or is given up."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: zmq.Poller,
        directory: Path,
        keys: KeyPair,
        cluster: ClusterFile,
        known: Known,
        request: AskToJoin,
    ) -> None:
        """Call the new host.

        Args:
            context: of the supervisor.
            poller: wakes the loop when the answer comes.
            directory: of the cluster.
            keys: of this host.
            cluster: what the new host joins.
            known: where the members are.
            request: where the new host is.

        Raises:
            ControlError: its address or key is none.
        """
        self._give_up_ms = self.deadline_ms = clock.now_ms() + CALL_MS
        self._address = NodeAddress.parse(request.address)
        self._directory = directory
        self._keys = keys
        self._key = request.key
        self._from = cluster.host
        self._offer = JoinOffer(
            name=cluster.name,
            cluster_id=cluster.cluster_id,
            base=cluster.base,
            settings=msgspec.convert(cluster.settings, dict[str, dict[str, int | bool | str]]),
            known=known,
        )
        self._context = context
        self._poller = poller
        self._called = ""
        self._dealer: zmq.Socket[bytes] | None = None
        self._call()

    @property
    def host(self) -> str:
        """Return the name or number of the new host."""
        return self._address.host

    def _call(self) -> None:
        """Greet the new host, again if its name leads elsewhere now."""
        address = self._address.at(read_numbers(self._directory))
        endpoint = address.supervisor_endpoint(self._key)
        if endpoint == self._called or leads_nowhere(endpoint):
            return
        self.close()
        self._called = endpoint
        self._dealer = self._context.socket(zmq.DEALER)
        self._dealer.set(zmq.LINGER, 0)
        self._dealer.set(zmq.RECONNECT_IVL, 100)
        self._dealer.set(zmq.MAXMSGSIZE, MAX_ANSWER_BYTES)
        connect(self._dealer, endpoint, self._keys)
        self._dealer.send(msgspec.json.encode(Hello(__version__)), zmq.NOBLOCK)
        self._poller.register(self._dealer, zmq.POLLIN)

    def poll(self) -> JoinOffer | None:
        """Return the offer once the new host has answered; ControlError if it does not.

        Nobody knows who that is yet. What is no greeting counts as silence.
        """
        if self._dealer is not None:
            with contextlib.suppress(zmq.Again, msgspec.MsgspecError, UnicodeDecodeError):
                msgspec.json.decode(self._dealer.recv(zmq.NOBLOCK), type=HelloReply)
                self.close()
                return self._offer
        now_ms = clock.now_ms()
        if now_ms < self._give_up_ms:
            if is_name(self.host):
                self.deadline_ms = min(now_ms + LOOK_MS, self._give_up_ms)
                self._call()
            return None
        self.close()
        if not self._called:
            raise ControlError(
                f"{self._from} does not know where {self.host} is; nothing was changed",
                why="no name server that it asks has an answer",
                try_=(
                    f"there: getent hosts {self.host}",
                    "zraft cluster join CODE --host ADDRESS    with a number, or another name",
                ),
            )
        first = self._address.first_port
        place = f"{self.host}:{first}"
        raise ControlError(
            f"{self._from} does not reach {place}; nothing was changed",
            why="a firewall is in between, or the address only works on the new machine itself",
            try_=(
                f"open ports {first}–{first + PORTS_PER_CLUSTER - 1} between the hosts",
                "zraft cluster join CODE --host ADDRESS    with an address that others reach",
            ),
        )

    def close(self) -> None:
        """Hang up. Repeatable."""
        if self._dealer is not None:
            self._poller.unregister(self._dealer)
            self._dealer.close(0)
            self._dealer = None
