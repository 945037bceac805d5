"""The uvicorn server, tuned to sleep when idle and to keep probes responsive.

uvicorn's own loop wakes up ten times a second, to see whether it should end and to put the time
into a header. Here a signal wakes it up, and answers have no such header.

A probe must get through however many other connections there are, or the kubelet restarts the host.
uvicorn's `limit_concurrency` answers 503 to the newest connection, counts those that never sent a
request, and never closes them. Here the oldest one makes room.
"""

import asyncio
from types import FrameType

import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

MAX_CONNECTIONS = 256
BACKLOG = 128  # asyncio accepts as many in one go; together they stay below 1,024 descriptors
FIRST_REQUEST_S = 10.0
"""How long a connection may take for its first request. uvicorn times only the later ones."""


class HttpConnection(H11Protocol):
    """An HTTP connection that evicts an older one when the limit is reached."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Close the oldest idle connection if there are too many, else the oldest of all."""
        others = [
            other
            for other in self.connections
            if isinstance(other, HttpConnection) and not other.transport.is_closing()
        ]
        if len(others) >= MAX_CONNECTIONS:
            min(others, key=lambda other: (other.is_busy, other.opened_s)).transport.abort()
        super().connection_made(transport)
        self.opened_s: float = self.loop.time()
        self._first_request = self.loop.call_later(FIRST_REQUEST_S, self._close_if_unused)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the timer, which would keep this object alive."""
        self._first_request.cancel()
        super().connection_lost(exc)

    @property
    def _request(self) -> RequestResponseCycle | None:
        return self.cycle  # None before the first request, whatever uvicorn's annotation says

    @property
    def is_busy(self) -> bool:
        """Whether a request is being answered."""
        return self._request is not None and not self._request.response_complete

    def _close_if_unused(self) -> None:
        if self._request is None:
            self.transport.abort()


class HttpServer(uvicorn.Server):
    """Serves one application until a signal comes."""

    def __init__(self, app: ASGIApp) -> None:
        """Configure the server; `run` starts it."""
        super().__init__(
            uvicorn.Config(
                app,
                log_config=None,  # warnings go to stderr, and requests are not logged
                access_log=False,
                server_header=False,
                date_header=False,
                lifespan="off",
                ws="none",
                http=HttpConnection,
                backlog=BACKLOG,
                timeout_graceful_shutdown=1,
            )
        )
        self._exiting = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def main_loop(self) -> None:
        """Wait for a signal."""
        self._loop = asyncio.get_running_loop()
        if not self.should_exit:
            await self._exiting.wait()

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Handle a terminating signal."""
        super().handle_exit(sig, frame)
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._exiting.set)
