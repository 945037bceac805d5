"""The hosts file: a static list of machines with pre-generated keys.

    $ zraft host keys zraft-0.zraft zraft-1.zraft zraft-2.zraft > hosts.toml

It is meant for tools that start machines automatically: Kubernetes, Nomad, Ansible. Each host has
the whole file and finds its entry by name. Anyone with the file can impersonate any of the hosts.
"""

import contextlib
import re
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from zraft import clock
from zraft.advice import quoted, suggest
from zraft.cluster.connect.credentials import ADVANCE_FORMAT, NO_ID, AccessFile, render_access_file
from zraft.cluster.connect.pasted import LIMIT_BYTES, load_toml
from zraft.cluster.connect.ports import HIGHEST_STORED_PORT, HOST_FORMS, split_host
from zraft.errors import ConfigError, Conflict, ControlError
from zraft.inputs.files import Source, name_of, read_text
from zraft.storage.files import PRIVATE_DIRECTORY, DiskStep
from zraft.storage.private import sync_names
from zraft.system.files import fsync
from zraft.text import printable
from zraft.topology.addresses import (
    FIRST_PORT,
    KnownMember,
    NodeAddress,
    host_and_port,
    tcp_endpoint,
)
from zraft.topology.hostnames import is_hostname
from zraft.topology.keys import KEY_BYTES, KeyPair, Role, new_key_pair, pair_of
from zraft.topology.paths import render_toml

FORMAT = 1
FIRST_START_FORMAT = 2  # with access keys, and perhaps the permission to create the cluster
_KEY = re.compile(f"[0-9a-fA-F]{{{2 * KEY_BYTES}}}")
CREATE_FOR_S = 86_400
_READABLE = 0o644
# The files that mark a directory which a tool packs, each with that tool's list of exceptions.
_PACKED = {
    "Dockerfile": ".dockerignore",
    "Containerfile": ".dockerignore",
    "Chart.yaml": ".helmignore",
}


class HostEntry(msgspec.Struct, frozen=True):
    """One host: its name or IP address, with an optional `:PORT`, and its key pair."""

    name: str
    key: str
    secret: str

    @property
    def key_pair(self) -> KeyPair:
        """Return its key pair."""
        return KeyPair(bytes.fromhex(self.key), bytes.fromhex(self.secret))

    @property
    def address(self) -> str:
        """Return its name or IP address, as `split_host` spells it."""
        return split_host(self.name, HIGHEST_STORED_PORT)[0]

    @property
    def port(self) -> int:
        """Return the first port of the cluster there."""
        return split_host(self.name, HIGHEST_STORED_PORT)[1] or FIRST_PORT


class HostsFile(msgspec.Struct, frozen=True):
    """The content of a hosts file. The first host creates the cluster."""

    format: int
    hosts: list[HostEntry]
    create_until: int = 0  # Unix time, in seconds
    app_key: str = ""
    admin_key: str = ""

    @property
    def access_keys(self) -> list[tuple[str, Role, str]]:
        """Return the label, role and public key of each access file that was made with it."""
        keys = [("app", Role.CLIENT, self.app_key), ("admin", Role.ADMIN, self.admin_key)]
        return [(label, role, key.lower()) for label, role, key in keys if key]

    def may_create(self) -> bool:
        """Return whether the first host may create the cluster now, without a command."""
        return clock.wall_time_ns() < self.create_until * 10**9

    def find(self, address: str, port: int = 0) -> HostEntry:
        """Return this machine's entry, matched by `address` if given, else by its hostname.

        Raises:
            ControlError: there is none, or its host name fits several (exit 2).
        """
        own = socket.gethostname().lower()
        hosts = [host for host in self.hosts if port in {0, host.port}]
        for wanted in (address, own):
            for host in hosts:
                if host.address == wanted:
                    return host
        named = [host for host in hosts if is_hostname(host.address)]
        found = [host for host in named if address.startswith(f"{host.address}.")] or [
            host for host in named if host.address.partition(".")[0] == own.partition(".")[0]
        ]
        if len({host.address for host in found}) == 1:
            return found[0]
        problem = "fits several hosts of" if found else "is not in"
        raise ControlError(
            f"this machine, {address or printable(own)}, {problem} the hosts file",
            why=f"it has {', '.join(host.name for host in found or self.hosts)}",
            try_=(
                "--host NAME    as the file has it",
                suggest("host keys --add FILE NAME", note="adds a host"),
            ),
        )

    def without(self, absent: Iterable[str]) -> list[HostEntry]:
        """Return the hosts, except those that `--absent` names.

        Raises:
            ControlError: it names a host that is not in the file (exit 2).
        """
        left_out = []
        for name in absent:
            try:
                address, port = split_host(name, HIGHEST_STORED_PORT)
            except ValueError:
                address, port = "", 0
            found = [
                host for host in self.hosts if host.address == address and port in {0, host.port}
            ]
            if not found:
                raise ControlError(
                    f'--absent: "{printable(name)}" is not in the hosts file',
                    why=f"it has {', '.join(host.name for host in self.hosts)}",
                )
            left_out += found
        return [host for host in self.hosts if host not in left_out]


