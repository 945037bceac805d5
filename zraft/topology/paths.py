"""The state and run directories of a cluster, and its `cluster.toml`.

    STATE/<cluster>/cluster.toml                        this file's `ClusterFile`
    STATE/<cluster>/{host.key,known.json}               with tcp: see `keys` and `addresses`
    STATE/<cluster>/names.json                          resolved names: `zraft.topology.hostnames`
    STATE/<cluster>/{joining.json,rekey/,.replacing.n1} while such a command is unfinished
    STATE/<cluster>/first-start                         until a hosts file's access keys are valid
    STATE/<cluster>/supervisor/{lock,state.json,moved,log.jsonl,err}
    STATE/<cluster>/supervisor/etcd-n1/{lock,err}       a node's etcd gateway
    STATE/<cluster>/n1/{member.json,boot.json,lock,node.json,exit.json,wal/,
                        log.jsonl,trace.jsonl,err}
    STATE/<cluster>/n1.{removed,quarantine}-<member id> a former member's data
    RUN/zraft/<8 hex of the cluster directory's real path>/{s.ctl,n1.peer,n1.client,n1.ctl,n1.bulk}
    RUN/zraft/access-<hash of the file>/@access-file/   the cache for `$ZRAFT_ACCESS_FILE`

STATE is `$ZRAFT_HOME`, else `$XDG_STATE_HOME/zraft`, else `~/.local/state/zraft`. RUN is
`$XDG_RUNTIME_DIR`, else `/tmp/zraft-<uid>`; it must belong to this user and be closed to others.
The path of a Unix socket has at most 107 bytes, on macOS 103, so these are short. When the cluster
comes up, the cluster file records the socket directory, so that a shell with another environment
still finds it.

This module only computes paths; the supervisor creates the directories.
"""

import contextlib
import hashlib
import os
import re
import tomllib
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Annotated, Literal

import msgspec
lazy import tomli_w

from zraft.advice import Advisor, Text, quoted, suggest
from zraft.errors import ConfigError, ControlError, ForeignDataError, NotRunning, StorageError
from zraft.inputs.files import read_text
from zraft.inputs.settings import FORMATS, format_of, joined_if_list
from zraft.system import IS_LINUX
from zraft.topology.addresses import (
    WEB_PORT,
    EndpointKind,
    KnownMember,
    NodeAddress,
    host_and_port,
    read_known,
    tcp_endpoint,
)
from zraft.topology.hostnames import is_hostname, read_cached_ips
from zraft.topology.keys import KEY_FILE, KeyPair, read_key_pair
lazy from zraft.topology.resolver import begin_lookup, fresh_ips

FORMAT = 1
"""The format of `cluster.toml`: the fields and settings of 0.4.3.

Readers reject any other key, so a file with one needs the next number. A file without one keeps
this number, so that older programs on the same machine can read it and a host can be downgraded
until the level rises.
"""
NEWEST_FORMAT = max(FORMATS.values())
MAX_FILE_BYTES = 64 << 20  # of `cluster.toml`, which lists all former members
JOINING_FILE = "joining.json"
FIRST_START_FILE = "first-start"
MOVED_FILE = "supervisor/moved"
STAGING_DIRECTORY = "rekey"
REPLACING_PREFIX = ".replacing."
EPHEMERAL_PREFIX = "zraft-ephemeral-"
DEFAULT_CLUSTER = "default"
ACCESS_FILE_VARIABLE = "ZRAFT_ACCESS_FILE"
ACCESS_FILE_CLUSTER = "@access-file"
"""Stands for the cluster of that variable's file. No other cluster can have this name."""
LOOPBACK = "127.0.0.1"
ALL_INTERFACES = frozenset({"", "0.0.0.0", "::"})
"""The values of `listen` with which a named host listens on all interfaces."""
MAX_SOCKET_PATH_BYTES = 107 if IS_LINUX else 103
MAX_NODES = 9  # of a cluster on one host, at one time
MAX_NODE_NAME = 12

_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,31}")

_NODE_NAME = re.compile(rf"[a-z][a-z0-9_-]{{0,{MAX_NODE_NAME - 1}}}")
_TAKEN = frozenset(
    """supervisor s all up down leader follower followers candidate random minority majority
    learner learners voters""".split()
)

