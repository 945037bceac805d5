"""What this host answers over HTTP, and to whom.

    /live      200 while the supervisor answers
    /ready     200 while this host's nodes can serve
    /metrics   always 200; Prometheus reads it
    /          the page: `zraft.web.page`

Anybody who reaches the port may read the first three. A web page must not, even if it makes a
browser on this machine ask for it: nothing allows other origins, and a `Host` that is not ours is
refused. A page can give its own name our address (DNS rebinding), but then the browser sends that
name.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Sequence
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

from zraft.web import health
from zraft.web.health import Health
from zraft.web.metrics import Sight
from zraft.web.poller import Watch


def make_app(watch: Watch, more: Sequence[Route] = ()) -> Starlette:
    """Return the application for one host; `more`: what else it answers."""

    async def live(_request: Request) -> Response:
        return _answer(health.live(await watch.supervisor.get()))

    async def ready(_request: Request) -> Response:
        return _answer(health.ready(await watch.host.get()))

    async def metrics(request: Request) -> Response:
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        registry = CollectorRegistry()
        registry.register(Sight(await watch.host.get()))
        return Response(encode(registry), media_type=content_type)

    return Starlette(
        routes=[Route("/live", live), Route("/ready", ready), Route("/metrics", metrics), *more],
        middleware=[Middleware(OnlyOurNames, names=watch.names)],
    )


class OnlyOurNames:
    """Refuses requests for a host that is not this one."""

    def __init__(self, app: ASGIApp, names: Collection[str]) -> None:
        """`names`: this host's, besides every number."""
        self._app = app
        self._names = names

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app
        if scope["type"] == "http" and not is_ours(Headers(scope=scope).get("host"), self._names):
            app = PlainTextResponse("this is another host: ask for it by its number\n", 403)
        await app(scope, receive, send)


def is_ours(host: str | None, names: Collection[str]) -> bool:
    """Return whether a `Host` header means this host.

    No page can have a number as its own name, and no browser sends a request without the header.
    """
    if host is None:
        return True
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    return name in names or _is_number(name)


def _is_number(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _answer(found: Health) -> Response:
    return JSONResponse(found.says, 200 if found.good else 503)
