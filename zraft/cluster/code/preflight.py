"""The checks of all hosts that precede a restart or a deploy: their classes, and their number."""

import re
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from zraft.advice import Text, suggest
from zraft.cluster.code.edits import has_other_code
from zraft.cluster.connect.supervisors.record import has_users_code
from zraft.cluster.connect.supervisors.remote import SILENT, Host, host_of
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.health.conditions import leader_status
from zraft.errors import ConfigError, ZraftError
from zraft.machine.build import Build
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import CheckClasses, ClassesReply, SupervisorReply, SupervisorRequest
from zraft.transport.control import error_of

MARGIN_MS = 5_000  # for a supervisor to report that its child took too long

AskHosts = Callable[
    [Mapping[Host | None, SupervisorRequest], int], dict[Host | None, SupervisorReply]
]
"""Sends requests to supervisors, with a timeout. None is this host."""
REPLICAS_VARIABLE = "ZRAFT_REPLICAS"
_POD = re.compile(r"(.+)-(?P<ordinal>\d+)\.\1\.")  # the chart's NAME-0.NAME.NAMESPACE.svc


def check_hosts(
    cluster: ClusterView, ask: AskHosts, request: CheckClasses, nodes: Collection[str]
) -> dict[Host | None, SupervisorReply]:
    """Have the hosts of these nodes load the classes; return the replies.

    Raises:
        ConfigError, LevelError: no node could start with what one of the hosts has (exit 78).
    """
    hosts = [host_of(cluster.file, name) for name in nodes]
    try:
        replies = ask(dict.fromkeys(hosts, request), request.timeout_ms + MARGIN_MS)
    except ZraftError as error:  # this host's failure is raised if no other was asked
        replies = {None: ControlFailure.of(error)}
    for host, reply in replies.items():
        if isinstance(reply, ControlFailure) and reply.exit_code == ConfigError.exit_code:
            raise _refusal(cluster, host, reply)
    return replies


def check_restart(cluster: ClusterView, ask: AskHosts) -> None:
    """Refuse a restart from which nodes would not come back. Raises as `check_hosts`.

    A host that is silent is not checked.
    """
    if cluster.file.members and not has_users_code(cluster.file):  # a client's file does not tell
        return
    statuses, rows = cluster.overview()
    leader = leader_status(statuses)
    request = CheckClasses()
    if leader is not None:
        request = CheckClasses(against=leader.name, held=leader.hold is not None)
    nodes = [name for name, row in rows.items() if row.desired != "down"]
    check_hosts(cluster, ask, request, nodes)


def check_deploy(
    cluster: ClusterView, ask: AskHosts, leader: str, nodes: Collection[str]
) -> dict[str, ClassesReply]:
    """Refuse a deploy unless the hosts of these nodes can run the new code; return what they have.

    Raises:
        ZraftError: as `check_hosts`, or one of these hosts cannot be checked.
    """
    replies = check_hosts(cluster, ask, CheckClasses(against=leader, held=True), nodes)
    installed: dict[str, ClassesReply] = {}
    for host, reply in replies.items():
        if isinstance(reply, ControlFailure):
            raise _refusal(cluster, host, reply)
        assert isinstance(reply, ClassesReply), f"not an answer about classes: {reply}"
        installed[_host_name(host)] = reply
    return installed


def compare_working_copy(installed: Build) -> list[Text]:
    """Return a warning if the working directory has edits that a deploy would leave out."""
    files = [*installed.differing_files(Path()), *installed.differing_files(Path("src"))]
    if not files:
        return []
    more = f" and {len(files) - 1} more" if len(files) > 1 else ""
    what = f"this deploy leaves out ./{files[0]}{more}: the nodes load another copy, which differs"
    advice = "Install this copy, or name the class here with `" + suggest("cluster up") + "`"
    return [f"{what}. " + advice + "; then deploy again"]


def compare_hosts(installed: Mapping[str, ClassesReply]) -> list[str]:
    """Raise ConfigError if hosts have different code; return warnings of lesser differences."""
    (first_host, first), *others = installed.items()
    warnings = []
    for host, other in others:
        changes = Build(other.build).changes_since(Build(first.build))
        difference = f"compared with {first_host}, on {host} {changes or 'the classes differ'}"
        if other.shape != first.shape or has_other_code(first.build, other.build):
            raise ConfigError(
                "the hosts have different code; nothing was changed",
                why=difference,
                try_=(
                    "install the same code on every host",
                    "for a new environment, "
                    + suggest("cluster up", on="each host")
                    + ", or reload its service",
                ),
            )
        if changes:
            warnings.append(f"{difference}; so a command may give them different results")
    return warnings


def _refusal(cluster: ClusterView, host: Host | None, failure: ControlFailure) -> ZraftError:
    """Return a host's failure as an error that names the host, if there are several."""
    error = error_of(failure)
    where = f"on {_host_name(host)}, " if cluster.file.elsewhere else ""
    what = failure.message
    if failure.code == SILENT:  # its own message says what was done only on that host
        what = f"the supervisor of {_host_name(host)} does not answer"
    error.what = f"{where}{what}; nothing was changed"
    return error


def _host_name(host: Host | None) -> str:
    return "this host" if host is None else host.name


def check_same_classes(by_host: Mapping[str, list[str]], preferred: Collection[str]) -> None:
    """Raise ConfigError if hosts name different classes: they would never have one build."""
    # Of a class that moves to another module, only the last name is advised.
    ranked = sorted((name in preferred, name) for names in by_host.values() for name in names)
    wanted = {name.rpartition(":")[2]: name for _, name in ranked}.values()
    missing = [(host, name) for host in by_host for name in wanted if name not in by_host[host]]
    if missing:
        raise ConfigError(
            "the hosts name different classes",
            why="; ".join(f"{host} lacks {name}" for host, name in missing),
            try_=tuple(suggest("cluster up", object=name, on=host) for host, name in missing),
        )


def check_replicas(text: str, host_by_voter: Mapping[str, str]) -> None:
    """Raise ConfigError if this number of pods leaves out the host of a voter."""
    if not text.isdecimal():
        raise ConfigError(f"{REPLICAS_VARIABLE} is {text!r}", try_="give the number of pods")
    hosts = {*host_by_voter.values()}
    # A StatefulSet stops its highest ordinals, even if a lower one has no voter.
    pods = filter(None, map(_POD.match, hosts))
    needed = max((int(pod["ordinal"]) + 1 for pod in pods), default=len(hosts))
    if int(text) < needed:
        raise ConfigError(
            f"a release with replicas={text} would stop a voter",
            why="\n".join(f"{name} votes on {host}" for name, host in host_by_voter.items()),
            try_=(
                f"set replicas to {needed}; in place of a rollback, release the old image",
                suggest(
                    "node remove NODE", on="a host", note="for each of the last pods, to scale down"
                ),
            ),
        )
