"""Discovery of a cluster's nodes, at start and after membership changes.

The source is the cluster directory. The supervisor and the nodes of this host keep it up to date,
so a client only has to notice that a file has changed. For nodes on other hosts, `Tracker` may have
newer data. A client never switches to another cluster that has taken over the name: its leases
would be invalid there.
"""

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zraft.advice import suggest
from zraft.client.engine.core import ANY_CLUSTER
from zraft.client.engine.nodes import Member
from zraft.client.net.redirection import follows_environment, selecting_environ
from zraft.client.net.threads import green_library, start_thread
from zraft.errors import ConfigError, ControlError, NotRunning, Unavailable, ZraftError
from zraft.system.interrupts import raise_if_read_interrupted
from zraft.topology.addresses import KNOWN_FILE
from zraft.topology.copies import StoppedCopy, isolate_copy, why_stopped
from zraft.topology.hostnames import NAMES_FILE
from zraft.topology.keys import KeyPair
from zraft.topology.paths import (
    ACCESS_FILE_CLUSTER,
    ClusterFile,
    advisor_for,
    cluster_dir,
    read_cluster,
    read_keys,
    refresh_cached_ips,
    refuse_empty_choice,
    selected_cluster,
)
from zraft.transport.tcp import is_tcp, is_unresolved
lazy from zraft.client.net.tracking import Tracker, tracker_of
lazy from zraft.cluster.connect.named_file import refresh

_FILES = ("cluster.toml", KNOWN_FILE, NAMES_FILE)


class DiscoveredCluster(NamedTuple):
    """The members that a client may contact, and the CURVE `keys` that it needs over tcp."""

    members: list[Member]
    cluster_id: bytes
    keys: KeyPair | None = None
    directory: Path | None = None
    file: ClusterFile | None = None
    is_exempt: bool = False  # from the faults of calls, like a gateway, which has its own
    has_home: bool = False  # the first member gets the requests; see `zraft.client.engine.home`

    def complete_advice(self, error: ZraftError) -> None:
        """Make the commands that an error advises act on this cluster, if it has a name."""
        if isinstance(self.file, StoppedCopy) and isinstance(error, Unavailable):
            error.why, error.advice = why_stopped(self.file), (suggest("cluster up"),)
        if self.directory is not None:
            error.render_advice(advisor_for(self.directory))


class Discovery:
    """Keeps a `SnapshotListing` up to date, without blocking on the network."""

    def __init__(self, found: DiscoveredCluster) -> None:
        self.found = found
        self.is_replaced = False
        """Whether the directory holds another cluster than the one that was `found`."""
        self._version: object = None
        self._tracker: Tracker | None = None
        self._track()  # a client may be idle from the start

    def _track(self) -> None:
        directory, file = self.found.directory, self.found.file
        if self._tracker is None and directory is not None and file is not None and file.elsewhere:
            self._tracker = tracker_of(directory, file)

    def refresh(self) -> DiscoveredCluster:
        """Return the nodes as they are known now: the same object if nothing has changed."""
        directory, tracker = self.found.directory, self._tracker
        if directory is None:
            return self.found
        version = [_stamp(f"{directory}/{name}") for name in _FILES], tracker and tracker.known
        was_copy = isinstance(self.found.file, StoppedCopy)
        if version != self._version or was_copy:
            try:
                file = read_cluster(directory) if tracker is None else tracker.read()
                self._adopt(directory, isolate_copy(directory, file) if was_copy else file)
                self._version = version
            except ZraftError as error:  # the last nodes may still be right
                raise_if_read_interrupted(error.__cause__ or error)
        return self.found

    def _adopt(self, directory: Path, file: ClusterFile) -> None:
        self.is_replaced = file.cluster_bytes != self.found.cluster_id
        if self.is_replaced:
            return
        if self.found.has_home:  # that node keeps the files up to date, and outlives the client
            home = self.found.members[0]
            others = [one for one in _reachable(file, self.found.members) if one.key != home.key]
            self.found = self.found._replace(members=[home, *others])
        else:
            members = _reachable(file, self.found.members) or self.found.members
            keys = read_keys(directory, file)
            self.found = DiscoveredCluster(members, file.cluster_bytes, keys, directory, file)
            self._track()

    def renew_addresses(self) -> None:
        """Start resolving the host names, for a later `refresh`."""
        if self.found.directory is not None and self.found.file is not None:
            start = _start_real_thread if green_library() else None
            refresh_cached_ips(self.found.directory, self.found.file, start)

    def close(self) -> None:
        """Stop polling other hosts."""
        self._tracker = None


