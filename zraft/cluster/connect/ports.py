"""Parsing this machine's addresses, and choosing free ports for a tcp cluster."""

import errno
import ipaddress
import re
import socket

from zraft.advice import suggest
from zraft.errors import ControlError, SupervisorError, Unavailable
from zraft.text import printable
from zraft.topology.addresses import (
    BLOCKS,
    ENDPOINT_KINDS,
    FIRST_PORT,
    PORTS_PER_CLUSTER,
    WEB_PORT,
    NodeAddress,
    host_and_port,
)
from zraft.topology.hostnames import is_hostname, is_ip_address
from zraft.topology.paths import LOOPBACK, loopback_of
from zraft.topology.resolver import FIRST_MS, look_up

LAST_FIRST_PORT = FIRST_PORT + (BLOCKS - 1) * PORTS_PER_CLUSTER
LOWEST_PORT = 1024  # below it, only root may listen
HIGHEST_PORT = 65535
HIGHEST_STORED_PORT = HIGHEST_PORT + 1 - PORTS_PER_CLUSTER
"""For first ports in files and codes: before 0.5.0, `host keys` allowed ephemeral ports."""
HOST_FORMS = "a host is NAME, ADDRESS, NAME:PORT, ADDRESS:PORT or [IPv6]:PORT"


def parse_address(text: str, listen: str | None) -> tuple[str, int, str | None]:
    """Parse `--host` and `--listen`; return the address, first port and listen address.

    With a `listen`, the address need not be local: it may be forwarded, as with NAT.

    Raises:
        ControlError: see `parse_host`.
    """
    if listen is None:
        return *parse_host(text, "--host"), None
    bound = _canonical_ip(listen.strip().removeprefix("[").removesuffix("]"))
    if bound is None:
        raise ControlError(
            f'--listen: "{printable(listen)}" is not a valid listen address',
            why="it must be an IP address of this machine, without a port",
            try_="--listen 0.0.0.0    listens on all of them",
        )
    if not _is_ours(bound):
        raise _not_ours("--listen", bound)
    return *parse_host(text, "--host", ours=False), bound


def split_host(text: str, highest_port: int = LAST_FIRST_PORT) -> tuple[str, int]:
    """Return host and first port of `HOST`, `HOST:PORT` or `[IPv6]:PORT`; 0 without a port.

    These rules apply to every host that a user names. The host is returned in canonical form: lower
    case, IPv6 compressed and without brackets, a name without its final dot.

    Raises:
        ValueError: others could not connect to it; the message says why.
    """
    text = text.strip()
    given, port = text, "0"
    if bracketed := re.fullmatch(r"\[([^]]*)\](?::(.*))?", text):
        given, port = bracketed[1], bracketed[2] or "0"
    elif text.count(":") == 1:
        given, _, port = text.partition(":")
    host = _canonical_ip(given)
    if host is None:
        if not is_hostname(given.removesuffix(".")):
            raise ValueError(
                f'"{printable(given)}" is neither an IP address nor the name of a host'
            )
        host = given.removesuffix(".").lower()
    elif ipaddress.ip_address(host).is_unspecified:
        raise ValueError(f"{host} means all addresses; the others need one")
    elif ipaddress.ip_address(host).is_multicast:
        raise ValueError(f"{host} is a multicast address, not that of one machine")
    elif "%" in host:
        raise ValueError(f"{printable(host)} names an interface, which only this machine knows")
    number = _port(port)
    if number is None or not (number == 0 or LOWEST_PORT <= number <= highest_port):
        raise ValueError(
            f'"{printable(port)}" cannot be the first port: the cluster takes {PORTS_PER_CLUSTER}'
            f" ports from there on, and the rule is {LOWEST_PORT} to {highest_port}"
        )
    return host, number