def supervisors_of(
    hosts: Iterable[HostEntry], ips: Mapping[str, list[str]]
) -> dict[str, HostEntry]:
    """Return the hosts by their supervisors' endpoints, omitting those with no IP address."""
    return {
        tcp_endpoint(ips[host.address][0], host.port, host.key): host
        for host in hosts
        if ips.get(host.address)
    }


def new_entries(
    names: Iterable[str], known: HostsFile | None = None, highest_port: int = HIGHEST_STORED_PORT
) -> HostsFile:
    """Return a hosts file with these hosts, after those of another one.

    Raises:
        ControlError: a name is invalid or repeated (exit 2).
    """
    hosts = [] if known is None else [*known.hosts]
    taken = {(host.address, host.port) for host in hosts}
    for name in names:
        try:
            address, port = split_host(name, highest_port)
            if (address, port or FIRST_PORT) in taken:
                raise ValueError("it is there already")
        except ValueError as error:
            raise ControlError(
                f'"{printable(name)}" cannot be one more host',
                why=f"{error}; {HOST_FORMS}, one in each argument",
                try_=suggest("host keys zraft-0.zraft zraft-1.zraft zraft-2.zraft"),
            ) from None
        taken.add((address, port or FIRST_PORT))
        keys = new_key_pair()
        spelled = host_and_port(address, port) if port else address
        hosts.append(HostEntry(spelled, keys.public.hex(), keys.secret.hex()))
    if known is None or not known.access_keys:
        return HostsFile(FORMAT, hosts)
    # Keys that have had a cluster must not create another one.
    return msgspec.structs.replace(known, hosts=hosts, create_until=0)


def render_hosts_file(file: HostsFile) -> str:
    """Return the text that `read_hosts_file` reads back."""
    names = ("format", "create_until", "app_key", "admin_key")
    fields = {name: value for name in names if (value := getattr(file, name))}
    heading = "# The hosts of a zraft cluster, with their keys. Keep this file secret.\n"
    return heading + render_toml(fields, hosts=msgspec.to_builtins(file.hosts))


def read_hosts_file(path: Source) -> HostsFile:
    """Read and parse a hosts file. ConfigError if it is unreadable or invalid (exit 78)."""
    text = read_text(path, what="the hosts file", limit_bytes=LIMIT_BYTES, error=ConfigError)
    return parse_hosts_file(text, name_of(path))


def parse_hosts_file(text: str, source: str) -> HostsFile:
    """Parse a hosts file, which may have been pasted. ConfigError if it is invalid."""
    try:
        fields = load_toml(text)
        _check_outline(fields)
        file = msgspec.convert(fields, HostsFile)
        for label, _, key in file.access_keys:
            if not _KEY.fullmatch(key):
                raise ValueError(f"{label}_key is not {2 * KEY_BYTES} hex digits")
        return msgspec.structs.replace(file, hosts=_checked_hosts(file.hosts, text))
    except (ValueError, msgspec.ValidationError) as error:
        raise ConfigError(
            f"{source} is not a hosts file",
            why=printable(str(error)),
            try_=suggest("host keys NAME NAME NAME") + " > hosts.toml    makes one",
        ) from error


def _check_outline(fields: Mapping[str, object]) -> None:
    if not fields:
        raise ValueError("it is empty; note that `> FILE` empties a file before --add reads it")
    version = fields.get("format")
    if isinstance(version, int) and version > FIRST_START_FORMAT:
        raise ValueError(
            f"it has format {version}, and this zraft reads formats up to {FIRST_START_FORMAT}"
        )
    for key, value in fields.items():
        if key != "hosts" and isinstance(value, list | dict):  # a host would go unnoticed
            raise ValueError(f'it has a table "{key}"; each host begins with [[hosts]]')
    if not fields.get("hosts"):
        raise ValueError("it has no [[hosts]]")


