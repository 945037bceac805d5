"""DNS lookups with a timeout, and refreshing of the cache in `hostnames`."""

from __future__ import annotations

import _thread
import contextlib
import socket
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread

from zraft import clock
from zraft.topology.hostnames import NAMES_FILE, is_ip_address, read_cached_ips, update_cached_ips

FRESH_NS = 15_000_000_000
"""How long the cache counts as fresh: three of the helper's lookup intervals."""
FIRST_MS = 6_000
"""The timeout for a name that is not cached: longer than libc waits for a dead name server."""
RENEW_MS = 1_000
"""The timeout for refreshing cached names."""


class ThreadedResolver:
    """Concurrent DNS lookups, one thread each.

    `getaddrinfo` has no timeout, and without threads one slow lookup would delay the others.
    """

    def __init__(self) -> None:
        self._answers: SimpleQueue[tuple[str, list[str]]] = SimpleQueue()

    def begin(self, names: Iterable[str]) -> None:
        """Start a lookup for each name, even if one is already running."""
        for name in names:
            Thread(target=self._look_up, args=(name,), daemon=True).start()

    def finish(self, until_ms: int) -> Iterator[tuple[str, list[str]]]:
        """Yield each name with its IP addresses as its lookup finishes, until `until_ms`."""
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
    """Return the IP addresses of each host; an empty list if its lookup fails or times out."""
    found = {host: [host] if is_ip_address(host) else [] for host in hosts}
    names = [host for host, ips in found.items() if not ips]
    lookups = ThreadedResolver()
    lookups.begin(names)
    answers = lookups.finish(clock.now_ms() + timeout_ms)
    return found | dict(islice(answers, len(names)))


def fresh_ips(directory: Path, names: Collection[str]) -> dict[str, str]:
    """Return the IP address of every name, refreshing the cache if it is stale."""
    is_fresh = _is_fresh(directory)  # first: another process may fill the cache after our read
    ips = read_cached_ips(directory)
    if not names or is_fresh:
        return ips
    timeout_ms = RENEW_MS if ips.keys() >= {*names} else FIRST_MS
    return update_cached_ips(directory, look_up(names, timeout_ms))


def begin_lookup(directory: Path, names: Collection[str]) -> None:
    """Refresh a stale cache in the background."""
    if not _is_fresh(directory):
        # `Thread.start` waits, and so would let other greenlets into the client that has asked.
        _thread.start_new_thread(fresh_ips, (directory, names))


def _is_fresh(directory: Path) -> bool:
    try:
        resolved_ns = (directory / NAMES_FILE).stat().st_mtime_ns
    except OSError:
        return False
    return clock.wall_time_ns() - resolved_ns < FRESH_NS
