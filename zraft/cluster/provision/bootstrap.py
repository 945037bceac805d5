"""Hosts from a hosts file: one gives birth, the others are let in, and nobody does it twice.

A host without a cluster stands by: it answers the others that it has none, and asks them whether
they have. As soon as one does, it joins there. If the cluster knows its key already, it has lost
its disk, and takes the place of its former node.

Only the first host gives birth, only when somebody says `cluster up`, and only after every other
one has said that it has no cluster. A host that is silent might have one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from zraft import clock
from zraft._version import __version__
from zraft.cluster.provision.credentials import JoinCode
from zraft.cluster.provision.hosts_file import HostEntry, HostsFile, supervisors_of
from zraft.cluster.provision.join import Joining, JoinSpec
from zraft.cluster.provision.join_listener import LOOK_MS, Doorstep
from zraft.cluster.provision.keyring import MAX_LABEL, change_keys, known_keys
from zraft.cluster.supervisors.record import find_supervisor
from zraft.cluster.view import ClusterView
from zraft.errors import ControlError, Unavailable, ZraftError
from zraft.inputs.text import quoted
from zraft.protocol.node import ChangeKeys, NewKey
from zraft.protocol.supervisor import Hello, HelloReply, SupervisorReply
from zraft.storage.files import PRIVATE_DIRECTORY, DiskStep
from zraft.topology.hostnames import is_number
from zraft.topology.keys import Role, write_key_pair
from zraft.topology.paths import cluster_dir
from zraft.topology.resolver import Lookups, look_up
from zraft.transport.control import ControlSockets

ASK_MS = 3_000
ASK_EVERY_MS = 1_000


class StandingBy:
    """A host that waits for a cluster."""

    def __init__(
        self,
        name: str,
        hosts: HostsFile,
        address: str,
        environ: Mapping[str, str],
        tell: Callable[[str], None],
        port: int = 0,
    ) -> None:
        """Do nothing yet. Others reach this host at `address` and `port`; `tell` gets progress."""
        self._name = name
        self._me = hosts.find(address, port)
        self._others = [host for host in hosts.hosts if host is not self._me]
        self._address = address or self._me.place
        self._environ = environ
        self._tell = tell
        self._directory = cluster_dir(name, environ)

    def wait(self) -> None:
        """Return when there is a cluster on this host."""
        take_key(self._directory, self._me)
        while not (self._directory / "cluster.toml").exists():
            if self._has_supervisor():  # `cluster up` is at work
                clock.pause(LOOK_MS)
                continue
            try:
                host = self._stand()
                if host is not None:
                    self._join(host)
            except ZraftError as error:
                self._tell(f"not yet: {error.what}" + (f" ({error.why})" if error.why else ""))
                clock.pause(ASK_EVERY_MS)

    def _has_supervisor(self) -> bool:
        return find_supervisor(self._directory) is not None

    def _stand(self) -> HostEntry | None:
        """Answer and ask; return a host that has a cluster, None if somebody begins one here.

        Its supervisor then needs our port at once, so no silent host or name server may hold us up.
        """
        numbers = {host.place: [host.place] for host in self._others if is_number(host.place)}
        names = {host.place for host in self._others} - numbers.keys()
        lookups = Lookups()
        lookups.begin(names)
        callers = {host.key_pair.public for host in self._others}
        with Doorstep(self._address, self._me.port, self._me.key_pair, callers) as door:
            ask_ms = 0
            while not self._has_supervisor():
                door.serve(LOOK_MS)
                if clock.now_ms() < ask_ms:
                    continue
                ask_ms = clock.now_ms() + ASK_EVERY_MS
                numbers.update(lookups.finish(clock.now_ms()))
                lookups.begin(names)  # for the next round
                places = supervisors_of(self._others, numbers)
                greetings = dict.fromkeys(places, Hello(__version__))
                answers = door.ask(
                    greetings, self._me.key_pair, ASK_EVERY_MS, give_up=self._has_supervisor
                )
                for endpoint, answer in answers.items():
                    if has_cluster(msgspec.json.decode(answer, type=SupervisorReply)):
                        return places[endpoint]
        return None

    def _join(self, host: HostEntry) -> None:
        code = JoinCode(host.place, host.port, host.key_pair.public, self._me.key_pair.secret)
        spec = JoinSpec(self._name, code, host=self._address, port=self._me.port)
        self._tell(f"joining the cluster on {host.name}")
        result = Joining(spec, self._environ, lambda _event: None).run()
        self._tell(f"{result.node} joined and votes")


def take_key(directory: Path, me: HostEntry) -> None:
    """Give this host its key from the hosts file, unless it has a cluster. The others expect it."""
    with DiskStep("write", directory):
        directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        if not (directory / "cluster.toml").exists():
            write_key_pair(directory, me.key_pair)


def has_cluster(reply: SupervisorReply) -> bool:
    """Return whether a greeting was answered by a supervisor of a cluster, refusals included."""
    return not (isinstance(reply, HelloReply) and not reply.directory)


def may_give_birth(
    hosts: HostsFile, me: HostEntry, environ_name: str, absent: Sequence[str] = ()
) -> bool:
    """Ask every other host; return whether none has a cluster.

    Args:
        hosts: all of them.
        me: this one.
        environ_name: of the cluster, for the suggested commands.
        absent: hosts that never existed: they are not asked.

    Raises:
        ControlError: clusters begin on another host (exit 2).
        Unavailable: a host does not answer, and might have the cluster (exit 6).
    """
    if me is not hosts.hosts[0]:
        raise ControlError(
            f"the cluster begins on {hosts.hosts[0].name}",
            why="if two hosts could begin, there could be two clusters",
            try_=f"there: zraft cluster up -C {environ_name}",
        )
    others = [host for host in hosts.without(absent) if host is not me]
    places = supervisors_of(others, look_up((host.place for host in others), ASK_MS))
    with ControlSockets(keys=me.key_pair) as sockets:
        question = sockets.ask_supervisors(dict.fromkeys(places, Hello(__version__)))
        answers = question.finish(ASK_MS)
    if any(has_cluster(answer) for answer in answers.values()):
        return False
    answered = [places[endpoint] for endpoint in answers]
    silent = [host.name for host in others if host not in answered]
    if silent:
        raise Unavailable(
            f"{', '.join(silent)} does not answer, and might have the cluster; nothing was created",
            why="a cluster begins only when every host of the file says that it has none",
            try_=(
                "start it: zraft host run --hosts FILE",
                f"zraft cluster up --absent {quoted(silent[0])}    only if that host never existed",
            ),
        )
    return True


def let_in(cluster: ClusterView, hosts: HostsFile, timeout_ms: int) -> None:
    """Let the hosts of a file join, each with its own key. Repeatable. Raises as `add_key`."""
    known = known_keys(cluster, timeout_ms)
    have = {member.key for member in known.members} | {key.key for key in known.keys}
    new = [
        NewKey(key=host.key, role=Role.JOIN, label=host.name[:MAX_LABEL])
        for host in hosts.hosts
        if host.key not in have
    ]
    if new:
        wanted = {key.key for key in new}
        change_keys(
            cluster,
            ChangeKeys(add=new),
            lambda found: wanted <= {key.key for key in found.keys},
            timeout_ms,
        )
