"""Reads the log files of a cluster while its processes write them.

Each process has `log.jsonl` and `trace.jsonl`, rotated to `.1`, `.2` …, and `err`, which holds its
stderr. This module opens what they hold as streams, and follows them when they grow, are rotated
or appear later. Text that is not JSON becomes a line with the event `stderr`. It opens files
read-only and keeps at most one descriptor per file.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec.json

from zraft import clock
from zraft.cluster.logs.merge import WINDOW_ELSEWHERE_NS, WINDOW_NS, Line
from zraft.cluster.logs.streams import STDERR, TRACE, Span, Stream, end_of_lines

STREAMS = ("log.jsonl", TRACE, STDERR)
SUPERVISOR = "supervisor"
GATEWAY_LOGS = "etcd-*/log.jsonl"
"""In the supervisor's directory. The etcd gateways write their lines under its name."""
READ_BYTES = 1 << 20
ORDER_BYTES = 256 << 10
BACKLOG_BYTES = 2 << 20
"""More new lines than this are read as streams, not in one piece."""
BOOT_SLACK_NS = 5_000_000_000

_decode = msgspec.json.Decoder(dict[str, Any]).decode


class HostClock(NamedTuple):
    """The offsets between a host's clocks and the local ones."""

    boot: str  # wall time of its last boot: lines before it have another CLOCK_MONOTONIC
    epoch_ns: int  # its wall time minus its CLOCK_MONOTONIC
    mono_ahead_ns: int = 0  # ours minus its
    wall_ahead_ns: int = 0


def boot_time() -> str:
    """Return the wall time of our last boot."""
    return stamp(clock.boot_wall_ns() - BOOT_SLACK_NS)


def our_clock(boot: str | None = None) -> HostClock:
    """Return the clock of this host."""
    return HostClock(boot or boot_time(), clock.wall_time_ns() - clock.monotonic_ns())


def stamp(wall_ns: int) -> str:
    """Return a wall time as lines have it."""
    return f"{datetime.fromtimestamp(wall_ns / 1e9, UTC):%Y-%m-%dT%H:%M:%S.%f}Z"


class LineReader:
    """Turns the bytes of one growing file into lines. Its `clock` may be corrected at any time."""

    def __init__(self, node: str, stream: str, clock: HostClock) -> None:
        self.clock = clock
        self._node = node
        self._name = stream
        self._trace = stream == TRACE
        self.reset()

    def reset(self) -> None:
        """Start again, somewhere else in the file."""
        self._rest = b""
        self._last: Line | None = None
        self._extra = 0

    def feed(self, data: bytes, written_ns: int) -> list[Line]:
        """Return the lines that end in `data`; text without a time gets `written_ns`."""
        return self.parse(self.split(data), written_ns)

    def split(self, data: bytes) -> list[bytes]:
        """Return the lines that end in `data`, as they are in the file."""
        if not data:
            return []
        *complete, self._rest = (self._rest + data).split(b"\n")
        return complete

    def parse(self, raws: Iterable[bytes], written_ns: int) -> list[Line]:
        """Parse raw lines."""
        lines = []
        for raw in raws:
            if b"\0" in raw:
                lines += self._parse_around_zeros(raw, written_ns)
            elif raw.strip():
                lines.append(self._parse(raw, written_ns))
        return lines

    def stream(self, files: Sequence[Span], written_ns: int) -> Stream:
        """Return a stream of these files that this reader parses."""
        return Stream(
            self._node, self._name, files, lambda data: self.parse(data.split(b"\n"), written_ns)
        )

    @property
    def pending_bytes(self) -> int:
        """The length of the line that `split` has seen only the beginning of."""
        return len(self._rest)

    def _parse_around_zeros(self, raw: bytes, written_ns: int) -> list[Line]:
        """Parse a line in which a power cut has left zeros; drop them, and pieces of events."""
        pieces = [self._parse(piece, written_ns) for piece in raw.split(b"\0") if piece.strip()]
        return [line for line in pieces if self._name == STDERR or "seq" in line.fields]

    def _parse(self, raw: bytes, written_ns: int) -> Line:
        try:
            fields = _decode(raw)
            seq, mono_ns = fields["seq"], fields["mono_ns"]
            if type(seq) is not int or type(mono_ns) is not int:
                return self._wrap(raw, written_ns)
        except msgspec.DecodeError, UnicodeDecodeError, KeyError, RecursionError:
            return self._wrap(raw, written_ns)
        ts = str(fields.get("ts", ""))
        if self.clock.wall_ahead_ns:
            fields["ts"] = _shifted(ts, self.clock.wall_ahead_ns)
        old = ts if ts < self.clock.boot else ""
        if old:
            mono_ns = _since_boot_ns(old, self.clock.boot)
        self._extra = 0
        self._last = Line(
            node=str(fields.get("node", self._node)),
            inc=_whole(fields.get("inc")),
            pid=_whole(fields.get("pid")),
            position=(seq, 0),
            mono_ns=mono_ns + self.clock.mono_ahead_ns,
            old=old,
            trace=self._trace,
            raw=raw,
            fields=fields,
        )
        return self._last

    def _wrap(self, raw: bytes, written_ns: int) -> Line:
        """Return a line for text that is not JSON, placed where it was found."""
        self._extra += 1
        before = self._last
        ts, mono_ns = stamp(written_ns), written_ns - self.clock.epoch_ns
        fields: dict[str, Any] = {
            "ts": ts,
            "level": "error",
            "event": "stderr",
            "msg": raw.decode("utf-8", "replace"),
            "node": self._node,
            "mono_ns": mono_ns,
            "v": 1,
        }
        return Line(
            node=self._node,
            inc=before.inc if before else 0,
            pid=before.pid if before else 0,
            position=(before.position[0] if before else 0, self._extra),
            mono_ns=before.mono_ns if before else mono_ns + self.clock.mono_ahead_ns,
            old=ts if ts < self.clock.boot else "",
            trace=False,
            raw=msgspec.json.encode(fields),
            fields=fields,
        )


