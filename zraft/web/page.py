"""The routes of the live dashboard: its static files, its event stream, and its actions.

    /                  the page; nothing in it is secret
    /events            a stream of events, one JSON array per line
    /problems          the problems of the cluster, what could not be checked, and who answers
    /do                one verb of `zraft.web.verbs`
    /contents/PART     classes, queues, jobs or locks (`zraft.web.contents`); needs the full token

All but the page require a token (`zraft.web.tokens`) in a header, which no other page can send, and
answer only this machine. The stream reads the log files as `zraft logs tail -f` does. While a
viewer is connected, the nodes are asked to trace every message; otherwise nothing runs.
"""

import asyncio
import ipaddress
import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path

import msgspec
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route

from zraft import clock
from zraft.advice import Advisor
from zraft.client.aio.client import AsyncClient
from zraft.cluster.connect.view import ASK_MS, ClusterView
from zraft.cluster.control import Cluster
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.logs.merge import WINDOW_ELSEWHERE_NS, WINDOW_NS, Merger
from zraft.cluster.logs.remote import open_logs
from zraft.errors import ZraftError
from zraft.protocol.node import Trace
from zraft.protocol.supervisor import ALIVE
from zraft.topology.paths import selected_cluster
from zraft.web import contents
from zraft.web.export import PAGE
from zraft.web.feed import Event, Feed
from zraft.web.recent import CachedCall
from zraft.web.sampler import TraceSampler
from zraft.web.texts import EntryTexts
from zraft.web.tokens import KEY_HEADER, DashboardTokens, Permission
from zraft.web.verbs import DashboardAction, perform_action

