"""Routes each HTTP exchange: to a method as gRPC or as JSON, or to a plain route like /health."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence

from zraft.errors import ZraftError
from zraft.etcd import grpc, json_api
from zraft.etcd.backend import Backend
from zraft.etcd.call import Call, Stream
from zraft.etcd.errors import NO_LEADER, TIMED_OUT, Code, RpcError, translate
from zraft.etcd.http.connection import Exchange
from zraft.etcd.limits import MemoryBudget
from zraft.etcd.methods import Method, unimplemented

JSON_PREFIXES = (b"/v3/", b"/v3beta/", b"/v3alpha/")
TEXT = ((b"content-type", b"text/plain; charset=utf-8"),)

Route = Callable[[Exchange, Call], Awaitable[None]]


class Gateway:
    """The application that the HTTP server runs."""

    def __init__(
        self,
        backend: Backend,
        budget: MemoryBudget,
        methods: Sequence[Method],
        routes: Mapping[bytes, Route],
    ) -> None:
        self._backend = backend
        self._budget = budget
        self._routes = routes
        self._grpc = {f"/{method.name}".encode(): method for method in methods}
        self._json = {
            prefix + route.encode(): method
            for method in methods
            for route in method.routes.split()
            for prefix in JSON_PREFIXES
        }

    async def __call__(self, exchange: Exchange) -> None:
        """Answer one request."""
        headers, path = exchange.headers, exchange.path.partition(b"?")[0]
        has_leader = headers.get(b"hasleader") or headers.get(b"grpc-metadata-hasleader")
        call = Call(
            self._budget,
            timeout_ms=grpc.timeout_ms_of(exchange),
            requires_leader=has_leader == b"true",
        )
        try:
            if headers.get(b"content-type", b"").startswith(grpc.CONTENT_TYPE):
                await self._serve_grpc(exchange, call, path)
            elif path in self._routes:
                await self._routes[path](exchange, call)
            elif path.startswith(JSON_PREFIXES):
                await self._serve_json(exchange, call, path)
            else:
                exchange.respond(404, TEXT, b"Not Found\n")
        finally:
            call.release()

    async def _serve_grpc(self, exchange: Exchange, call: Call, path: bytes) -> None:
        method = self._grpc.get(path)
        stream = grpc.GrpcStream(exchange, call, method and method.request_type)
        if method is None:
            stream.close(unimplemented(path.decode(errors="replace")))
        else:
            stream.close(await self._run(method, call, stream))

    async def _serve_json(self, exchange: Exchange, call: Call, path: bytes) -> None:
        method = self._json.get(path)
        if method is None:
            json_api.respond_with_error(exchange, unimplemented(path.decode(errors="replace")))
        elif exchange.method not in {b"POST", b"GET"}:
            exchange.respond(405, (*TEXT, (b"allow", b"POST")), b"Method Not Allowed\n")
        else:
            is_streaming = method.streaming is not None
            stream = json_api.JsonStream(
                exchange, call, method.request_type, is_streaming=is_streaming
            )
            stream.close(await self._run(method, call, stream))

    async def _run(self, method: Method, call: Call, stream: Stream) -> RpcError | None:
        """Run a method; return the error with which the call ends."""
        try:
            if call.requires_leader and self._backend.monitor.leader_lost.is_set():
                return RpcError(*NO_LEADER)
            if method.uses_store:
                await self._backend.require_level(call)
            if method.unary is None:
                await self._run_streaming(method, call, stream)
            elif (request := await stream.receive()) is None:
                return RpcError(Code.INTERNAL, "grpc: the call has no request")
            else:
                stream.send(await method.unary(call, request))
        except Exception as error:  # noqa: BLE001  # the client must get a status
            return _as_rpc_error(error)
        return None

    async def _run_streaming(self, method: Method, call: Call, stream: Stream) -> None:
        assert method.streaming is not None
        if not call.requires_leader:
            await method.streaming(call, stream)
            return
        async with asyncio.TaskGroup() as tasks:
            guard = tasks.create_task(self._fail_without_leader())
            await method.streaming(call, stream)
            guard.cancel()

    async def _fail_without_leader(self) -> None:
        await self._backend.monitor.leader_lost.wait()
        raise RpcError(*NO_LEADER)


def _as_rpc_error(error: Exception) -> RpcError:
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, RpcError):
        return error
    if isinstance(error, ZraftError):  # from an encoder, before anything was sent
        return translate(error)
    traceback.print_exception(error)
    return RpcError(*TIMED_OUT)  # after a bug, the outcome is unknown
