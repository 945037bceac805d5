"""What a restore checks and decides before it creates anything."""

from __future__ import annotations

import contextlib
import os
import re
import stat
from itertools import takewhile
from pathlib import Path

import msgspec

from zraft.advice import Text, quoted, suggest
from zraft.cluster.backup.backups import key_table_of
from zraft.cluster.checks.gateways import listen_for_host, needs_credentials
from zraft.cluster.checks.refusals import check_nodes, check_same
from zraft.cluster.checks.settings import Difference, Sections, by_key, differences
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.config import KEYS, Config, to_jsonable
from zraft.errors import ConfigError, Conflict, CorruptLogError, NotRunning, StorageError
from zraft.inputs.files import packing_of
from zraft.inputs.text import printable
from zraft.machine.rights.table import UserTable
from zraft.machine.sections import MACHINE, USERS
from zraft.protocol.supervisor import Up
from zraft.storage.backups import Backup, Settings, read_sections
from zraft.topology.paths import ClusterFile, read_cluster

WITHOUT_FLAG = "repeat the command without --with-settings"

_SQLITE_HEAD = b"SQLite format 3\0"
_ETCDCTL_JSON = re.compile(rb'\s*\{\s*"header"\s*:')


def check_kind(path: Path) -> None:
    """Refuse what is easily mistaken for a backup, and name the command that fits it.

    Raises:
        StorageError: a directory or a pipe (exit 74).
        CorruptLogError: a compressed file, or the output of etcdctl (exit 65).
    """
    if os.path.isdir(path):  # noqa: PTH112  # Path's raises on EACCES
        raise StorageError(
            f"{path} is a directory, not a backup",
            why="a backup of zraft and a snapshot of etcd are single files",
            try_=(
                "etcdctl snapshot save snapshot.db    makes one from a running etcd",
                (
                    suggest(
                        "backup restore",
                        _etcd_database(path),
                        skip_hash_check=True,
                        note="reads the data of a stopped etcd, perhaps without its last writes",
                    )
                ),
                suggest("backup save FILE", note="makes one from a cluster of zraft"),
            ),
        )
    if _is_stream(path):
        raise StorageError(
            "a backup cannot be read from a pipe by its name",
            why="it is read more than once",
            try_=("cat > FILE    stores it; then give that file", "or give - for standard input"),
        )
    if (packing := packing_of(path)) is not None:
        why, unpacker = packing
        try_: list[Text] = [f"{unpacker} {quoted(path)} > FILE    unpacks it"]
    elif _is_etcdctl_json(path):
        why = "it is JSON, as etcdctl get -w json prints it"
        try_ = [suggest("kv import", path, note="adds its keys to a running cluster")]
    elif is_sqlite(path):
        why = "it is an SQLite database"
        try_ = [
            suggest("backup restore", path, object="MODULE:CLASS", note="imports its rows"),
            suggest("sqlite import NAME", path, note="imports it for zraft.sqlite"),
        ]
    else:
        return
    raise CorruptLogError("not a backup", path=str(path), offset=0, why=why, try_=(*try_,))


def _etcd_database(directory: Path) -> Path:
    """Return where etcd has its database, given its data directory or one inside that."""
    places = [directory / one for one in ("member/snap/db", "snap/db", "db", "../snap/db")]
    return next(filter(os.path.isfile, places), places[0])


def _is_stream(path: Path) -> bool:
    try:
        mode = path.stat().st_mode
    except OSError:
        return False
    return stat.S_ISFIFO(mode)


def _is_etcdctl_json(path: Path) -> bool:
    return _ETCDCTL_JSON.match(_head_of(path)) is not None


def is_sqlite(path: Path) -> bool:
    """Return whether a file begins as an SQLite database does."""
    return _head_of(path).startswith(_SQLITE_HEAD)


