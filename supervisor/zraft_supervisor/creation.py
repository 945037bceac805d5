"""Cluster creation, in steps that can be repeated after a crash between any two of them.

    1. host.key                                  with tcp
    2. cluster.toml, every member `new`          identity and member ids exist from here on
    3. each member's directory                   only for members that are `new`
    4. cluster.toml, no member `new`
    5. processes

A member that is not `new` never gets a directory again. If its directory is empty, the member has
lost its state, and its node exits with code 65. The members that `up` creates are the base
configuration (index 0). It is the same in every directory, including those of members added later
(`zraft_supervisor.members`).
"""

import hashlib
import os
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec

from zraft.advice import Text, suggest
from zraft.cluster.checks.gateways import check_gateways
from zraft.cluster.checks.refusals import DEFAULT_NODES, check_nodes
from zraft.cluster.checks.settings import differences
from zraft.cluster.connect.ports import (
    HIGHEST_PORT,
    block_port,
    can_bind,
    free_block,
    parse_listen,
    ports_of,
)
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.config import Config, to_recorded
from zraft.errors import EXIT_LOCKED, ConfigError, ControlError, SupervisorError, ZraftError
from zraft.protocol.supervisor import Progress, Up
from zraft.storage.directory import NamedMember, create_member, new_id
from zraft.storage.files import OS_FILES, replace_file
from zraft.storage.private import disk_errors, make_socket_dir
from zraft.topology.addresses import FIRST_PORT, host_and_port
from zraft.topology.keys import KEY_FILE, new_key_pair, read_key_pair, write_key_pair
from zraft.topology.paths import (
    FORMAT,
    LOOPBACK,
    ClusterFile,
    MemberRecord,
    has_moved,
    render_cluster_file,
    socket_dir,
)
from zraft_supervisor.layout import ClusterDirs
from zraft_supervisor.listener import note_move
lazy from zraft_supervisor.seeding import Seeder

Settings = dict[str, dict[str, Any]]
FREE_PORTS = range(11_000, FIRST_PORT, 20)
"""The first ports that `--etcd 0` tries: below those of the nodes, and the ephemeral range."""


def new_cluster(dirs: ClusterDirs, up: Up, environ: Mapping[str, str]) -> ClusterFile:
    """Return the cluster file of a new cluster, without keys. Writes nothing.

    Raises:
        ControlError: an invalid number of nodes (exit 2).
        ConfigError: invalid settings, or a socket path that is too long (exit 78).
    """
    default = 1 if up.host else DEFAULT_NODES  # with several hosts, each runs one node
    nodes = default if up.nodes is None else up.nodes
    check_nodes(nodes)
    return ClusterFile(
        format=FORMAT,
        name=up.name,
        cluster_id=_random_id(),
        transport=up.transport or "ipc",
        socket_dir=str(socket_dir(dirs.directory, environ)),
        base_port=0,
        ephemeral=up.ephemeral,
        members=[
            MemberRecord(f"n{number}", _random_id(), position=number - 1)
            for number in range(1, nodes + 1)
        ],
        settings=checked_settings({**(up.settings or {}), "etcd": {}}),
        restored_from=up.restore or "",
        restored_revision=up.restore_revision,
        restored_secret=(up.restore_secret or os.urandom(32).hex()) if up.restore_users else "",
        http=up.http or "",
    )


def with_keys(
    dirs: ClusterDirs,
    cluster: ClusterFile,
    host: str = "",
    port: int = 0,
    listen: str | None = None,
) -> ClusterFile:
    """Return the cluster file with what tcp needs: address, ports, and a key of this host.

    With a `host`, an ipc cluster switches to tcp, and a tcp cluster moves to this address. Returns
    the same object if nothing changes. Clusters from before 0.3.0 have a different port layout and
    no keys, and are given both. No node of the cluster may be running.

    Raises:
        SupervisorError: every port that a cluster may use is taken (exit 75).
        StorageError: a disk operation failed (exit 74).
        ConfigError: the existing key is unusable (exit 78).
    """
    if cluster.transport == "ipc" and not host:
        return cluster
    same = host in {"", cluster.host} and listen in {None, cluster.listen}
    if cluster.key and same and port in {0, cluster.base_port}:
        return cluster
    listen = (cluster.listen if host in {"", cluster.host} else "") if listen is None else listen
    if cluster.key and host not in {"", cluster.host}:
        note_move(dirs.directory)
    if (dirs.directory / KEY_FILE).exists():  # we crashed before writing the cluster file
        keys = read_key_pair(dirs.directory)
    else:
        keys = new_key_pair()
        with disk_errors(dirs.directory / KEY_FILE):
            write_key_pair(dirs.directory, keys)
    return msgspec.structs.replace(
        cluster,
        transport="tcp",
        host=host or LOOPBACK,
        listen=listen,
        key=keys.public.hex(),
        base_port=port or _first_port(dirs, cluster, host, listen),
    )


