"""The routes of the HTTP server, and its check of the `Host` header.

    /live      200 while the supervisor answers
    /ready     200 while this host's nodes can serve
    /metrics   always 200; Prometheus reads it
    /          the page: `zraft.web.page`

The first three need no authentication, but a web page must not be able to read them through a
browser on this machine. So no other origin is allowed, and an unknown `Host` is refused: a page can
point its own name at our address (DNS rebinding), but the browser then sends that name.
"""

import asyncio
import ipaddress
from collections.abc import Collection, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from zraft.cluster.health.problems.facts import Facts
from zraft.errors import ZraftError
from zraft.web import health
from zraft.web.health import Health
from zraft.web.metrics import HostCollector
from zraft.web.poller import HostPoller
from zraft.web.queues import QueueCounter


def make_app(
    poller: HostPoller, more: Sequence[Route] = (), queues: QueueCounter | None = None
) -> Starlette:
    """Return the application for one host; `more`: additional routes."""

    async def live(_request: Request) -> Response:
        return _answer(health.live(await poller.supervisor.get()))

    async def ready(_request: Request) -> Response:
        return _answer(health.ready(await poller.host.get()))

    async def facts_if_any() -> Facts | None:
        with suppress(ZraftError):  # the others refuse this host's key; its own metrics still count
            return await poller.facts.get()
        return None

    async def metrics(request: Request) -> Response:
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        registry = CollectorRegistry()
        host, facts = await asyncio.gather(poller.host.get(), facts_if_any())
        registry.register(HostCollector(host, facts))
        if queues is not None and host.leader is not None:
            registry.register(await queues.collector())
        return Response(encode(registry), media_type=content_type)

    return Starlette(
        routes=[Route("/live", live), Route("/ready", ready), Route("/metrics", metrics), *more],
        middleware=[Middleware(HostHeaderCheck, names=poller.names)],
    )


class HostHeaderCheck:
    """Middleware that refuses requests whose `Host` header names another host."""

    def __init__(self, app: ASGIApp, names: Collection[str]) -> None:
        """`names`: this host's names. Every IP address is accepted too."""
        self._app = app
        self._names = names

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app
        if scope["type"] == "http" and not is_ours(Headers(scope=scope).get("host"), self._names):
            app = PlainTextResponse("unknown Host header: use the IP address\n", 403)
        await app(scope, receive, send)


def is_ours(host: str | None, names: Collection[str]) -> bool:
    """Return whether a `Host` header means this host.

    DNS rebinding needs a name, not an IP address, and browsers always send the header.
    """
    if host is None:
        return True
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    return name in names or _is_ip_address(name)


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _answer(found: Health) -> Response:
    return JSONResponse(found.says, 200 if found.good else 503)
