"""Host names, and the cache of their IP addresses.

A host that was given a name keeps it: in the log, in `cluster.toml`, in join codes. Its IP address
may change at any time. Sockets are only given IP addresses, because libzmq resolves names in the
I/O thread that serves all connections of a process, so a slow name server would stall them all.

    STATE/<cluster>/names.json   {"db1.example.net": "10.0.0.1"}

A helper of the supervisor resolves every name every five seconds and writes this file
(`zraft_supervisor.naming`); nodes read it twice a second. Where no helper runs, as on a laptop,
commands and clients resolve names themselves (`zraft.topology.resolver`). It is a cache: a name
keeps its last IP address if a lookup fails or the helper is gone.
"""

import contextlib
import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from zraft.system.interrupts import raise_if_interrupt, raise_if_read_interrupted

NAMES_FILE = "names.json"

_PART = "[a-zA-Z0-9_]([a-zA-Z0-9_-]{0,61}[a-zA-Z0-9_])?"
_NAME = re.compile(rf"(?=.{{1,253}}$){_PART}(\.{_PART})*")


def is_ip_address(host: str) -> bool:
    """Return whether a host is an IP address."""
    from ipaddress import ip_address  # not every command needs it

    try:
        ip_address(host)
    except ValueError as error:
        raise_if_interrupt(error)
        return False
    return True


def is_hostname(host: str) -> bool:
    """Return whether a host is a valid DNS name. `10.0.0.300` is a typo, not a name."""
    return bool(_NAME.fullmatch(host)) and not host.rpartition(".")[2].isdecimal()


def read_cached_ips(directory: Path) -> dict[str, str]:
    """Return the cached IP address of every name in a cluster's `names.json`."""
    try:
        content = json.loads((directory / NAMES_FILE).read_bytes())
    except (OSError, ValueError) as error:
        raise_if_read_interrupted(error)
        return {}
    pairs = content.items() if isinstance(content, dict) else ()
    return {name: ip for name, ip in pairs if is_ip_address(str(ip))}


def update_cached_ips(directory: Path, found: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Store lookup results in `names.json`, and return the IP address of every name.

    A name with several IP addresses keeps its current one, because name servers rotate their order.
    """
    from zraft.system.filesystem import replacing  # Windows cannot import it

    before = read_cached_ips(directory)
    ips = before.copy()
    for name, candidates in found.items():
        if candidates and before.get(name) not in candidates:
            ips[name] = candidates[0]
    path = directory / NAMES_FILE
    with contextlib.suppress(OSError):  # a full disk: the next lookup tries again
        if ips == before and path.exists():
            os.utime(path)  # record the time of the lookup
        else:
            # Synced, or a power cut may empty it while the name server is down.
            with replacing(path, temporary=f"{NAMES_FILE}.*.tmp", mode=0o666) as write:
                write(json.dumps(ips, indent=2).encode() + b"\n")
    return ips
