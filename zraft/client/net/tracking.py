"""Background polling of the membership from nodes on other hosts, also while a client is idle.

A machine with only an access file has no local node that learns of membership changes. If all its
known members were replaced unnoticed, it could never find the cluster again. So one thread per
process and cluster polls one node once a second, for as long as a client needs it. The processes of
a machine share the reply through `known.json`, so only one of them has to poll.
"""

import os
import random
import weakref
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import zmq

from zraft import clock
from zraft.client.net.descriptors import check_descriptors
from zraft.client.net.forks import is_uwsgi_master
from zraft.client.net.threads import Process, original, start_thread
from zraft.errors import ControlError, ZraftError
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.protocol.node import GetKnown, KnownReply
from zraft.system.filesystem import replacing
from zraft.topology.addresses import KNOWN_FILE, KnownMember, KnownMembers, read_known
from zraft.topology.hostnames import read_cached_ips
from zraft.topology.paths import ClusterFile, read_cluster, read_keys
from zraft.transport.tcp import connect, is_unresolved

INTERVAL_MS = 1000
HOST_INTERVAL_MS = 10_000  # with a node on this host, which tracks the members unless it is down
FIRST_ANSWER_MS = 250
ANSWER_MS = 1000
OLD_MS = 60_000  # an older file is checked immediately, so that short-lived programs update it too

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
        self._has_thread = False
        self._start()

    def _start(self) -> None:
        if self._has_thread or is_uwsgi_master():
            return
        self._has_thread = True
        needed = original("_thread", "allocate_lock")()
        needed.acquire()
        weakref.finalize(self, needed.release).atexit = False
        with suppress(ControlError):  # no thread can start at exit: use the files alone
            start_thread("zraft-members", partial(_track, self._members, needed))

    @property
    def known(self) -> KnownMembers | None:
        """The newest answer of a node."""
        self._start()  # uWSGI's first process may have become a worker
        return self._members.known

    def read(self) -> ClusterFile:
        """Return the cluster file with the newest members; raises as `read_cluster` does."""
        return self._members.read()


class _Members:
    """The member list in the directory, and a reply that may be newer if that is read-only."""

    def __init__(self, directory: Path, file: ClusterFile) -> None:
        self.directory = directory
        self.known: KnownMembers | None = None
        self._cluster_id = file.cluster_id
        self._superseded: list[KnownMember] | None = None  # those in the file when `known` came
        self._is_context = not file.members and not file.host  # else a node writes the file
        self.interval_ms = HOST_INTERVAL_MS if file.members else INTERVAL_MS

    def read(self) -> ClusterFile:
        file, known = read_cluster(self.directory), self.known
        if known is None or known.cluster_id != file.cluster_id:
            return file
        stored = read_known(self.directory)
        if stored is not None and stored.index >= known.index:
            return file
        if stored is not None and self._is_context and stored.members != self._superseded:
            return file  # rewritten since, as by `host find`, which keeps the index
        here = {member.name for member in file.members}
        elsewhere = [one for one in known.members if one.address and one.name not in here]
        numbers = read_cached_ips(self.directory)
        return msgspec.structs.replace(file, elsewhere=elsewhere, numbers=numbers)

    def age_ms(self) -> int:
        """Return how long ago any process checked the file of a context; else the interval."""
        with suppress(OSError):
            if self._is_context:
                checked_ns = (self.directory / KNOWN_FILE).stat().st_mtime_ns
                return (clock.wall_time_ns() - checked_ns) // 1_000_000
        return self.interval_ms

    def learn(self, known: KnownMembers) -> None:
        if known.cluster_id != self._cluster_id or not known.members:
            return
        if self.known is None or self.known.index <= known.index:
            stored = read_known(self.directory) if self._is_context else None
            self._superseded = None if stored is None else stored.members
            self.known = known
            with suppress(OSError):
                self._store(known, stored)

    def _store(self, known: KnownMembers, stored: KnownMembers | None) -> None:
        path = self.directory / KNOWN_FILE
        if stored is None or stored.cluster_id != known.cluster_id or stored.index > known.index:
            return
        if stored.members == known.members:
            os.utime(path)
            return
        with replacing(path, sync="content", temporary=f"{KNOWN_FILE}.*.tmp") as write:
            write(msgspec.json.encode(known))


def _track(members: _Members, needed: Any) -> None:
    """Poll periodically, until the lock `needed` is released."""
    rng = random.Random(os.urandom(16))
    pause_ms = 0 if members.age_ms() > OLD_MS else members.interval_ms
    while not needed.acquire(timeout=pause_ms / 1000):
        pause_ms = members.interval_ms - members.age_ms()
        if not 0 < pause_ms <= members.interval_ms:  # otherwise another process has just asked
            with suppress(ZraftError, OSError, zmq.ZMQError):  # the next round may succeed
                if not _ask(members, rng):
                    read_cluster(members.directory, look_up=True)  # the hosts may have moved
            pause_ms = members.interval_ms


def _ask(members: _Members, rng: random.Random) -> bool:
    """Query one node, and the others if it is slow; return whether the addresses are usable.

    They are if one node replied, and all have an IP address. Nodes allow few connections to their
    control sockets, so none is kept.
    """
    file = members.read()
    keys = read_keys(members.directory, file)
    endpoints = [file.endpoint(member.name, "ctl") for member in file.elsewhere]
    endpoints = [endpoint for endpoint in endpoints if not is_unresolved(endpoint)]
    rng.shuffle(endpoints)
    check_descriptors()
    with zmq.Context(io_threads=1) as context, ExitStack() as dealers:
        poller = zmq.Poller()
        for group, wait_ms in ((endpoints[:1], FIRST_ANSWER_MS), (endpoints[1:], ANSWER_MS)):
            for endpoint in group:
                dealer = dealers.enter_context(context.socket(zmq.DEALER))
                dealer.set(zmq.LINGER, 0)
                dealer.set(zmq.MAXMSGSIZE, MAX_FRAME_BYTES)
                connect(dealer, endpoint, keys)
                dealer.send(msgspec.json.encode(GetKnown()), zmq.NOBLOCK)
                poller.register(dealer, zmq.POLLIN)
            for dealer, _ in poller.poll(wait_ms):
                with suppress(msgspec.MsgspecError):  # a refusal
                    members.learn(msgspec.json.decode(dealer.recv(), type=KnownReply).known)
                    return len(endpoints) == len(file.elsewhere)
    return False
