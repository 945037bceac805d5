"""Faults of a node's disk: operations that are slow, or that fail.

    disk-slow    each affected operation blocks the node first, as a real disk does
    disk-error   each affected operation fails with EIO
    disk-full    each write fails with ENOSPC, also into space that the log has preallocated, as on
                 a copy-on-write file system. Reading, syncing and deleting still work

A failed operation changes nothing. Each fault has its own random generator, so the same seed hits
the same operations. A delay ends with its fault.
"""

import errno
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from zraft import clock
from zraft.faults.files import FilesLayer, InjectedError
from zraft.faults.node_faults import INJECTED, NodeFault
from zraft.protocol.node import DiskOperation
from zraft.system.filesystem import Files

LOOK_MS = 100  # how often a long delay checks whether its fault has been healed


class FaultyFiles(FilesLayer):
    """A layer that delays or fails operations, according to disk faults."""

    def __init__(
        self, below: Files, faults: Sequence[NodeFault], is_healed: Callable[[str], bool]
    ) -> None:
        super().__init__(below)
        self._is_healed = is_healed
        self._faults = faults

    def open(self, path: Path, flags: int, mode: int = 0o600) -> int:
        """Open a file; creating one counts as a write."""
        if flags & os.O_CREAT:
            self._strike("write")
        return self.below.open(path, flags, mode)

    def read(self, path: Path) -> bytes:
        """Return the whole content of a file."""
        self._strike("read")
        return self.below.read(path)

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        """Read from a file."""
        self._strike("read")
        return self.below.pread(fd, count, offset)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> int:
        """Write to a file."""
        self._strike("write")
        return self.below.pwrite(fd, data, offset)

    def mkdir(self, path: Path, mode: int = 0o700) -> None:
        """Create a directory."""
        self._strike("write")
        self.below.mkdir(path, mode)

    def fdatasync(self, fd: int) -> None:
        """Make a file durable."""
        self._strike("sync")
        self.below.fdatasync(fd)

    def fsync(self, fd: int) -> None:
        """Make a file, or the names in a directory, durable."""
        self._strike("sync")
        self.below.fsync(fd)

    def _strike(self, operation: DiskOperation) -> None:
        for fault in self._faults:
            rule = fault.rule
            if operation not in rule.on or fault.random.random() >= rule.rate:
                continue
            left_ms = fault.left_ms(clock.host_now_ms())
            if left_ms == 0 or fault.is_healed:
                continue  # it ended while the node was blocked
            fault.hits += 1
            if rule.kind != "disk-slow":
                number = errno.ENOSPC if rule.kind == "disk-full" else errno.EIO
                error = InjectedError(number, f"{os.strerror(number)} ({INJECTED} {rule.id})")
                error.fault_id = rule.id
                raise error
            delay_ms = max(0, rule.delay_ms + (2 * fault.random.random() - 1) * rule.jitter_ms)
            self._block(fault, delay_ms if left_ms is None else min(delay_ms, left_ms))

    def _block(self, fault: NodeFault, delay_ms: float) -> None:
        began_ns = clock.host_now_ns()  # whole milliseconds could end the delay too early
        while (left_ms := delay_ms - (clock.host_now_ns() - began_ns) / 1e6) > LOOK_MS:
            clock.pause(LOOK_MS)
            if self._is_healed(fault.rule.id):
                fault.is_healed = True
                return
        clock.pause(max(0, left_ms))
