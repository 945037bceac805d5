"""The host of each node, and each host's current address.

These are the true values. What the nodes have learned of them is in `discovery`.
"""

from zraft.core.model import MemberId, MemberInfo
from zraft.topology.paths import ClusterFile, MemberRecord

FIRST_PORT = 21000


class Topology:
    """Maps members to hosts, addresses and keys. It has none if all nodes share one host."""

    def __init__(self, ids: tuple[MemberId, ...], hosts: tuple[int, ...]) -> None:
        """`hosts` has the host of each of `ids`, or nothing if there is only one."""
        self.host_of: dict[MemberId, int] = dict(zip(ids, hosts, strict=bool(hosts)))
        self._renumbered = dict.fromkeys(hosts, 0)
        self.infos = {member: MemberInfo(member, f"n{member}") for member in ids}
        """The members as the log should have them."""
        self.endpoints: dict[MemberId, str] = {}
        """The peer endpoint of each member, with several hosts."""
        for host in self.hosts:
            self._update_host(host)

    @property
    def hosts(self) -> list[int]:
        """All hosts, if there are several."""
        return list(self._renumbered)

    def on(self, host: int) -> list[MemberId]:
        """Return the nodes of a host."""
        return [member for member, where in self.host_of.items() if where == host]

    def renumber(self, host: int) -> None:
        """Give a host another address."""
        self._renumbered[host] += 1
        self._update_host(host)

    def _update_host(self, host: int) -> None:
        cluster = self.cluster_file(host)
        for member in self.on(host):
            name = f"n{member}"
            address = cluster.address(name)
            self.infos[member] = MemberInfo(member, name, str(address), bytes.fromhex(cluster.key))
            self.endpoints[member] = address.endpoint("peer", cluster.key)

    def cluster_file(self, host: int) -> ClusterFile:
        """Return the contents of a host's `cluster.toml`."""
        records = [MemberRecord(f"n{member}", f"{member:016x}") for member in self.on(host)]
        return ClusterFile(
            format=1,
            name="sim",
            cluster_id=f"{1:016x}",
            transport="tcp",
            socket_dir="",
            base_port=FIRST_PORT,
            ephemeral=False,
            members=records,
            host=f"10.0.{host}.{self._renumbered[host]}",
            key=(bytes([host + 1]) * 32).hex(),
        )
