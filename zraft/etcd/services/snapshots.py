"""Maintenance.Snapshot: the store as a file that etcd's `snapshot restore` accepts.

The node freezes its state and writes a snapshot of its own, as it does to compact its log. So keys
and leases are of one moment, whatever is written or compacted meanwhile. A child process
(`zraft.etcd.store.export`) converts that file, and the gateway only passes its output on.
"""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple

from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import TOO_MANY_REQUESTS, Code, CompactedError, RpcError
from zraft.etcd.rpc.messages import pb
from zraft.etcd.store import export
from zraft.etcd.store.backend import Backend
from zraft.etcd.store.codec import decode_changes_result
from zraft.machine.kv.commands import Watch, encode_raise, encode_watch
from zraft.machine.kv.results import decode_compact_result
from zraft.machine.levels import WITH_RAISE
from zraft.protocol.node import Accepted, TakeSnapshot
from zraft.storage.etcd_snapshots.layout import HASH_BYTES
from zraft.system.processes import open_pidfd

BLOB_BYTES = 256 << 10  # of one response
MAX_SNAPSHOTS = 4  # at a time: each has a process and a scratch file
FIRST_POLL_S, LONGEST_POLL_S = 0.01, 0.05
REASON_CHARACTERS = 1_000


class SnapshotPaths(NamedTuple):
    """The directories that a Snapshot call uses."""

    snapshots: Path
    """The node's."""
    scratch: Path
    """The gateway's own. The system's temporary directory may be in memory."""


class SnapshotService:
    """Streams snapshots of the gateway's own node."""

    def __init__(self, backend: Backend, paths: SnapshotPaths) -> None:
        self._backend = backend
        self._paths = paths
        self._running = 0

    async def snapshot(self, call: Call, stream: Stream) -> None:
        """Send the database in pieces, and then its hash in a response of its own, as etcd does."""
        if await stream.receive() is None:
            raise RpcError(Code.INTERNAL, "grpc: the call has no request")
        if self._running >= MAX_SNAPSHOTS:
            raise RpcError(*TOO_MANY_REQUESTS)
        self._running += 1
        try:
            await self._catch_up(call)
            await self._have_node_save()
            async with _exporting(self._paths) as output:
                await self._send(call, output, stream)
        finally:
            self._running -= 1

    async def _catch_up(self, call: Call) -> None:
        """Wait until the node has every acknowledged write.

        Without a leader, its own state will do, as in etcd: that is when a copy is needed most.
        """
        leader_lost = self._backend.monitor.leader_lost
        if not leader_lost.is_set():
            try:
                revision = await self._backend.current_revision(call, serializable=False)
                await self._close_history(call, revision)
            except RpcError:
                if not leader_lost.is_set():  # a node that only lags must not give an old state
                    raise
            else:
                return
        await self._backend.current_revision(call)  # fails if the node knows of nothing committed

    async def _close_history(self, call: Call, revision: int) -> None:
        """Add an empty revision if the last one's changes are gone, as a full store evicts them.

        The file must end with a revision whose deletions are known, and that no write takes later.
        """
        backend, last_changes = self._backend, encode_watch(Watch(b"\0", None, revision - 1))
        try:
            await backend.read_local(call, last_changes, decode_changes_result)
        except CompactedError:
            if backend.monitor.level >= WITH_RAISE:
                await backend.write(call, encode_raise(revision + 1), decode_compact_result)
                await backend.current_revision(call, serializable=False)

    async def _have_node_save(self) -> None:
        """Wait until the node has a snapshot on disk with all that it has applied by now."""
        monitor = self._backend.monitor
        index, poll_s = (await monitor.status()).applied, FIRST_POLL_S
        await monitor.expect(TakeSnapshot(), Accepted)
        while True:
            status = await monitor.status()
            is_sound = not (status.snapshot_is_lost or status.snapshot_verifying)
            if status.snapshot_index >= index and is_sound:
                return
            # The one that ended had begun earlier, or it failed.
            if not (status.snapshot_taking or status.snapshot_verifying):
                if status.snapshot_failure:
                    text = f"zraft: {status.name} cannot take a snapshot: {status.snapshot_failure}"
                    raise RpcError(Code.INTERNAL, text)
                await monitor.expect(TakeSnapshot(), Accepted)
            await asyncio.sleep(poll_s)
            poll_s = min(2 * poll_s, LONGEST_POLL_S)

    async def _send(self, call: Call, output: asyncio.StreamReader, stream: Stream) -> None:
        revision, left_bytes = export.PREAMBLE.unpack(
            await output.readexactly(export.PREAMBLE.size)
        )
        if call.confirm_rights is not None:
            await call.confirm_rights(revision)
        while left_bytes:
            blob = await output.readexactly(min(left_bytes, BLOB_BYTES))
            left_bytes -= len(blob)
            response = pb.SnapshotResponse(remaining_bytes=left_bytes, blob=blob)
            stream.send(self._backend.stamp(response, revision))
            await stream.drain()
        response = pb.SnapshotResponse(blob=await output.readexactly(HASH_BYTES))
        stream.send(self._backend.stamp(response, revision))


@asynccontextmanager
async def _exporting(paths: SnapshotPaths) -> AsyncIterator[asyncio.StreamReader]:
    """Run the export until the block ends. If its output ends early, raise RpcError with why."""
    output = asyncio.StreamReader(limit=BLOB_BYTES)
    try:
        child = _Export(paths)
    except OSError as error:
        raise RpcError(Code.INTERNAL, f"zraft: cannot start a process: {error}") from None
    with closing(child):
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(output), child.process.stdout
        )
        try:
            yield output
        except asyncio.IncompleteReadError:
            raise await child.failure() from None
        finally:
            pipe.close()


class _Export:
    """The child process."""

    def __init__(self, paths: SnapshotPaths) -> None:
        words = [sys.executable, "-P", "-m", export.PROGRAM, f"--parent={os.getpid()}"]
        words += [f"--snapshots={paths.snapshots}", f"--scratch={paths.scratch}"]
        self.process = subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        self._reason = ""
        self._has_ended = asyncio.Event()
        try:
            self._pidfd = open_pidfd(self.process.pid)
        except OSError:
            with self.process:
                self.process.kill()
            raise
        asyncio.get_running_loop().add_reader(self._pidfd, self._reap)

    def close(self) -> None:
        """Kill it without waiting: the kernel takes a while to free a large scratch file."""
        self.process.kill()

    async def failure(self) -> RpcError:
        """Wait until it has ended, and return the error for the client."""
        await self._has_ended.wait()
        code = self.process.returncode
        reason = self._reason or f"the process that writes the snapshot ended with {code}"
        is_refusal = code == export.EXIT_MORE_THAN_STORE
        status = Code.FAILED_PRECONDITION if is_refusal else Code.INTERNAL
        return RpcError(status, f"zraft: {reason}")

    def _reap(self) -> None:
        asyncio.get_running_loop().remove_reader(self._pidfd)
        os.close(self._pidfd)
        self.process.wait()
        assert self.process.stderr is not None
        with self.process.stderr as errors:
            lines = errors.read().decode(errors="replace").splitlines()
        self._reason = "; ".join(lines)[-REASON_CHARACTERS:]
        self._has_ended.set()
