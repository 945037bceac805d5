"""`zraft cluster invite | join | use | renew`: extend a cluster to more machines.

`join` makes a machine a host with a node of its own; `use` lets it reach a cluster that runs
elsewhere. `renew` updates either after the hosts' keys or addresses have changed.
"""

import re
from pathlib import Path

from zraft.advice import suggest
from zraft.cli.commands.cluster.group import Listen, app, parse_host_flags
from zraft.cli.commands.cluster.up_report import join_command
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and, plural
from zraft.cli.parameters import argument, option, switch
from zraft.cli.stdout import make_file_private
from zraft.cluster.health.voters import may_fail
from zraft.errors import ControlError
from zraft.inputs.files import STDIN, name_of, read_text
from zraft.protocol.results import Result
from zraft.text import printable
from zraft.topology.addresses import NodeAddress
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.cluster.checks.gateways import insecure_warnings
lazy from zraft.cluster.connect.contexts import use_access
lazy from zraft.cluster.connect.credentials import JoinCode, parse_access_file
lazy from zraft.cluster.connect.named_file import completed
lazy from zraft.cluster.connect.pasted import LIMIT_BYTES
lazy from zraft.cluster.connect.view import ClusterView
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.lifecycle.environments import own_memory_warnings, unused_settings_warnings
lazy from zraft.cluster.provision import renew as renewing
lazy from zraft.cluster.provision.join import JoinEvent, JoinOperation, JoinResult, JoinSpec
lazy from zraft.cluster.provision.keyring import invite as make_code
lazy from zraft.topology.paths import check_cluster_name

INVITE_TIMEOUT_MS = 10_000
JOIN_TIMEOUT_MS = IdleTimeout(120_000)
RENEW_TIMEOUT_MS = 5_000
MAX_USES = 64


class Invitation(Result, tag="zraft.cluster.invite/1"):
    """A join code, and its limits."""

    cluster: str
    join: str
    for_ms: int
    uses: int | None


@command(
    app,
    "cluster invite",
    examples=["zraft cluster invite", "zraft cluster invite --for 10m --uses 1"],
)
def invite(
    run: CommandContext,
    lasts: str = option("TIME", "Validity of the code (default: 1h).", default="1h", names="--for"),
    uses: int | None = option(
        "N", "Number of machines that may use the code (default: unlimited).", min=1, max=MAX_USES
    ),
) -> None:
    """Print the command with which another machine joins the cluster.

    The code is all that a machine needs to join: treat it like a password.
    """
    for_ms = parse_duration_ms(lasts, "--for")
    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working("inviting"):
        timeout_ms = run.timeout_ms(INVITE_TIMEOUT_MS)
        code = str(make_code(cluster, for_ms=for_ms, uses=uses or 0, timeout_ms=timeout_ms))

    def human() -> None:
        whom = f"up to {plural(uses, 'new machine')}" if uses and uses > 1 else "the new machine"
        run.out.message(f"On {whom}, within {lasts}:")
        run.out.line(f"  {join_command(run, code)}")

    make_file_private(run.out.stdout)
    run.out.result(Invitation(run.cluster, code, for_ms, uses), human)


@command(
    app,
    "cluster join",
    examples=[
        "echo zr1:10.0.0.1:21000:Jq3… | zraft cluster join -",
        "zraft cluster join - --replace n2 < code.txt",
    ],
)
def join(
    run: CommandContext,
    code: list[str] = argument(
        "CODE",
        "- reads the code of zraft cluster invite from stdin. As an argument, other users"
        " can see it in ps.",
    ),
    host: str | None = option(
        "ADDR[:PORT]",
        "Address to advertise (default: that of zraft host run, or the one that routes"
        " to the cluster).",
    ),
    listen: Listen = None,
    replace: str | None = option("NAME", "Replace this lost node."),
) -> None:
    """Make this machine a host of a cluster, with a node that votes.

    It takes the settings of the host that invited it. If it is interrupted, run the same
    command again to resume.
    """
    run.may_be_outdated = False  # the code says whom to ask
    address, port, bound = parse_host_flags(host, listen)
    text = _read(STDIN, "the join code") if code == [STDIN] else " ".join(code)
    spec = JoinSpec(
        name=run.cluster,
        code=JoinCode.parse(_without_cluster_flag(run, text)),
        host=address,
        port=port,
        replace=replace or "",
        listen=bound or "",
        timeout_ms=run.timeout_ms(JOIN_TIMEOUT_MS),
    )

    def show(event: JoinEvent) -> None:
        if event.kind == "warning":
            run.out.early_warning(event.text)
        else:
            run.out.progress(event.text)

    try:
        with run.out.working("joining"):
            result = JoinOperation(spec, run.environ, show).run()
    except KeyboardInterrupt:
        run.out.message("\nnot done yet; run the same command again to resume")
        raise
    if replace and not result.changed:
        run.out.warning(
            f"{replace} is this machine's node already, and keeps its data; to start it"
            " empty: " + suggest("node replace", replace)
        )
    for warning in (
        *unused_settings_warnings(run.directory, run.environ),
        *insecure_warnings(run.cluster_file(), run.advisor),
        *own_memory_warnings(run.directory, run.environ),
    ):
        run.out.warning(warning)
    run.out.result(result, lambda: run.out.lines(joined_lines(result, run.out.paint("✓", "green"))))


