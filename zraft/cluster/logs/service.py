"""The log of a service: a host's main events on stderr, for journald or a container's runtime.

Nodes outlive their supervisor, so they cannot share its stderr. Their lines are copied from their
files instead. Nothing here waits for the reader: if it stalls, the oldest lines are left out.
"""

import contextlib
import fcntl
import os
import select
import stat
from collections import deque
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec.json

from zraft import clock
from zraft.cluster.logs.files import GATEWAY_LOGS, SUPERVISOR, LogFile, boot_time, stamp
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.streams import STDERR
from zraft.errors import ZraftError
from zraft.events.writer import EVENTS, LINE_VERSION, sentence
from zraft.system import IS_LINUX, processes

POLL_MS = 250
CLOSE_MS = 500  # how long an exit waits for a slow reader
READ_BYTES = 256 << 10  # of one file in one poll
QUEUE_BYTES = 1 << 20
MAIN_EVENTS = (
    *("host.", "supervisor.", "process.", "helper.", "gateway.", "node.", "member."),
    *("election.won", "leader.changed", "level.raised", "snapshot.installed", "tls.reloaded"),
    *("peer.back", "quorum.", "problem."),
)
"""The prefixes of the events that are shown besides warnings and errors."""


class ServiceLog:
    """Writes JSON lines to what is stderr now, even if that descriptor is redirected later."""

    def __init__(
        self, link: Path, *, quiet: bool = False, copies_supervisor: bool = False, fd: int = 2
    ) -> None:
        """Follow the cluster whose entry in STATE is `link`.

        Args:
            quiet: write only errors.
            copies_supervisor: the supervisor is another process, so it cannot call `echo`.
        """
        self.next_poll_ms = 0
        self._link = link
        self._quiet = quiet
        self._queue = LineQueue(fd)
        self._files: dict[Path, LogFile] = {}
        self._has_skipped = False
        self._copies_supervisor = copies_supervisor
        # An exec keeps the age, so this includes a join that `host run` has waited for.
        self._since = stamp(clock.wall_time_ns() - processes.own_age_ms() * 1_000_000)

    def emit(self, event: str, /, **fields: object) -> None:
        """Write an event that is in no file."""
        line = {
            "ts": stamp(clock.wall_time_ns()),
            "level": EVENTS[event].level,
            "event": event,
            "msg": sentence({"event": event, **fields}),
            "cluster": self._link.name,
            "node": SUPERVISOR,
            "pid": os.getpid(),
            **fields,
            "v": LINE_VERSION,
        }
        self._add(line, msgspec.json.encode({key: _encodable(line[key]) for key in line}))

    def fail(self, error: ZraftError) -> None:
        """Write the error with which the service ends, after all else."""
        self.copy()
        code, advice = error.exit_code, "; ".join(error.try_)
        self.emit("host.failed", exit_code=code, error=error.what, why=error.why, advice=advice)

    def echo(self, line: bytes) -> None:
        """Write a line of the supervisor, instead of copying it later: its disk may be full."""
        self.copy()  # a node's last words come before the report of its exit
        self._add(msgspec.json.decode(line), line)

    def poll(self) -> None:
        """Call `copy` if that is due."""
        if clock.now_ms() >= self.next_poll_ms:
            self.copy()

    def copy(self) -> None:
        """Write what the host's processes have logged since the last call."""
        self.next_poll_ms = clock.now_ms() + POLL_MS
        lines: list[Line] = []
        with contextlib.suppress(OSError):  # a disk that fails must not end the supervisor
            lines.extend(self._new_lines())
        for line in sorted(lines, key=lambda line: str(line.fields.get("ts"))):
            raw = line.raw
            if line.fields.get("event") == "stderr":  # plain text, which names no cluster
                raw = msgspec.json.encode({**line.fields, "cluster": self._link.name})
            self._add(line.fields, raw)
        if self._queue.flush() and self._has_skipped:
            self._has_skipped = False
            self.emit("host.lines_skipped")

    def close(self) -> None:
        """Give the reader a moment for what is left, and close all files."""
        self._queue.close()
        for file in self._files.values():
            file.close()

    def _add(self, fields: Mapping[str, Any], raw: bytes) -> None:
        level = fields.get("level")
        is_main = level == "warning" or str(fields.get("event")).startswith(MAIN_EVENTS)
        if level == "error" or (is_main and not self._quiet):
            self._has_skipped |= not self._queue.put(raw)

    def _new_lines(self) -> Iterator[Line]:
        for file in self._files.values():
            if (file.backlog_bytes() or 0) > READ_BYTES:
                self._has_skipped = True
                yield from file.open_stream(unread=True).tail(READ_BYTES)[0]
            else:
                yield from file.read_new()
        paths = dict(self._paths())
        for path in self._files.keys() - paths.keys():
            self._files.pop(path).close()
        for path in paths.keys() - self._files.keys():
            file = self._files[path] = LogFile(path, paths[path], boot_time())
            lines, _ = file.read_tail(READ_BYTES)
            yield from (line for line in lines if str(line.fields.get("ts")) >= self._since)

    def _paths(self) -> Iterator[tuple[Path, str]]:
        """Yield the files to copy, each with the name of its process."""
        for name in os.listdir(self._link):
            directory = self._link / name
            if name == SUPERVISOR:
                yield from ((path, name) for path in directory.glob(GATEWAY_LOGS))
            # Files and the directories of former members have a dot.
            if "." not in name and (name != SUPERVISOR or self._copies_supervisor):
                yield from ((directory / stream, name) for stream in ("log.jsonl", STDERR))