def _canonical_ip(text: str) -> str | None:
    """Return an IP address in canonical form; None if the text is not one."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return str(getattr(address, "ipv4_mapped", None) or address)


def _port(text: str) -> int | None:
    return int(text) if re.fullmatch("[0-9]{1,5}", text) and int(text) <= HIGHEST_PORT else None


def parse_host(text: str, flag: str, *, ours: bool = True) -> tuple[str, int]:
    """Return address and first port of a flag, as `split_host` does.

    With `ours`, this machine must have the address.

    Raises:
        ControlError: it is not an address of this machine that others could reach (exit 2).
    """
    try:
        host, port = split_host(text)
    except ValueError as error:
        raise ControlError(
            f"{flag}: {error}",
            why=f"the other machines connect to it; {HOST_FORMS}",
            try_=f"{flag} {_example()}    an address of this machine",
        ) from None
    if ours and is_ip_address(host) and not _is_ours(host):
        raise _not_ours(flag, host)
    return host, port


def check_own_name(host: str, *, ours: bool) -> None:
    """Check that this machine's hostname resolves; a no-op for an IP address.

    Raises:
        ControlError: with `ours`, it resolves to another machine (exit 2).
        Unavailable: it does not resolve (exit 6).
    """
    if not is_hostname(host):
        return
    ips = look_up([host], FIRST_MS)[host]
    if not ips:
        raise Unavailable(
            f"cannot resolve {host}",
            why="the others would not find this machine, either",
            try_=(f"getent hosts {host}", f"--host {_example()}    with an IP address instead"),
        )
    if ours and not any(map(_is_ours, ips)):
        raise _not_ours("--host", f"{ips[0]} ({host})")


def parse_listen(text: str, flag: str) -> tuple[str, int]:
    """Return address and port of `ADDR:PORT`, or of a port of the loopback.

    Raises:
        ControlError: it is not a valid listen address (exit 2).
    """
    given, _, digits = text.strip().rpartition(":")
    host = _canonical_ip(given.removeprefix("[").removesuffix("]") or LOOPBACK)
    port = _port(digits)
    if host is None or port is None:
        raise ControlError(
            f'{flag}: "{printable(text)}" is not a valid listen address',
            why="it must be PORT, ADDRESS:PORT or [IPv6]:PORT, with an address of this machine",
            try_=f"{flag} {LOOPBACK}:{FIRST_PORT + WEB_PORT}",
        )
    if not _is_ours(host):
        raise _not_ours(flag, host)
    return host, port


def parse_http(text: str | None) -> str | None:
    """Parse `--http` into its form in the cluster file: `ADDR:PORT`, `off`, or None.

    A hostname is replaced by the local address that it currently resolves to.

    Raises:
        ControlError: it is not a valid listen address (exit 2).
    """
    if text is None:
        return None
    if text.strip().lower() == "off":
        return "off"
    name, _, port = text.strip().rpartition(":")
    name = name.removesuffix(".")
    if name.lower() == "localhost":  # it may resolve to ::1 first; clients try both
        text = f"{LOOPBACK}:{port}"
    elif is_hostname(name):
        number = next(filter(_is_ours, look_up([name], FIRST_MS)[name]), None)
        if number is None:
            raise _not_ours("--http", name)
        text = f"[{number}]:{port}"
    return host_and_port(*parse_listen(text, "--http"))


def _is_ours(number: str) -> bool:
    return _bind_errno(number, 0) != errno.EADDRNOTAVAIL


def _not_ours(flag: str, host: str) -> ControlError:
    own = _outward_address()
    return ControlError(
        f"{flag}: {printable(host)} is not an address of this machine",
        why=f"it reaches others from {own}" if own else "it has no default route",
        try_="hostname -I    shows all its addresses",
    )


def address_towards(host: str, port: int) -> str:
    """Return the local address that routes to a host. Raises OSError if there is no route."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:  # it sends nothing
        probe.connect((host, port))
        return str(probe.getsockname()[0])


def _example() -> str:
    return _outward_address() or "10.0.0.1"


def _outward_address() -> str | None:
    try:
        return address_towards("192.0.2.1", 9)  # an address reserved for documentation
    except OSError:
        return None


def free_block(host: str, slots: int, first: int = 0) -> int:
    """Return the first port of a free block, below the ephemeral port range.

    Args:
        host: the address to listen on.
        slots: how many nodes need ports.
        first: the block to try first; blocks in use are skipped.

    Raises:
        SupervisorError: all of them are in use (exit 75).
    """
    for step in range(BLOCKS):
        base = block_port(first + step)
        ports = [base, *(port for slot in range(slots) for port in ports_of(base, slot))]
        addresses = [(port, host) for port in ports] + [(base + WEB_PORT, loopback_of(host))]
        if all(can_bind(*address) for address in addresses):
            return base
    raise SupervisorError(
        "no free tcp ports",
        why=f"every block of {PORTS_PER_CLUSTER} ports from {FIRST_PORT} on is in use",
        try_=suggest("cluster up --transport ipc"),
        exit_code=75,
    )


def block_port(block: int) -> int:
    """Return the first port of a block; the numbers wrap around."""
    return FIRST_PORT + block % BLOCKS * PORTS_PER_CLUSTER


def ports_of(base_port: int, slot: int) -> list[int]:
    """Return the ports of a node."""
    address = NodeAddress(LOOPBACK, base_port, slot)
    return [address.port(kind) for kind in ENDPOINT_KINDS]


def can_bind(port: int, host: str = LOOPBACK) -> bool:
    """Return whether a port of this machine is free."""
    return not _bind_errno(host, port)


def _bind_errno(host: str, port: int) -> int:
    """Try to bind (for a hostname, on all addresses); return the errno, or 0 on success."""
    host = "" if is_hostname(host) else host
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            return error.errno or errno.EINVAL
    return 0
