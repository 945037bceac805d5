"""The registry of a cluster's faults, which the supervisor pushes to the nodes.

    fault requests ──▶ FaultRegistry ──▶ faults.json ──▶ every node: the full list, every 500 ms

A fault ends when it is healed, when its duration elapses, or when its owner exits:

- A script's fault ends with the script's process, which is monitored through a pidfd. In the nodes
  it has a two-second lease, so it also ends with this supervisor.
- A script on another host cannot be monitored. It renews its faults here; they expire if it stops.
- A fault from the command line has no owner. It is persisted before it is sent to any node, stays
  in effect in the nodes, and is reloaded by the next supervisor.

Every node gets the full list on each change, and every 500 ms while there are faults. At most one
list is in flight per node, so a paused node receives the one sent before the pause, then the
newest. The list carries times on the host's clock, not durations, so a fault that expired while the
list was queued does not come back. A new process gets its disk faults in its environment, because
it uses its disk before it has a socket. A node that waits for its slow disk receives no list, so it
reads in `faults.json` that the fault has ended.

Faults of calls are not in the list. Nodes and gateways read them from `faults.json`, and count
their hits in files (`zraft.faults.calls`).
"""

import contextlib
import os
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.errors import ControlError, NotFound, StorageError
from zraft.faults.calls import kinds
from zraft.faults.calls.armed import calls_dir
from zraft.faults.calls.counters import Counters, remove_counters
from zraft.faults.calls.records import remove_records
from zraft.faults.kinds import check
from zraft.faults.node_faults import (
    AT_START,
    LEASE_MS,
    RECORD,
    check_node_fault,
    describe,
    stopping_fault,
)
from zraft.protocol.node import (
    CALL_FAULTS,
    NODE_FAULTS,
    ControlFailure,
    FaultRule,
    FaultsSet,
    NodeReply,
    SetFaults,
)
from zraft.protocol.supervisor import FaultsReply, HealFaults, HeldFault, PutFault
from zraft.storage.files import OS_FILES, replace_file
from zraft.system import processes
from zraft.system.processes import open_pidfd
from zraft_supervisor.damage import Rot
from zraft_supervisor.fleet import Fleet, SupervisedNode

RENEW_MS = 500
SILENT_MS = 10_000  # reconnect to a running node that has not replied for this long
OWNER_LEASE_MS = 1_500  # of a fault with an owner on another host
FIRST_LEASE_MS = 5_000  # allows the renewing process to start
ANSWER_MS = 2_000  # how long a fault request waits for unresponsive nodes
MAX_FAULTS = 100
MAX_FOR_MS = 24 * 3600 * 1000
FORMAT = 3  # 2 had nothing about calls, and 1 no `node_faults` and `healed`; readers ignore those

_NOT_OF_LINKS = NODE_FAULTS.union(CALL_FAULTS)
DISK_FAILS = "its disk fails"
"""How the reason of such a node begins. It is in `state.json`, so the next supervisor knows."""


class FaultFile(msgspec.Struct, frozen=True):
    """`supervisor/faults.json`: the faults that the next supervisor reloads, and the last id."""

    format: int
    boot_id: str
    last_id: int
    faults: list[FaultRule]
    node_faults: list[FaultRule] = []
    healed: list[str] = []  # the ids of the last slow disks that have ended
    call_faults: list[FaultRule] = []
    owned_call_faults: list[FaultRule] = []  # not reloaded: they end with the supervisor `pid`
    pid: int = 0
    records_calls: bool = False


def rule_text(rule: FaultRule) -> str:
    """Return a fault for the log: `partition n1,n2 | n3 by cli`."""
    if rule.kind in NODE_FAULTS:
        return f"{describe(rule)} by {rule.by}"
    if rule.kind in CALL_FAULTS:
        return f"{kinds.describe(rule)} by {rule.by}"
    if rule.groups:
        where = " | ".join(",".join(group) for group in rule.groups)
    else:
        where = " ".join(f"{one}:{other}" for one, other in rule.links[:20])
    return f"{rule.kind} {where} by {rule.by}"