def _since_boot_ns(ts: str, boot: str) -> int:
    """Return the negative CLOCK_MONOTONIC of a time before the boot.

    That puts a line among those of the other hosts, which may have been up for much longer.
    """
    try:
        since = datetime.fromisoformat(ts) - datetime.fromisoformat(boot)
    except ValueError, TypeError:
        return 0
    return since // timedelta(microseconds=1) * 1000 - BOOT_SLACK_NS


def _shifted(ts: str, by_ns: int) -> str:
    """Return a line's time on the local wall clock, so that merged timestamps do not jump."""
    try:
        moment = datetime.fromisoformat(ts)
    except ValueError:
        return ts
    return f"{moment + timedelta(microseconds=by_ns // 1000):%Y-%m-%dT%H:%M:%S.%f}Z"


class LogFile:
    """One growing file. It returns each complete line once, also across a rotation."""

    def __init__(self, path: Path, node: str, boot: str) -> None:
        self.path = path
        self.stream = path.name
        self._reader = LineReader(node, path.name, our_clock(boot))
        self._descriptor = -1
        self._offset = 0

    def open_stream(self, *, unread: bool = False) -> Stream:
        """Return all complete lines, also of rotated files; `read_new` continues after them.

        With `unread`, the stream begins where the last read ended.
        """
        last_inode, offset = None, self._offset - self._reader.pending_bytes
        if unread and self._descriptor >= 0:
            last_inode = os.fstat(self._descriptor).st_ino
        self.close()
        self._reader.reset()
        generations = dict(self._generations())
        while self._open() and not _is_same(generations.get(0), os.fstat(self._descriptor)):
            self.close()  # it was rotated just now
            generations = dict(self._generations())
        files: list[Span] = []
        for number, facts in generations.items():
            read, end = partial(self._read, number, facts.st_ino), facts.st_size
            start = offset if facts.st_ino == last_inode and offset <= end else 0
            if number == 0:
                end = self._offset = end_of_lines(read, start, end)
            files.append(Span(read, start, end))
            if facts.st_ino == last_inode:
                return self._reader.stream(files, self._written_ns())
        stream = self._reader.stream(files, self._written_ns())
        stream.incomplete = last_inode is not None
        return stream

    def read_tail(self, budget_bytes: int) -> tuple[list[Line], bool]:
        """Return the last lines, also of rotated files, and whether that is all there is."""
        return self.open_stream().tail(budget_bytes)

    def backlog_bytes(self) -> int | None:
        """Return how much the file has grown since the last read; None if it was rotated."""
        if self._descriptor >= 0:
            return None if self._replaced() else os.fstat(self._descriptor).st_size - self._offset
        try:
            return os.stat(self.path).st_size
        except OSError:
            return 0

    def read_new(self) -> list[Line]:
        """Return the lines completed since the last call. Cheap if there are none."""
        return self.parse(self.read_raw())

    def read_raw(self) -> list[bytes]:
        """Return the lines of `read_new` unparsed; see `parse`."""
        if self._descriptor < 0 and not self._open():
            return []
        raws = self._reader.split(self._grown())
        if self._replaced():
            raws += self._reader.split(self._grown())
            self.close()
            if self._open():
                raws += self._reader.split(self._grown())
        return raws

    def parse(self, raws: Sequence[bytes]) -> list[Line]:
        """Parse raw lines of this file."""
        return self._reader.parse(raws, self._written_ns()) if raws else []

    def close(self) -> None:
        """Close the file; the next read opens it again from its beginning."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _generations(self) -> Iterator[tuple[int, os.stat_result]]:
        """Yield the number and stat result of the file (0) and of its rotated predecessors."""
        names = (path.name for path in self.path.parent.glob(f"{self.stream}.*"))
        for number in [0, *rotation_numbers(self.stream, names)]:
            with suppress(OSError):
                yield number, os.stat(self._rotated(number))

    def _rotated(self, number: int) -> Path:
        return self.path.with_name(f"{self.stream}.{number}") if number else self.path

    def _read(self, number: int, inode: int, start: int, end: int) -> bytes:
        """Read the file that had this number. Rotation only raises it, and inodes are reused."""
        later = (n for n, facts in self._generations() if n > number and facts.st_ino == inode)
        for candidate in chain([number], later):
            with suppress(OSError), self._rotated(candidate).open("rb", buffering=0) as file:
                if os.fstat(file.fileno()).st_ino == inode:
                    return _read_all(file.fileno(), start, end)
        return b""

    def _open(self) -> bool:
        try:
            self._descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            return False
        self._offset = 0
        return True

    def _grown(self) -> bytes:
        size = os.fstat(self._descriptor).st_size
        if size < self._offset:  # truncated: whatever is there now is new
            self._offset = 0
        data = _read_all(self._descriptor, self._offset, size)
        self._offset += len(data)
        return data

    def _replaced(self) -> bool:
        try:
            found = os.stat(self.path)
        except OSError:
            return False
        return found.st_ino != os.fstat(self._descriptor).st_ino

    def _written_ns(self) -> int:
        try:
            return os.fstat(self._descriptor).st_mtime_ns
        except OSError:
            return clock.wall_time_ns()


def rotation_numbers(name: str, others: Iterable[str]) -> list[int]:
    """Return the numbers of the rotated predecessors of a file, newest first."""
    suffixes = (other.removeprefix(f"{name}.") for other in others if other.startswith(f"{name}."))
    return sorted(int(suffix) for suffix in suffixes if re.fullmatch("[1-9][0-9]*", suffix))


def _is_same(one: os.stat_result | None, other: os.stat_result) -> bool:
    return one is not None and one.st_ino == other.st_ino


def _whole(value: object) -> int:
    return value if isinstance(value, int) else 0


def _read_all(descriptor: int, start: int, end: int) -> bytes:
    chunks: list[bytes] = []
    while start < end:
        chunk = os.pread(descriptor, min(READ_BYTES, end - start), start)
        if not chunk:
            break
        chunks.append(chunk)
        start += len(chunk)
    return b"".join(chunks)


class OtherLogs(Protocol):
    """The log files of another host: see `zraft.cluster.logs.remote`."""

    def streams(self) -> list[Stream]:
        """Return what the files hold now; `read_new` continues after it."""
        ...

    def read_new(self) -> list[Line]:
        """Return the lines that have arrived since the last call. Never waits."""
        ...


def tails_of(
    streams: Iterable[Stream], budget_bytes: int, *, traces: bool
) -> tuple[list[Line], list[Line]]:
    """Return the last lines of streams; second, the oldest line of each that was cut off.

    Without `traces`, traces only help to order the other lines: it reads little of them, and
    reports no cut.
    """
    lines: list[Line] = []
    cut: list[Line] = []
    for stream in streams:
        only_order = not traces and stream.is_trace
        found, whole = stream.tail(ORDER_BYTES if only_order else budget_bytes)
        lines += found
        if not whole and found and not only_order:
            cut.append(found[0])
    return lines, cut


NewLines = dict[LogFile, list[bytes]]
"""Unparsed lines, by file."""


class LogFiles:
    """All files of a cluster, or of some of its nodes; new nodes join when their files appear."""

    def __init__(
        self,
        directory: Path,
        nodes: Sequence[str] | None,
        elsewhere: Sequence[OtherLogs] = (),
        *,
        boot: str | None = None,
    ) -> None:
        """Read `nodes`, or at every node and the supervisors when that is None.

        `boot` is the wall time of the last boot, if the files may come from another machine.
        """
        self.elsewhere = elsewhere
        self.window_ns = WINDOW_ELSEWHERE_NS if elsewhere else WINDOW_NS  # how late a line may come
        self._directory = directory
        self._nodes = nodes
        self._boot = boot or boot_time()
        self._streams: list[Stream] = []
        self._files: dict[Path, LogFile] = {}
        self.discover()

    def discover(self) -> None:
        """Add the files of nodes that appeared since the last call."""
        for node in self._nodes if self._nodes is not None else self._found():
            paths = [self._directory / node / stream for stream in STREAMS]
            if node == SUPERVISOR:
                paths += sorted((self._directory / node).glob(GATEWAY_LOGS))
            for path in paths:
                if path not in self._files:
                    self._files[path] = LogFile(path, node, self._boot)

    def streams(self) -> list[Stream]:
        """Return what all files hold now; `read_new` continues after it."""
        self._streams = [file.open_stream() for file in self._files.values()]
        self._streams += [stream for host in self.elsewhere for stream in host.streams()]
        return self._streams

    def is_behind(self) -> bool:
        """Return whether this host's files may have more new lines than fit into memory."""
        backlogs = [file.backlog_bytes() for file in self._files.values()]
        return None in backlogs or sum(filter(None, backlogs)) > BACKLOG_BYTES

    def unread_streams(self) -> list[Stream]:
        """Return what is new in this host's files; `read_new` continues after it."""
        self._streams = [file.open_stream(unread=True) for file in self._files.values()]
        return self._streams

    def take_gaps(self) -> list[str]:
        """Return the files of the last streams that lost lines before they were read, once."""
        gaps = [f"{stream.node}/{stream.name}" for stream in self._streams if stream.incomplete]
        self._streams = []
        return gaps

    def tails(self, budget_bytes: int, *, traces: bool = True) -> tuple[list[Line], list[Line]]:
        """Return the last lines of all files: see `tails_of`."""
        return tails_of(self.streams(), budget_bytes, traces=traces)

    def read_new(self, choose: Callable[[NewLines], NewLines] | None = None) -> list[Line]:
        """Return all lines that were completed since the last call.

        `choose` may drop lines of this host, or keep them for a later call. It sees them unparsed,
        so that an unwanted line costs little.
        """
        new = {file: file.read_raw() for file in self._files.values()}
        chosen = new if choose is None else choose(new)
        lines = [line for file, raws in chosen.items() for line in file.parse(raws)]
        return lines + [line for host in self.elsewhere for line in host.read_new()]

    def close(self) -> None:
        """Close every file."""
        for file in self._files.values():
            file.close()

    def _found(self) -> Iterable[str]:
        try:
            entries = sorted(entry.name for entry in os.scandir(self._directory) if entry.is_dir())
        except OSError:
            return []
        return [name for name in entries if name == SUPERVISOR or self._is_node(name)]

    def _is_node(self, name: str) -> bool:
        directory = self._directory / name
        return any((directory / part).exists() for part in ("member.json", *STREAMS))
