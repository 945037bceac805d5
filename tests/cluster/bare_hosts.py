"""Hosts on one machine: each has an address 127.0.0.n, a key, a directory, and one node.

No supervisor and no command line: a test asks the nodes themselves. For hosts with a network that
breaks, see tests/hosts.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

from tests.cluster.bare_nodes import ROOT, read_ready_line
from tests.cluster.harness import print_last_events, wait_until
from tests.support.needs import skip_or_fail
from tests.support.ports import reserved_ports
from zraft.machine.levels import NEWEST
from zraft.protocol.node import (
    ControlFailure,
    GetKnown,
    GetStatus,
    Join,
    JoinReply,
    KnownReply,
    NodeReply,
    NodeRequest,
    NodeStatus,
)
from zraft.storage.directory import NamedMember, create_member, new_id
from zraft.topology.addresses import KNOWN_FILE, NodeAddress, read_known
from zraft.topology.keys import KeyPair, new_key_pair, write_key_pair
from zraft.topology.paths import ClusterFile, MemberRecord, render_cluster_file
from zraft.transport.control import ControlSockets

WAIT_MS = 20_000


@dataclass(slots=True)
class BareHost:
    """A host and its node `name`."""

    base: Path
    file: ClusterFile
    keys: KeyPair
    process: subprocess.Popen[bytes] | None = None

    @property
    def name(self) -> str:
        """The name of its node in its own cluster file."""
        return self.file.members[0].name

    @property
    def directory(self) -> Path:
        """The directory of the cluster."""
        return self.base / "c"

    @property
    def address(self) -> NodeAddress:
        """Where its node listens."""
        return self.file.address(self.name)

    def write(self, **changes: object) -> None:
        """Write the cluster file, with changes."""
        self.file = msgspec.structs.replace(self.file, **changes)
        (self.directory / "cluster.toml").write_text(render_cluster_file(self.file))

    def start(self) -> None:
        """Start the node, and wait until it is ready."""
        read_fd, write_fd = os.pipe()
        command = [sys.executable, "-m", "zraft.node", "--dir", str(self.directory / self.name)]
        with (self.base / "err").open("ab") as err:
            self.process = subprocess.Popen(
                [*command, "--ready-fd", str(write_fd)],
                stdin=subprocess.DEVNULL,
                stdout=err,
                stderr=err,
                pass_fds=[write_fd],
                cwd=ROOT,
            )
        os.close(write_fd)
        ready = read_ready_line(read_fd)
        os.close(read_fd)
        assert ready, (self.base / "err").read_text()

    def kill(self) -> None:
        """Kill the node, if it runs."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def ask(
        self, request: NodeRequest, *, of: BareHost | None = None, timeout_ms: int = 5_000
    ) -> NodeReply | None:
        """Ask a node: this host's as its owner, another one's with this host's key."""
        endpoint = self.file.endpoint(self.name, "ctl")
        if of is not None:
            endpoint = of.address.endpoint("ctl", of.file.key)
        with ControlSockets(self.directory) as sockets:
            return sockets.ask_nodes({"": endpoint}, request, timeout_ms)[""]

    def status(self) -> NodeStatus:
        """Return how its node is."""
        status = self.ask(GetStatus())
        assert isinstance(status, NodeStatus), status
        return status