def _head_of(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(64)
    return b""


def check_restorable(
    link: Path, backup: Path, nodes: int | None, *, converted: Path | None = None
) -> None:
    """Refuse a restore over a cluster, unless it resumes its own: ControlError (exit 2).

    `converted` is the file that the supervisor gets in the place of `backup`, if there is one.
    """
    if nodes is not None:
        check_nodes(nodes)
    with contextlib.suppress(NotRunning):
        cluster = read_cluster(link)
        if converted is None or cluster.restored_from != os.fspath(converted):
            check_same(Up(name=link.name, restore=os.fspath(backup)), cluster)


def resumed_revision(link: Path, above: int, *, with_users: bool) -> int | None:
    """Return the revision that an interrupted restore has chosen, if there is one.

    Raises:
        Conflict: that restore does not do what is asked now (exit 5).
    """
    try:
        cluster = read_cluster(link)
    except NotRunning:
        return None
    if with_users != bool(cluster.restored_secret) or above >= max(1, cluster.restored_revision):
        raise Conflict(
            f'the interrupted restore of "{cluster.name}" had other flags',
            why="some of its members may have their state already",
            try_=suggest("cluster down --purge", cluster=cluster.name, note="then restore again"),
        )
    return cluster.restored_revision


def check_hosts(backup: Backup, hosts: HostsFile) -> None:
    """Refuse hosts whose keys the restored cluster would refuse: Conflict (exit 5)."""
    table = key_table_of(backup)
    if revoked := [host.name for host in hosts.hosts if table.is_revoked(host.key_pair.public)]:
        raise Conflict(
            f"the backup has revoked the key that the hosts file has for {', '.join(revoked)}",
            why="host rekey or key revoke did that, and it cannot be undone",
            try_=suggest("host keys NAME NAME NAME")
            + " > hosts.toml    makes a new file for all hosts",
        )


def settings_of(backup: Backup, host: str, listen: str) -> Settings:
    """Return a backup's settings for a host, whose etcd gateways listen on its own address.

    Raises:
        ConfigError: the backup has none, or some that this version cannot use (exit 78).
    """
    recorded = backup.origin.settings
    if recorded is None:
        raise ConfigError(
            f"{backup.path} has no settings",
            why="they are recorded once all nodes, and the program that saves, are 0.6.0 or newer;"
            " a snapshot of etcd never has any",
            try_=WITHOUT_FLAG,
        )
    unusable = f"the settings in {backup.path} cannot be used"
    try_ = ("restore it with the version of zraft that wrote it", WITHOUT_FLAG)
    if unknown := [key for key in by_key(recorded) if key not in KEYS]:
        why = f"this version does not know {printable(', '.join(unknown))}"
        raise ConfigError(unusable, why=why, try_=try_)
    try:
        settings = to_jsonable(msgspec.convert(recorded, Config))
    except msgspec.ValidationError as error:
        raise ConfigError(unusable, why=str(error), try_=try_) from error
    if host and settings["etcd"]["listen"]:
        settings["etcd"]["listen"] = listen_for_host(str(settings["etcd"]["listen"]), host, listen)
    return settings


def enables_auth(backup: Backup) -> bool:
    """Return whether authentication is enabled in a backup, without reading its state machine."""
    tables = takewhile(lambda section: section[0] != MACHINE, read_sections(backup))
    return UserTable.thaw(chunk for name, chunk in tables if name == USERS).is_enabled


def open_port_warnings(
    backup: Backup, cluster: ClusterFile, *, had_credentials: bool
) -> list[Text]:
    """Return a warning if the restored etcd API lacks the backup's credentials or TLS."""
    if not cluster.etcd_listen or cluster.settings["etcd"].get("insecure"):  # that has its own
        return []
    saved, now = (backup.origin.settings or {}).get("etcd", {}), recorded_config(cluster).etcd
    had_credentials = had_credentials or bool(saved.get("ca"))
    lost_tls = bool(saved.get("cert")) and not now.cert
    if needs_credentials(cluster, now) or not (had_credentials or lost_tls):
        return []
    warning = (
        f"the backup had {('credentials' if had_credentials else 'TLS')}, but this etcd"
        " API serves only this user and root, without credentials; to admit its clients: "
        + suggest(
            "cluster up --etcd-cert FILE --etcd-key FILE --etcd-ca FILE", cluster=cluster.name
        )
    )
    return [warning]


def changed_settings(backup: Backup, settings: Sections) -> list[Difference] | None:
    """Return how a restored cluster's settings differ from the backup's; None if it has none."""
    recorded = backup.origin.settings
    if recorded is None:
        return None
    return [one for one in differences(recorded, settings) if not one.key.startswith("machine.")]