def _first_port(dirs: ClusterDirs, cluster: ClusterFile, host: str, listen: str) -> int:
    """Return the first port at a new address: the host's own, which firewalls know, if it can."""
    slots = 1 + max(cluster.position(member) for member in cluster.members)
    address = listen or host or LOOPBACK
    # Many clusters share the loopback ports, so each has a stable starting point there.
    digest = hashlib.sha256(os.fsencode(os.path.realpath(dirs.directory))).digest()
    own_block = int.from_bytes(digest[:4], "big")
    was_drawn = (cluster.host, cluster.base_port) == (LOOPBACK, block_port(own_block))
    if cluster.key and not was_drawn:
        ports = [port for slot in range(slots) for port in ports_of(cluster.base_port, slot)]
        if all(can_bind(port, address) for port in ports):
            return cluster.base_port
    return free_block(address, slots, 0 if host else own_block)


def with_address(dirs: ClusterDirs, up: Up, cluster: ClusterFile, *, alive: bool) -> ClusterFile:
    """Return the cluster file with the address in `up`. ControlError if nodes are running."""
    if not alive:
        return with_keys(dirs, cluster, up.host, up.port, up.listen)
    same = up.host in {"", cluster.host} and up.listen in {None, cluster.listen}
    if same and up.port in {0, cluster.base_port}:
        return cluster
    where = f"{cluster.host}:{cluster.base_port}" if cluster.host else "this machine only"
    raise ControlError(
        f'cluster "{cluster.name}" runs on {where}',
        why="the nodes of this machine have to stop before it gets another address",
        try_=_stop_and_repeat(cluster),
    )


def _stop_and_repeat(cluster: ClusterFile) -> tuple[Text, ...]:
    which = "this host's nodes" if cluster.elsewhere else "the whole cluster"
    return (
        suggest("cluster down --here", cluster=cluster.name, note=f"stops {which}"),
        "then the same command again",
    )


def update_address(
    dirs: ClusterDirs, cluster: ClusterFile, host: str | None, http: str | None
) -> ClusterFile:
    """Return the cluster file, rewritten if this host's address changed. Raises as `with_keys`.

    Nodes that start afterwards announce the new address to their peers. If `host` is None, address
    and ports are unchanged.
    """
    wanted = cluster if host is None else with_keys(dirs, cluster, host, cluster.base_port)
    if http is not None:
        wanted = msgspec.structs.replace(wanted, http=http)
    if wanted != cluster:
        write_cluster_file(dirs.directory, wanted)
    return wanted


def checked_settings(settings: Mapping[str, Mapping[str, object]]) -> Settings:
    """Validate settings and fill in the defaults. Raises ConfigError."""
    try:
        return {**to_recorded(msgspec.convert(settings, Config))}
    except msgspec.ValidationError as error:
        raise ConfigError("invalid settings", why=str(error)) from error


def make_members(
    dirs: ClusterDirs,
    cluster: ClusterFile,
    on_step: Callable[[str], None],
    report: Callable[[Progress], None] = lambda _progress: None,
    up: Up | None = None,
) -> ClusterFile:
    """Create the directories of all `new` members; return the cluster file with none `new`.

    Idempotent: it completes an interrupted call. `report` receives the progress of copying a
    backup.

    Raises:
        StorageError: a disk operation failed (exit 74).
        ForeignDataError: a directory is in the way (exit 65).
        CorruptLogError: the backup to restore is damaged (exit 65).
    """
    fresh = any(member.new for member in cluster.members)
    seed = None
    if fresh and cluster.restored_from:
        converted = None  # an interrupted restore goes on with its own secret
        if up and up.restore_converted and up.restore_secret == cluster.restored_secret:
            converted = Path(up.restore_converted)
        seeder = Seeder(
            Path(cluster.restored_from),
            cluster.members[0].name,
            report,
            revision=cluster.restored_revision,
            secret=bytes.fromhex(cluster.restored_secret),
            converted=converted,
        )
        for member in cluster.members:
            seeder.check_seeded(dirs.directory / member.name)
        seed = seeder.seed
    base = [NamedMember(name, member_id) for name, member_id in cluster.base]
    for member in cluster.members:
        if member.new:
            create_member(
                dirs.directory,
                member.name,
                member_id=cluster.member_id(member.name),
                cluster=cluster.name,
                cluster_id=int(cluster.cluster_id, 16),
                members=base,
                seed=None if member.joined else seed,
            )
            on_step(f"directory of {member.name} made")
    if not fresh:
        return cluster
    known = [msgspec.structs.replace(member, new=False) for member in cluster.members]
    cluster = msgspec.structs.replace(
        cluster, members=known, restored_from="", restored_revision=0, restored_secret=""
    )
    write_cluster_file(dirs.directory, cluster)
    on_step("members recorded as known")
    return cluster


def refresh_sockets(
    dirs: ClusterDirs, cluster: ClusterFile, environ: Mapping[str, str], *, alive: bool
) -> ClusterFile:
    """Return the cluster file with a socket directory that exists.

    If no node is running, the directory moves to where this environment puts it (another login may
    have another run directory). Running nodes keep theirs.
    """
    if not alive:
        wanted = str(socket_dir(dirs.directory, environ))
        if cluster.key and has_moved(dirs.directory, cluster):
            note_move(dirs.directory)  # first: the old path is the only other evidence
        if wanted != cluster.socket_dir:
            cluster = msgspec.structs.replace(cluster, socket_dir=wanted)
            write_cluster_file(dirs.directory, cluster)
    make_socket_dir(Path(cluster.socket_dir))
    return cluster