def _start_real_thread(run: Callable[[], object]) -> None:
    """Start a thread of a lookup under gevent or eventlet.

    To wait for a greenlet's start would let other greenlets into the step of the client that asks.
    Without that wait, one that the background thread has begun would never run.
    """
    with suppress(ControlError):  # no thread can start at exit: use the cached addresses
        start_thread("zraft-lookup", run)


def _stamp(path: str) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)
    except OSError as error:
        raise_if_read_interrupted(error)
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size


def _reachable(file: ClusterFile, before: Sequence[Member] = ()) -> list[Member]:
    """Return the members with an IP address or a path. One that lost it keeps the last one."""
    last = {member.key: member for member in before}
    members = []
    for name in file.names:
        member = Member(file.member_id(name), name, file.endpoint(name, "client"))
        if not is_unresolved(member.endpoint):
            members.append(member)
        elif member.key in last:
            members.append(last[member.key])
    return members


def find_nodes(
    cluster: str | None, endpoints: str | Sequence[str] | None, environ: Mapping[str, str] | None
) -> DiscoveredCluster:
    """Return the nodes for a new client.

    Args:
        cluster: a cluster name; a string that contains `://` is treated as `endpoints`.
        endpoints: instead of the name.
        environ: the variables to use; None: those of the process.

    Raises:
        NotRunning: there is no such cluster.
        ControlError: an endpoint or name is malformed, or empty.
        ConfigError: the nodes are reached over tcp, and keys are missing.
    """
    if cluster is not None and "://" in cluster:
        cluster, endpoints = None, cluster
    if endpoints is not None:
        return DiscoveredCluster(_members_at(endpoints), ANY_CLUSTER)
    sys.audit("zraft.find_nodes")  # for the check that no class does this during its import
    if follows_environment(cluster, endpoints, environ):
        environ = selecting_environ()
    environ = os.environ if environ is None else environ
    refuse_empty_choice(cluster, environ)
    name = cluster or selected_cluster(environ)
    if name == ACCESS_FILE_CLUSTER:
        refresh(environ)
    directory = cluster_dir(name, environ).absolute()  # the program may change its directory
    file = isolate_copy(directory, read_cluster(directory, look_up=True))
    members = _reachable(file)
    if not members:
        hosts = ", ".join({*file.hosts.values()})
        raise Unavailable(
            f'no node of cluster "{name}" can be found',
            why=f"cannot resolve {hosts}" if hosts else f"{directory} lists none",
            try_="check the network, then try again",
        )
    return DiscoveredCluster(
        members, file.cluster_bytes, read_keys(directory, file), directory, file
    )


def finder(
    cluster: str | None,
    endpoints: str | Sequence[str] | None,
    environ: Mapping[str, str] | None,
    *,
    lazy: bool,
) -> Callable[[], DiscoveredCluster]:
    """Return a function that calls `find_nodes`. If `lazy`, a missing cluster is an outage.

    Raises:
        ControlError, ConfigError: `lazy`, and an endpoint or name can never work.
    """
    find = partial(find_nodes, cluster, endpoints, environ)
    if not lazy:
        return find
    if endpoints is not None or (cluster is not None and "://" in cluster):
        find()
    elif cluster is not None:
        environ = os.environ if environ is None else environ
        refuse_empty_choice(cluster, environ)
        cluster_dir(cluster, environ)

    def find_or_report_outage() -> DiscoveredCluster:
        try:
            return find()
        except NotRunning as missing:
            what = f"{missing.what} yet; nothing was sent"
            raise Unavailable(what, why=missing.why, try_=missing.advice) from None

    return find_or_report_outage


def _members_at(endpoints: str | Sequence[str]) -> list[Member]:
    """Return nodes of which only the endpoints are known."""
    listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    found = [endpoint.strip() for endpoint in listed if endpoint.strip()]
    bad = [endpoint for endpoint in found if not endpoint.startswith(("ipc://", "tcp://"))]
    if bad or not found:
        raise ControlError(
            f'"{bad[0]}" is not an endpoint' if bad else "no endpoint is given",
            why="an endpoint is ipc://PATH",
            try_='zraft.Client("NAME") finds the nodes of a cluster by its name',
        )
    if any(is_tcp(endpoint) for endpoint in found):
        raise ConfigError(
            "a client needs keys to reach a cluster over tcp",
            why="there is no tcp without keys, and an endpoint alone has none",
            try_=(
                'where the nodes run: zraft.Client("NAME"), '
                + suggest("kv get KEY", cluster="NAME"),
                "elsewhere, get access first: " + suggest("key add") + ", on a host of the cluster",
            ),
        )
    return [Member(-number, endpoint, endpoint) for number, endpoint in enumerate(found, 1)]
