"""Resolving host names (see `hostnames`). A name server may take any time to answer."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread

from zraft import clock
from zraft.topology.hostnames import NAMES_FILE, is_number, keep_numbers, read_numbers

FRESH_NS = 15_000_000_000
"""How long commands rely on a lookup: three times as long as a helper takes for the next one."""
FIRST_MS = 6_000
"""How long a command waits for a name's first number: longer than a resolver for a dead server."""
RENEW_MS = 1_000
"""How long it waits for a newer one."""


class Lookups:
    """Lookups that go on beside each other, in the only threads that zraft has.

    Nothing else ends a lookup early, or keeps a silent name server from holding up other names.
    """

    def __init__(self) -> None:
        """Ask nothing yet."""
        self._answers: SimpleQueue[tuple[str, list[str]]] = SimpleQueue()

    def begin(self, names: Iterable[str]) -> None:
        """Look names up, also those that are still being looked up."""
        for name in names:
            Thread(target=self._look_up, args=(name,), daemon=True).start()

    def finish(self, until_ms: int) -> Iterator[tuple[str, list[str]]]:
        """Yield names and their numbers as they are found, until it is that late."""
        with contextlib.suppress(Empty):
            while True:
                yield self._answers.get(timeout=max(0, until_ms - clock.now_ms()) / 1000)

    def _look_up(self, name: str) -> None:
        try:
            found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError):
            found = []
        self._answers.put((name, [*dict.fromkeys(str(address[0]) for *_, address in found)]))


def look_up(hosts: Iterable[str], timeout_ms: int) -> dict[str, list[str]]:
    """Return the numbers of hosts. One that leads nowhere, or not in time, has none."""
    found = {host: [host] if is_number(host) else [] for host in hosts}
    names = [host for host, numbers in found.items() if not numbers]
    lookups = Lookups()
    lookups.begin(names)
    answers = lookups.finish(clock.now_ms() + timeout_ms)
    return found | dict(islice(answers, len(names)))


def fresh_numbers(directory: Path, names: Collection[str]) -> dict[str, str]:
    """Return the number of every name; look them up if nobody has done so lately."""
    numbers = read_numbers(directory)
    if not names or _is_fresh(directory):
        return numbers
    timeout_ms = RENEW_MS if numbers.keys() >= {*names} else FIRST_MS
    return keep_numbers(directory, look_up(names, timeout_ms))


def begin_lookup(directory: Path, names: Collection[str]) -> None:
    """Do the same for whoever reads `names.json` later, and return at once."""
    if not _is_fresh(directory):
        Thread(target=fresh_numbers, args=(directory, names), daemon=True).start()


def _is_fresh(directory: Path) -> bool:
    try:
        looked_ns = (directory / NAMES_FILE).stat().st_mtime_ns
    except OSError:
        return False
    return clock.wall_time_ns() - looked_ns < FRESH_NS