def event_fields(rule: FaultRule) -> dict[str, object]:
    """Return the fields of the events `fault.injected` and `fault.cleared`."""
    return {"fault": rule.id, "rule": rule_text(rule), "links": rule.links}


@dataclass(slots=True)
class _ActiveFault:
    """An active fault with its hit counts: per node, and the total of earlier node processes."""

    rule: FaultRule
    owner_pid: int = 0
    lease: str = ""
    hits: dict[str, int] = field(default_factory=dict)
    earlier_hits: int = 0
    counters: Counters | None = None  # of a fault of calls

    def value(self) -> HeldFault:
        """Return the fault as it appears in a reply."""
        if self.counters is not None:
            return HeldFault(self.rule, self.counters.hits, self.owner_pid)
        return HeldFault(self.rule, self.earlier_hits + sum(self.hits.values()), self.owner_pid)

    def count(self, node: str, hits: int) -> None:
        """Record a node's hit count. A decrease means a new process or rule."""
        before = self.hits.get(node, 0)
        if hits < before:
            self.earlier_hits += before
        self.hits[node] = hits


@dataclass(slots=True)
class _Connection:
    """The control connection to one process of a node."""

    pid: int
    socket: zmq.Socket[bytes]
    sent_version: int = -1
    sent_ms: int = 0
    known_version: int = -1
    waiting: bool = False
    failure: ControlFailure | None = None


