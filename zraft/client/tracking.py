"""Asks the nodes of other hosts who the members are, also while the client is idle.

A machine with only an access file has no node that hears of changes. If all the members that it
knows were replaced while it did not look, it could never find the cluster again. So one thread for
each process and cluster asks one node, once a second, for as long as a client needs it.
"""

from __future__ import annotations

import os
import weakref
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import zmq

from zraft import clock
from zraft.addresses import KNOWN_FILE, Known, read_known
from zraft.api import GetKnown, KnownReply
from zraft.client.threads import Process, original, start_thread
from zraft.errors import ControlError, ZraftError
from zraft.names import read_numbers
from zraft.paths import ClusterFile, read_cluster, read_keys
from zraft.storage.files import OS_FILES, write_new_file
from zraft.transport.tcp import connect
from zraft.wire_entry import MAX_FRAME_BYTES

INTERVAL_S = 1.0
ANSWER_MS = 1000
ROUNDS_PER_NODE = 10  # then another one is asked: this one may be cut off from the others
OLD_NS = 60_000_000_000  # an older file is checked immediately, so that short programs learn too

_trackers: weakref.WeakValueDictionary[object, Tracker] = weakref.WeakValueDictionary()


def tracker_of(directory: Path, file: ClusterFile) -> Tracker:
    """Return the tracker that the clients of a cluster share in this process."""
    key = Process.current, directory, file.cluster_id
    tracker = _trackers.get(key)
    if tracker is None:
        tracker = _trackers[key] = Tracker(directory, file)
    return tracker


class Tracker:
    """A handle of the thread, which ends when the last client drops this object."""

    def __init__(self, directory: Path, file: ClusterFile) -> None:
        self._members = _Members(directory, file)
        needed = original("_thread", "allocate_lock")()
        needed.acquire()
        weakref.finalize(self, needed.release).atexit = False
        with suppress(ControlError):  # no thread at exit: the files have to do
            start_thread("zraft-members", partial(_Asker(self._members).run, needed))

    @property
    def known(self) -> Known | None:
        """The newest answer of a node."""
        return self._members.known

    def read(self) -> ClusterFile:
        """Return the cluster file with the newest members; raises as `read_cluster` does."""
        return self._members.read()


class _Members:
    """The directory, and an answer that may be newer: the directory can be read-only."""

    def __init__(self, directory: Path, file: ClusterFile) -> None:
        self.directory = directory
        self.known: Known | None = None
        self._cluster_id = file.cluster_id
        self._is_context = not file.members and not file.host  # else a node writes the file

    def read(self) -> ClusterFile:
        file, known = read_cluster(self.directory), self.known
        if known is None or known.cluster_id != file.cluster_id:
            return file
        stored = read_known(self.directory)
        if stored is not None and stored.index >= known.index:
            return file
        here = {member.name for member in file.members}
        elsewhere = [one for one in known.members if one.address and one.name not in here]
        numbers = read_numbers(self.directory)
        return msgspec.structs.replace(file, elsewhere=elsewhere, numbers=numbers)

    def is_old(self) -> bool:
        try:
            written_ns = (self.directory / KNOWN_FILE).stat().st_mtime_ns
        except OSError:
            return False
        return self._is_context and clock.wall_time_ns() - written_ns > OLD_NS

    def learn(self, known: Known) -> None:
        if known.cluster_id != self._cluster_id or not known.members:
            return
        if self.known is None or self.known.index <= known.index:
            self.known = known
            if self._is_context:
                with suppress(OSError):
                    self._store(known)

    def _store(self, known: Known) -> None:
        path, stored = self.directory / KNOWN_FILE, read_known(self.directory)
        if stored is None or stored.cluster_id != known.cluster_id or stored.index > known.index:
            return
        if stored.members == known.members:
            if self.is_old():
                os.utime(path)
            return
        temporary = path.with_name(f"{KNOWN_FILE}.{os.urandom(4).hex()}.tmp")  # others write too
        try:
            write_new_file(OS_FILES, temporary, msgspec.json.encode(known))
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)


class _Asker:
    """The thread, and its connection to the control socket of one node."""

    def __init__(self, members: _Members) -> None:
        self._members = members
        self._context: zmq.Context[zmq.Socket[bytes]] | None = None
        self._dealer: zmq.Socket[bytes] | None = None
        self._position = int.from_bytes(os.urandom(2))  # spreads processes over the nodes
        self._rounds = 0

    def run(self, needed: Any) -> None:
        """Ask until the lock `needed` is released."""
        pause_s = 0.0 if self._members.is_old() else INTERVAL_S
        try:
            while not needed.acquire(timeout=pause_s):
                began_ms = clock.now_ms()
                try:
                    self._ask()
                except (ZraftError, zmq.ZMQError, msgspec.MsgspecError):
                    self._disconnect()
                pause_s = max(0.0, INTERVAL_S - (clock.now_ms() - began_ms) / 1000)
        finally:
            self._disconnect()
            if self._context is not None:
                self._context.term()

    def _ask(self) -> None:
        dealer = self._dealer or self._connect()
        if dealer is None:
            return
        dealer.send(msgspec.json.encode(GetKnown()), zmq.NOBLOCK)
        self._members.learn(msgspec.json.decode(dealer.recv(), type=KnownReply).known)
        self._rounds += 1
        if self._rounds >= ROUNDS_PER_NODE:
            self._disconnect()

    def _connect(self) -> zmq.Socket[bytes] | None:
        file = self._members.read()
        if not file.elsewhere:
            return None
        self._position += 1
        name = file.elsewhere[self._position % len(file.elsewhere)].name
        self._context = self._context or zmq.Context(io_threads=1)
        dealer = self._dealer = self._context.socket(zmq.DEALER)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.RCVTIMEO, ANSWER_MS)
        dealer.set(zmq.MAXMSGSIZE, MAX_FRAME_BYTES)
        connect(dealer, file.endpoint(name, "ctl"), read_keys(self._members.directory, file))
        return dealer

    def _disconnect(self) -> None:
        if self._dealer is not None:
            self._dealer.close()
        self._dealer, self._rounds = None, 0
