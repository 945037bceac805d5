"""Bootstrap from a hosts file. The first host creates the cluster once; the others join it.

A host without a cluster waits to join: it reports that it has none, and polls the other hosts. As
soon as one has a cluster, it joins through that host. If its key already belongs to a member, it
has lost its disk, and replaces its former node.

Only the first host creates the cluster, and only after every other host has reported that it has
none. A host that does not answer might have one. It does so on `cluster up`, or by itself while the
file permits that. The permission expires, because empty hosts look the same at their first start
and after the loss of all their disks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from zraft import clock
from zraft._version import __version__
from zraft.advice import Advisor, Text, suggest
from zraft.cluster.connect.credentials import JoinCode
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status, unmet
from zraft.cluster.provision.first_start import end_first_start
from zraft.cluster.provision.hosts_file import HostEntry, HostsFile, supervisors_of
from zraft.cluster.provision.join import JoinEvent, JoinOperation, JoinSpec
from zraft.cluster.provision.join_listener import POLL_MS, JoinListener
from zraft.cluster.provision.keyring import MAX_LABEL, change_keys, known_keys
from zraft.errors import Conflict, ControlError, Unavailable, ZraftError
from zraft.protocol.node import ChangeKeys, NewKey, NodeStatus
from zraft.protocol.supervisor import Hello, HelloReply, SupervisorReply
from zraft.storage.files import PRIVATE_DIRECTORY, DiskStep
from zraft.storage.private import sync_names
from zraft.topology.hostnames import is_ip_address
from zraft.topology.keys import Role, write_key_pair
from zraft.topology.paths import cluster_dir
from zraft.topology.resolver import ThreadedResolver, look_up
from zraft.transport.control import ControlSockets
from zraft.transport.deadlines import Deadline

ASK_MS = 3_000
ASK_EVERY_MS = 1_000


class JoinWaiter:
    """Waits until a host of the hosts file has a cluster, then joins it."""

    def __init__(
        self,
        name: str,
        hosts: HostsFile,
        address: str,
        environ: Mapping[str, str],
        report: Callable[[str], None],
        port: int = 0,
    ) -> None:
        """Others reach this host at `address` and `port`. `report` receives progress messages."""
        self._name = name
        self._hosts = hosts
        self._me = hosts.find(address, port)
        self._others = [host for host in hosts.hosts if host is not self._me]
        self._address = address or self._me.address
        self._environ = environ
        self._report = report
        self._reason = ""  # for waiting, as last reported
        self._directory = cluster_dir(name, environ)

    def wait(self) -> bool:
        """Return True when there is a cluster on this host, or False if it is to create one."""
        install_host_key(self._directory, self._me)
        while not (self._directory / "cluster.toml").exists():
            if self._has_supervisor():  # `cluster up` is in progress
                clock.pause(POLL_MS)
                continue
            try:
                host = self._find_cluster()
                if host is self._me:
                    return False
                if host is not None:
                    self._join(host)
            except ZraftError as error:
                self._report(not_yet(error))
                clock.pause(ASK_EVERY_MS)
        return True

    def _has_supervisor(self) -> bool:
        return find_supervisor(self._directory) is not None

    def _find_cluster(self) -> HostEntry | None:
        """Poll for a host that has a cluster; return this one if it is to create the cluster.

        Return None if a local supervisor starts first. That needs our port immediately, so this
        must not block on a host or on DNS.
        """
        ips = {host.address: [host.address] for host in self._others if is_ip_address(host.address)}
        names = {host.address for host in self._others} - ips.keys()
        lookups = ThreadedResolver()
        lookups.begin(names)
        callers = {host.key_pair.public for host in self._others}
        with JoinListener(self._address, self._me.port, self._me.key_pair, callers) as listener:
            ask_ms = 0
            while not self._has_supervisor():
                listener.serve(POLL_MS)
                if clock.now_ms() < ask_ms:
                    continue
                ask_ms = clock.now_ms() + ASK_EVERY_MS
                ips.update(lookups.finish(clock.now_ms()))
                lookups.begin(names)  # for the next round
                endpoints = supervisors_of(self._others, ips)
                greetings = dict.fromkeys(endpoints, Hello(__version__))
                answers = listener.ask(
                    greetings, self._me.key_pair, ASK_EVERY_MS, give_up=self._has_supervisor
                )
                for endpoint, answer in answers.items():
                    if has_cluster(msgspec.json.decode(answer, type=SupervisorReply)):
                        return endpoints[endpoint]
                empty = {endpoints[endpoint] for endpoint in answers}
                silent = [host.name for host in self._others if host not in empty]
                if not silent and self._me is self._hosts.hosts[0] and self._hosts.may_create():
                    return self._me
                if self._hosts.access_keys and (reason := self._why_wait(silent)) != self._reason:
                    self._reason = reason
                    self._report(reason)
        return None

    def _why_wait(self, silent: Sequence[str]) -> str:
        first = self._hosts.hosts[0]
        if silent:
            return f"waiting for {', '.join(silent)}, which might have the cluster"
        if self._hosts.may_create():
            return f"waiting for {first.name} to create the cluster"
        cause = "the keys are over a day old" if self._hosts.create_until else "creation is off"
        flags: dict[str, Any] = {"hosts": "HOSTS_FILE", "host": first.address, "on": first.name}
        return Advisor(self._name).render(
            f"no host has a cluster, and none creates one, because {cause}. To restore, run "
            + suggest("backup restore FILE --with-settings", **flags)
            + ". To start afresh, run "
            + suggest("cluster up", **flags)
        )

    def _join(self, host: HostEntry) -> None:
        code = JoinCode(host.address, host.port, host.key_pair.public, self._me.key_pair.secret)
        spec = JoinSpec(self._name, code, host=self._address, port=self._me.port)
        install_host_key(self._directory, self._me)  # a refused `cluster up` removes it
        end_first_start(self._directory)  # if this host began one, nothing came of it
        self._report(f"joining the cluster on {host.name}")
        result = JoinOperation(spec, self._environ, self._report_warning).run()
        self._report(f"{result.node} joined and votes")

    def _report_warning(self, event: JoinEvent) -> None:
        if event.kind == "warning":
            self._report(event.text)


def not_yet(error: ZraftError) -> str:
    """Return the log's line for a step that will be tried again."""
    return f"not yet: {error.what}" + (f" ({error.why})" if error.why else "")