TAIL_BYTES = 256 << 10  # of each file, for the initial events
POLL_S = 0.1
POLL_NS = int(POLL_S * 1e9)
DISCOVER_EVERY = 10  # polls
TRACE_EVERY_S = 5
TRACE_MS = 12_000  # long enough to survive one lost request
MAY_APPEND = ("entries.appended", "trace.suppressed")
TYPES = {".html": "text/html", ".js": "text/javascript", ".css": "text/css"}
HEADERS = {
    "Content-Security-Policy": "default-src 'self'; img-src data:; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class DashboardRoutes:
    """The dashboard's routes for the cluster in `directory`, whose entry in STATE is `link`."""

    def __init__(
        self,
        directory: Path,
        link: Path,
        environ: Mapping[str, str],
        tokens: DashboardTokens,
        facts: CachedCall[Facts],
        is_ending: Callable[[], bool],
    ) -> None:
        """`is_ending`: whether the process is shutting down, so that streams must end."""
        self._link = link
        self._directory = directory.resolve()
        # An inherited variable may be relative, and this process has another working directory.
        self._environ = {**environ, "ZRAFT_HOME": str(link.parent)}
        self._tokens = tokens
        self._is_ending = is_ending
        self._traces = CachedCall(self._ask_for_traces)
        self._facts = facts

    def routes(self) -> list[Route]:
        """Return the routes. Register them last, because `/{name}` matches any path."""
        return [
            Route("/events", self._events, methods=["GET"]),
            Route("/problems", self._problems, methods=["GET"]),
            Route("/contents/{part}", self._contents, methods=["GET"]),
            Route("/do", self._do, methods=["POST"]),
            Route("/", self._file),
            Route("/{name}", self._file),
        ]

    async def _file(self, request: Request) -> Response:
        name = request.path_params.get("name", "index.html")
        path = next((path for path in PAGE.iterdir() if path.name == name), None)
        if path is None or Path(name).suffix not in TYPES:
            return PlainTextResponse("there is no such page\n", 404, HEADERS)
        kind = TYPES[Path(name).suffix]
        return Response(path.read_bytes(), headers=HEADERS, media_type=kind)

    def _right(self, request: Request) -> Permission | None:
        client, server = request.client, request.scope["server"]
        is_here = client is not None and (
            client.host == server[0] or ipaddress.ip_address(client.host).is_loopback
        )
        if not is_here or not self._has_its_name():
            return None
        return self._tokens.permission_of(request.headers.get(KEY_HEADER, ""))

    def _has_its_name(self) -> bool:
        """Return False if the link was removed, so that the name may mean another cluster."""
        return self._link.resolve() == self._directory

    async def _events(self, request: Request) -> Response:
        right = self._right(request)
        if right is None:
            return _refusal()
        if request.method == "HEAD":
            return Response(headers=HEADERS)
        stream = self._stream(right)
        return StreamingResponse(stream, headers=HEADERS, media_type="application/x-ndjson")

    async def _problems(self, request: Request) -> Response:
        if self._right(request) is None:
            return _refusal()
        try:
            facts = await self._facts.get()
        except ZraftError as error:
            return _json({"problems": [], "unchecked": [f"not checked: {error.what}"]})
        health, render = evaluate(facts), Advisor(self._link.name).render
        return _json(
            {
                "problems": msgspec.to_builtins(health.problems, enc_hook=render),
                "unchecked": [*map(str, health.unchecked)],
                "answering": [status.name for status in facts.answers],
                "gone": [name for name in facts.silent if facts.rows[name].state not in ALIVE],
            }
        )

    async def _contents(self, request: Request) -> Response:
        if self._right(request) != "act":
            return _refusal()
        try:
            machine = contents.own_machine(self._directory)
            async with AsyncClient(self._link.name, environ=self._environ) as client:
                match request.path_params["part"]:
                    case "classes":
                        names = contents.class_names(await self._facts.get(), machine)
                        return _json(await contents.classes(client, names))
                    case _ if machine is not None:  # the user's code must not get these reads
                        return _json({"queues": [], "jobs": [], "locks": []})
                    case "queues":
                        return _json(await contents.queues(client))
                    case "jobs":
                        return _json(
                            await contents.jobs(client, request.query_params.get("of", ""))
                        )
                    case "locks":
                        return _json(await contents.locks(client))
                    case _:
                        return PlainTextResponse("there is no such page\n", 404, HEADERS)
        except ZraftError as error:
            return _json({"error": f"{error.what}: {error.why}" if error.why else error.what})

    async def _do(self, request: Request) -> Response:
        ours = f"{request.url.scheme}://{request.headers.get('host')}"
        if self._right(request) != "act" or request.headers.get("origin") != ours:
            return _refusal()
        try:
            action = msgspec.json.decode(await request.body(), type=DashboardAction)
        except msgspec.MsgspecError as error:
            return PlainTextResponse(f"{error}\n", 400, HEADERS)
        done = await perform_action(action, self._link.name, self._environ)
        return _json(msgspec.to_builtins(done))

    async def _stream(self, right: Permission) -> AsyncIterator[bytes]:
        """Yield the cluster's description, then events, until the client disconnects."""
        reader = await asyncio.to_thread(EventStream, self._link.name, self._environ)
        traces = asyncio.create_task(self._keep_traces())
        try:
            yield _line(reader.about | {"can": {"act": right == "act", "warn": True}})
            while self._has_its_name() and not self._is_ending():
                events = await asyncio.to_thread(reader.read_new)
                if events:
                    yield _line(events)
                await asyncio.sleep(POLL_S)
        finally:
            traces.cancel()
            reader.close()

    async def _keep_traces(self) -> None:
        """Keep full tracing on until this is cancelled. Viewers share the requests."""
        while True:
            await self._traces.get()
            await asyncio.sleep(TRACE_EVERY_S)

    def _ask_for_traces(self) -> None:
        with (
            suppress(ZraftError),  # its file is not readable now; the next time it may be
            closing(ClusterView.open(self._link.name, self._environ)) as view,
        ):
            view.ask_all(view.file.names, Trace("full", TRACE_MS), timeout_ms=ASK_MS)


class EventStream:
    """A blocking reader that follows a cluster's log files and returns dashboard events."""

    def __init__(self, name: str, environ: Mapping[str, str]) -> None:
        """Read the ends of all files."""
        self._cluster = cluster = Cluster.open(name, environ)
        self._files = open_logs(cluster, None, lambda _host, _silent: None)
        if self._files.elsewhere:  # remote lines come too late for sampling
            self._merger, self._choose = Merger(WINDOW_ELSEWHERE_NS), None
        else:
            self._merger, self._choose = Merger(WINDOW_NS + POLL_NS), TraceSampler().choose
        lines, _ = self._files.tails(TAIL_BYTES)
        self._merger.add(lines)
        now_ns = clock.monotonic_ns()
        began_ns = min((line.mono_ns for line in lines if not line.old), default=now_ns)
        self._feed = Feed(began_ns)
        here = [member.name for member in cluster.file.members]
        self._texts = EntryTexts(cluster.directory, here)
        self._unread = True
        self._polls = 0
        self.about = {
            "cluster": name,
            "names": cluster.file.names,
            "began_ms": (clock.wall_time_ns() - now_ns + began_ns) / 1e6,
            "suffix": "" if name == selected_cluster(environ) else f" -C {name}",
        }

    def read_new(self) -> list[Event]:
        """Return what has happened since the last call."""
        self._polls += 1
        if self._polls % DISCOVER_EVERY == 0:
            self._files.discover()
        self._merger.add(self._files.read_new(self._choose))
        events = self._feed.tell(self._merger.ready(clock.monotonic_ns()))
        # After a burst, the lines about the last entries may be among the suppressed ones.
        self._unread |= any(event["event"] in MAY_APPEND for event in events)
        if self._unread and self._texts.may_read:
            self._unread = False
            events.insert(0, {"event": "entries.read", "entries": self._texts.read_new()})
        return events

    def close(self) -> None:
        """Close all files and connections."""
        self._files.close()
        self._cluster.close()


def _line(value: object) -> bytes:
    return msgspec.json.encode(value) + b"\n"


def _json(value: object) -> Response:
    """Return JSON in ASCII, which also holds a name that is no valid UTF-8."""
    return Response(json.dumps(value), headers=HEADERS, media_type="application/json")


def _refusal() -> Response:
    text = "This link is no longer valid. A new one: zraft dashboard\n"
    return PlainTextResponse(text, 403, HEADERS)
