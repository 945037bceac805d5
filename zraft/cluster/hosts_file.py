"""A hosts file: machines that are known in advance, with keys that were made in advance.

    $ zraft host keys zraft-0.zraft zraft-1.zraft zraft-2.zraft > hosts.toml

It is for whatever starts machines by itself: Kubernetes, Nomad, Ansible. Each host has the whole
file and finds itself by its name. Whoever has the file can be each of them.
"""

from __future__ import annotations

import socket
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from zraft.addresses import FIRST_PORT, tcp_endpoint
from zraft.errors import ConfigError, ControlError
from zraft.keys import KEY_BYTES, KeyPair, new_key_pair
from zraft.paths import toml_pairs

FORMAT = 1


class HostEntry(msgspec.Struct, frozen=True):
    """A host: its name or number, with `:PORT` if it is not the usual one, and its key pair."""

    name: str
    key: str
    secret: str

    @property
    def key_pair(self) -> KeyPair:
        """Return its key pair."""
        return KeyPair(bytes.fromhex(self.key), bytes.fromhex(self.secret))

    @property
    def place(self) -> str:
        """Return its name or number, without the port."""
        return self.name.partition(":")[0]

    @property
    def port(self) -> int:
        """Return the first port of the cluster there."""
        return int(self.name.partition(":")[2] or FIRST_PORT)


class HostsFile(msgspec.Struct, frozen=True):
    """The file. The cluster begins on the first host."""

    format: int
    hosts: list[HostEntry]

    def find(self, address: str) -> HostEntry:
        """Return the entry of this machine, which others reach at `address`.

        Raises:
            ControlError: there is none (exit 2).
        """
        own = socket.gethostname()
        by_address = [host for host in self.hosts if host.place == address]
        by_name = [h for h in self.hosts if h.place.partition(".")[0] == own.partition(".")[0]]
        for host in by_address + by_name:
            return host
        raise ControlError(
            f"this machine, {own}, is not in the hosts file",
            why=f"it has {', '.join(host.name for host in self.hosts)}",
            try_=(
                "--host NAME    as the file has it",
                "zraft host keys --add FILE NAME    adds a host",
            ),
        )


def supervisors_of(
    hosts: Iterable[HostEntry], numbers: Mapping[str, list[str]]
) -> dict[str, HostEntry]:
    """Return where the supervisors of hosts listen; a host without numbers is left out."""
    return {
        tcp_endpoint(numbers[host.place][0], host.port, host.key): host
        for host in hosts
        if numbers.get(host.place)
    }


def new_entries(names: Iterable[str], known: HostsFile | None = None) -> HostsFile:
    """Return a hosts file with these hosts, after those of another one.

    Raises:
        ControlError: a name is none, or stands there twice (exit 2).
    """
    hosts = [] if known is None else [*known.hosts]
    for name in names:
        place, _, port = name.partition(":")
        if not place or (port and not port.isdecimal()) or name in {host.name for host in hosts}:
            raise ControlError(
                f'"{name}" cannot be one more host',
                why="a host is NAME or NAME:PORT, and stands there once",
                try_="zraft host keys zraft-0.zraft zraft-1.zraft zraft-2.zraft",
            )
        keys = new_key_pair()
        hosts.append(HostEntry(name, keys.public.hex(), keys.secret.hex()))
    return HostsFile(FORMAT, hosts)


def render_hosts_file(file: HostsFile) -> str:
    """Return the text that `read_hosts_file` reads back."""
    lines = [
        "# The hosts of a zraft cluster, with their keys. Whoever has this can be each of them.",
        f"format = {file.format}",
    ]
    for host in file.hosts:
        lines += ["", "[[hosts]]", *toml_pairs(msgspec.to_builtins(host))]
    return "\n".join(lines) + "\n"


def read_hosts_file(path: Path) -> HostsFile:
    """Return what a hosts file says; ConfigError if it cannot be read or is none (exit 78)."""
    try:
        file = msgspec.convert(tomllib.loads(path.read_text("utf-8")), HostsFile)
        if file.format > FORMAT or not file.hosts:
            raise ValueError(f"format {file.format}, {len(file.hosts)} hosts")
        for host in file.hosts:
            if {len(key) for key in host.key_pair} != {KEY_BYTES}:
                raise ValueError(f"the key of {host.name} is none")
    except (OSError, ValueError, msgspec.ValidationError) as error:
        raise ConfigError(
            f"{path} is not a hosts file",
            why=str(error),
            try_="zraft host keys NAME NAME NAME > hosts.toml    makes one",
        ) from error
    return file
