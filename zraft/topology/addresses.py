"""The tcp addresses and endpoints of a cluster's processes, and the `known.json` cache.

    endpoint   tcp://10.0.0.1:21003/<64 hex digits>   one socket, and the public key of its host
    address    10.0.0.1:21000/0                       a node: the first port of its host, its slot

A host gives each of its clusters a block of ports: the first one is the supervisor's, each slot has
one for every socket of a node, and the last one serves HTTP. All of them are below the ephemeral
range, because a connection from an ephemeral port can reach itself.

The host part is an IP address or a name (`zraft.topology.hostnames`). A name must be resolved
before connecting.

The log holds the address and the CURVE key of every member. `known.json` is this host's copy of
them, plus the authorized client keys. Nodes write it. They read it to find their peers after a
restart; the supervisor and the CLI read it to reach and authenticate other hosts.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, Self, get_args

import msgspec

from zraft.advice import suggest
from zraft.errors import ControlError, MembershipRefused
from zraft.system.interrupts import raise_if_read_interrupted
from zraft.topology.hostnames import is_hostname

EndpointKind = Literal["ctl", "client", "peer", "bulk"]
ENDPOINT_KINDS: tuple[EndpointKind, ...] = get_args(EndpointKind)

FIRST_PORT = 21000
PORTS_PER_CLUSTER = 100
BLOCKS = 117  # the last one ends below 32768, where ephemeral ports begin
WEB_PORT = PORTS_PER_CLUSTER - 1  # in a block; the supervisor has the first one

KNOWN_FILE = "known.json"
WEB_FILE = "web.json"  # the dashboard's tokens; outside `supervisor`, which admins may read


class NodeAddress(NamedTuple):
    """A node's address: host name or IP address, the cluster's first port there, and its slot."""

    host: str
    first_port: int
    slot: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an address like `10.0.0.1:21000/0`; ControlError if it is invalid.

        Peers connect to the address in the log, so wildcard, multicast and scoped IPs are invalid.
        """
        from ipaddress import ip_address  # not every command needs it

        host_port, _, slot = text.rpartition("/")
        host, _, port = host_port.rpartition(":")
        is_valid = is_hostname(host)
        try:
            if not is_valid:
                ip = ip_address(host.removeprefix("[").removesuffix("]"))
                is_valid = not (ip.is_unspecified or ip.is_multicast or "%" in host)
                host = str(ip)
            found = cls(host.lower(), int(port), int(slot))
        except ValueError:
            is_valid = False
        if not is_valid or found.slot < 0 or not 0 < found.first_port <= found.last_port < 1 << 16:
            raise ControlError(
                f'"{text}" is not the address of a node', why="the format is HOST:PORT/SLOT"
            )
        return found

    def __str__(self) -> str:
        return f"{host_and_port(self.host, self.first_port)}/{self.slot}"

    def at(self, numbers: Mapping[str, str]) -> Self:
        """Return the address with its host name resolved through `numbers`; unchanged if absent."""
        return self._replace(host=numbers.get(self.host, self.host))

    @property
    def last_port(self) -> int:
        """The highest port of the node."""
        return self.port(ENDPOINT_KINDS[-1])

    def overlaps(self, other: Self) -> bool:
        """Return whether both nodes need one port. Resolve their host names first."""
        distance = abs(self.last_port - other.last_port)
        return self.host == other.host and distance < len(ENDPOINT_KINDS)

    def port(self, kind: EndpointKind) -> int:
        """Return the port of one of the node's sockets."""
        return self.first_port + 1 + len(ENDPOINT_KINDS) * self.slot + ENDPOINT_KINDS.index(kind)

    def endpoint(self, kind: EndpointKind, key: str) -> str:
        """Return the endpoint of one of its sockets; `key`: its host's public key in hex digits."""
        return tcp_endpoint(self.host, self.port(kind), key)

    def supervisor_endpoint(self, key: str) -> str:
        """Return the endpoint of the supervisor of its host."""
        return tcp_endpoint(self.host, self.first_port, key)


def address_taken(name: str, address: str) -> MembershipRefused:
    """Return the refusal of a join at the address of the member `name`."""
    return MembershipRefused(
        f"{name} is at {address} already",
        why="if this machine has lost its data, its node must be replaced",
        try_="echo CODE | " + suggest("cluster join -", replace=name),
    )


def tcp_endpoint(host: str, port: int, key: str = "") -> str:
    """Return the endpoint of a tcp socket. Without a `key`, it is for binding."""
    return f"tcp://{host_and_port(host, port)}" + (f"/{key}" if key else "")


def split_endpoint(endpoint: str) -> tuple[str, str]:
    """Split an endpoint into its ZeroMQ part and its CURVE key ("" if it has none)."""
    if not endpoint.startswith("tcp://"):
        return endpoint, ""
    host_and_port, _, key = endpoint.removeprefix("tcp://").partition("/")
    return f"tcp://{host_and_port}", key


def host_and_port(host: str, port: int) -> str:
    """Return HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class KnownMember(msgspec.Struct, frozen=True):
    """A member as recorded in the log; `key`: its host's public key in hex digits.

    `before` is set if the member moved, and the log still has its former address.
    """

    name: str
    member_id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$")]
    address: str
    key: Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{64})?$")]
    before: str = ""

    @property
    def host(self) -> str:
        """The name or IP address of its host, as recorded in the log; this never raises."""
        return self.address.rpartition(":")[0].removeprefix("[").removesuffix("]")


class KnownKey(msgspec.Struct, frozen=True):
    """An authorized CURVE key that is not a host's, and its role (`zraft.topology.keys.Role`)."""

    key: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]
    role: str
    label: str


class KnownMembers(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `known.json`. `index`: the last log entry that changed it.

    `removed` has the names of the last removed members, by the keys of their hosts in hex digits.
    """

    cluster_id: str
    index: int
    members: list[KnownMember]
    keys: list[KnownKey] = []
    removed: dict[str, str] = {}


def read_known(directory: Path) -> KnownMembers | None:
    """Return the content of `known.json`; None if it is missing or unreadable.

    It is only a cache: the next change of members or keys rewrites it.
    """
    try:
        return msgspec.json.decode((directory / KNOWN_FILE).read_bytes(), type=KnownMembers)
    except (OSError, msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise_if_read_interrupted(error)
        return None
