"""Reads the log files of another host, through its supervisor, while its processes write them.

One request fetches everything new: the list of files, and the bytes of each after the last offset
that was read. So a lost connection loses nothing. `read_new` never blocks: an unresponsive host
does not delay the lines of the others.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial
from typing import Protocol

from zraft import clock
from zraft.cluster.logs.files import (
    BOOT_SLACK_NS,
    GATEWAY_LOGS,
    STREAMS,
    HostClock,
    LineReader,
    LogFiles,
    our_clock,
    rotation_numbers,
    stamp,
)
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.streams import Span, Stream, end_of_lines
from zraft.protocol.supervisor import MAX_PIECES_BYTES, FileEntry, FilesReply, Piece, ReadFiles
lazy from zraft.cluster.connect.view import ClusterView

WAIT_MS = 2_000  # for an answer, before a host counts as silent
MAX_REQUESTS_PER_READ = 16  # the most requests per `read_new`, if every reply is full


class FilesOfHost(Protocol):
    """A connection that reads a host's files, with one outstanding request at a time."""

    name: str

    def begin(self, request: ReadFiles) -> None:
        """Send a request, and abandon the previous one if it is unanswered."""
        ...

    def take(self, wait_ms: int) -> FilesReply | None:
        """Return the reply, or None if it does not arrive within `wait_ms`."""
        ...


def open_logs(
    cluster: ClusterView, nodes: Sequence[str] | None, on_silence: Callable[[str, bool], None]
) -> LogFiles:
    """Return the log files of all hosts of a cluster. See `RemoteLogs` for the arguments."""
    elsewhere = [RemoteLogs(host, nodes, on_silence) for host in cluster.files_elsewhere()]
    return LogFiles(cluster.directory, nodes, elsewhere)


@dataclass(slots=True)
class _Cursor:
    """How far a file was read."""

    name: str
    inode: int
    offset: int
    reader: LineReader


