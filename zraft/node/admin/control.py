"""A node's control socket, which serves status queries and admin requests.

It is a ROUTER on ipc, in a private directory. A tcp cluster has a second one for other hosts: host
and admin keys may send any request, other roles only a few (see `_check_role`). Request and reply
are one JSON body each (the structs of `zraft.protocol.node`). Each iteration handles a limited
number of them first, so a node that is flooded with client requests can still be inspected and
stopped.

A request that does not decode is counted and answered with a ControlFailure. No input raises.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple, assert_never

import msgspec
import zmq
from msgspec.structs import replace

from zraft import clock
from zraft.advice import suggest
from zraft.core.model import NOBODY, MemberId
from zraft.core.transfer import TransferRefusal
from zraft.errors import ControlError, NotLeader, ZraftError
from zraft.events.writer import TraceMode
from zraft.node.admin.faults import LinkFaults
from zraft.node.admin.join import OWNER, ControlCaller, JoinHandler
from zraft.node.admin.keys import KeyHandler
from zraft.node.admin.members import MemberHandler
from zraft.node.admin.node_faults import NodeFaults
from zraft.node.server.server import Server
from zraft.protocol.node import (
    Accepted,
    Block,
    BriefStatus,
    Campaign,
    ChangeHostKey,
    ChangeKeys,
    ChangeMembers,
    ControlDone,
    ControlFailure,
    CrashAt,
    FaultsSet,
    GetClasses,
    GetKnown,
    GetRights,
    GetStatus,
    Heal,
    HoldClasses,
    Introduce,
    Isolate,
    Join,
    KnownReply,
    Locate,
    LoggedClass,
    LoggedClasses,
    NodeReply,
    NodeRequest,
    NodeStatus,
    ReleaseClasses,
    RightsReply,
    SetFaults,
    StepDown,
    Stop,
    TakeSnapshot,
    Trace,
    TransferLeadership,
    Whoami,
    WhoamiReply,
)
from zraft.topology.addresses import KnownMembers, NodeAddress
from zraft.topology.keys import Role
from zraft.transport.bind import make_router
from zraft.transport.gate import Credentials
from zraft.transport.listeners import Listeners
from zraft.transport.poller import Polled, Poller
from zraft.transport.reports import InvalidFrameCounter
from zraft.transport.tcp import is_tcp, receive

MAX_REQUESTS = 16  # per iteration
MAX_FRAME_BYTES = 256 << 10
MAX_BLOCK_MS = 10_000
MAX_FAULT_MS = 24 * 3600 * 1000
POLLS = 5  # so many whole statuses within `POLLING_MS` show that a caller waits for something
POLLING_MS = 3_000  # each of its polls may wait half a second for a silent host
MAX_TRACE_MS = 60_000


class AdminHandlers(NamedTuple):
    """The handlers to which `Control` delegates admin requests."""

    status: Callable[[int], NodeStatus]
    """Builds the reply to `GetStatus`, given the loop's time."""
    brief_status: Callable[[int], BriefStatus]
    verify_snapshot: Callable[[], None]
    retry_repair: Callable[[], None]
    members: MemberHandler
    keys: KeyHandler
    join: JoinHandler
    known: Callable[[], KnownMembers]
    move: Callable[[MemberId, str], bool] | None
    """Records a member's address and returns whether it changed; None with ipc."""
    adopt: Callable[[KnownMembers], bool]
    """Merges a list of members, and returns whether it was newer."""


