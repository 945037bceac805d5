"""Handling of `AskToJoin`: check that the new host is reachable, then send it the join offer.

The new host's address and key will be stored in the log, so this host first connects to that
address. A reply proves that the host has the key; without one it would become an unreachable
member. Meanwhile a helper resolves the hostname, if any (`zraft.topology.hostnames`).
"""

import contextlib
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft._version import __version__
from zraft.advice import suggest
from zraft.errors import ControlError
from zraft.inputs.settings import split_by_format
from zraft.protocol.supervisor import AskToJoin, Hello, HelloReply, JoinOffer
from zraft.topology.addresses import PORTS_PER_CLUSTER, KnownMembers, NodeAddress
from zraft.topology.hostnames import is_hostname, read_cached_ips
from zraft.topology.keys import KeyPair
from zraft.topology.paths import ClusterFile
from zraft.transport.tcp import connect, is_unresolved

HELLO_TIMEOUT_MS = 4_000  # the new host waits five seconds for its answer
POLL_MS = 100
MAX_OFFERS = 16  # concurrent ones: any holder of an invitation may ask
MAX_ANSWER_BYTES = 4096


class PendingOffer:
    """A join request that waits for the new host to answer a `Hello`. Close it when done."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: zmq.Poller,
        directory: Path,
        keys: KeyPair,
        cluster: ClusterFile,
        known: KnownMembers,
        request: AskToJoin,
    ) -> None:
        """Connect to the new host with this host's `keys`. ControlError: its address is invalid."""
        self._give_up_ms = self.deadline_ms = clock.now_ms() + HELLO_TIMEOUT_MS
        self._address = NodeAddress.parse(request.address)
        self._directory = directory
        self._keys = keys
        self._key = request.key
        self._from = cluster.host
        settings, newer = split_by_format(
            msgspec.convert(cluster.settings, dict[str, dict[str, int | bool | str]])
        )
        self._offer = JoinOffer(
            name=cluster.name,
            cluster_id=cluster.cluster_id,
            base=cluster.base,
            settings=settings,
            known=known,
            etcd=newer.pop("etcd", {}),
            replication=newer.pop("replication", {}),
            newest=newer,
        )
        self._context = context
        self._poller = poller
        self._endpoint = ""
        self._dealer: zmq.Socket[bytes] | None = None
        self._connect()

    @property
    def host(self) -> str:
        """Return the hostname or IP address of the new host."""
        return self._address.host

    def _connect(self) -> None:
        """Send `Hello` to the new host, and again if its name now resolves to another address."""
        address = self._address.at(read_cached_ips(self._directory))
        endpoint = address.supervisor_endpoint(self._key)
        if endpoint == self._endpoint or is_unresolved(endpoint):
            return
        self.close()
        self._endpoint = endpoint
        self._dealer = self._context.socket(zmq.DEALER)
        self._dealer.set(zmq.LINGER, 0)
        self._dealer.set(zmq.RECONNECT_IVL, 100)
        self._dealer.set(zmq.MAXMSGSIZE, MAX_ANSWER_BYTES)
        connect(self._dealer, endpoint, self._keys)
        self._dealer.send(msgspec.json.encode(Hello(__version__)), zmq.NOBLOCK)
        self._poller.register(self._dealer, zmq.POLLIN)

    def poll(self) -> JoinOffer | None:
        """Return the offer once the new host has answered; ControlError if it does not.

        The peer is not trusted yet: any reply but a `HelloReply` is ignored.
        """
        if self._dealer is not None:
            with contextlib.suppress(zmq.Again, msgspec.MsgspecError, UnicodeDecodeError):
                msgspec.json.decode(self._dealer.recv(zmq.NOBLOCK), type=HelloReply)
                self.close()
                return self._offer
        now_ms = clock.now_ms()
        if now_ms < self._give_up_ms:
            if is_hostname(self.host):
                self.deadline_ms = min(now_ms + POLL_MS, self._give_up_ms)
                self._connect()
            return None
        self.close()
        if not self._endpoint:
            raise ControlError(
                f"{self._from} cannot resolve {self.host}; nothing was changed",
                why="none of its name servers returned an address",
                try_=(
                    f"there: getent hosts {self.host}",
                    "echo CODE | "
                    + suggest("cluster join - --host ADDRESS", note="an IP, or another name"),
                ),
            )
        first = self._address.first_port
        address = f"{self.host}:{first}"
        raise ControlError(
            f"{self._from} cannot reach {address}; nothing was changed",
            why="a firewall is in between, or the address only works on the new machine itself",
            try_=(
                f"open ports {first}–{first + PORTS_PER_CLUSTER - 1} between the hosts",
                "echo CODE | "
                + suggest("cluster join - --host ADDRESS", note="one that others reach"),
            ),
        )

    def close(self) -> None:
        """Close the connection. Idempotent."""
        if self._dealer is not None:
            self._poller.unregister(self._dealer)
            self._dealer.close(0)
            self._dealer = None
