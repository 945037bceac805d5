"""Routes each HTTP exchange: to a method as gRPC or as JSON, or to a plain route like /health."""

import asyncio
import ipaddress
import re
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from math import inf

from zraft import clock
from zraft.errors import ZraftError
from zraft.etcd.access.auth import Authenticator, Credential, can_write
from zraft.etcd.access.strangers import Strangers
from zraft.etcd.http.connection import Cancellable, Exchange
from zraft.etcd.intercept.intercepting import Interception
from zraft.etcd.methods import Access, Method, unimplemented
from zraft.etcd.routes.metrics import CANCELED, OK, CallCounts, make_counts
from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import (
    DEADLINE_EXCEEDED,
    LOG_IN_AGAIN,
    LOGGED_OUT,
    NO_LEADER,
    NOT_READY,
    STOPPED,
    TIMED_OUT,
    TOO_MANY_REQUESTS,
    Code,
    RpcError,
    Status,
    translate,
)
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.store.backend import Backend
from zraft.etcd.wire import grpc, json_api
from zraft.etcd.wire.body import BodyReader
from zraft.protocol.client import ANONYMOUS
from zraft.topology.hostnames import is_ip_address
from zraft.topology.paths import ALL_INTERFACES

JSON_PREFIXES = (b"/v3/", b"/v3beta/", b"/v3alpha/")
TEXT = ((b"content-type", b"text/plain; charset=utf-8"),)
CALL_BYTES = 4 << 10  # what an open call costs in memory besides its headers and messages
PUBLIC_REQUEST_BYTES = 4 << 10  # at most, for a method that needs no credential

FROM_BROWSER = Code.PERMISSION_DENIED, "zraft: requests from web pages are refused"
FOREIGN_HOST = (
    Code.PERMISSION_DENIED,
    "zraft: without TLS, the Host header must be loopback: send localhost, or use --etcd-insecure",
)
WRITES_BY_GET = Code.INVALID_ARGUMENT, "zraft: this call can write, so it needs POST"
NO_WEBSOCKET = Code.UNIMPLEMENTED, "zraft does not implement WebSocket: use POST, or gRPC"

_HOST = re.compile(rb"(?:\[(.*)\]|([^:]*))(?::(\d*))?")
_NAME = re.compile(r"[a-z0-9._-]{1,253}")  # the services of Compose may have underscores

Route = Callable[[Exchange, Call], Awaitable[None]]
SWEEP_MS = 20  # at least, between two looks at all calls


class RunningCalls:
    """Ends a call by cancelling what serves it, which then asks `reason` for its status.

    All calls share one timer, so that a deadline costs a fast-path call next to nothing.
    """

    def __init__(self) -> None:
        self._tasks: dict[Call, Cancellable] = {}
        self._long: set[Call] = set()
        self._overdue: set[Call] = set()
        self._reasons: dict[Call, Status] = {}
        self._is_stopping = False
        self._timer: asyncio.TimerHandle | None = None
        self._sweep_ms: float = inf

    def add(self, call: Call, task: Cancellable, *, is_long: bool) -> None:
        """Register a call. A long one may last indefinitely: RpcError if the gateway stops."""
        if is_long:
            if self._is_stopping:
                raise RpcError(*STOPPED)
            self._long.add(call)
        self._tasks[call] = task
        if call.ends_ms < self._sweep_ms:
            self._sweep_at(call.ends_ms)

    def remove(self, call: Call) -> None:
        """Forget a call that has ended."""
        self._tasks.pop(call, None)
        self._long.discard(call)
        self._reasons.pop(call, None)

    def reason(self, call: Call) -> Status | None:
        """Return why a call was cancelled here, if it was."""
        return self._reasons.get(call)

    def stop(self) -> None:
        """End the long calls, and refuse new ones. The others run to their end."""
        self._is_stopping = True
        for call in self._long:
            self.end(call, STOPPED)

    def end(self, call: Call, status: Status) -> None:
        """End a running call with this status, unless it has one already."""
        if call not in self._reasons:
            self._reasons[call] = status
            self._tasks[call].cancel()

    def _sweep_at(self, time_ms: float) -> None:
        now_ms = clock.now_ms()
        time_ms = max(time_ms, now_ms + SWEEP_MS)
        if time_ms < self._sweep_ms:
            if self._timer is not None:
                self._timer.cancel()
            loop, self._sweep_ms = asyncio.get_running_loop(), time_ms
            self._timer = loop.call_later((time_ms - now_ms) / 1000, self._sweep)

    def _sweep(self) -> None:
        """End the calls that were already overdue at the last sweep.

        That leaves them time to report a timeout of their own, which may say more: that a write
        was certainly not applied.
        """
        now_ms, self._sweep_ms = clock.now_ms(), inf
        for call in self._overdue & self._tasks.keys():
            self.end(call, DEADLINE_EXCEEDED)
        self._overdue = {call for call in self._tasks if call.ends_ms <= now_ms}
        self._sweep_at(min((call.ends_ms for call in self._tasks), default=inf))