class FaultRegistry:
    """The active faults of a supervisor. Call `run` every turn."""

    def __init__(
        self,
        directory: Path,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: zmq.Poller,
        emit: Callable[..., None],
    ) -> None:
        """Load the faults that the last supervisor persisted. An unreadable file means none."""
        self._path = supervisor_dir(directory) / "faults.json"
        self._calls_dir = calls_dir(supervisor_dir(directory))
        self._records_calls = False
        self.on_calls_changed: Callable[[], None] = lambda: None
        """Called when `faults.json` has changed what it says about calls."""
        self._context = context
        self._poller = poller
        self._emit = emit
        self._active: dict[str, _ActiveFault] = {}
        self._connections: dict[str, _Connection] = {}
        self._owners: dict[int, int] = {}  # pid → pidfd
        self._leases: dict[str, int] = {}  # expiry times of the leases of remote owners
        self._last_id = 0
        self._healed: list[str] = []
        self.version = 0
        self._decoder: msgspec.json.Decoder[NodeReply] = msgspec.json.Decoder(NodeReply)
        self._load()

    def _load(self) -> None:
        try:
            found = msgspec.json.decode(self._path.read_bytes(), type=FaultFile)
        except OSError, msgspec.MsgspecError, UnicodeDecodeError:
            return
        self._last_id = found.last_id
        if found.boot_id == processes.boot_id():
            rules = (*found.faults, *found.node_faults, *found.call_faults)
            self._active = {rule.id: self._activate(rule) for rule in rules}
            self._records_calls = found.records_calls

    def _activate(self, rule: FaultRule, owner_pid: int = 0, lease: str = "") -> _ActiveFault:
        counters = Counters(self._calls_dir, rule) if rule.kind in CALL_FAULTS else None
        return _ActiveFault(rule, owner_pid, lease, counters=counters)

    # --------------------------------------------------------------------------------- requests

    def put(self, request: PutFault) -> FaultsReply:
        """Add a fault. The reply's `missed` is filled in later.

        Raises:
            ControlError: the fault is invalid, or there are too many.
            StorageError: the record cannot be written; nothing has changed.
        """
        if request.for_ms is not None and not 1 <= request.for_ms <= MAX_FOR_MS:
            raise ControlError(
                f"{request.for_ms} ms is impossible", why="the rule is: 1 ms to 1 day"
            )
        if len(self._active) >= MAX_FAULTS:
            spent = [one for one in self._active.values() if one.counters and one.counters.is_spent]
            self._end([one for one in spent if one.rule.kind not in kinds.TIMED_FAULTS][:1])
        if len(self._active) >= MAX_FAULTS:
            raise ControlError(
                f"at most {MAX_FAULTS} faults can be active", try_=suggest("fault heal --all")
            )
        if request.id in self._active:
            raise ControlError(
                f'there is a fault "{request.id}" already', try_=suggest("fault list")
            )
        if request.kind in CALL_FAULTS:
            self._prepare_call_fault(request)
        elif request.kind in NODE_FAULTS:
            check_node_fault(request)
        else:
            check(request)
        if request.owner_pid:
            self._watch(request.owner_pid)
        now_ms = clock.now_ms()
        if request.lease:
            self._leases[request.lease] = now_ms + FIRST_LEASE_MS
        seed = request.seed or random.SystemRandom().randrange(1, 1 << 31)
        rule = FaultRule(
            **{**request.fields(), "seed": seed},
            id=request.id or f"f{self._last_id + 1}",
            since_ms=now_ms,
            until_ms=None if request.for_ms is None else now_ms + request.for_ms,
        )
        replaced = [
            held
            for held in self._active.values()
            if request.kind == held.rule.kind == "partition" and not request.add
        ]
        kept = {fid: held for fid, held in self._active.items() if held not in replaced}
        kept[rule.id] = self._activate(rule, request.owner_pid, request.lease)
        self._change(kept, last_id=self._last_id + (not request.id))
        for held in replaced:
            self._emit("fault.cleared", **event_fields(held.rule))
        self._emit("fault.injected", **event_fields(rule))
        reply = _reply([self._active[rule.id]])
        return msgspec.structs.replace(
            reply, replaced=[held.value() for held in replaced], now_ms=now_ms
        )

    def _prepare_call_fault(self, request: PutFault) -> None:
        kinds.check_call_fault(request)
        if request.id and not request.id.isalnum():  # it becomes a part of file names
            raise ControlError("the id of a fault has only letters and digits")
        self._make_calls_dir()
        remove_counters(self._calls_dir, keep=self._active)

    def record_calls(self) -> FaultsReply:
        """Record the calls that reach this host from now on; StorageError if that is impossible."""
        if not self._records_calls:
            self._make_calls_dir()
            remove_records(self._calls_dir)
            self._change(self._active, records_calls=True)
        return _reply([])

    def _make_calls_dir(self) -> None:
        try:
            self._calls_dir.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise StorageError(
                f"{self._calls_dir} cannot be created", why=error.strerror or str(error)
            ) from error

    def heal(self, request: HealFaults, rotten: Sequence[Rot] = ()) -> FaultsReply:
        """End faults by id, by kind, or all of them; `rotten` is the rot on this host's nodes.

        Raises:
            NotFound: there is no fault with such an id (exit 4).
            StorageError: the record cannot be written; nothing has changed.
        """
        known = [*self._active, *(rot.rule.id for rot in rotten)]
        for fault_id in request.ids:
            if fault_id not in known:
                raise NotFound(
                    f'there is no fault "{fault_id}"',
                    why=f"these are active: {', '.join(known)}" if known else "no fault is active",
                    try_=suggest("fault list"),
                )
        ended = [held for held in self._active.values() if _is_meant(held.rule, request)]
        self._end(ended)
        repaired = [rot for rot in rotten if _is_meant(rot.rule, request)]
        for rot in repaired:
            rot.repair()
            self._emit("fault.cleared", **event_fields(rot.rule))
        return _reply([*ended, *repaired])

    def all_faults(self, rotten: Sequence[Rot] = ()) -> FaultsReply:
        """Return all active faults."""
        return _reply([*self._active.values(), *rotten])

    def renew(self, lease: str) -> FaultsReply:
        """Renew the faults of an owner on another host, and return them."""
        held = [one for one in self._active.values() if one.lease == lease]
        if held:
            self._leases[lease] = clock.now_ms() + OWNER_LEASE_MS
        return _reply(held)

    def forget(self, *, recorded: bool) -> None:
        """Clear all faults, because the cluster is being stopped.

        Args:
            recorded: if False, ignore a failed write; the file is about to be deleted.

        Raises:
            StorageError: the record cannot be written; nothing has changed.
        """
        try:
            self._end([*self._active.values()])
            if self._records_calls:
                self._change({}, records_calls=False)
        except StorageError:
            if recorded:
                raise

    def missed(self, nodes: Iterable[SupervisedNode], version: int) -> list[str]:
        """Return the running nodes that have not acknowledged that version of the list."""
        return [
            node.name
            for node in nodes
            if node.child is not None
            and node.process.state in {"running", "starting"}
            and ((conn := self._connections.get(node.name)) is None or conn.known_version < version)
        ]

    def failure(self) -> ControlFailure | None:
        """Return why a node refused the last list, None when none did."""
        return next((conn.failure for conn in self._connections.values() if conn.failure), None)

    # ------------------------------------------------------------------------------- disk faults

    def variables_of(self, name: str) -> dict[str, str]:
        """Return the environment variables that give a new process of a node its disk faults."""
        rules = [
            held.rule
            for held in self._active.values()
            if name in held.rule.nodes and held.rule.kind != "clock"
        ]
        at_start = msgspec.json.encode(self._leased(rules, clock.now_ms())).decode()
        return {AT_START: at_start, RECORD: str(self._path)}

    def failing_disk(self, name: str) -> list[str]:
        """Return the ids of the faults that make operations of a node's disk fail."""
        return [
            held.rule.id
            for held in self._active.values()
            if name in held.rule.nodes and held.rule.kind in {"disk-full", "disk-error"}
        ]

    def kinds_of(self, name: str) -> dict[str, str]:
        """Return the kinds of the faults of a node's disk and clock, by id."""
        rules = (held.rule for held in self._active.values())
        return {rule.id: rule.kind for rule in rules if name in rule.nodes}

    def count_fatal_hit(self, fault_id: str) -> None:
        """Count the hit that stopped a node, which could not report it any more."""
        self._active[fault_id].earlier_hits += 1

    # -------------------------------------------------------------------------------- event loop

    def next_deadline_ms(self) -> int | None:
        """Return when `run` must be called next, None when only a socket can need it."""
        times = [held.rule.until_ms for held in self._active.values()]
        times += self._leases.values()
        if self._active:
            times += [
                conn.sent_ms + RENEW_MS for conn in self._connections.values() if not conn.waiting
            ]
        return min((time for time in times if time is not None), default=None)

    def run(self, ready: set[int], nodes: Iterable[SupervisedNode]) -> None:
        """Expire faults, read the nodes' replies, and send them the current list."""
        now_ms = clock.now_ms()
        gone = {pid for pid, pidfd in self._owners.items() if pidfd in ready}
        expired = [
            held
            for held in self._active.values()
            if held.owner_pid in gone
            or self._leases.get(held.lease, now_ms + 1) <= now_ms
            or (held.rule.until_ms is not None and held.rule.until_ms <= now_ms)
        ]
        self._end(expired)
        leases = {held.lease for held in self._active.values()}
        self._leases = {lease: ms for lease, ms in self._leases.items() if lease in leases}
        for pid in gone | {pid for pid in self._owners if not self._owns(pid)}:
            self._unwatch(pid)
        nodes = [*nodes]
        for name in self._connections.keys() - {node.name for node in nodes}:
            self._close_connection(name)  # it was removed
        for node in nodes:
            self._ensure_connection(node, now_ms)
            conn = self._connections.get(node.name)
            if conn is not None:
                self._read_replies(node.name, conn)
                self._renew(conn, now_ms)

    def _ensure_connection(self, node: SupervisedNode, now_ms: int) -> None:
        conn = self._connections.get(node.name)
        pid = node.child.pid if node.child is not None else None
        silent = conn is not None and conn.waiting and now_ms - conn.sent_ms > SILENT_MS
        if conn is not None and (conn.pid != pid or (silent and node.process.state == "running")):
            self._close_connection(node.name)
            conn = None
        if conn is not None or pid is None:
            return
        if not self._active and node.process.state == "starting":
            return  # a new process has no faults
        socket = self._context.socket(zmq.DEALER)
        socket.set(zmq.LINGER, 0)
        socket.set(zmq.HANDSHAKE_IVL, 2000)
        socket.set(zmq.RECONNECT_IVL, 25)
        socket.connect(node.control)  # IMMEDIATE stays 0: the list waits for the connection
        self._poller.register(socket, zmq.POLLIN)
        self._connections[node.name] = _Connection(pid, socket)

    def _read_replies(self, name: str, conn: _Connection) -> None:
        while True:
            try:
                data = conn.socket.recv(zmq.NOBLOCK)
            except zmq.Again:
                return
            conn.waiting = False
            conn.known_version = conn.sent_version
            with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError):
                reply = self._decoder.decode(data)
                conn.failure = reply if isinstance(reply, ControlFailure) else None
                if isinstance(reply, FaultsSet):
                    self._count(name, reply.hits)

    def _count(self, name: str, hits: Mapping[str, int]) -> None:
        for fault_id, count in hits.items():
            if (held := self._active.get(fault_id)) is not None:
                held.count(name, count)

    def _renew(self, conn: _Connection, now_ms: int) -> None:
        due = self._active and now_ms >= conn.sent_ms + RENEW_MS
        if conn.waiting or (conn.sent_version == self.version and not due):
            return
        rules = self._leased([held.rule for held in self._active.values()], now_ms)
        conn.socket.send(msgspec.json.encode(SetFaults(*_by_place(rules))), zmq.NOBLOCK)
        conn.waiting, conn.sent_version, conn.sent_ms = True, self.version, now_ms

    # --------------------------------------------------------------------------------- internal

    def _leased(self, rules: list[FaultRule], now_ms: int) -> list[FaultRule]:
        """Return active faults as the nodes get them: with a lease, if they have an owner."""
        return [
            msgspec.structs.replace(rule, lease_until_ms=now_ms + LEASE_MS)
            if self._active[rule.id].owner_pid or self._active[rule.id].lease
            else rule
            for rule in rules
        ]

    def _end(self, ended: list[_ActiveFault]) -> None:
        if not ended:
            return
        self._change({fid: held for fid, held in self._active.items() if held not in ended})
        for held in ended:
            self._emit("fault.cleared", **event_fields(held.rule))

    def _change(
        self,
        held: dict[str, _ActiveFault],
        *,
        last_id: int | None = None,
        records_calls: bool | None = None,
    ) -> None:
        """Persist the faults that have no owner, then make `held` the active set."""
        last_id = self._last_id if last_id is None else last_id
        records_calls = self._records_calls if records_calls is None else records_calls
        lasting = [one.rule for one in held.values() if not (one.owner_pid or one.lease)]
        slow = [fid for fid, one in self._active.items() if one.rule.kind == "disk-slow"]
        healed = [fid for fid in (*self._healed, *slow) if fid not in held][-MAX_FAULTS:]
        of_calls = [one.rule for one in held.values() if one.counters]
        content = FaultFile(
            FORMAT,
            processes.boot_id(),
            last_id,
            *_by_place(lasting),
            healed,
            call_faults=[rule for rule in of_calls if rule in lasting],
            owned_call_faults=[rule for rule in of_calls if rule not in lasting],
            pid=os.getpid(),
            records_calls=records_calls,
        )
        try:
            replace_file(OS_FILES, self._path, msgspec.json.encode(content) + b"\n")
        except OSError as error:
            raise StorageError(
                f"{self._path} cannot be written", why=error.strerror or str(error)
            ) from error
        had_calls = self._records_calls or any(one.counters for one in self._active.values())
        self._active, self._last_id, self._healed = held, last_id, healed
        self._records_calls = records_calls
        self.version += 1
        if had_calls or of_calls or records_calls:
            self.on_calls_changed()

    def _watch(self, pid: int) -> None:
        if pid in self._owners:
            return
        try:
            pidfd = open_pidfd(pid)
        except OSError as error:
            raise ControlError(
                f"there is no process {pid}", why="a fault ends with its owner"
            ) from error
        self._owners[pid] = pidfd
        self._poller.register(pidfd, zmq.POLLIN)

    def _owns(self, pid: int) -> bool:
        return any(held.owner_pid == pid for held in self._active.values())

    def _unwatch(self, pid: int) -> None:
        pidfd = self._owners.pop(pid)
        self._poller.unregister(pidfd)
        os.close(pidfd)

    def _close_connection(self, name: str) -> None:
        conn = self._connections.pop(name)
        self._poller.unregister(conn.socket)
        conn.socket.close(0)

    def close(self) -> None:
        """Close all sockets and descriptors. Faults stay in effect in the nodes."""
        for name in [*self._connections]:
            self._close_connection(name)
        for pid in [*self._owners]:
            self._unwatch(pid)