class BareHosts:
    """The hosts of one test, whose cluster is born on the first one."""

    def __init__(self, base: Path, port: int) -> None:
        """Make nothing yet. `port`: the first one of every host."""
        self.base = base
        self.cluster_id = new_id()
        self.hosts: list[BareHost] = []
        self._port = port
        self.born = NamedMember("n1", new_id())

    def give_birth(self) -> None:
        """Make the first host, and start its node."""
        first = self.make(self.born)
        first.start()
        wait_until(
            "it leads at the newest level",
            lambda: first.status().level == NEWEST.number or None,
            timeout_ms=WAIT_MS,
        )

    def make(self, member: NamedMember | None = None) -> BareHost:
        """Make a host with a key, and the directory of a node that runs nowhere yet."""
        number = len(self.hosts) + 1
        skip_or_fail(["linux"])  # for more than one loopback address
        member = member or NamedMember(f"n{number}", new_id())
        base, keys = self.base / str(number), new_key_pair()
        for directory in (base, base / "c", base / "s"):
            directory.mkdir(mode=0o700)
        file = ClusterFile(
            format=1,
            name="c",
            cluster_id=f"{self.cluster_id:016x}",
            transport="tcp",
            socket_dir=str(base / "s"),
            base_port=self._port,
            ephemeral=False,
            members=[MemberRecord(member.name, f"{member.member_id:016x}", new=False, position=0)],
            settings={},
            host=f"127.0.0.{number}",
            key=keys.public.hex(),
            birth=[(self.born.name, f"{self.born.member_id:016x}")],
        )
        host = BareHost(base, file, keys)
        write_key_pair(host.directory, keys)
        host.write()
        create_member(
            host.directory,
            member.name,
            member_id=member.member_id,
            cluster="c",
            cluster_id=self.cluster_id,
            members=[self.born],
        )
        self.hosts.append(host)
        return host

    def leader(self) -> BareHost:
        """Wait until a node leads, and return its host."""

        def leads() -> BareHost | None:
            running = [host for host in self.hosts if host.process is not None]
            return next((host for host in running if host.status().role == "leader"), None)

        return wait_until("a leader", leads, timeout_ms=WAIT_MS)

    def join(self, host: BareHost, asker: BareHost | None = None) -> str:
        """Let a host in, asking with its own key or with `asker`'s; return its node's name."""
        known = self.leader().ask(GetKnown())
        assert isinstance(known, KnownReply), known
        (host.directory / KNOWN_FILE).write_bytes(msgspec.json.encode(known.known))
        host.start()
        request = Join(
            member_id=host.file.members[0].member_id,
            address=str(host.address),
            key=host.file.key,
            level=NEWEST.number,
        )

        def joined() -> JoinReply | None:
            reply = (asker or self.leader()).ask(request, of=self.leader())
            assert not isinstance(reply, ControlFailure) or reply.passes, reply
            return reply if isinstance(reply, JoinReply) else None

        return wait_until("the leader lets it in", joined, timeout_ms=WAIT_MS).name

    def wait_for_voters(self, *names: str) -> None:
        """Wait until all running nodes have exactly these voters, committed."""

        def agreed() -> bool | None:
            views = [host.status() for host in self.hosts if host.process is not None]
            return (
                all(
                    view.config_committed and not view.outgoing and view.voters == sorted(names)
                    for view in views
                )
                or None
            )

        wait_until(f"{names} vote", agreed, timeout_ms=WAIT_MS)

    def wait_for_address(self, of: BareHost, *, at: BareHost) -> None:
        """Wait until `known.json` of a host has the address of another one's node."""

        def written() -> bool | None:
            return self.addresses(at).get(of.name) == str(of.address) or None

        wait_until(f"{at.name} wrote where {of.name} is", written, timeout_ms=WAIT_MS)

    def addresses(self, host: BareHost) -> dict[str, str]:
        """Return where `known.json` of a host has the members."""
        known = read_known(host.directory)
        return {} if known is None else {m.name: m.address for m in known.members}


@contextlib.contextmanager
def bare_hosts() -> Iterator[BareHosts]:
    """A cluster of one host, to which others can be added; nothing runs afterwards."""
    base = Path(tempfile.mkdtemp(prefix="zh"))
    with reserved_ports() as port:
        hosts = BareHosts(base, port)
        passed = False
        try:
            hosts.give_birth()
            yield hosts
            passed = True
        finally:
            if not passed:
                for host in hosts.hosts:
                    print_last_events(host.directory)
            for host in hosts.hosts:
                host.kill()
            shutil.rmtree(base)
