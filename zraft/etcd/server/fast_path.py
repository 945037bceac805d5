"""The fast path: from frames to the client's core and back, without task, future or stream.

They are the gRPC calls that have a plan (`zraft.etcd.services.one_key`). This module refuses none:
a call that may not begin at once, for whatever reason, is left to `zraft.etcd.server.app`. So are
all calls while a fault of calls is armed or calls are recorded. See ADR 31.
"""

import asyncio

from google.protobuf.message import DecodeError

from zraft.errors import ZraftError
from zraft.etcd.access.auth import has_token
from zraft.etcd.http.shortcut import ShortcutConnection
from zraft.etcd.methods import Method
from zraft.etcd.routes.metrics import CANCELED, OK
from zraft.etcd.rpc.call import REQUEST_TIMEOUT_MS, Call
from zraft.etcd.rpc.errors import RpcError
from zraft.etcd.rpc.messages import Message
from zraft.etcd.server.app import CALL_BYTES, Gateway, is_cross_site
from zraft.etcd.services.one_key import KeyPlan
from zraft.etcd.store.backend import LEVEL, STALE, WRITE
from zraft.etcd.store.client import GatewayClient
from zraft.etcd.store.users import flags_of
from zraft.etcd.wire import grpc
from zraft.etcd.wire.grpc import CONTENT_TYPE, PREFIX_BYTES, SUCCESS
from zraft.protocol.client import ANONYMOUS, Reply

COPIES = 3  # of a request, as for other writes: its bytes, its message and its command


class FastPath:
    """Decides which calls take the fast path. Implements `Shortcut`."""

    def __init__(self, gateway: Gateway, client: GatewayClient) -> None:
        """`client` is that of the gateway's backend."""
        self.paths: dict[bytes | None, Method] = {
            path: method for path, method in gateway.by_grpc_path.items() if method.plan
        }
        self.end_offers = client.send
        self._gateway = gateway
        self._client = client
        self._monitor = gateway.backend.monitor
        # Of the last offer:
        self._headers: dict[bytes, bytes] | None = None
        self._method: Method | None = None  # None if its headers rule the fast path out
        self._has_token = False
        self._timeout_ms: int | None = None

    def offer(
        self,
        connection: ShortcutConnection,
        stream_id: int,
        headers: dict[bytes, bytes],
        body: bytes,
    ) -> _FastPathCall | None:
        """Begin a call; return None if it cannot take the fast path."""
        if headers is not self._headers:
            self._read_head(headers)
        gateway, method, size_bytes = self._gateway, self._method, len(body) - PREFIX_BYTES
        if (
            method is None
            or gateway.interception.is_on
            or self._monitor.level < LEVEL
            or self._monitor.leader_lost.is_set()
            or int.from_bytes(body[:PREFIX_BYTES]) != size_bytes  # one message, not compressed
            or size_bytes > connection.limits.message_bytes
        ):
            return None
        assert method.plan is not None
        user = ANONYMOUS
        try:
            gateway.auth.check_peer(connection)
            if self._has_token or gateway.auth.is_required:
                user = gateway.auth.admit_at_once(connection, headers, method.access)
                connection.charge_to(gateway.budget)
            request = method.request_type.FromString(body[PREFIX_BYTES:])
            plan = method.plan(request)
        except RpcError, DecodeError, ZraftError:
            return None
        call = _FastPathCall(gateway.budget, self._timeout_ms)
        if plan is None or not call.reserve_if_ample(CALL_BYTES + COPIES * size_bytes):
            return None
        call.user = user
        call.begin(gateway, self._client, connection, stream_id, method, request, plan)
        return call

    def _read_head(self, headers: dict[bytes, bytes]) -> None:
        """Note what depends on the headers alone. Calls in a row often share them."""
        is_grpc = headers.get(b"content-type", b"").startswith(CONTENT_TYPE)
        is_usual = is_grpc and headers[b":method"] == b"POST" and not is_cross_site(headers)
        self._headers = headers
        self._method = self.paths[headers[b":path"]] if is_usual else None
        self._has_token = has_token(headers)
        self._timeout_ms = grpc.timeout_ms_of(headers)