def _checked_hosts(hosts: Iterable[HostEntry], text: str) -> list[HostEntry]:
    """Return the hosts with their keys in lower case. ValueError names the first wrong one."""
    checked = []
    seen: set[object] = set()
    for number, host in enumerate(hosts, 1):
        try:
            location = (host.address, host.port)
            if not (_KEY.fullmatch(host.key) and _KEY.fullmatch(host.secret)):
                raise ValueError(f"key and secret are {2 * KEY_BYTES} hex digits each")
            keys = host.key_pair
            if pair_of(keys.secret) != keys:
                raise ValueError("its key does not belong to its secret")
            if location in seen or keys in seen:
                raise ValueError("an earlier host has the same name or key")
        except ValueError as error:
            raise ValueError(f"{_position(text, number)}: {error}") from None
        seen |= {location, keys}
        checked.append(HostEntry(host.name.strip(), keys.public.hex(), keys.secret.hex()))
    return checked


def _position(text: str, number: int) -> str:
    """Return where the host with this number is in the text of a file."""
    starts = [found.start() for found in re.finditer(r"\[\[hosts\]\]", text)]
    if number > len(starts):
        return f"host {number}"
    line = text.count("\n", 0, starts[number - 1]) + 1
    return f"host {number}, at line {line}"


def write_keys(hosts: HostsFile, cluster: str, directory: Path) -> HostsFile:
    """Write the three files of `host keys --into` into a new or empty directory.

        DIR/hosts.toml    for the hosts. It lets the first one create the cluster, for a day
        DIR/app.zraft     an access file for the application
        DIR/admin.zraft   one for the jobs that release and back up

    Only the directory is private. Compose mounts each file by itself, with its owner and mode, into
    a container that runs as another user.

    Raises:
        Conflict: the directory has files; nothing was changed (exit 5).
        StorageError: a disk operation failed, and no file is left (exit 74).
    """
    app, admin = new_key_pair(), new_key_pair()
    hosts = msgspec.structs.replace(
        hosts,
        format=FIRST_START_FORMAT,
        create_until=clock.wall_time_ns() // 10**9 + CREATE_FOR_S,
        app_key=app.public.hex(),
        admin_key=admin.public.hex(),
    )
    members = [
        KnownMember(f"n{number}", NO_ID, str(NodeAddress(host.address, host.port, 0)), host.key)
        for number, host in enumerate(hosts.hosts, 1)
    ]
    texts = {".gitignore": "*\n", "hosts.toml": render_hosts_file(hosts)}
    for (label, role, _), keys in zip(hosts.access_keys, (app, admin), strict=True):
        access = AccessFile(
            format=ADVANCE_FORMAT,
            cluster=cluster,
            cluster_id=NO_ID,
            label=label,
            role=role,
            secret=keys.secret.hex(),
            index=0,
            create_until=hosts.create_until,
            members=members,
        )
        texts[f"{label}.zraft"] = render_access_file(access)
    with DiskStep("write", directory):
        _write_all_or_none(directory, texts)
    return hosts


def _write_all_or_none(directory: Path, texts: dict[str, str]) -> None:
    with contextlib.suppress(FileExistsError):
        directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True)
    if not directory.is_dir() or any(directory.iterdir()):
        wanted = "empty" if directory.is_dir() else "a directory"
        raise Conflict(
            f"{directory} is not {wanted}; nothing was written",
            why="it may hold the only copy of a cluster's keys",
            try_="--into with the name of a new directory",
        )
    directory.chmod(PRIVATE_DIRECTORY)
    with contextlib.ExitStack() as undo:
        for name, text in texts.items():
            path = directory / name
            with path.open("x", encoding="utf-8") as file:
                undo.callback(path.unlink)
                path.chmod(_READABLE)
                file.write(text)
                file.flush()
                fsync(file.fileno())
        undo.pop_all()
    sync_names(directory / "hosts.toml")


def packing_warnings(directory: Path) -> list[str]:
    """Name the images and charts that may get the keys: only git obeys a file inside `DIR`."""
    directory = directory.resolve()
    warnings = []
    for parent in directory.parents:
        inside = directory.relative_to(parent)
        for name in {name for mark, name in _PACKED.items() if (parent / mark).exists()}:
            if not _ignores(parent / name, inside):
                warnings.append(
                    f"an image or a chart that is made of {quoted(parent)} may get these keys;"
                    f" add the line {inside} to its {name}"
                )
    return warnings


def _ignores(file: Path, path: Path) -> bool:
    try:
        lines = file.read_text("utf-8-sig", errors="replace").splitlines()
    except OSError:
        return False
    patterns = {line.strip().strip("/") for line in lines}
    return not patterns.isdisjoint({"*", f"**/{path.name}", str(path), *map(str, path.parents)})
