"""Waiting for new log lines, and having the nodes trace more meanwhile."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress

from zraft import clock
from zraft.cluster.logs.blocks import read_new
from zraft.cluster.logs.files import LogFiles
from zraft.cluster.logs.merge import Line, Merger
from zraft.cluster.logs.search import Filters, search
from zraft.errors import ZraftError
lazy from zraft.cluster.connect.view import ClusterView
lazy from zraft.protocol.node import ControlDone, Trace

DISCOVER_EVERY = 10  # polls


class TraceRequests:
    """Has the nodes trace a steady load while a command runs, and on request every heartbeat."""

    FOR_MS = 3_000
    RENEW_MS = 1_000
    ASK_MS = 200
    WRITTEN_MS = 300  # some rounds of heartbeats, and the time until they are in the files

    def __init__(
        self, cluster: str, environ: Mapping[str, str], *, wanted: bool, folds: bool
    ) -> None:
        """Send requests only if `wanted`. With `folds`, the nodes still fold their heartbeats."""
        self._cluster = cluster
        self._environ = environ
        self._folds = folds
        self._next_ms = 0 if wanted else None

    def renew(self) -> bool:
        """Repeat the trace request if it is due; return whether a node accepted it now."""
        if self._next_ms is None or clock.monotonic_ms() < self._next_ms:
            return False
        self._next_ms = clock.monotonic_ms() + self.RENEW_MS
        with (
            suppress(ZraftError),  # the files can be read all the same
            closing(ClusterView.open(self._cluster, self._environ)) as view,
        ):
            request = Trace("auto", self.FOR_MS, self._folds)
            replies = view.ask_all(view.file.names, request, timeout_ms=self.ASK_MS)
            return any(isinstance(reply, ControlDone) for reply in replies.values())
        return False


def follow_lines(
    files: LogFiles, merger: Merger, traces: TraceRequests, polls: Iterable[object]
) -> Iterator[Iterable[Line]]:
    """Yield the lines that are in order by now, once for each item of `polls`."""

    def ready() -> Iterator[Line]:
        yield from read_new(files, merger)
        yield from merger.ready(clock.monotonic_ns())

    for count, _ in enumerate(polls, 1):
        if count % DISCOVER_EVERY == 0:
            files.discover()
        traces.renew()
        yield ready()


def wait_for_line(
    files: LogFiles, filters: Filters, timeout_ms: int, pause: Callable[[], object]
) -> Line | None:
    """Return the first line that passes the filters, or None if there is none in time.

    Lines of different processes that are read together are compared by their time. `pause` is
    called between two polls.
    """
    deadline_ms = clock.monotonic_ms() + timeout_ms
    earlier = search(files.streams(), filters, count=None, heartbeats=True).blocks
    found = next(filter(filters.wants, earlier.lines()), None)
    while found is None and clock.monotonic_ms() < deadline_ms:
        pause()
        files.discover()
        wanted = filter(filters.wants, _new_lines(files))
        found = min(wanted, key=lambda line: line.when, default=None)
    return found


def _new_lines(files: LogFiles) -> Iterator[Line]:
    merger = Merger()
    yield from read_new(files, merger)
    yield from merger.drain()