class Gateway:
    """The application that the HTTP server runs."""

    def __init__(
        self,
        backend: Backend,
        budget: MemoryBudget,
        methods: Sequence[Method],
        routes: Mapping[bytes, Route],
        authenticator: Authenticator | None = None,
        *,
        any_host: bool = False,
        counts: Mapping[str, CallCounts] | None = None,
    ) -> None:
        """Without an `authenticator`, the port is open. `any_host` drops the check of `Host`."""
        self._any_host = any_host
        self.auth = authenticator or Authenticator(backend.monitor, Limits(), required=False)
        backend.enforce_rights = self.auth.long_calls.enforce
        methods = [*methods, self.auth.method]
        self.running = RunningCalls()
        self.interception = Interception()
        self.backend = backend
        self.budget = budget
        self.strangers = Strangers(budget, self.auth)
        self._routes = routes
        self.counts = counts or make_counts(methods)
        self.by_grpc_path = {f"/{method.name}".encode(): method for method in methods}
        self._json = {
            prefix + route.encode(): method
            for method in methods
            for route in method.routes.split()
            for prefix in JSON_PREFIXES
        }

    async def __call__(self, exchange: Exchange) -> None:
        """Answer one request."""
        headers, path = exchange.headers, exchange.path.partition(b"?")[0]
        is_grpc = headers.get(b"content-type", b"").startswith(grpc.CONTENT_TYPE)
        call = Call(
            self.strangers.budget_of(exchange),
            timeout_ms=grpc.timeout_ms_of(headers),
            requires_leader=grpc.metadata_of(headers, b"hasleader") == b"true",
        )
        try:
            if is_grpc and exchange.connection.has_trailers:
                await self._serve_grpc(exchange, call, path)
            elif b"origin" in headers or is_cross_site(headers):
                json_api.respond_with_error(exchange, RpcError(*FROM_BROWSER))
            elif is_grpc:
                exchange.respond(505, TEXT, b"gRPC needs HTTP/2\n")
            elif path in self._routes:
                await self._serve_route(exchange, call, path)
            elif path.startswith(JSON_PREFIXES):
                await self._serve_json(exchange, call, path)
            else:
                exchange.respond(404, TEXT, b"Not Found\n")
        finally:
            call.release()

    async def _serve_route(self, exchange: Exchange, call: Call, path: bytes) -> None:
        try:
            call.reserve(_memory_bytes(exchange))
        except RpcError as error:
            json_api.respond_with_error(exchange, error)
        else:
            await self._routes[path](exchange, call)

    async def _serve_grpc(self, exchange: Exchange, call: Call, path: bytes) -> None:
        method = self.by_grpc_path.get(path)
        # `origin` is ordinary metadata here. No page can send this content type to another origin
        # without a preflight request, which is refused.
        if is_cross_site(exchange.headers):
            grpc.respond_with_status(exchange, RpcError(*FROM_BROWSER))
        elif method is None:
            grpc.respond_with_status(exchange, unimplemented(path.decode(errors="replace")))
        elif exchange.method != b"POST" and not _may_read(method):
            grpc.respond_with_status(exchange, RpcError(*WRITES_BY_GET))
        else:
            body = BodyReader(exchange, call, is_streaming=method.streaming is not None)
            max_bytes = _max_bytes(method, exchange.connection.limits.message_bytes)
            stream = grpc.GrpcStream(exchange, body, method.request_type, max_bytes)
            stream.close(await self._run_counted(exchange, method, call, stream))

    async def _serve_json(self, exchange: Exchange, call: Call, path: bytes) -> None:
        method = self._json.get(path)
        checks_host = not (self._any_host or exchange.connection.is_encrypted)
        if checks_host and not _is_loopback(exchange.headers.get(b"host")):
            json_api.respond_with_error(exchange, RpcError(*FOREIGN_HOST))  # DNS rebinding
        elif method is None:
            json_api.respond_with_error(exchange, unimplemented(path.decode(errors="replace")))
        elif exchange.headers.get(b"upgrade", b"").lower() == b"websocket":
            json_api.respond_with_error(exchange, RpcError(*NO_WEBSOCKET))
        elif exchange.method != b"POST" and not (exchange.method == b"GET" and _may_read(method)):
            _refuse_method(exchange, b"GET, POST" if _may_read(method) else b"POST")
        else:
            is_streaming = method.streaming is not None
            body = BodyReader(exchange, call, is_streaming=is_streaming)
            max_bytes = _max_bytes(method, exchange.connection.limits.json_bytes)
            stream = json_api.JsonStream(
                exchange, body, method.request_type, max_bytes, is_streaming=is_streaming
            )
            error = await self._run_counted(exchange, method, call, stream)
            if error is not None and error.status == WRITES_BY_GET:
                _refuse_method(exchange, b"POST")
            else:
                stream.close(error)

    async def _run_counted(
        self, exchange: Exchange, method: Method, call: Call, stream: Stream
    ) -> RpcError | None:
        counts = self.counts[method.name]
        began_ns, code = counts.begin(), CANCELED  # unless it returns, its client has left
        try:
            error = await self._run(exchange, method, call, stream)
            code = OK if error is None else error.code
            return error
        finally:
            counts.end(began_ns, code)

    async def _run(
        self, exchange: Exchange, method: Method, call: Call, stream: Stream
    ) -> RpcError | None:
        """Run a method; return the error with which the call ends."""
        task = exchange.task
        assert isinstance(task, asyncio.Task), "this is that task"
        try:
            self.running.add(call, task, is_long=method.waits or method.unary is None)
            call.reserve(_memory_bytes(exchange))
            if method.waits:
                exchange.tie_to_client()
            credential = await self._admit(exchange, method, call)
            if call.requires_leader and self.backend.monitor.leader_lost.is_set():
                return RpcError(*NO_LEADER)
            if method.uses_store:
                await self.backend.require_level(call)
            if method.streaming is not None:
                call.take_deadline_s()
                return await self._run_stream(exchange, method, call, credential, stream)
            assert method.unary is not None
            if (request := await stream.receive()) is None:
                return RpcError(Code.INTERNAL, "grpc: the call has no request")
            if (
                exchange.method != b"POST"
                and isinstance(request, pb.TxnRequest)
                and can_write(request)
            ):
                return RpcError(*WRITES_BY_GET)
            await self._prepare(exchange, method, call, credential, request)
            unary = method.unary
            if self.interception.is_on:
                unary = self.interception.unary(exchange, method)
            if method.waits:
                async with self._guarded(exchange, method, call, credential):
                    stream.send(await unary(call, request))
                    self.running.remove(call)  # it has won, and ending the guards takes a turn
            elif isinstance(response := await unary(call, request), LongResponse):
                await stream.send_long(response, call.lists)
            else:
                stream.send(response)
        except asyncio.CancelledError:
            if (status := self.running.reason(call)) is None or task.uncancel():
                raise  # its client has gone
            return RpcError(*status)
        except Exception as error:  # noqa: BLE001  # the client must get a status
            return self.error_for(error, method, call)
        finally:
            self.running.remove(call)
        return None

    def error_for(self, cause: Exception, method: Method, call: Call) -> RpcError:
        """Return the error that ends a call. It says `no leader` only where a client must know."""
        error, monitor = as_rpc_error(cause), self.backend.monitor
        if error.status != NO_LEADER:
            return error
        if method.request_type is pb.WatchRequest:  # Go's client would give up all its watches
            is_told = call.requires_leader and monitor.leader_lost.is_set()
        else:
            is_plain = call.user == ANONYMOUS and method.streaming is None  # as it always was
            is_told = is_plain or self.interception.is_on or not monitor.health.knows_leader
        return error if is_told else RpcError(*NOT_READY)

    async def _run_stream(
        self,
        exchange: Exchange,
        method: Method,
        call: Call,
        credential: Credential | None,
        stream: Stream,
    ) -> RpcError | None:
        """Run a stream that was admitted. If its token ends, tell Go's client to log in again."""
        try:
            async with self._guarded(
                exchange, method, call, credential, requires_leader=call.requires_leader
            ):
                with self.strangers.expendable(exchange, call):
                    await self.interception.stream(exchange, method, call, stream)
        except ExceptionGroup as group:
            error = as_rpc_error(group)
            can_resume = call.user != 0 and method.request_type is not pb.SnapshotRequest
            # Other clients know etcd's error, on which they log in again.
            is_go = b"grpc-go/" in exchange.headers.get(b"user-agent", b"")
            if can_resume and is_go and error.status in LOGGED_OUT:
                return RpcError(*LOG_IN_AGAIN)
            return self.error_for(error, method, call)
        return None

    async def _admit(self, exchange: Exchange, method: Method, call: Call) -> Credential | None:
        """Return a call's credential if it needs one; RpcError if it is refused."""
        try:
            if not self.auth.is_required:
                return await self.auth.admit(exchange, method, call)
            end = partial(self.running.end, call, TOO_MANY_REQUESTS)
            with self.strangers.unverified(exchange, call, end):
                credential = await self.auth.admit(exchange, method, call)
        except RpcError as error:
            self.auth.report_refusal(exchange, method, error)
            raise
        if credential is not None:
            self.strangers.admit(exchange, call)
        return credential

    async def _prepare(
        self,
        exchange: Exchange,
        method: Method,
        call: Call,
        credential: Credential | None,
        request: Message,
    ) -> None:
        """Do the part of a unary call that needs both its request and its connection."""
        is_login = method is self.auth.method
        try:
            if credential is not None:
                self.auth.check_peer(exchange.connection)  # authentication may have ended meanwhile
                self.auth.check_request(method, credential, request)
            elif is_login:
                end = partial(self.running.end, call, TOO_MANY_REQUESTS)
                with self.strangers.unverified(exchange, call, end):
                    await self.auth.check_login(exchange.connection, call, request)
            elif method.request_type is pb.MemberListRequest:
                call.dialed = _dialed(exchange)
        except RpcError as error:
            self.auth.report_refusal(exchange, method, error, request if is_login else None)
            raise

    @asynccontextmanager
    async def _guarded(
        self,
        exchange: Exchange,
        method: Method,
        call: Call,
        credential: Credential | None,
        *,
        requires_leader: bool = False,
    ) -> AsyncIterator[None]:
        """End a long call with RpcError if it loses its rights, or a leader that it needs."""
        # The call is followed until all its tasks have ended, so none sends after a revocation.
        with nullcontext() if credential is None else self.auth.long_calls.following(call):
            async with asyncio.TaskGroup() as tasks:
                guards: list[asyncio.Task[None]] = []
                if requires_leader:
                    guards.append(tasks.create_task(self._fail_without_leader()))
                if credential is not None:
                    revoked = self.auth.fail_when_revoked(
                        exchange.connection, call, credential, method.access
                    )
                    guards.append(tasks.create_task(revoked))
                yield
                for guard in guards:
                    guard.cancel()

    async def _fail_without_leader(self) -> None:
        await self.backend.monitor.leader_lost.wait()
        raise RpcError(*NO_LEADER)


