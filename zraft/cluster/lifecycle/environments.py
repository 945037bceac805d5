"""Differences between a command's environment and that of its host's nodes.

A supervisor starts nodes with its own Python and its own variables. To move them, the supervisor is
replaced, and each node follows at its next start. If the nodes could not run in the new
environment, they stay where they are.
"""

import os
import sys
from collections.abc import Mapping
from contextlib import closing, suppress
from importlib.util import find_spec
from pathlib import Path

from zraft import clock
from zraft._version import LAST_RELEASE, __version__
from zraft.advice import Text, suggest
from zraft.cluster.checks.gateways import check_gateways
from zraft.cluster.checks.settings import differences, value_text
from zraft.cluster.code.checks import run_check
from zraft.cluster.connect.supervisors.launch import (
    START_TIMEOUT_MS,
    LaunchOptions,
    ensure_supervisor,
    greet,
    is_newer,
    is_too_old,
    retire,
)
from zraft.cluster.connect.supervisors.record import (
    find_cluster,
    find_supervisor,
    has_users_code,
    recorded_config,
    rows_without_supervisor,
)
from zraft.cluster.connect.supervisors.variables import variables_to_keep
from zraft.cluster.connect.view import ASK_MS, ClusterView
from zraft.cluster.health.memory import memory_warnings
from zraft.config import given_keys, load_config, to_jsonable
from zraft.errors import ConfigError, NotRunning
from zraft.inputs.settings import with_absolute_paths
from zraft.protocol.node import ControlFailure, GetStatus, NodeStatus
from zraft.protocol.supervisor import CheckClasses, HelloReply
from zraft.topology.paths import ClusterFile, read_cluster
from zraft.transport.control import ControlSockets

_TEMPORARY = (
    "uv deletes this temporary environment when the command ends, and nodes that run in"
    " it then cannot restart. Install zraft and your packages into a lasting one, as with"
    " `uv add`, and start the cluster from there"
)
_NEW_SUPERVISOR = (
    "this host has no supervisor, so this command starts one. From their next start on, the host's"
    " nodes have this command's environment variables"
)


def _is_elsewhere(hello: HelloReply) -> bool:
    """Return whether a supervisor of this host runs in another environment than this process."""
    return os.path.realpath(hello.environment or sys.prefix) != os.path.realpath(sys.prefix)


def move_here(link: Path, cluster: ClusterFile, environ: Mapping[str, str]) -> str:
    """Replace a supervisor from another environment. Return what the user should know, if any.

    Raises:
        SupervisorError: it does not retire, or no other one starts (exit 75).
    """
    directory = Path(os.path.realpath(link))
    with ControlSockets(directory) as sockets:
        found = greet(sockets, directory)
        if found is None or found.hello is None or not _is_elsewhere(found.hello):
            return ""
        old = found.hello.environment
        environ = {**environ, **variables_to_keep(directory, found.running.pid, environ)}
        obstacle = _why_kept(found.hello) or _why_unfit(directory, cluster, environ)
        if obstacle:
            return f"this host's nodes stay in {old}, not in {sys.prefix}: {obstacle}"
        retire(sockets, found, clock.now_ms() + START_TIMEOUT_MS)
        ensure_supervisor(sockets, LaunchOptions(link), environ)
    note = f"this host's nodes now start in {sys.prefix}; keep {old} until all have restarted"
    if has_users_code(cluster):
        note += ". They get this command's variables, and keep the old ones that it lacks"
    return note


def temporary_warnings() -> list[str]:
    """Return a warning if uv deletes this environment when the command ends."""
    with suppress(OSError):
        if "/.tmp" in sys.prefix and b"\nuv = " in Path(sys.prefix, "pyvenv.cfg").read_bytes():
            return [_TEMPORARY]
    return []


def new_supervisor_warnings(directory: Path, cluster: ClusterFile) -> list[str]:
    """Return a warning if a request to this host would change the variables of its classes."""
    with suppress(ConfigError):  # a warning must not keep anyone from stopping a node
        if cluster.members and find_supervisor(directory) is None and has_users_code(cluster):
            return [_NEW_SUPERVISOR]
    return []


