"""`host run`: join or create the cluster of a hosts file, and then become its supervisor.

A host without a cluster reports that it has none, and polls the other hosts. As soon as one has a
cluster, it joins through that host. If its key already belongs to a member, it has lost its disk,
and replaces its former node. `bootstrap` has the rules for creating a cluster.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from zraft import clock
from zraft._version import __version__
from zraft.advice import Text, suggest
from zraft.cluster.connect.credentials import JoinCode
from zraft.cluster.connect.supervisors.launch import become_supervisor
from zraft.cluster.connect.supervisors.record import find_cluster, find_supervisor, recorded_config
from zraft.cluster.control import Cluster, UpSpec
from zraft.cluster.lifecycle.environments import check_versions_at, unused_settings_warnings
from zraft.cluster.provision import container
from zraft.cluster.provision.bootstrap import bootstrap, has_cluster, install_host_key
from zraft.cluster.provision.first_start import (
    admit_clients,
    admit_hosts,
    end_first_start,
    is_unfinished,
)
from zraft.cluster.provision.hosts_file import HostEntry, HostsFile, read_hosts_file, supervisors_of
from zraft.cluster.provision.join import JoinEvent, JoinOperation, JoinSpec
from zraft.cluster.provision.join_listener import POLL_MS, JoinListener
from zraft.cluster.settings_resolver import Given, resolve_settings
from zraft.errors import ConfigError, ControlError, ZraftError
from zraft.protocol.supervisor import Hello, SupervisorReply
from zraft.topology.hostnames import is_ip_address
from zraft.topology.paths import read_cluster_file, runtime_root
from zraft.topology.resolver import ThreadedResolver

ASK_EVERY_MS = 1_000
STEP_MS = 30_000  # after which the log says what is missing, and the step is repeated


@dataclass(frozen=True, kw_only=True)
class HostSpec:
    """The arguments of `host run`."""

    link: Path  # STATE/<name>
    hosts: Path | None = None
    may_create: bool = True
    address: str = ""  # at which others reach this host
    port: int = 0
    http: str | None = None
    quiet: bool = False


Report = Callable[[Text], None]


def run_host(spec: HostSpec, environ: Mapping[str, str], waiting: Report, warn: Report) -> NoReturn:
    """Form the cluster of a hosts file if there is one; then become the supervisor."""
    link = spec.link
    for directory in (link, runtime_root(environ)):
        container.remove_group_access(directory)
    is_first_start = spec.hosts is not None and (find_cluster(link) is None or is_unfinished(link))
    if spec.hosts is not None and is_first_start:
        hosts = read_hosts_file(spec.hosts)
        if not hosts.access_keys:
            waiting("no cluster yet: " + suggest("cluster up") + f" on {hosts.hosts[0].name}")
        hosts = hosts if spec.may_create else msgspec.structs.replace(hosts, create_until=0)
        Forming(spec, hosts, environ, waiting, warn).run()
    cluster = find_cluster(link)
    if spec.port and (cluster is None or spec.port != cluster.base_port):
        raise ControlError(
            f"--host: {spec.address} has a port that is not the cluster's",
            why="the cluster keeps the ports that cluster up, join or a hosts file chose",
            try_=f"--host {spec.address}",
        )
    if cluster is None:
        create = suggest("cluster up --host ADDRESS")
        waiting("no cluster yet: " + create + ", or " + suggest("cluster join"))
    check_versions_at(link, environ)
    for warning in unused_settings_warnings(link, environ):
        warn(warning)
    if container.is_pid_1():
        container.hold_stop_signals()
    become_supervisor(
        link,
        environ,
        host=spec.address,
        http=spec.http,
        quiet=spec.quiet,
        is_first_start=is_first_start,
    )


class Forming:
    """One host's part in forming the cluster of a hosts file."""

    def __init__(
        self,
        spec: HostSpec,
        hosts: HostsFile,
        environ: Mapping[str, str],
        report: Report,
        warn: Report,
    ) -> None:
        """Raises ControlError if this host is not in the file (exit 2)."""
        self._spec = spec
        self._hosts = hosts
        self._me = hosts.find(spec.address, spec.port)
        self._others = [host for host in hosts.hosts if host is not self._me]
        self._address = spec.address or self._me.address
        self._environ = environ
        self._report = report
        self._warn = warn
        self._reason: Text = ""  # for waiting, as last reported
        self._directory = spec.link

    def run(self) -> None:
        """Join the cluster, create it, or finish creating it, however long that takes.

        Raises:
            ConfigError: the settings or the classes cannot be used (exit 78).
        """
        while is_unfinished(self._directory) or not self._wait_to_join():
            try:
                self._create()
            except ConfigError:
                raise
            except ZraftError as error:
                self._pause_after(error)

    def _create(self) -> None:
        """Take the steps of `cluster up --hosts`. Each may be repeated."""
        link, hosts, environ = self._directory, self._hosts, self._environ
        recorded = recorded_config(read_cluster_file(link)) if is_unfinished(link) else None
        self._report("creating the cluster" if recorded is None else "continuing the first start")
        settings = resolve_settings(Given(variables=environ), recorded).settings
        spec = UpSpec(
            name=link.name, settings=settings, host=self._spec.address, http=self._spec.http
        )
        if (result := bootstrap(spec, hosts, (), environ, self._warn)) is None:
            return
        for warning in result.warnings:
            self._warn(warning)
        with closing(Cluster.open(link.name, environ)) as cluster:
            admit_hosts(cluster, hosts, STEP_MS, self._warn)
            if is_unfinished(link):
                admit_clients(cluster, hosts, (), STEP_MS, self._warn)
                self._report("created the cluster, and all hosts vote")

    def _wait_to_join(self) -> bool:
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
                self._pause_after(error)
        return True

    def _pause_after(self, error: ZraftError) -> None:
        self._report(f"not yet: {error.what}" + (f" ({error.why})" if error.why else ""))
        clock.pause(ASK_EVERY_MS)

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

    def _why_wait(self, silent: Sequence[str]) -> Text:
        first = self._hosts.hosts[0]
        if silent:
            return f"waiting for {', '.join(silent)}, which might have the cluster"
        if self._hosts.may_create():
            return f"waiting for {first.name} to create the cluster"
        cause = "the keys are over a day old" if self._hosts.create_until else "creation is off"
        flags: dict[str, Any] = {"hosts": "HOSTS_FILE", "host": first.address, "on": first.name}
        return (
            f"no host has a cluster, and none creates one, because {cause}. To restore, run "
            + suggest("backup restore FILE --with-settings", **flags)
            + ". To start afresh, run "
            + suggest("cluster up", **flags)
        )

    def _join(self, host: HostEntry) -> None:
        code = JoinCode(host.address, host.port, host.key_pair.public, self._me.key_pair.secret)
        spec = JoinSpec(self._directory.name, code, host=self._address, port=self._me.port)
        install_host_key(self._directory, self._me)  # a refused `cluster up` removes it
        end_first_start(self._directory)  # if this host began one, nothing came of it
        self._report(f"joining the cluster on {host.name}")
        result = JoinOperation(spec, self._environ, self._report_warning).run()
        self._report(f"{result.node} joined and votes")

    def _report_warning(self, event: JoinEvent) -> None:
        if event.kind == "warning":
            self._report(event.text)