class _FastPathCall(Call):
    """A call from its request to the node until its end. Implements `Cancellable`."""

    __slots__ = (
        "_began_ns",
        "_client",
        "_connection",
        "_counts",
        "_gateway",
        "_has_ended",
        "_least_revision",
        "_method",
        "_plan",
        "_request",
        "_request_id",
        "_stream_id",
        "_task",
    )

    def begin(
        self,
        gateway: Gateway,
        client: GatewayClient,
        connection: ShortcutConnection,
        stream_id: int,
        method: Method,
        request: Message,
        plan: KeyPlan,
    ) -> None:
        """Send the request to the node."""
        self._gateway, self._client = gateway, client
        self._connection, self._stream_id = connection, stream_id
        self._method, self._request, self._plan = method, request, plan
        self._has_ended = False
        self._least_revision: float = 0
        self._task: asyncio.Future[Message] | None = None
        self._counts = gateway.counts[method.name]
        self._began_ns = self._counts.begin()
        consistency, timeout_ms, session = plan.consistency, REQUEST_TIMEOUT_MS, None
        if consistency is WRITE:
            session = gateway.backend.users.session_of(self.user)
            timeout_ms = gateway.backend.write_ms(plan.body)
        elif consistency is STALE:
            self._least_revision = gateway.backend.least_revision
        if self._deadline_ms is not None:  # nothing else ends a fast-path call from there
            gateway.running.add(self, self, is_long=False)
            timeout_ms = self.within_deadline_ms(timeout_ms)
        flags = flags_of(self.user, plan.flags)
        self._request_id = client.begin(
            plan.body, consistency, flags, timeout_ms, self._on_outcome, session
        )

    def cancel(self) -> None:
        """End the call, because its client has gone or its deadline has passed."""
        if self._has_ended:
            return
        self._client.drop(self._request_id)
        if self._task is not None:
            self._task.cancel()
        if (status := self._gateway.running.reason(self)) is None:
            self._end(CANCELED)
        else:
            self._fail(RpcError(*status))

    def _on_outcome(self, outcome: Reply | ZraftError) -> None:
        if isinstance(outcome, ZraftError):
            self._fail(outcome)
            return
        backend, plan = self._gateway.backend, self._plan
        try:
            result = backend.take(outcome, plan.decode, plan.consistency)
            is_recent = result.revision >= self._least_revision
            if is_recent and (response := plan.respond(self, result)) is not None:
                self._succeed(backend.encode(response, result.revision))
            else:
                self._repeat_in_task()
        except Exception as error:  # noqa: BLE001  # the client must get a status
            self._fail(error)

    def _repeat_in_task(self) -> None:
        """Give a call that has changed nothing to its handler, which can wait."""
        assert self._method.unary is not None
        if not self._has_ended:
            self._task = asyncio.ensure_future(self._method.unary(self, self._request))
            self._task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Future[Message]) -> None:
        self._task = None
        if task.cancelled():
            self._end(CANCELED)
        elif isinstance(error := task.exception(), Exception):
            self._fail(error)
        else:
            self._succeed(task.result().SerializeToString())  # one item is never a long response

    def _succeed(self, response: bytes) -> None:
        if self._end(OK):
            body = len(response).to_bytes(PREFIX_BYTES) + response
            self._connection.answer(self._stream_id, SUCCESS, body)

    def _fail(self, cause: Exception) -> None:
        error = self._gateway.error_for(cause, self._method, self)
        if self._end(error.code):
            grpc.respond_with_status(self._connection.hand_back(self._stream_id), error)

    def _end(self, code: int) -> bool:
        """Release the call's memory, and count it; return False if it had ended before.

        That happens when it reserves memory, and its own connection is evicted to make room.
        """
        self.release()
        if self._has_ended:
            return False
        self._has_ended = True
        if self._deadline_ms is not None:
            self._gateway.running.remove(self)
        self._counts.end(self._began_ns, code)
        return True
