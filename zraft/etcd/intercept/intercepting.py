"""The point of the gateway at which calls meet the faults and the record (`zraft.faults.calls`).

Calls pass it after their credentials were checked. The errors are etcd's own, and a lost request
looks exactly like a lost reply.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from weakref import WeakKeyDictionary

from zraft.client.aio.client import AsyncClient
from zraft.etcd.http.connection import Connection, Exchange
from zraft.etcd.methods import Method
from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import DEADLINE_EXCEEDED, TIMED_OUT, RpcError
from zraft.etcd.rpc.messages import Message
from zraft.etcd.services.call_facts import NAMES, describe_request, describe_response
from zraft.etcd.services.intercepted_stream import InterceptedStream
from zraft.faults.calls.armed import REREAD_SIGNAL
from zraft.faults.calls.call import Lost
from zraft.faults.calls.host import ASK_MS, Work
from zraft.faults.calls.interceptor import Interceptor
from zraft.protocol.client import Consistency
from zraft.system.peers import PeerProcesses

Unary = Callable[[Call, Message], Awaitable[Message]]

_UNCERTAIN = frozenset({TIMED_OUT, DEADLINE_EXCEEDED})
_QUEUEING = frozenset({"lock", "campaign"})  # they may fail after they have put their key


class Interception:
    """Serves methods through an interceptor. Without `attach`, it stays off."""

    def __init__(self) -> None:
        self.is_on = False
        """Whether unary calls have to be served by `unary`."""
        self._interceptor: Interceptor | None = None
        self._is_outdated = False
        self._peers = PeerProcesses()
        self._clients: WeakKeyDictionary[Connection, str] = WeakKeyDictionary()

    def attach(self, supervisor_dir: Path, node: str, client: AsyncClient) -> None:
        """Follow the faults that the supervisor has recorded, and announces by a signal.

        The handler is not the loop's, because it has to run before a request that came later.
        """
        self._interceptor = Interceptor(supervisor_dir, node, "etcd", _AsyncioHost(client))
        loop = asyncio.get_running_loop()

        def on_signal(*_: object) -> None:
            self._outdate()
            loop.call_soon_threadsafe(self._current)  # for the calls that a fault holds

        signal.signal(REREAD_SIGNAL, on_signal)
        self._outdate()

    def _outdate(self) -> None:
        """Read the faults again before the next call."""
        self._is_outdated = self.is_on = True

    def _current(self) -> Interceptor | None:
        while self._is_outdated:  # a signal may come at any line
            self._is_outdated = False
            self.is_on = self._interceptor is not None and self._interceptor.reread()
        return self._interceptor if self.is_on else None

    def unary(self, exchange: Exchange, method: Method) -> Unary:
        """Return the handler of a unary method."""
        assert method.unary is not None
        interceptor = self._current()
        if interceptor is None or method.name not in NAMES:
            return method.unary
        client = self._client_of(exchange.connection)
        return partial(_intercepted, interceptor, NAMES[method.name], client, method.unary)

    async def stream(self, exchange: Exchange, method: Method, call: Call, stream: Stream) -> None:
        """Serve a streaming method."""
        assert method.streaming is not None
        if self._interceptor is None or method.name not in NAMES:
            await method.streaming(call, stream)
            return
        name, client = NAMES[method.name], partial(self._client_of, exchange.connection)
        tasks = asyncio.TaskGroup()
        with closing(InterceptedStream(stream, name, tasks, self._current, client)) as intercepted:
            async with tasks:
                await method.streaming(call, intercepted)

    def _client_of(self, connection: Connection) -> str:
        """Name a client by its process, which stays the same when it connects to another node."""
        if connection not in self._clients:
            peer, local = map(connection.transport.get_extra_info, ("peername", "sockname"))
            pid = self._peers.pid_of(peer[:2], local[:2]) if peer and local else None
            address = f"{peer[0]}:{peer[1]}" if peer else "unknown"
            self._clients[connection] = address if pid is None else f"pid {pid}"
        return self._clients[connection]


async def _intercepted(
    interceptor: Interceptor, name: str, client: str, handler: Unary, call: Call, request: Message
) -> Message:
    facts = describe_request(name, client, request)
    interceptor.begin(facts)
    try:
        await interceptor.before(facts, round(call.timeout_s * 1000))
        response = await handler(call, request)
        describe_response(facts, request, response)
        await interceptor.after(facts)
    except Lost:
        facts.fail(TIMED_OUT[1])
        raise RpcError(*TIMED_OUT) from None
    except RpcError as error:
        facts.fail(error.message)
        if facts.is_write and error.status not in _UNCERTAIN and name not in _QUEUEING:
            facts.applied = False
        raise
    except asyncio.CancelledError:
        facts.outcome = "abandoned"
        raise
    finally:
        interceptor.finish(facts)
    return response


class _AsyncioHost:
    """Implements `zraft.faults.calls.host.Host`."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._tasks: set[asyncio.Task[None]] = set()

    async def sleep(self, duration_ms: int) -> None:
        await asyncio.sleep(duration_ms / 1000)

    async def ask(self, body: bytes, consistency: Consistency) -> bytes:
        return (await self._client.call(body, consistency, timeout=ASK_MS / 1000)).body

    def spawn(self, work: Work) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