def _encodable(value: object) -> object:
    """Escape the surrogates with which Python represents a path that is not UTF-8."""
    return value.encode(errors="backslashreplace").decode() if isinstance(value, str) else value


class LineQueue:
    """A bounded queue of lines in front of a descriptor that may stall, or be closed."""

    def __init__(self, fd: int) -> None:
        self._fd = _own_descriptor(fd)
        self._lines: deque[bytes] = deque()
        self._size_bytes = 0
        self._rest = b""  # of the line that is being written, which is never dropped

    def put(self, line: bytes) -> bool:
        """Write or queue a line; return False if older ones had to make room for it."""
        self._lines.append(line + b"\n")
        self._size_bytes += len(line) + 1
        self.flush()
        fits = self._size_bytes <= QUEUE_BYTES
        while self._size_bytes > QUEUE_BYTES:
            self._take()
        return fits

    def flush(self, wait_ms: int = 0) -> bool:
        """Write what the reader takes within `wait_ms`; return whether that was all."""
        deadline_ms = clock.now_ms() + wait_ms
        while self._rest or self._lines:
            left_s = max(0, deadline_ms - clock.now_ms()) / 1000
            try:
                if not select.select([], [self._fd], [], left_s)[1]:
                    return False
                self._rest = self._rest or self._take()
                # A descriptor that is writable takes this much without blocking.
                self._rest = self._rest[os.write(self._fd, self._rest[: select.PIPE_BUF]) :]
            except OSError:
                return False
        return True

    def close(self) -> None:
        """Flush for a moment, and close."""
        self.flush(CLOSE_MS)
        os.close(self._fd)

    def _take(self) -> bytes:
        self._size_bytes -= len(self._lines[0])
        return self._lines.popleft()


def _own_descriptor(fd: int) -> int:
    """Return a second descriptor for the same output; one for /dev/null if it is closed.

    Another writer can fill a pipe or terminal after `select`, so those are opened again without
    blocking. On a duplicate, O_NONBLOCK would also hit every process that shares the original.
    """
    with contextlib.suppress(OSError):
        if IS_LINUX and (stat.S_ISFIFO(os.fstat(fd).st_mode) or os.isatty(fd)):
            return os.open(f"/proc/self/fd/{fd}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    with contextlib.suppress(OSError):
        return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 3)
    os.dup2(os.open(os.devnull, os.O_WRONLY), fd)  # or the next file that is opened becomes stderr
    return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 3)
