"""Names of hosts, and the numbers behind them.

A host that was given a name keeps it: in the log, in `cluster.toml`, in join codes. The number
behind it may change at any time. Sockets only get numbers, because libzmq looks a name up in the
thread that serves all connections of a process, and they stand still while a name server is silent.

    STATE/<cluster>/names.json   {"db1.example.net": "10.0.0.1"}

A helper of the supervisor looks every name up every five seconds and writes this file
(`zraft_supervisor.naming`); nodes read it twice a second. Where no helper runs, as on a laptop,
commands and clients do it themselves (`zraft.topology.resolver`). It is a cache: a name that nobody
answers for keeps its last number, and so do all names if the helper is gone.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

NAMES_FILE = "names.json"

_PART = "[a-zA-Z0-9_]([a-zA-Z0-9_-]{0,61}[a-zA-Z0-9_])?"
_NAME = re.compile(rf"(?=.{{1,253}}$){_PART}(\.{_PART})*")


def is_number(host: str) -> bool:
    """Return whether a host is an IP address."""
    from ipaddress import ip_address  # not every command needs it

    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_name(host: str) -> bool:
    """Return whether a host could be looked up. `10.0.0.300` is a typing error, not a name."""
    return bool(_NAME.fullmatch(host)) and not host.rpartition(".")[2].isdecimal()


def read_numbers(directory: Path) -> dict[str, str]:
    """Return the last number of every name in a cluster's `names.json`."""
    try:
        content = json.loads((directory / NAMES_FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    pairs = content.items() if isinstance(content, dict) else ()
    return {name: number for name, number in pairs if is_number(str(number))}


def keep_numbers(directory: Path, found: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Write down what lookups have found, and return the number of every name.

    A name with several numbers keeps the one it has: name servers change their order all the time.
    """
    before = read_numbers(directory)
    numbers = before.copy()
    for name, several in found.items():
        if several and before.get(name) not in several:
            numbers[name] = several[0]
    path = directory / NAMES_FILE
    with contextlib.suppress(OSError):  # a full disk: the next lookup tries again
        if numbers == before and path.exists():
            os.utime(path)  # it was looked at
        else:
            temporary = directory / f"{NAMES_FILE}.tmp"
            temporary.write_text(json.dumps(numbers, indent=2) + "\n")
            temporary.replace(path)
    return numbers