def write_cluster_file(directory: Path, cluster: ClusterFile) -> None:
    """Write `cluster.toml` durably. Raises StorageError."""
    path = directory / "cluster.toml"
    with disk_errors(path):
        replace_file(OS_FILES, path, render_cluster_file(cluster).encode())


def _random_id() -> str:
    return f"{new_id():016x}"


def with_settings(up: Up, cluster: ClusterFile, *, alive: bool) -> ClusterFile:
    """Return the cluster file with the settings in `up`. ControlError if nodes are running.

    The `etcd` section is left to `with_etcd`, here and in `new_cluster`.
    Faults stay refused unless `up` allows them by name. Classes beside the store may be added while
    nodes run, because none enters the log before every node has restarted and loaded it.
    """
    if up.settings is None:
        return cluster
    testing = {**cluster.settings.get("testing", {}), **up.settings.get("testing", {})}
    etcd = cluster.settings.get("etcd", {})
    wanted = checked_settings({**up.settings, "testing": testing, "etcd": etcd})
    changes = differences(cluster.settings, wanted)
    if not changes:
        return cluster
    only_classes = {change.key for change in changes} <= {"machine.objects", "machine.directory"}
    if alive and not (only_classes and wanted["machine"].get("objects")):
        found = [f"{one.key} is {one.old}, not {one.new}" for one in changes]
        raise ControlError(
            f'cluster "{cluster.name}" runs with other settings',
            why="nodes read their settings when they start: " + "; ".join(found),
            try_=_stop_and_repeat(cluster),
        )
    return msgspec.structs.replace(cluster, settings=wanted)


def with_etcd(up: Up, cluster: ClusterFile, own_ports: Collection[int] = ()) -> ClusterFile:
    """Return the cluster file with the `etcd` settings in `up`; the same object if they are equal.

    Unlike other settings they can change while nodes run, because only the gateways read them.

    Args:
        own_ports: the ports on which this cluster's gateways listen now.

    Raises:
        ControlError: an invalid address (exit 2).
        ConfigError: see `check_gateways` (exit 78).
        SupervisorError: a port is in use (exit 75).
    """
    recorded = cluster.settings.get("etcd", {})
    given = recorded if up.settings is None else up.settings.get("etcd", {})
    section = checked_settings({"etcd": {**given, **up.etcd}}).get("etcd", {})
    if up.etcd.get("listen") == "":  # after `--etcd off`, an open port has to be asked for again
        section.pop("insecure", None)
    if section == recorded:
        return cluster
    if "listen" not in section:
        return _with_section(cluster, section)
    host, port = parse_listen(section["listen"], "--etcd")

    def at(first_port: int) -> ClusterFile:
        return _with_section(cluster, section | {"listen": host_and_port(host, first_port)})

    try:
        check_gateways(at(port), recorded_config(at(port)))  # before anything binds the address
        if port:
            _check_ports(at(port), own_ports)
            return at(port)
    except ZraftError as error:
        error.section = "etcd"
        raise
    start = int(cluster.cluster_id, 16) % len(FREE_PORTS)  # so that clusters rarely compete
    before = [cluster.etcd_listen[1]] if cluster.etcd_listen else []
    for first_port in (*before, *FREE_PORTS[start:], *FREE_PORTS[:start]):
        if _unusable(at(first_port), own_ports) is None:
            return at(first_port)
    raise SupervisorError("no free ports for the etcd API", exit_code=EXIT_LOCKED)


def _with_section(cluster: ClusterFile, section: dict[str, object]) -> ClusterFile:
    others = {name: values for name, values in cluster.settings.items() if name != "etcd"}
    return msgspec.structs.replace(
        cluster, settings=others | ({"etcd": section} if section else {})
    )


def _unusable(cluster: ClusterFile, own_ports: Collection[int]) -> tuple[str, int] | None:
    """Return the first address at which a gateway could not listen."""
    for member in cluster.members:
        host, port = cluster.etcd_address(member.name)
        if port > HIGHEST_PORT or not (port in own_ports or can_bind(port, host)):
            return host, port
    return None


def _check_ports(cluster: ClusterFile, own_ports: Collection[int]) -> None:
    address = _unusable(cluster, own_ports)
    if address is None:
        return
    what = f"the etcd API cannot listen on {host_and_port(*address)}"
    rule = "each node takes one port, from the given one on"
    try_ = ("--etcd 0    picks free ports", "--etcd PORT    begins at another one")
    if address[1] > HIGHEST_PORT:
        raise ControlError(what, why=f"{rule}, and the last is {HIGHEST_PORT}", try_=try_)
    why = f"the port is in use, or reserved for root; {rule}"
    raise SupervisorError(what, why=why, try_=try_, exit_code=EXIT_LOCKED)