def install_host_key(directory: Path, me: HostEntry) -> None:
    """Install this host's key from the hosts file, unless it already has a cluster."""
    with DiskStep("write", directory):
        directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        sync_names(directory)
        if not (directory / "cluster.toml").exists():
            write_key_pair(directory, me.key_pair)


def has_cluster(reply: SupervisorReply) -> bool:
    """Return whether a reply to `Hello`, even a refusal, came from a host with a cluster."""
    return not (isinstance(reply, HelloReply) and not reply.directory)


def may_bootstrap(
    hosts: HostsFile, me: HostEntry, environ_name: str, absent: Sequence[str] = ()
) -> bool:
    """Ask every other host; return whether none has a cluster.

    Args:
        hosts: all of them.
        me: this one.
        environ_name: of the cluster, for the suggested commands.
        absent: hosts that never existed: they are not asked.

    Raises:
        ControlError: this is not the first host of the file (exit 2).
        Unavailable: a host does not answer, and might have the cluster (exit 6).
    """
    if me is not hosts.hosts[0]:
        raise ControlError(
            f"the cluster must be created on {hosts.hosts[0].name}",
            why="if two hosts could create it, there could be two clusters",
            try_=suggest("cluster up", cluster=environ_name, on="that host"),
        )
    answers = _who_has_a_cluster(hosts, me, absent)
    if any(answers.values()):
        return False
    silent = [host.name for host, answer in answers.items() if answer is None]
    if silent:
        raise Unavailable(
            f"{', '.join(silent)} does not answer, and might have the cluster; nothing was created",
            why="a cluster is created only if every host of the file reports that it has none",
            try_=(
                "start it: " + suggest("host run --hosts FILE"),
                suggest("cluster up", absent=silent[0], note="only if that host never existed"),
            ),
        )
    return True


def adopt_entry(directory: Path, hosts: HostsFile, me: HostEntry, absent: Sequence[str]) -> None:
    """Give a cluster that does not use tcp yet this host's key from the hosts file.

    Raises:
        Conflict: another host of the file has a cluster, which that key belongs to (exit 5).
    """
    answers = _who_has_a_cluster(hosts, me, absent)
    if taken := [host.name for host, answer in answers.items() if answer]:
        raise Conflict(
            f"{', '.join(taken)} has a cluster already, and this machine has another one",
            why="each host's key belongs to one cluster; nothing was changed",
            try_=(
                suggest("cluster up", note="without the hosts file, starts this machine's cluster"),
                *purge_advice(hosts, me, absent),
            ),
        )
    with DiskStep("write", directory):
        write_key_pair(directory, me.key_pair)


def purge_advice(hosts: HostsFile, me: HostEntry, absent: Sequence[str]) -> list[Text]:
    """Return how to free each other host that has a cluster, under the name that it has there."""
    lines: list[Text] = []
    for host, reply in _greet(hosts, me, absent).items():
        if reply is not None and has_cluster(reply):
            name = Path(reply.directory).name if isinstance(reply, HelloReply) else "NAME"
            note = "deletes its part of that cluster"
            lines.append(
                suggest("cluster down --here --purge", on=host.name, cluster=name, note=note)
            )
    return lines


def _who_has_a_cluster(
    hosts: HostsFile, me: HostEntry, absent: Sequence[str]
) -> dict[HostEntry, bool | None]:
    """Ask each other host whether it has a cluster; None for one that does not answer."""
    replies = _greet(hosts, me, absent)
    return {host: None if reply is None else has_cluster(reply) for host, reply in replies.items()}


def _greet(
    hosts: HostsFile, me: HostEntry, absent: Sequence[str]
) -> dict[HostEntry, SupervisorReply | None]:
    others = [host for host in hosts.without(absent) if host is not me]
    endpoints = supervisors_of(others, look_up((host.address for host in others), ASK_MS))
    with ControlSockets(keys=me.key_pair) as sockets:
        pending = sockets.ask_supervisors(dict.fromkeys(endpoints, Hello(__version__)))
        answers = pending.finish(ASK_MS)
    found = {endpoints[endpoint]: answer for endpoint, answer in answers.items()}
    return {host: found.get(host) for host in others}


def wait_for_voters(cluster: ClusterView, count: int, timeout_ms: int) -> NodeStatus:
    """Wait until at least the file's `count` hosts vote, and return the leader's status.

    There may be more, because a cluster can grow after its file was written.
    """

    def have_joined(statuses: Statuses) -> NodeStatus | NotYet:
        leader = leader_status(statuses)
        if leader is None:
            return NotYet(unmet("leader", statuses))
        why = unmet(f"voters={max(count, len(leader.voters))}", statuses)
        return NotYet(why) if why else leader

    return cluster.watch(have_joined, Deadline(timeout_ms), f"voters={count} did not hold")


def authorize_hosts(cluster: ClusterView, hosts: HostsFile, timeout_ms: int) -> None:
    """Authorize each host of the file to join with its own key. Idempotent; raises as `add_key`."""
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
