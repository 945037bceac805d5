"""DNS lookups with a timeout, and refreshing of the cache in `hostnames`."""

import _queue
import _socket
import contextlib
import encodings.idna  # noqa: F401  # under gevent, lookups that race to import it can hang
import ipaddress  # noqa: F401  # the same
import socket
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any

from zraft import clock
from zraft.topology.hostnames import NAMES_FILE, is_ip_address, read_cached_ips, update_cached_ips

FRESH_NS = 15_000_000_000
"""How long the cache counts as fresh: three of the helper's lookup intervals."""
FIRST_MS = 6_000
"""The timeout for a name that is not cached: longer than libc waits for a dead name server."""
RENEW_MS = 1_000
"""The timeout for refreshing cached names."""

StartThread = Callable[[Callable[[], object]], object]


def _start_daemon(run: Callable[[], object]) -> None:
    Thread(target=run, daemon=True).start()


class ThreadedResolver:
    """Concurrent DNS lookups, one thread each.

    `getaddrinfo` has no timeout, and without threads one slow lookup would delay the others.
    """

    def __init__(self) -> None:
        self._answers: SimpleQueue[tuple[str, list[str]]] = SimpleQueue()
        self._getaddrinfo: Callable[..., list[Any]] = socket.getaddrinfo
        self._start: StartThread = _start_daemon

    def begin(self, names: Iterable[str]) -> None:
        """Start a lookup for each name, even if one is already running."""
        for name in names:
            self._start(partial(self._look_up, name))

    def finish(self, until_ms: int) -> Iterator[tuple[str, list[str]]]:
        """Yield each name with its IP addresses as its lookup finishes, until `until_ms`."""
        with contextlib.suppress(Empty):
            while True:
                yield self._answers.get(timeout=max(0, until_ms - clock.now_ms()) / 1000)

    def _look_up(self, name: str) -> None:
        try:
            found = self._getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except OSError, UnicodeError:
            found = []
        self._answers.put((name, [*dict.fromkeys(str(address[0]) for *_, address in found)]))


class _UnpatchedResolver(ThreadedResolver):
    """Uses nothing that gevent or eventlet replace: each thread would get a hub, and leak it."""

    def __init__(self, start: StartThread) -> None:
        self._answers = _queue.SimpleQueue()
        self._getaddrinfo = _socket.getaddrinfo
        self._start = start


def look_up(
    hosts: Iterable[str], timeout_ms: int, lookups: ThreadedResolver | None = None
) -> dict[str, list[str]]:
    """Return the IP addresses of each host; an empty list if its lookup fails or times out."""
    found = {host: [host] if is_ip_address(host) else [] for host in hosts}
    names = [host for host, ips in found.items() if not ips]
    lookups = lookups or ThreadedResolver()
    lookups.begin(names)
    answers = lookups.finish(clock.now_ms() + timeout_ms)
    return found | dict(islice(answers, len(names)))


def fresh_ips(
    directory: Path, names: Collection[str], lookups: ThreadedResolver | None = None
) -> dict[str, str]:
    """Return the IP address of every name, refreshing the cache if it is stale."""
    is_fresh = _is_fresh(directory)  # first: another process may fill the cache after our read
    ips = read_cached_ips(directory)
    if not names or is_fresh:
        return ips
    timeout_ms = RENEW_MS if ips.keys() >= {*names} else FIRST_MS
    return update_cached_ips(directory, look_up(names, timeout_ms, lookups))


def begin_lookup(directory: Path, names: Collection[str], start: StartThread | None = None) -> None:
    """Refresh a stale cache in the background; under greenlets, in real threads from `start`."""
    if _is_fresh(directory):
        return
    if start is None:
        _start_daemon(partial(fresh_ips, directory, names))
    else:
        start(partial(fresh_ips, directory, names, _UnpatchedResolver(start)))


def _is_fresh(directory: Path) -> bool:
    try:
        resolved_ns = (directory / NAMES_FILE).stat().st_mtime_ns
    except OSError:
        return False
    return clock.wall_time_ns() - resolved_ns < FRESH_NS