class Control:
    """Decodes, authorizes and dispatches the requests on a node's control sockets.

    The loop carries out two of them: `Stop` sets `stop_asked`, and `Block` sets `block_ms`.
    """

    def __init__(
        self,
        handlers: AdminHandlers,
        *,
        whoami: WhoamiReply,
        server: Server,
        faults: LinkFaults,
        node_faults: NodeFaults,
        member_id: Callable[[str], MemberId],
        garbage: InvalidFrameCounter,
        watch: Callable[[TraceMode, int, bool], None],
        trust: Credentials | None = None,
    ) -> None:
        """Create the dispatcher; `bind` opens its sockets.

        Args:
            handlers: serve the requests for status, membership, keys and addresses.
            whoami: the reply to `Whoami`.
            server: serves the requests for elections, leadership and snapshots.
            faults: the injected faults between this node and its peers.
            node_faults: those of its disk and its clocks.
            member_id: returns the id for a member's name, or raises ControlError.
            garbage: counts malformed and unauthorized frames.
            watch: raises the trace mode for a number of milliseconds.
            trust: the CURVE keys and their roles; None with ipc.
        """
        self.stop_asked = False
        self.block_ms = 0
        self.on_faults: Callable[[], None] = lambda: None
        """Called with each list of faults, before the supervisor gets its answer."""
        self._handlers = handlers
        self._whoami = whoami
        self._server = server
        self._faults = faults
        self._node_faults = node_faults
        self._member_id = member_id
        self._garbage = garbage
        self._watch = watch
        self._trust = trust
        self._polls_ms: deque[int] = deque(maxlen=POLLS)
        self._routers: dict[zmq.Socket[bytes], bool] = {}  # whether it is tcp, with CURVE keys
        self._poller: Poller | None = None
        self._decoder: msgspec.json.Decoder[NodeRequest] = msgspec.json.Decoder(NodeRequest)
        self._encoder = msgspec.json.Encoder()

    def bind(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: Poller,
        endpoint: str,
        listeners: Listeners | None = None,
    ) -> zmq.Socket[bytes]:
        """Bind one more socket, register and return it; StorageError if that is not possible."""
        router = make_router(
            context,
            endpoint,
            max_frame_bytes=MAX_FRAME_BYTES,
            mandatory=True,
            now_ms=clock.now_ms,
            keys=None if self._trust is None else self._trust.keys,
            listeners=listeners,
        )
        self._routers[router] = is_tcp(endpoint)
        self._poller = poller
        poller.register(router, zmq.POLLIN)
        return router

    def run(self, ready: Polled) -> None:
        """Serve a limited number of requests from each socket that is ready."""
        for router, has_keys in self._routers.items():
            if router in ready:
                self._run(router, has_keys=has_keys)

    def _run(self, router: zmq.Socket[bytes], *, has_keys: bool) -> None:
        caller = OWNER
        for _ in range(MAX_REQUESTS):
            try:
                if has_keys:
                    parts, key = receive(router)
                    caller = self._caller(key)
                else:
                    parts = router.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            if len(parts) != 2:
                self._garbage.count("ctl", "frames")
                continue
            reply = self.answer(parts[1], clock.now_ms(), caller)
            try:
                router.send_multipart((parts[0], self._encoder.encode(reply)), zmq.NOBLOCK)
            except zmq.ZMQError as error:
                if error.errno not in {zmq.EHOSTUNREACH, zmq.EAGAIN}:
                    raise
                self._garbage.count_quietly("ctl", "unanswered")  # its caller has given up

    def _caller(self, key: bytes) -> ControlCaller:
        """Return the caller with this key and its current role."""
        assert self._trust is not None, "the socket has keys"
        return ControlCaller(key, self._trust.access.role_of(key))

    def _check_role(self, request: NodeRequest, role: Role | None) -> None:
        """Raise ControlError unless this role is allowed to send the request."""
        if role in {Role.HOST, Role.ADMIN}:
            return
        if role is not None and isinstance(request, GetKnown):
            return
        if role in {Role.CLIENT, Role.READER, Role.USER} and isinstance(
            request, GetStatus | Whoami
        ):
            return  # so that they can see why a request was not served
        if role is Role.JOIN and isinstance(request, Join):
            return
        self._garbage.count("ctl", "key")
        raise ControlError(
            f"{self._whoami.name} does not accept this request from this key",
            why=f"its role is {role}" if role is not None else "it was revoked",
            try_=suggest("key add NAME --role admin", on="a host of the cluster"),
        )

    def answer(self, body: bytes, now_ms: int, caller: ControlCaller = OWNER) -> NodeReply:
        """Return the reply to one request, even a malformed one."""
        try:
            request = self._decoder.decode(body)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            self._garbage.count("ctl", "decode")
            why = str(error) if isinstance(error, msgspec.ValidationError) else ""
            return ControlFailure.of(ControlError("not a control request", why=why[:200]))
        try:
            self._check_role(request, caller.role)
            reply = self._dispatch(request, now_ms, caller)
        except ZraftError as error:
            return ControlFailure.of(error)
        return _for_user(reply, caller.key) if caller.role is Role.USER else reply

    def _dispatch(self, request: NodeRequest, now_ms: int, caller: ControlCaller) -> NodeReply:
        match request:
            case Whoami():
                return self._whoami
            case GetStatus(brief=True):
                return self._handlers.brief_status(now_ms)
            case GetStatus():
                return self._status(request, caller, now_ms)
            case Stop():
                self.stop_asked = True
                return ControlDone("stopping")
            case Campaign():
                if not self._server.campaign(now_ms=now_ms):
                    raise ControlError(
                        f"{self._whoami.name} does not run for election",
                        why="it leads, has no vote, or has promised a leader its lease",
                        try_=suggest("cluster status"),
                    )
                return ControlDone("runs for election")
            case StepDown():
                if not self._server.step_down(now_ms=now_ms):
                    raise NotLeader(
                        f"{self._whoami.name} does not lead", try_=suggest("cluster status")
                    )
                return ControlDone("stepped down")
            case Block(ms):
                self.block_ms = _bounded("ms", ms, 1, MAX_BLOCK_MS)
                return ControlDone(f"blocks for {ms} ms")
            case Isolate(peers, for_ms):
                return self._isolate(peers, for_ms, now_ms)
            case Heal():
                return ControlDone(f"{self._faults.heal()} faults removed")
            case SetFaults():
                return self._set_faults(request, now_ms)
            case CrashAt(point):
                self._faults.crash_at(point)
                return ControlDone(f"crashes at {point}" if point else "no crash point is armed")
            case TransferLeadership(to=to):
                return self._transfer(to, now_ms)
            case ChangeMembers():
                return self._handlers.members.change(request, now_ms)
            case Join():
                return self._handlers.join.join(request, caller, now_ms)
            case ChangeHostKey():
                return self._handlers.join.change_host_key(request, caller, now_ms)
            case ChangeKeys():
                return self._handlers.keys.change(request, now_ms)
            case GetKnown():
                return KnownReply(self._handlers.known(), not self._server.replica.keys.is_unused)
            case Locate(name=name, address=address):
                return self._locate(name, NodeAddress.parse(address))
            case Introduce(known):
                return self._introduce(known, caller)
            case TakeSnapshot():
                return self._take_snapshot()
            case GetRights():
                return self._rights(now_ms)
            case GetClasses():
                return self._logged_classes()
            case HoldClasses(builds):
                index = self._server.holds.hold(builds, now_ms=now_ms)
                return Accepted(index=index, term=self._server.raft.term, message="holds")
            case ReleaseClasses(gives_up):
                index = self._server.holds.release(gives_up=gives_up, now_ms=now_ms)
                return Accepted(index=index, term=self._server.raft.term, message="releases")
            case Trace(mode, for_ms, folds):
                self._watch(mode, _bounded("for_ms", for_ms, 1, MAX_TRACE_MS), folds)
                return ControlDone(f"traces for {for_ms} ms")
            case _:
                assert_never(request)

    def _rights(self, now_ms: int) -> RightsReply:
        replica = self._server.replica
        return RightsReply(
            index=replica.applied.index,
            revision=self._handlers.status(now_ms).revision or 0,
            log_time_ms=replica.applied.log_time_ms,
            level=replica.level,
            access=replica.keys.freeze(),
            users=[*replica.users.freeze()],
        )

    def _logged_classes(self) -> LoggedClasses:
        user_code = self._server.user_code
        return LoggedClasses(
            [
                LoggedClass(
                    logged.number,
                    logged.commands,
                    logged.schema,
                    name,
                    machine.layouts,
                    machine.method_names,
                )
                for name, machine in self._server.replica.classes.items()
                if (logged := machine.logged).number
            ],
            build={} if user_code is None else user_code.build_parts(),
        )

    def _set_faults(self, request: SetFaults, now_ms: int) -> FaultsSet:
        self.on_faults()
        if request.node_faults:
            self._faults.check_allowed()
        hits = self._faults.hold(request.faults, now_ms)  # first: the others may change the time
        return FaultsSet(hits | self._node_faults.hold(request.node_faults))

    def _transfer(self, to: str, now_ms: int) -> Accepted:
        target = self._member_id(to) if to else NOBODY
        refusal = self._server.transfer(target, now_ms=now_ms)
        suffix = f" to {to}" if to else ""
        if refusal is not None:
            kind = NotLeader if refusal is TransferRefusal.NOT_LEADER else ControlError
            error = kind(
                f"{self._whoami.name} does not transfer leadership{suffix}",
                why=refusal.value,
                try_=suggest("cluster status"),
            )
            error.passes = refusal is TransferRefusal.UNDER_WAY
            raise error
        raft = self._server.raft
        message = f"transfers leadership{suffix}"
        return Accepted(index=raft.last_id.index, term=raft.term, message=message)

    def _locate(self, name: str, address: NodeAddress) -> ControlDone:
        if self._handlers.move is None:
            raise ControlError("members of this cluster have no addresses", why="it uses ipc")
        moved = self._handlers.move(self._member_id(name), str(address))
        return ControlDone(f"{name} is at {address}" if moved else f"nothing new about {name}")

    def _note_poll(self, now_ms: int) -> None:
        """Allow no stream while a caller waits, because the nodes' indices are never equal in one.

        A flag in the request would miss `cluster wait --for converged` of older releases.
        """
        self._polls_ms.append(now_ms)
        if len(self._polls_ms) == POLLS and now_ms < (until_ms := self._polls_ms[0] + POLLING_MS):
            self._server.raft.end_stream(until_ms=until_ms)

    def _introduce(self, known: KnownMembers, caller: ControlCaller) -> ControlDone:
        if caller is not OWNER:  # a list says whose Raft messages count, which no admin may
            raise ControlError(
                f"{self._whoami.name} takes a list of members only from its own machine",
                try_=suggest("cluster renew CODE", on="that host"),
            )
        if known.cluster_id != self._whoami.cluster_id:
            raise ControlError("these are the members of another cluster")
        return ControlDone("members renewed" if self._handlers.adopt(known) else "nothing new")

    def _status(self, request: GetStatus, caller: ControlCaller, now_ms: int) -> NodeStatus:
        self._note_poll(now_ms)
        may_stop_node = caller.role in {Role.HOST, Role.ADMIN}
        if request.verify and may_stop_node:
            self._handlers.verify_snapshot()
        if request.repair and may_stop_node:
            self._handlers.retry_repair()
        return self._handlers.status(now_ms)

    def _take_snapshot(self) -> Accepted:
        index = self._server.snapshots.request()
        if index == 0:
            raise ControlError(
                "there is nothing to take a snapshot of", why="no entry is applied yet"
            )
        if self._server.snapshots.covers(index):  # the one that it has may do, if it is sound
            self._handlers.verify_snapshot()
        return Accepted(index=index, term=self._server.raft.term, message="takes a snapshot")

    def _isolate(self, peers: list[str], for_ms: int | None, now_ms: int) -> ControlDone:
        members = [self._member_id(name) for name in peers]
        until_ms = None
        if for_ms is not None:
            until_ms = now_ms + _bounded("for_ms", for_ms, 1, MAX_FAULT_MS)
        self._faults.isolate(members, until_ms)
        return ControlDone(f"isolated from {', '.join(peers) or 'all members'}")

    def close(self, linger_ms: int = 0) -> None:
        """Close the sockets; the last replies may take `linger_ms` to be sent."""
        for router in self._routers:
            assert self._poller is not None, "bound"
            router.set(zmq.LINGER, linger_ms)
            self._poller.close(router)
        self._routers.clear()


def _for_user(reply: NodeReply, key: bytes) -> NodeReply:
    """Leave out the keys of others, and the digest, with which a user could test a guess."""
    if isinstance(reply, KnownReply):
        own = [one for one in reply.known.keys if one.key == key.hex()]
        return replace(reply, known=replace(reply.known, keys=own))
    return replace(reply, state_hash=None) if isinstance(reply, NodeStatus) else reply


def _bounded(what: str, value: int, low: int, high: int) -> int:
    if not low <= value <= high:
        raise ControlError(f"{what} = {value} is impossible", why=f"use {low} to {high}")
    return value