def _by_place(rules: list[FaultRule]) -> tuple[list[FaultRule], list[FaultRule]]:
    """Return the faults of links, and those of nodes."""
    of_links = [rule for rule in rules if rule.kind not in _NOT_OF_LINKS]
    return of_links, [rule for rule in rules if rule.kind in NODE_FAULTS]


def _is_meant(rule: FaultRule, request: HealFaults) -> bool:
    everything = not request.ids and request.kind is None
    return everything or rule.id in request.ids or rule.kind == request.kind


def _reply(held: Iterable[_ActiveFault | Rot]) -> FaultsReply:
    values = [one.value() for one in held]
    return FaultsReply(
        faults=[one for one in values if one.rule.kind not in _NOT_OF_LINKS],
        node_faults=[one for one in values if one.rule.kind in NODE_FAULTS],
        call_faults=[one for one in values if one.rule.kind in CALL_FAULTS],
        now_ms=clock.now_ms(),
    )


class PendingFault:
    """A fault request, answered when the nodes concerned have acknowledged it, or on timeout."""

    def __init__(
        self, registry: FaultRegistry, nodes: Callable[[], list[SupervisedNode]], reply: FaultsReply
    ) -> None:
        """`reply` is complete except for `missed`."""
        self.deadline_ms = clock.now_ms() + ANSWER_MS
        self._registry = registry
        self._nodes = nodes
        self._reply = reply
        self._version = registry.version
        # A process that starts later, for example because this request heals its disk, never had
        # the old list.
        self._pids = {node.child.pid for node in nodes() if node.child is not None}

    def poll(self) -> FaultsReply | ControlFailure | None:
        """Return the reply, or None while acknowledgements are outstanding."""
        nodes = [node for node in self._nodes() if node.child and node.child.pid in self._pids]
        if self._reply.node_faults and not (self._reply.faults or self._reply.call_faults):
            named = {name for held in self._reply.node_faults for name in held.rule.nodes}
            nodes = [node for node in nodes if node.name in named]
        missed = self._registry.missed(nodes, self._version)
        if missed and clock.now_ms() < self.deadline_ms:
            return None
        return self._registry.failure() or msgspec.structs.replace(self._reply, missed=missed)