def _may_read(method: Method) -> bool:
    """Return whether GET may call a method. It must change nothing, because proxies repeat it."""
    return method.access <= Access.READ or method.request_type is pb.TxnRequest


def _refuse_method(exchange: Exchange, allowed: bytes) -> None:
    exchange.respond(405, (*TEXT, (b"allow", allowed)), b"Method Not Allowed: use POST\n")


def is_cross_site(headers: Mapping[bytes, bytes]) -> bool:
    """Return whether a page made a browser send this. For an image, it sends no `Origin`."""
    return headers.get(b"sec-fetch-site", b"none") != b"none"


def _is_loopback(host: bytes | None) -> bool:
    """Return whether a `Host` header names this machine. Only browsers are sure to send one."""
    if not host:
        return True
    found = _HOST.fullmatch(host)
    name = (found[1] or found[2] or b"").decode(errors="replace").lower() if found else ""
    try:
        return ipaddress.ip_address(name).is_loopback
    except ValueError:
        return name in {"localhost", "localhost."}


def _dialed(exchange: Exchange) -> tuple[str, int] | None:
    """Return the client's own name for this port, or else the address that it has connected to.

    Only the first holds behind NAT. One without a port is a proxy's upstream, or a name for TLS.
    """
    found = _HOST.fullmatch(exchange.headers.get(b"host", b""))
    if found and found[3] and 0 < (port := int(found[3][:6])) < 1 << 16:
        name = (found[1] or found[2] or b"").decode(errors="replace").lower()
        if name not in ALL_INTERFACES and (is_ip_address(name) or _NAME.fullmatch(name)):
            return name, port
    local = exchange.connection.transport.get_extra_info("sockname")
    return (local[0].removeprefix("::ffff:"), local[1]) if local else None


def _memory_bytes(exchange: Exchange) -> int:
    headers = exchange.headers
    return CALL_BYTES + sum(map(len, headers)) + sum(map(len, headers.values()))


def _max_bytes(method: Method, limit_bytes: int) -> int:
    return min(limit_bytes, PUBLIC_REQUEST_BYTES) if method.access is Access.PUBLIC else limit_bytes


def as_rpc_error(error: Exception) -> RpcError:
    """Return the error with which a call ends after any exception."""
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, RpcError):
        return RpcError(*error.status)  # without the traceback, which holds the call's memory
    if isinstance(error, ZraftError):
        return translate(error)
    traceback.print_exception(error)
    return RpcError(*TIMED_OUT)  # after a bug, the outcome is unknown