HexId = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$")]
"""A member's or a cluster's id as it is written in files."""

NodeName = Annotated[str, msgspec.Meta(pattern=f"^{_NODE_NAME.pattern}$")]


class MemberRecord(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A node of the cluster. Only the log decides who votes.

    `new`: its directory may not exist yet. `joined`: it was added after `up`, so it is not in the
    base configuration. `position` is its slot among the tcp ports and never changes. In old files
    without this field it is -1: use the position in the list.
    """

    name: NodeName
    member_id: HexId
    new: bool = True
    joined: bool = False
    position: int = -1


class FormerMember(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A member that was removed. It is never started again, and its member id is never reused.

    Its directory was renamed to `data`, inside the cluster's directory. `data` is empty if it was
    deleted or never existed. `moved` is false between the decision and the renaming.
    """

    name: NodeName
    member_id: HexId
    joined: bool
    position: int
    how: Literal["removed", "replaced"]
    data: str
    moved: bool
    wall_ms: int  # ms since the epoch, for display


class ClusterFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`cluster.toml`: identity, the nodes of this host, and the settings they run with.

    With tcp, `host` is the address at which other hosts reach this one, `base_port` the first of
    the cluster's ports here, and `key` this host's public key. Clusters from before 0.3.0 have
    neither `host` nor `key`; they get both when they come up after a full stop.

    `listen` is the address on which this host listens, if the others reach it at another one.

    `birth` is the bootstrap configuration (names and ids). It is set on hosts that joined later,
    which never had any of the original members.

    `http` is the value of `up --http`: HOST:PORT, "off", or empty for the default.

    `elsewhere` and `numbers` are never in the file: `read_cluster` takes them from `known.json` and
    `names.json`.
    """

    format: int
    name: str
    cluster_id: HexId
    transport: Literal["ipc", "tcp"]
    socket_dir: str
    base_port: int  # 0 with ipc
    ephemeral: bool
    members: list[MemberRecord] = []
    settings: dict[str, dict[str, object]] = {}
    restored_from: str = ""  # the backup from which new members' directories are created
    former: list[FormerMember] = []
    host: str = ""
    key: str = ""
    http: str = ""
    birth: list[tuple[NodeName, HexId]] = []
    listen: str = ""
    elsewhere: list[KnownMember] = []
    numbers: dict[str, str] = {}
    restored_revision: int = 0  # with `restored_from`: where the store begins, if that is chosen
    restored_secret: str = ""  # with `restored_from`: signs tokens, if the users of etcd come along

    @property
    def cluster_bytes(self) -> bytes:
        """The cluster id as every frame carries it: eight bytes."""
        return bytes.fromhex(self.cluster_id)

    @property
    def http_address(self) -> str:
        """The HOST:PORT of this host's HTTP server; empty if it has none."""
        if self.http:
            return "" if self.http == "off" else self.http
        if not self.key or not self.base_port:
            return ""
        return f"{loopback_of(self.host)}:{self.base_port + WEB_PORT}"

    @property
    def names(self) -> list[str]:
        """The names of all known nodes: those of this host, in the order of the file, first."""
        return [m.name for m in self.members] + [m.name for m in self.elsewhere]

    @property
    def base(self) -> list[tuple[str, int]]:
        """The base configuration, with the names and ids from `up`: the same in every directory."""
        if self.birth:
            return [(name, int(member_id, 16)) for name, member_id in self.birth]
        found = [
            (self.position(member), member.name, member.member_id)
            for member in self.members
            if not member.joined
        ]
        found += [(m.position, m.name, m.member_id) for m in self.former if not m.joined]
        return [(name, int(member_id, 16)) for _, name, member_id in sorted(found)]

    def position(self, member: MemberRecord) -> int:
        """Return which slot of tcp ports a member uses."""
        return member.position if member.position >= 0 else self.members.index(member)

    def member(self, name: str) -> MemberRecord | None:
        """Return the record of a node of this host, or None if there is no such node."""
        return next((member for member in self.members if member.name == name), None)

    def remote(self, name: str) -> KnownMember | None:
        """Return the record of a node on another host, or None if there is no such node."""
        return next((member for member in self.elsewhere if member.name == name), None)

    def member_id(self, name: str) -> int:
        """Return the member id of `name`; ControlError if there is no such node."""
        member = self.member(name) or self.remote(name)
        if member is not None:
            return int(member.member_id, 16)
        raise ControlError(
            f'no node "{name}"',
            why=f"cluster {self.name} has {', '.join(self.names)}",
            try_=suggest("node list"),
        )

    def address(self, name: str) -> NodeAddress:
        """Return where a node of this host listens, with tcp."""
        member = self.member(name)
        assert member is not None, f"no node {name} here"
        return NodeAddress(self.host or LOOPBACK, self.base_port, self.position(member))

    def local_socket(self, name: str) -> Path:
        """Return the Unix socket at which a node that uses tcp serves its own gateway."""
        return Path(self.socket_dir, f"{name}.local")

    def endpoint(self, name: str, kind: EndpointKind) -> str:
        """Return the endpoint at which this host reaches a node.

        Control sockets of this host's nodes use ipc, whatever the transport.
        """
        remote = self.remote(name)
        if remote is not None:
            return self.reach(remote).endpoint(kind, remote.key)
        if self.transport == "ipc" or kind == "ctl":
            return f"ipc://{self.socket_dir}/{name}.{kind}"
        address = self.address(name)
        return address.at(self.own_number).endpoint(kind, self.key)

    @property
    def own_number(self) -> dict[str, str]:
        """This host's name, mapped to the IP address for local connections; empty if unnamed."""
        if not is_hostname(self.host):
            return {}
        return {self.host: LOOPBACK if self.listen in ALL_INTERFACES else self.listen}

    def reach(self, member: KnownMember) -> NodeAddress:
        """Return the address of a node on another host, resolved if its IP address is cached."""
        return NodeAddress.parse(member.address).at(self.numbers)

    @property
    def hosts(self) -> dict[str, str]:
        """The host of each known node; empty for a cluster that listens only on loopback."""
        if self.host in {"", LOOPBACK} and not self.elsewhere:
            return {}
        here = {member.name: self.host for member in self.members}
        return here | {member.name: member.host for member in self.elsewhere}

    def bound(self, endpoint: str) -> str:
        """Return the bind endpoint for one of this host's advertised endpoints."""
        if not self.listen or not endpoint.startswith("tcp://"):
            return endpoint
        return tcp_endpoint(self.listen, int(endpoint.rpartition(":")[2]))

    @property
    def etcd_listen(self) -> tuple[str, int] | None:
        """The address and first port of this host's etcd gateways; None if it has none.

        Raises:
            ConfigError: the setting was edited, and is not ADDR:PORT.
        """
        text = str(self.settings.get("etcd", {}).get("listen", ""))
        if not text:
            return None
        found = re.fullmatch(r"\[?([0-9a-f.:]+)\]?:([0-9]{1,5})", text)
        if found is None:
            raise ConfigError(
                f'etcd.listen in cluster.toml of "{self.name}" is not ADDR:PORT',
                try_="undo the last change to that file",
            )
        shares_machine = found[1] == LOOPBACK and is_loopback(self.host)  # see `loopback_of`
        return self.host if shares_machine else found[1], int(found[2])

    @property
    def etcd_is_local(self) -> bool:
        """Whether only this machine can reach its etcd gateways."""
        return self.etcd_listen is None or is_loopback(self.etcd_listen[0])

    def etcd_address(self, name: str) -> tuple[str, int]:
        """Return where the etcd gateway of a node of this host listens."""
        assert self.etcd_listen is not None, "it has no gateways"
        host, first_port = self.etcd_listen
        return host, first_port + self.address(name).slot

    def etcd_url(self, name: str) -> str:
        """Return the URL of a member's etcd gateway; empty if there is none within reach.

        All hosts are taken to have the same first port, which a host adopts when it joins.
        """
        remote = self.remote(name)
        if self.etcd_listen is None or (remote is None and self.member(name) is None):
            return ""
        if remote is None:
            host, port = self.etcd_address(name)
            if host in ALL_INTERFACES:
                host = self.host or LOOPBACK
        elif self.etcd_is_local and not is_loopback(remote.host):
            return ""
        else:
            host, port = remote.host, self.etcd_listen[1] + NodeAddress.parse(remote.address).slot
        scheme = "https" if self.settings["etcd"].get("cert") else "http"
        return f"{scheme}://{host_and_port(host, port)}"

    @property
    def etcd_urls(self) -> list[str]:
        """The URLs of all etcd gateways within reach, whether or not they run."""
        return [url for name in self.names if (url := self.etcd_url(name))]

    def supervisor_endpoint(self) -> str:
        """Return the endpoint of the supervisor's control socket."""
        return f"ipc://{self.socket_dir}/s.ctl"


def is_loopback(host: str) -> bool:
    """Return whether a host is a loopback address in canonical form; a name is not."""
    return host == "::1" or re.fullmatch(r"127(\.[0-9]{1,3}){3}", host) is not None


def loopback_of(host: str) -> str:
    """Return the loopback address for a host; hosts that share a machine have one each.

    Everything from 127.0.0.0 to 127.255.255.255 is such an address.
    """
    return host if host.startswith("127.") else LOOPBACK


def check_node_name(name: str) -> str:
    """Return `name` if it can name a node; ControlError otherwise.

    Words that commands use to select nodes, and names already used in the cluster's directory, are
    not allowed.
    """
    if not _NODE_NAME.fullmatch(name) or name in _TAKEN:
        raise ControlError(
            f'"{name}" cannot name a node',
            why=f"a name is a letter and up to {MAX_NODE_NAME - 1} of a-z 0-9 _ -, and not a role",
            try_=suggest("node add", note="(takes the first free of n1, n2, …)"),
        )
    return name


def state_root(environ: Mapping[str, str]) -> Path:
    """Return STATE, the directory that holds all clusters of this user."""
    if home := environ.get("ZRAFT_HOME"):
        return Path(home)
    if state := environ.get("XDG_STATE_HOME"):
        return Path(state) / "zraft"
    return Path(environ.get("HOME") or "~").expanduser() / ".local" / "state" / "zraft"


def check_cluster_name(name: str) -> str:
    """Return `name` if it can name a cluster; ControlError otherwise."""
    if not _NAME.fullmatch(name):
        raise ControlError(
            f'"{name}" cannot name a cluster',
            why="a name is 1 to 32 characters of a-z 0-9 . _ - and starts with a letter or digit",
            try_=suggest("cluster up", cluster="my-cluster"),
        )
    return name


def selected_cluster(environ: Mapping[str, str]) -> str:
    """Return the cluster of a command or a client that names none."""
    unnamed = ACCESS_FILE_CLUSTER if environ.get(ACCESS_FILE_VARIABLE) else DEFAULT_CLUSTER
    return environ.get("ZRAFT_CLUSTER") or unnamed


def refuse_empty_choice(
    name: str | None, environ: Mapping[str, str], argument: str = "the cluster's name"
) -> None:
    """Raise ControlError for an empty name or variable that chooses the cluster."""
    variables = ["ZRAFT_HOME"]
    if name is None:  # the first of these that is set decides
        variables += [one for one in ("ZRAFT_CLUSTER", ACCESS_FILE_VARIABLE) if one in environ][:1]
    if name == "":
        empty, way_out = argument, 'name the cluster; the default one is "default"'
    elif empty := next((one for one in variables if environ.get(one) == ""), ""):
        way_out = f"give it a value, or use the default: unset {empty}"
    else:
        return
    raise ControlError(
        f"{empty} is empty; nothing was done",
        why="a variable of a script may be unset, and the default may be the wrong cluster",
        try_=way_out,
    )


def advisor_for(directory: Path, environ: Mapping[str, str] = os.environ) -> Advisor:
    """Return what renders advice about the cluster STATE/NAME, for a reader in this environment."""
    name = directory.name
    is_found = directory.parent == state_root(environ) or name == ACCESS_FILE_CLUSTER
    is_default = name == DEFAULT_CLUSTER == selected_cluster(environ)
    return Advisor(name, is_default, home="" if is_found else os.fspath(directory.parent))


def cluster_dir(name: str, environ: Mapping[str, str]) -> Path:
    """Return STATE/<name>: a directory, or a link to the one given with `--dir`."""
    if name == ACCESS_FILE_CLUSTER:
        return _access_cache(environ) / name
    return state_root(environ) / check_cluster_name(name)


def _access_cache(environ: Mapping[str, str]) -> Path:
    """Return a place for what is known about the access file's cluster; another file has another.

    In a container whose root is read-only, /dev/shm may be all that is writable.
    """
    path, content = Path(environ.get(ACCESS_FILE_VARIABLE, "")), b""
    with contextlib.suppress(OSError):  # its reader reports that
        if path.is_file() and path.stat().st_size <= MAX_FILE_BYTES:
            content = path.read_bytes()
    roots = runtime_root(environ), Path(f"/dev/shm/zraft-{os.getuid()}")
    writable = (root for root in roots if os.access(root.parent, os.W_OK))
    root = next(writable, None) or state_root(environ) / ".access"
    return root / f"access-{hashlib.sha256(content).hexdigest()[:16]}"


def runtime_root(environ: Mapping[str, str]) -> Path:
    """Return the directory that contains the clusters' socket directories."""
    if run := environ.get("XDG_RUNTIME_DIR"):
        return Path(run) / "zraft"
    return Path(f"/tmp/zraft-{os.getuid()}")  # its creator checks owner and mode


def socket_dir(directory: Path, environ: Mapping[str, str]) -> Path:
    """Return the directory of a cluster's sockets; ConfigError if its path is too long."""
    path = runtime_root(environ) / _digest(directory)
    longest = len(os.fsencode(path)) + 1 + MAX_NODE_NAME + len(".client")
    if longest > MAX_SOCKET_PATH_BYTES:
        raise ConfigError(
            f"{path} is too long for Unix sockets",
            why=f"a socket's path would have {longest} bytes; the limit is {MAX_SOCKET_PATH_BYTES}",
            try_="set XDG_RUNTIME_DIR to a shorter path",
        )
    return path


def has_moved(directory: Path, cluster: ClusterFile) -> bool:
    """Return whether the cluster file was last used at another path: it was moved or copied."""
    return Path(cluster.socket_dir).name != _digest(directory)


def _digest(directory: Path) -> str:
    return hashlib.sha256(os.fsencode(os.path.realpath(directory))).hexdigest()[:8]


_parse_toml = lru_cache(maxsize=1)(tomllib.loads)  # it takes 3 ms, and a client asks twice


def read_cluster_file(directory: Path) -> ClusterFile:
    """Return the cluster file of a cluster's directory.

    Raises:
        NotRunning: there is no such cluster.
        ForeignDataError: the file is not a cluster file, or has a newer format.
        StorageError: it cannot be read.
    """
    path = directory / "cluster.toml"
    try:
        text = read_text(
            path, what="the cluster file", limit_bytes=MAX_FILE_BYTES, error=StorageError
        )
    except StorageError as error:
        if not isinstance(error.__cause__, FileNotFoundError | NotADirectoryError):
            raise
        raise _no_cluster(path) from None
    try:
        fields = _parse_toml(text)
        if isinstance(fields.get("format"), int) and fields["format"] > NEWEST_FORMAT:
            raise ForeignDataError(
                f"{path} has format {fields['format']}",
                why=f"this zraft reads formats up to {NEWEST_FORMAT}",
                try_="use the newer version of zraft that wrote it",
            )
        cluster = msgspec.convert(fields, ClusterFile)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise ForeignDataError(
            f"{path} is not a cluster file",
            why=str(error),
            try_=(
                "if a newer version of zraft wrote it, use that version",
                "otherwise restore it from a copy, or use another cluster name",
            ),
        ) from error
    for section, values in cluster.settings.items():
        values.update({key: joined_if_list(f"{section}.{key}", values[key]) for key in values})
    return cluster


def missing_target(link: Path) -> StorageError | None:
    """Return the error for an entry in STATE whose `--dir` is missing; None for any other."""
    target = Path(os.path.realpath(link))
    if not link.is_symlink() or target.exists() or target.name.startswith(EPHEMERAL_PREFIX):
        return None
    return StorageError(
        f"{link} points to {target}, which does not exist",
        why="the directory was moved or deleted, or its disk is not mounted",
        try_=("mount it again", f"or forget the cluster: rm {quoted(link)}"),
    )


def _no_cluster(path: Path) -> NotRunning:
    """Return the error for a missing cluster file. A user who named none may mean another one."""
    name = path.parent.name
    if lost := missing_target(path.parent):
        return NotRunning(f'no cluster "{name}"', why=f"{lost.what}: {lost.why}", try_=lost.advice)
    tries: list[Text] = [suggest("cluster up -n 5", cluster=name), suggest("cluster list")]
    if name == DEFAULT_CLUSTER:
        with contextlib.suppress(OSError):
            found = (file.parent.name for file in path.parent.parent.glob(f"*/{path.name}"))
            others = sorted(filter(_NAME.fullmatch, found))[:3]
            tries[:0] = (f"export ZRAFT_CLUSTER={one}    if you mean that one" for one in others)
    return NotRunning(f'no cluster "{name}"', why=f"{path} does not exist", try_=tuple(tries))


def render_cluster_file(cluster: ClusterFile) -> str:
    """Return the TOML that `read_cluster_file` reads back."""
    plain = msgspec.to_builtins(cluster)
    members, settings, former = (plain.pop(key) for key in ("members", "settings", "former"))
    del plain["elsewhere"], plain["numbers"]  # stored in other files
    used = (FORMATS.get(key, FORMAT) for key, value in plain.items() if value)
    plain["format"] = max(format_of(settings), *used)
    newer = {"host", "key", "http", "birth", "listen"}  # versions before 0.3.0 do not know them
    optional = newer | FORMATS.keys()
    plain = {key: value for key, value in plain.items() if value or key not in optional}
    heading = "# Written by zraft. Member ids are identities: never edit them.\n"
    text = heading + render_toml(plain, members=members, former=former)
    return f"{text}\n{render_toml({'settings': settings})}" if settings else text


def render_toml(fields: Mapping[str, object], **arrays: Iterable[Mapping[str, object]]) -> str:
    """Return TOML with these fields, and then a table `[[name]]` for each element of an array."""
    # tomli_w would write short elements inline, which `pasted.py` cannot repair.
    tables = (f"[[{name}]]\n{tomli_w.dumps(one)}" for name in arrays for one in arrays[name])
    return "\n".join([tomli_w.dumps(fields), *tables])


def read_cluster(directory: Path, *, look_up: bool = False) -> ClusterFile:
    """Return the cluster file, with the members on other hosts from `known.json`.

    With `look_up`, stale host names are resolved first, which may block.

    Raises: see `read_cluster_file`.
    """
    cluster = read_cluster_file(directory)
    known = read_known(directory) if cluster.transport == "tcp" else None
    if known is None or known.cluster_id != cluster.cluster_id:
        return cluster
    here = {member.name for member in cluster.members}  # it may have replaced one elsewhere
    elsewhere = [m for m in known.members if m.address and m.name not in here]
    names = _names_in(elsewhere)
    numbers: dict[str, str] = {}
    if names and look_up:
        numbers = fresh_ips(directory, names)
    elif names:
        numbers = read_cached_ips(directory)
    return msgspec.structs.replace(cluster, elsewhere=elsewhere, numbers=numbers)


def refresh_cached_ips(
    directory: Path, cluster: ClusterFile, start: Callable[..., object] | None = None
) -> None:
    """Resolve the host names in threads that `start` begins, unless the cache is fresh."""
    names = _names_in(cluster.elsewhere)
    if names:
        begin_lookup(directory, names, start)


def _names_in(members: Iterable[KnownMember]) -> set[str]:
    return {member.host for member in members if is_hostname(member.host)}


def read_keys(directory: Path, cluster: ClusterFile) -> KeyPair | None:
    """Return the key pair with which this host talks to a cluster over tcp; None with ipc.

    Raises:
        ConfigError: it is missing, open to others, or not the one in `cluster.toml` (exit 78).
    """
    if cluster.transport == "ipc":
        return None
    if not cluster.key:
        raise ConfigError(
            f'cluster "{cluster.name}" has no keys yet',
            why="a version before 0.3.0 started it; since then, tcp is always encrypted",
            try_=suggest("cluster down", cluster=cluster.name)
            + ", then up: it gets them when it starts",
        )
    keys = read_key_pair(directory)
    if keys.public.hex() != cluster.key:
        raise ConfigError(
            f"{directory / KEY_FILE} is not the key of this host",
            why="cluster.toml names another one, which the other processes expect",
            try_=suggest(
                "host rekey", cluster=directory.name, note="finishes the interrupted change"
            )
            if (directory / STAGING_DIRECTORY).exists()
            else "put the right file back, from a copy of the directory",
        )
    return keys
