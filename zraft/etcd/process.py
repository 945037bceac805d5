"""One gateway from start to end: it builds the parts, and serves until its node ends."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import cache, partial
from pathlib import Path

from zraft.client.engine.nodes import Member
from zraft.client.net.discovery import DiscoveredCluster
from zraft.cluster.checks.gateways import gateway_dir, handshake_file, needs_credentials
from zraft.cluster.connect.supervisors.record import recorded_config, supervisor_dir
from zraft.cluster.logs.files import SUPERVISOR
from zraft.etcd.access.audit import GatewayAudit
from zraft.etcd.access.auth import Authenticator
from zraft.etcd.access.handshakes import HandshakeWatch
from zraft.etcd.access.logins import Logins
from zraft.etcd.access.tls import ServerTls
from zraft.etcd.http.server import HttpServer
from zraft.etcd.methods import make_methods, snapshot_method
from zraft.etcd.routes.health import make_routes
from zraft.etcd.routes.metrics import make_counts, serve_metrics
from zraft.etcd.rpc.limits import MIN_MEMORY_BYTES, Limits, MemoryBudget
from zraft.etcd.server.app import Gateway
from zraft.etcd.server.fast_path import FastPath
from zraft.etcd.services.cluster import reachable_urls
from zraft.etcd.services.snapshots import SnapshotPaths
from zraft.etcd.store.backend import Backend
from zraft.etcd.store.client import GatewayClient
from zraft.etcd.store.monitor import NodeMonitor
from zraft.events.spec import EventReporter
from zraft.storage.directory import SNAPSHOT_DIRECTORY
from zraft.topology.paths import ClusterFile, read_cluster, read_keys
lazy from zraft.events.writer import Telemetry


@asynccontextmanager
async def serving(
    directory: Path, file: ClusterFile, node: str, listener: socket.socket
) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Serve etcd's API on a listening socket, for one node of the cluster in `directory`.

    Yields the function that drains the gateway.
    """
    settings = recorded_config(file).etcd
    limits = Limits(*(getattr(settings, name) for name in Limits._fields))
    member = Member(file.member_id(node), node, own_endpoint(file, node))
    keys = read_keys(directory, file)
    found = DiscoveredCluster(
        [member], file.cluster_bytes, keys, directory, is_exempt=True, has_home=True
    )
    async with AsyncExitStack() as stack:
        client = GatewayClient(found)
        await stack.enter_async_context(client)
        monitor = NodeMonitor(file.endpoint(node, "ctl"))
        stack.callback(monitor.close)
        stack.callback(asyncio.create_task(monitor.run()).cancel)
        backend = Backend(
            client, monitor, cluster_id=int(file.cluster_id, 16), member_id=member.key
        )
        budget = MemoryBudget(max(limits.memory_bytes, MIN_MEMORY_BYTES))
        methods = make_methods(backend, limits, partial(_client_urls, directory))
        paths = SnapshotPaths(directory / node / SNAPSHOT_DIRECTORY, gateway_dir(directory, node))
        methods.append(snapshot_method(backend, paths))
        required = needs_credentials(file, settings)
        report = _reporter(directory, file, node, stack)
        backend.users.on_refusal = GatewayAudit(node, report).on_refusal
        logins, is_ipc = Logins(backend.users, backend.cluster_id), file.transport == "ipc"
        auth = Authenticator(
            monitor,
            limits,
            required,
            is_ipc=is_ipc,
            logins=logins,
            owner_only=not settings.insecure,
        )
        stack.callback(asyncio.create_task(backend.users.run()).cancel)
        stack.callback(asyncio.create_task(auth.run()).cancel)
        counts = make_counts([*methods, auth.method])
        admit = auth.admit_scrape if settings.ca else None
        routes = make_routes(backend, partial(serve_metrics, monitor, counts.values(), admit))
        gateway = Gateway(
            backend,
            budget,
            methods,
            routes,
            authenticator=auth,
            counts=counts,
            any_host=settings.insecure,
        )
        if recorded_config(file).testing.faults == "allowed":
            gateway.interception.attach(supervisor_dir(directory), node, client)
        fast_path = FastPath(gateway, client)
        server = HttpServer(gateway, limits, gateway.strangers.budget, auth.is_trusted, fast_path)
        stack.callback(server.close)
        tls = None
        if settings.cert:
            watch = HandshakeWatch(handshake_file(directory, node), server.serves_a_client)
            tls = ServerTls(settings, node, report, watch.on_handshake).context_for
        server.start(listener, tls)
        timeout_s = recorded_config(file).supervisor.stop_timeout_s
        yield partial(_drain, server, gateway, backend, timeout_s)


def own_endpoint(file: ClusterFile, node: str) -> str:
    """Return where to reach the node, which is running: if possible, without encryption.

    The local socket may be missing, or a file that an earlier process has left behind.
    """
    path = str(file.local_socket(node))
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return file.endpoint(node, "client") if probe.connect_ex(path) else f"ipc://{path}"


async def _drain(server: HttpServer, gateway: Gateway, backend: Backend, timeout_s: int) -> None:
    """Close the port, answer the calls that have begun, and end those that would wait on."""
    server.start_draining()
    gateway.running.stop()
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await server.wait_drained()
            await asyncio.gather(*backend.cleanups, return_exceptions=True)


def _reporter(
    directory: Path, file: ClusterFile, node: str, stack: AsyncExitStack
) -> EventReporter:
    """Return a function that writes events to the gateway's log, which `stack` closes."""

    @cache
    def open_log() -> Telemetry:
        logging = recorded_config(file).logging
        telemetry = Telemetry(
            gateway_dir(directory, node),
            node=SUPERVISOR,
            cluster=file.name,
            trace="off",
            rotate_bytes=logging.rotate_bytes,
            rotate_files=logging.rotate_files,
        )
        stack.callback(telemetry.close)
        return telemetry

    def report(event: str, /, **fields: object) -> None:
        telemetry = open_log()
        telemetry.report(event, **fields)
        telemetry.write_out()

    return report


def _client_urls(directory: Path, dialed: tuple[str, int] | None) -> dict[str, str]:
    """Return the members' URLs from the current files, because members come and go."""
    return reachable_urls(read_cluster(directory), dialed)