def waits_for_disk(node: SupervisedNode) -> bool:
    """Return whether a node is down until a disk fault ends."""
    return node.process.state == "fatal" and node.process.fatal.startswith(DISK_FAILS)


def follow_disk_faults(fleet: Fleet, faults: FaultRegistry) -> bool:
    """Hold the nodes that a disk fault has stopped, and start those whose fault has ended.

    A node stops when a write or a sync of its log fails. Restarts would fail too, until the
    supervisor gives up permanently; then the node would stay down after the fault is healed.

    Returns:
        Whether the fleet has something to commit.
    """
    has_changed = False
    for node in fleet:
        if waits_for_disk(node):
            if not faults.failing_disk(node.name):
                fleet.do(node, node.process.start())
                has_changed = True
        elif (fault_id := _stopped_by(node, faults)) is not None:
            faults.count_fatal_hit(fault_id)
            reason = f"{DISK_FAILS} (fault {fault_id}); it starts again when that is healed"
            fleet.do(node, node.process.suspend_restarts(reason))
            has_changed = True
    return has_changed


def _stopped_by(node: SupervisedNode, faults: FaultRegistry) -> str | None:
    """Return the active fault on which a node has crashed."""
    last = node.process.last_exit
    if last is None or node.process.state not in {"backoff", "fatal"}:
        return None
    fault_id = stopping_fault(last)
    return fault_id if fault_id in faults.failing_disk(node.name) else None