def _without_cluster_flag(run: CommandContext, text: str) -> str:
    """Remove the `-C NAME` of a printed invitation, which may be piped or pasted whole."""
    found = re.search(r" -C ([\w.-]+)(?= cluster join|\s*$)", text, re.MULTILINE)
    if found is None:
        return text
    if found[1] != run.cluster:
        run.out.warning(
            f'-C {found[1]} in the text has no effect: here the cluster is called "{run.cluster}"'
        )
    return text[: found.start()] + text[found.end() :]


def joined_lines(result: JoinResult, tick: str) -> list[str]:
    """Return what a join did, in sentences."""
    voters = may_fail(len(result.voters), result.failed_voters)
    if not result.changed:
        return [f"{result.node} on {result.host} is a member already, and votes", voters]
    reached = join_and(["itself", *result.reached])
    entries = f"{result.entries} {'entry' if result.entries == 1 else 'entries'}"
    taken = f"a snapshot and {entries}" if result.snapshot else entries
    caught_up = f"caught up {taken} in {format_ms(result.caught_up_ms)}, votes"
    steps = [f"{tick} {result.host} reaches {reached}", f"{tick} {result.node} joined, {caught_up}"]
    if result.replaced:
        gone = f"{tick} the former {result.replaced} is removed, its key is refused"
        steps = [steps[0], gone, f"{tick} {result.node} on {result.host} {caught_up}"]
    return ["  " + "   ".join(steps), voters]


class Context(Result, tag="zraft.cluster.use/1"):
    """An installed access file."""

    cluster: str
    cluster_id: str
    role: str
    label: str
    hosts: list[str]
    dir: str


@command(
    app,
    "cluster use",
    examples=["zraft cluster use prod.zraft", "zraft cluster use - -C prod < prod.zraft"],
)
def use(
    run: CommandContext,
    file: str = argument("FILE", "An access file from zraft key add; - reads stdin."),
) -> None:
    """Install an access file, to reach a cluster that runs elsewhere.

    On this machine, the cluster is then named after the file: -C prod for prod.zraft.
    """
    access = completed(parse_access_file(_read(file, "the access file"), name_of(file)))
    named = run.given.get("cluster")
    name = str(named) if named else _name_after(file) or access.cluster
    directory = use_access(name, access, run.environ)
    hosts = sorted({member.host for member in access.members})
    result = Context(name, access.cluster_id, access.role, access.label, hosts, str(directory))

    def human() -> None:
        rights = f"user {access.user}" if access.user else f"role {access.role}"
        run.out.line(f"{name}: {plural(len(hosts), 'host')}, {rights}")
        run.out.hint("try it: " + suggest("kv get hello", cluster=name))

    run.out.result(result, human)


def _name_after(file: str) -> str:
    """Return the name that a cluster gets from its access file; empty for a pipe."""
    path = Path(file)
    if file in {STDIN, "/dev/stdin"} or not path.is_file():
        return ""
    try:
        return check_cluster_name(path.stem.lower())
    except ControlError as error:
        raise ControlError(
            f'cannot name the cluster after the file: "{printable(path.stem)}" is not a valid name',
            why=error.why,
            try_=suggest("cluster use", file, cluster="NAME"),
        ) from None


def _read(file: str, what: str) -> str:
    return read_text(file, what=what, limit_bytes=LIMIT_BYTES)


@command(
    app,
    "cluster renew",
    examples=[
        "zraft cluster renew zh1:10.0.0.1:21000/0:Jq3… -C prod",
        "zraft cluster renew zh1:10.0.0.1:21000/0:Jq3… --file prod.zraft",
    ],
)
def renew(
    run: CommandContext,
    code: list[str] = argument("CODE", "The code from zraft host code."),
    file: Path | None = option("FILE", "Rewrite this access file, not the installed one."),
    restored: bool = switch("Switch to a cluster that was restored from a backup."),
) -> None:
    """Learn the hosts' current keys and addresses, if all that this machine knows are outdated.

    It works for an access file, and for a host that was off for long. The machine keeps its own
    key. It trusts the host that the code names, so take the code from a source that you trust.
    """
    run.may_be_outdated = False  # it is, and the errors here say why it stays so
    parsed, timeout_ms = renewing.HostCode.parse(" ".join(code)), run.timeout_ms(RENEW_TIMEOUT_MS)
    with run.out.working("renewing"):
        if file is None:
            cluster = ClusterView(run.directory, run.cluster_file(), run.environ)
            result = renewing.renew(
                cluster, parsed, run.environ, restored=restored, timeout_ms=timeout_ms
            )
        else:
            result = renewing.renew_file(file, parsed, restored=restored, timeout_ms=timeout_ms)

    def human() -> None:
        hosts = {name: at and NodeAddress.parse(at).host for name, at in result.members.items()}
        places = [f"{name} on {host}" for name, host in hosts.items()]
        run.out.line(f"renewed {file or run.cluster}: {join_and(places)}")
        if result.switched:
            run.out.line("This is a new cluster: restart the programs that used the old one.")

    run.out.result(result, human)