class RemoteLogs:
    """All log files of one host, or those of some of its nodes.

    `on_silence` is called with True when the host stops responding, and with False when it resumes.
    """

    def __init__(
        self,
        host: FilesOfHost,
        nodes: Sequence[str] | None,
        on_silence: Callable[[str, bool], None],
    ) -> None:
        """Follow the logs of `nodes`; if that is None, of all nodes and the supervisor."""
        self._host = host
        self._nodes = nodes
        self._on_silence = on_silence
        self._silent = False
        self._asked_ns = 0
        self._waits = False
        self._clock = our_clock()
        self._round_trip_ns: int | None = None
        self._files: dict[str, FileEntry] = {}
        self._cursors: dict[str, _Cursor] = {}

    def streams(self) -> list[Stream]:
        """Return what the files hold now; `read_new` continues after it."""
        if self._ask([]) is None:
            return []
        files = self._files  # each answer brings a newer list
        return [self._open_stream(name, files) for name in self._streams()]

    def read_new(self) -> list[Line]:
        """Return the lines completed since the last call, as far as the host has sent them."""
        lines: list[Line] = []
        for _ in range(MAX_REQUESTS_PER_READ):
            if not self._waits:
                self._begin([self._next_piece(cursor) for cursor in self._cursors.values()])
            reply = self._take(0)
            if reply is None:
                break
            cursors = [*self._cursors.values()]  # as they were when the request was sent
            full = sum(map(len, reply.pieces)) >= MAX_PIECES_BYTES
            for cursor, data in zip(cursors, reply.pieces, strict=False):
                lines += self._advance(cursor, data, full=full)
            self._add_new()
            # rotate the files, so that one busy file cannot fill every reply
            self._cursors = dict([*self._cursors.items()][1:] + [*self._cursors.items()][:1])
            if not full:
                break
        return lines

    # ------------------------------------------------------------------------------------ files

    def _streams(self) -> list[str]:
        """Return the names of the current log files."""
        found = []
        for name in self._files:
            node, _, stream = name.partition("/")
            is_log = stream in STREAMS or fnmatchcase(stream, GATEWAY_LOGS)
            if is_log and (self._nodes is None or node in self._nodes):
                found.append(name)
        return found

    def _open_stream(self, name: str, files: Mapping[str, FileEntry]) -> Stream:
        newest, reader = files[name], self._reader(name)
        older = [files[f"{name}.{number}"] for number in rotation_numbers(name, files)]
        read = partial(self._read, newest)
        end = end_of_lines(read, 0, newest.size)
        if self._silent:
            end = newest.size
        self._cursors[name] = _Cursor(name, newest.inode, end, reader)
        spans = [Span(partial(self._read, entry), 0, entry.size) for entry in older]
        return reader.stream([Span(read, 0, end), *spans], newest.modified_ns)

    def _read(self, entry: FileEntry, start: int, end: int) -> bytes:
        """Return a part of a file. Do not wait again for a host that has timed out."""
        chunks = []
        while start < end and not self._silent:
            reply = self._ask([Piece(entry.name, entry.inode, start, end - start)])
            if reply is None or not reply.pieces[0]:
                break
            chunks.append(reply.pieces[0])
            start += len(reply.pieces[0])
        return b"".join(chunks)

    def _next_piece(self, cursor: _Cursor) -> Piece:
        return Piece(cursor.name, cursor.inode, cursor.offset, MAX_PIECES_BYTES)

    def _advance(self, cursor: _Cursor, data: bytes, *, full: bool) -> list[Line]:
        entry = self._files.get(cursor.name)
        cursor.offset += len(data)
        if not data and not full and entry is not None:
            if entry.inode != cursor.inode:  # it was rotated, and read to its end
                cursor.inode, cursor.offset = entry.inode, 0
            elif entry.size < cursor.offset:  # truncated: whatever is there now is new
                cursor.offset = 0
        written_ns = clock.wall_time_ns() if entry is None else entry.modified_ns
        return cursor.reader.feed(data, written_ns)

    def _add_new(self) -> None:
        """Follow files that appeared, from their beginning."""
        for name in self._streams():
            if name not in self._cursors:
                self._cursors[name] = _Cursor(name, self._files[name].inode, 0, self._reader(name))

    def _reader(self, name: str) -> LineReader:
        node, _, stream = name.partition("/")
        return LineReader(node, stream, self._clock)

    # ---------------------------------------------------------------------------------- requests

    def _ask(self, pieces: list[Piece]) -> FilesReply | None:
        self._begin(pieces)
        return self._take(WAIT_MS)

    def _begin(self, pieces: list[Piece]) -> None:
        self._asked_ns = clock.monotonic_ns()
        self._waits = True
        self._host.begin(ReadFiles(pieces=pieces))

    def _take(self, wait_ms: int) -> FilesReply | None:
        reply = self._host.take(wait_ms)
        if reply is None:
            if clock.monotonic_ns() - self._asked_ns >= WAIT_MS * 1_000_000:
                self._waits = False  # the next request uses a new connection
                self._note(silent=True)
            return None
        self._waits = False
        self._note(silent=False)
        self._files = {entry.name: entry for entry in reply.files}
        self._compare_clocks(reply, clock.monotonic_ns())
        return reply

    def _note(self, *, silent: bool) -> None:
        if silent != self._silent:
            self._silent = silent
            self._on_silence(self._host.name, silent)

    def _compare_clocks(self, reply: FilesReply, received_ns: int) -> None:
        """Estimate the host's clock offsets from the reply with the shortest round trip."""
        round_trip_ns = received_ns - self._asked_ns
        if self._round_trip_ns is not None and round_trip_ns > self._round_trip_ns:
            return
        self._round_trip_ns = round_trip_ns
        there_ns = received_ns - round_trip_ns // 2  # local time at which it read its clocks
        wall_ns = clock.wall_time_ns() - round_trip_ns // 2
        self._clock = HostClock(
            boot=stamp(reply.boot_ns - BOOT_SLACK_NS),
            epoch_ns=reply.wall_ns - reply.mono_ns,
            mono_ahead_ns=_beyond(there_ns - reply.mono_ns, round_trip_ns),
            wall_ahead_ns=_beyond(wall_ns - reply.wall_ns, round_trip_ns),
        )
        for cursor in self._cursors.values():
            cursor.reader.clock = self._clock


def _beyond(difference_ns: int, round_trip_ns: int) -> int:
    """Return a clock offset, or 0 if it is within the round-trip time."""
    return 0 if abs(difference_ns) <= round_trip_ns else difference_ns
