"""The plain HTTP routes: /version, /health, /livez and /readyz. They need no credentials."""

import json
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from urllib.parse import parse_qs

from zraft.etcd.http.connection import Exchange
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import NO_LEADER, RpcError
from zraft.etcd.services.maintenance import VERSION, is_full
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import encode_get
from zraft.machine.kv.results import decode_get_result

CLUSTER_VERSION = "3.5.0"  # etcd's never has a patch number
JSON = ((b"content-type", b"application/json"),)
TEXT = ((b"content-type", b"text/plain; charset=utf-8"),)

Route = Callable[[Exchange, Call], Awaitable[None]]
Check = Callable[[Call], Awaitable[None]]
"""Raises RpcError if it fails."""


def make_routes(backend: Backend, metrics: Route) -> dict[bytes, Route]:
    """Return the handler of each path, with `metrics` for /metrics."""
    local: dict[str, Check] = {"serializable_read": partial(_read_locally, backend)}
    probes = {"livez": local, "readyz": local | {"linearizable_read": partial(_read, backend)}}
    routes: dict[str, Route] = {"/version": _version, "/health": partial(_health, backend)}
    routes["/metrics"] = metrics
    for probe, checks in probes.items():
        routes[f"/{probe}"] = partial(_probe, checks)
        for name, check in checks.items():
            routes[f"/{probe}/{name}"] = partial(_probe, {name: check})
    return {path.encode(): partial(_read_only, route) for path, route in routes.items()}


async def _read_only(route: Route, exchange: Exchange, call: Call) -> None:
    if exchange.method in {b"GET", b"HEAD", b"OPTIONS"}:  # haproxy probes with OPTIONS by default
        await route(exchange, call)
    else:
        exchange.respond(405, (*TEXT, (b"allow", b"GET, HEAD, OPTIONS")), b"Method Not Allowed\n")


async def _version(exchange: Exchange, _call: Call) -> None:
    _respond(exchange, 200, etcdserver=VERSION, etcdcluster=CLUSTER_VERSION)


async def _health(backend: Backend, exchange: Exchange, call: Call) -> None:
    """Check for alarms and read. Takes `serializable=true` and `exclude=NOSPACE`."""
    query, reason = _query(exchange), ""
    check = _read_locally if query.get("serializable") == ["true"] else _read
    try:
        if "NOSPACE" not in query.get("exclude", ()) and is_full(await backend.monitor.status()):
            reason = "ALARM NOSPACE"
        else:
            await check(backend, call)
    except RpcError as error:
        reason = "RAFT NO LEADER" if error.status == NO_LEADER else f"RANGE ERROR:{error.message}"
    _respond(exchange, 503 if reason else 200, health="false" if reason else "true", reason=reason)


async def _probe(checks: Mapping[str, Check], exchange: Exchange, call: Call) -> None:
    """Run checks, and answer in the format of Kubernetes. Takes `verbose` and `exclude=CHECK`."""
    query, report, has_failed = _query(exchange), "", False
    for name, check in checks.items():
        if name in query.get("exclude", ()):
            continue
        try:
            await check(call)
            report += f"[+]{name} ok\n"
        except RpcError as error:
            report += f"[-]{name} failed: {error.message}\n"
            has_failed = True
    if has_failed:
        exchange.respond(503, TEXT, report.encode())
    else:
        exchange.respond(200, TEXT, f"{report if 'verbose' in query else ''}ok\n".encode())


async def _read_locally(backend: Backend, call: Call) -> None:
    await backend.read_local(call, encode_get(b"\0"), decode_get_result)


async def _read(backend: Backend, call: Call) -> None:
    if (await backend.monitor.status()).leader is None:  # a probe must not wait for an election
        raise RpcError(*NO_LEADER)
    await backend.require_level(call)
    await backend.current_revision(call, serializable=False)


def _query(exchange: Exchange) -> dict[str, list[str]]:
    return parse_qs(exchange.path.partition(b"?")[2].decode("latin-1"), keep_blank_values=True)


def _respond(exchange: Exchange, status: int, **document: str) -> None:
    exchange.respond(status, JSON, json.dumps(document, separators=(",", ":")).encode())