def other_python_warnings(hello: HelloReply | None) -> list[Text]:
    """Return a warning if this host's supervisor runs in another environment than this process."""
    if hello is None or not _is_elsewhere(hello):
        return []
    where = f"this host's nodes run in {hello.environment}, not in {sys.prefix}"
    return [f"{where}; to move them: " + suggest("cluster up") + ", then restart them again"]


def unused_settings_warnings(link: Path, environ: Mapping[str, str]) -> list[Text]:
    """Name the variables and keys of ./zraft.toml that the cluster's recorded settings contradict.

    For the commands that start nodes without changing settings.
    """
    try:
        if (cluster := find_cluster(link)) is None or not cluster.members:
            return []
        recorded = recorded_config(cluster)
        config, origins = load_config(None, environ, {}, recorded=recorded)
    except ConfigError as error:
        return [error.what]
    given = given_keys(origins) - {"etcd.listen", "machine.directory"}  # recorded as resolved
    if {*config.machine.objects.replace(",", " ").split()} <= {*recorded.machine.objects.split()}:
        given.discard("machine.objects")  # `up` only adds to them
    stop = suggest("cluster down --here") + " (stops this host's nodes)"
    how = "to change it: " + stop + ", then " + suggest("cluster up")
    return [
        f"{one.key} stays {value_text(one.old)} in spite of {origins[one.key]}; " + how
        for one in differences(to_jsonable(recorded), with_absolute_paths(to_jsonable(config)))
        if one.key in given
    ]


def own_memory_warnings(link: Path, environ: Mapping[str, str]) -> list[str]:
    """Return the warnings about the memory of this host's nodes. No other host is waited for."""
    with closing(ClusterView(link, read_cluster(link), environ)) as view:
        rows = rows_without_supervisor(view.directory, view.file)
        running = [name for name, row in rows.items() if row.state == "running"]
        answers = view.ask_all(running, GetStatus()).items()
    statuses = {name: one for name, one in answers if isinstance(one, NodeStatus)}
    return memory_warnings(statuses, rows)


def _why_kept(hello: HelloReply) -> str:
    """Return why this command must not replace a supervisor; empty if it may."""
    if hello.is_service:
        return "a service runs them; point it to the new environment, and reload it"
    if hello.foreground:
        return "they end with the program that started them"
    return f"it has the newer zraft {hello.version}" if is_newer(hello) else ""


def _why_unfit(directory: Path, cluster: ClusterFile, environ: Mapping[str, str]) -> str:
    """Return what this environment lacks to run the host; empty if nothing."""
    if cluster.http not in {"", "off"} and find_spec("uvicorn") is None:
        return "this zraft was installed without its web part"
    if cluster.etcd_listen:
        try:
            check_gateways(cluster, recorded_config(cluster))
        except ConfigError as error:
            return error.what
    if not has_users_code(cluster):
        return ""
    reply = run_check(directory, CheckClasses(), environ)
    if isinstance(reply, ControlFailure):
        return f"{reply.message} ({reply.why})" if reply.why else reply.message
    return ""


def check_versions(cluster: ClusterView) -> None:
    """Refuse if a node that answers is older than the last release: ConfigError (exit 78)."""
    answers = cluster.ask_all(cluster.file.names, GetStatus(), timeout_ms=ASK_MS).values()
    old = [one for one in answers if isinstance(one, NodeStatus) and is_too_old(one.version)]
    if old:
        raise ConfigError(
            f"zraft {__version__} cannot run beside nodes older than {LAST_RELEASE};"
            " no node was stopped or started",
            why=", ".join(f"{one.name} runs {one.version}" for one in old),
            try_=(
                f"without an outage: upgrade all nodes to {LAST_RELEASE} first",
                "or take the steps of docs/operate/upgrading.md#before-you-stop",
                "then stop all nodes: " + suggest("cluster down"),
                f"then, with {__version__} on each host: " + suggest("cluster up"),
            ),
        )


def check_versions_at(link: Path, environ: Mapping[str, str]) -> None:
    """Do `check_versions` for the cluster at `link`, if there is one."""
    with suppress(NotRunning):
        file = read_cluster(link, look_up=True)
        with closing(ClusterView(link, file, environ)) as cluster:
            check_versions(cluster)
