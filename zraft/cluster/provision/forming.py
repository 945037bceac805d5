"""Forming the cluster of a hosts file: what `host run` does before it becomes the supervisor."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from zraft import clock
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.control import Cluster, UpSpec
from zraft.cluster.provision.bootstrap import (
    ASK_EVERY_MS,
    JoinWaiter,
    authorize_hosts,
    not_yet,
    wait_for_voters,
)
from zraft.cluster.provision.first_host import claim_address
from zraft.cluster.provision.first_start import (
    finish_if_in_use,
    is_unfinished,
    maybe_authorize_keys,
)
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.cluster.settings_resolver import Given, resolve_settings
from zraft.errors import ConfigError, ZraftError
from zraft.topology.paths import advisor_for, read_cluster_file

STEP_MS = 30_000  # after which the log says what is missing, and the step is repeated


@dataclass(frozen=True, kw_only=True)
class Forming:
    """One host's part in it. `address`, `port` and `http` are from the flags of `host run`."""

    link: Path
    hosts: HostsFile
    address: str
    port: int
    http: str | None
    environ: Mapping[str, str]
    report: Callable[[str], None]
    warn: Callable[[str], None]

    def run(self) -> None:
        """Join the cluster, create it, or finish creating it, however long that takes.

        Raises:
            ControlError: this host is not in the file (exit 2).
            ConfigError: the settings or the classes cannot be used (exit 78).
        """
        waiter = JoinWaiter(
            self.link.name, self.hosts, self.address, self.environ, self.report, self.port
        )
        while is_unfinished(self.link) or not waiter.wait():
            try:
                self._create()
            except ConfigError:
                raise
            except ZraftError as error:
                self.report(not_yet(error))
                clock.pause(ASK_EVERY_MS)

    def _create(self) -> None:
        """Take the steps of `cluster up --hosts`. Each may be repeated."""
        link, hosts, environ = self.link, self.hosts, self.environ
        recorded = recorded_config(read_cluster_file(link)) if is_unfinished(link) else None
        self.report("creating the cluster" if recorded is None else "continuing the first start")
        settings = resolve_settings(Given(variables=environ), recorded).settings
        place = claim_address(link, hosts, self.address, (), advisor_for(link, environ), self.warn)
        if place is None:
            return
        host, port = place
        spec = UpSpec(name=link.name, settings=settings, host=host, port=port, http=self.http)
        for warning in Cluster.up(spec, environ).warnings:
            self.warn(warning)
        with closing(Cluster.open(link.name, environ)) as cluster:
            finish_if_in_use(cluster, hosts, STEP_MS, self.warn)
            authorize_hosts(cluster, hosts, STEP_MS)
            if not is_unfinished(link):
                return
            wait_for_voters(cluster, len(hosts.hosts), STEP_MS)
            maybe_authorize_keys(cluster, hosts, STEP_MS, self.warn)
        self.report("created the cluster, and all hosts vote")
