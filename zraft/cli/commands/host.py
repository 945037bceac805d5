"""`zraft host`: run this machine's nodes as a service, and manage its address and key."""

import sys
from contextlib import closing
from pathlib import Path

from msgspec import UNSET, UnsetType

from zraft.advice import quoted, suggest
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ControlError, Unavailable, ZraftError
from zraft.protocol.results import Result
from zraft.text import printable
lazy from zraft.cli.shared.hosts import hosts_path
lazy from zraft.cli.stdout import make_file_private
lazy from zraft.cluster.connect.ports import LAST_FIRST_PORT, parse_host, parse_http
lazy from zraft.cluster.connect.view import ClusterView
lazy from zraft.cluster.logs.service import ServiceLog
lazy from zraft.cluster.provision import container
lazy from zraft.cluster.provision.forming import HostSpec, run_host
lazy from zraft.cluster.provision.hosts_file import (
    HostsFile,
    new_entries,
    packing_warnings,
    read_hosts_file,
    render_hosts_file,
    write_keys,
)
lazy from zraft.cluster.provision.locate import search
lazy from zraft.cluster.provision.rekey import rekey as change_key
lazy from zraft.cluster.provision.renew import host_code
lazy from zraft.cluster.provision.service import install as install_unit
lazy from zraft.cluster.provision.service import reload as reload_service
lazy from zraft.cluster.provision.service import unit_for

REKEY_TIMEOUT_MS = 60_000

app = noun(
    "host",
    "Keep this machine's nodes running, also after a reboot.",
    ["zraft host install", "zraft host install --print", "zraft host run"],
)


class Installed(Result, tag="zraft.host.install/1"):
    """The unit, and the commands that have started it."""

    cluster: str
    unit: str
    text: str
    done: list[str]


@command(app, "host install", examples=["zraft host install", "zraft host install --print"])
def install(
    run: CommandContext,
    only_print: bool = switch("Show the systemd unit and change nothing.", names="--print"),
) -> None:
    """Have systemd start this machine's nodes at boot. It runs as you and needs no root."""
    run.cluster_file()  # refuses a cluster that is not there
    unit = unit_for(run.cluster, Path(sys.argv[0]).absolute(), run.environ)
    done = [] if only_print else install_unit(unit)
    result = Installed(run.cluster, str(unit.path), unit.text, done)

    def human() -> None:
        service = unit.path.stem
        run.out.message(
            "The service lacks this shell's variables. Set those that your classes read with"
            f" `systemctl --user edit {service}`, and reload it."
        )
        if only_print:
            run.out.message(f"# {unit.path}")
            run.out.value(unit.text.rstrip("\n"))
            return
        tick = run.out.paint("✓", "green")
        for step in (f"wrote {unit.path}", *done):
            run.out.line(f"  {tick} {step}")
        run.out.line(f"After an upgrade: systemctl --user reload {service}")

    run.out.result(result, human)


@command(
    app,
    "host run",
    examples=["zraft host run", "zraft host run --host 10.0.0.7 --http 10.0.0.7:21099"],
)
def run_(
    run: CommandContext,
    host: str | None = option("ADDR", "This machine's current address, if it can change."),
    http: str | None = option("[ADDR:]PORT", "Address for /live, /ready and /metrics."),
    hosts: Path | None = option(
        "FILE",
        "Join the cluster of the hosts in this file as soon as there is one (env: ZRAFT_HOSTS).",
    ),
    no_create: bool = switch("Wait for a restore, even if the hosts file is new."),
) -> int:
    """Start this machine's nodes and supervise them in the foreground.

    For systemd and containers. The nodes keep running when this process exits; to stop them, use
    zraft cluster down --here. As the first process of a container, it stops them before it exits.
    The main events go to stderr, as JSON lines.
    """
    if container.is_pid_1():
        container.exit_on_stop_signals()

    with closing(ServiceLog(run.directory, quiet=run.out.quiet)) as log:
        try:
            address, port = ("", 0) if host is None else parse_host(host, "--host")
            spec = HostSpec(
                link=run.directory,
                hosts=hosts_path(run, hosts),
                may_create=not no_create,
                address=address,
                port=port,
                http=parse_http(http),
                quiet=run.out.quiet,
            )
            run_host(
                spec,
                run.environ,
                waiting=lambda text: log.emit("host.waiting", text=run.out.render(text)),
                warn=lambda text: log.emit("host.warned", text=run.out.render(text)),
            )
        except ZraftError as error:
            if run.out.machine or run.out.stderr.isatty():
                raise
            log.fail(error)
            return error.exit_code


class Reloaded(Result, tag="zraft.host.reload/1"):
    """The supervisor that was replaced, if there was one."""

    old_pid: int | None


@command(app, "host reload", examples=["zraft host reload"])
def reload(run: CommandContext) -> None:
    """Replace the supervisor of a systemd service, and wait for the new one.

    This is the ExecReload= of the unit: run systemctl reload zraft. The nodes keep running.
    """
    result = Reloaded(reload_service(run.environ))
    run.out.result(result, lambda: None)  # the service's log has only JSON lines


@command(
    app,
    "host find",
    examples=["zraft host find 10.0.0.2 10.0.0.3", "zraft host find 10.0.0.2:21100 -C prod"],
)
def find_(
    run: CommandContext,
    addresses: list[str] = argument(
        "ADDR...", "The current address of another host, with :PORT if its first port has changed."
    ),
) -> None:
    """Reconnect this machine after the addresses of all hosts have changed.

    It works on a host, and with an access file. A host that is found passes on the addresses that
    it knows; the members that are still missing are named.
    """
    places = [parse_host(address, "zraft host find", ours=False) for address in addresses]
    cluster = ClusterView.open(run.cluster, run.environ)
    with run.out.working("searching"):
        result = search(cluster, places)
    if not result.found:
        run.may_be_outdated = False  # it would ask at the old addresses
        raise Unavailable(
            f'no other machine of cluster "{run.cluster}" answers there',
            why="the machine must have the key of a member",
            try_=(
                suggest("host run", note="there first; then the same command again"),
                suggest("host find ADDRESS:PORT", note="if its first port has changed too"),
                suggest("cluster renew CODE")
                + "    if its key has; CODE is from: "
                + suggest("host code"),
            ),
        )
    tick, mark = run.out.paint("✓", "green"), run.out.paint("!", "yellow")

    def human() -> None:
        for name, address in sorted(result.found.items()):
            run.out.line(f"  {tick} {name} is at {address.partition('/')[0]}")
        for name, address in result.missing.items():
            last = address.partition("/")[0]
            run.out.line(f"  {mark} {name} was not found, and does not answer at {last}")
        if result.missing:
            run.out.line("If it has moved too: " + suggest("host find ADDRESS"))

    run.out.result(result, human)


class Code(Result, tag="zraft.host.code/1"):
    """A host code."""

    cluster: str
    code: str


@command(app, "host code", examples=["zraft host code", "zraft host code --field code"])
def code(run: CommandContext) -> None:
    """Print the command that renews an outdated access file or member list on another machine.

    The code holds this host's address and public key. It is no secret, and grants nothing.
    """
    text = str(host_code(ClusterView.open(run.cluster, run.environ)))
    result = Code(run.cluster, text)

    def human() -> None:
        run.out.message("On each outdated machine, with the -C NAME that the cluster has there:")
        run.out.line("  " + suggest("cluster renew", text, cluster=""))

    run.out.result(result, human)


class HostKeys(Result, tag="zraft.host.keys/1"):
    """The hosts' names and public keys, with the file's text or its directory."""

    hosts: list[dict[str, str]]
    file: str | UnsetType = UNSET
    dir: str | UnsetType = UNSET
    create_until: int | UnsetType = UNSET
    warnings: list[str] | UnsetType = UNSET


@command(
    app,
    "host keys",
    examples=[
        "zraft host keys zraft-0 zraft-1 zraft-2 --into keys",
        "zraft host keys zraft-0.zraft zraft-1.zraft zraft-2.zraft > hosts.toml",
        "zraft host keys --add hosts.toml zraft-3.zraft > more.toml",
    ],
)
def keys(
    run: CommandContext,
    names: list[str] = argument("NAME...", "Names or addresses at which hosts will be reached."),
    add: Path | None = option("FILE", "Keep the hosts of this file."),
    into: Path | None = option(
        "DIR", "Write hosts.toml, app.zraft and admin.zraft into this new directory."
    ),
) -> int:
    """Print a hosts file: keys for machines that do not exist yet.

    Give the whole file to each of them: zraft host run --hosts FILE. Then bootstrap the cluster
    with zraft cluster up on the first one. With --into, that host does so by itself, for a day.
    """
    if add is not None and into is not None:
        raise ControlError(
            "--add and --into exclude each other",
            why="--into makes the keys of a new cluster, and --add extends those of an old one",
            try_=suggest("host keys", "NAME", add=add) + " > more.toml",
        )
    file = new_entries(names, None if add is None else read_hosts_file(add), LAST_FIRST_PORT)
    if into is not None:
        return _write_keys(run, file, into)
    text = render_hosts_file(file)
    result = HostKeys(_public(file), text)
    make_file_private(run.out.stdout)
    run.out.result(result, lambda: run.out.value(text.rstrip("\n")))
    return EXIT_OK


def _public(file: HostsFile) -> list[dict[str, str]]:
    return [{"name": host.name, "key": host.key} for host in file.hosts]


def _write_keys(run: CommandContext, file: HostsFile, directory: Path) -> int:
    file = write_keys(file, run.cluster, directory)
    warnings = packing_warnings(directory)
    path = str(directory.absolute())
    result = HostKeys(_public(file), dir=path, create_until=file.create_until, warnings=warnings)

    def human() -> None:
        run.out.line(f"Wrote hosts.toml, app.zraft and admin.zraft into {quoted(directory)}")
        run.out.line("Start the hosts within a day; they then create the cluster by themselves.")
        for warning in warnings:
            run.out.warning(warning)

    run.out.result(result, human)
    return EXIT_OK


@command(app, "host rekey", examples=["zraft host rekey"])
def rekey(run: CommandContext) -> None:
    """Replace this machine's key, for example because it may have leaked.

    Its nodes restart once. It refuses if too few of the other hosts are up. If it is interrupted,
    run the same command again to resume.
    """

    def warn(text: str) -> None:
        run.out.message(f"warning: {printable(text)}")

    with run.out.working("changing the key"):
        timeout_ms = run.timeout_ms(REKEY_TIMEOUT_MS)
        result = change_key(run.cluster, run.environ, timeout_ms, run.out.progress, warn)

    def human() -> None:
        names = join_and(result.nodes)
        run.out.line(f"{names} restarted with the key {result.key[:16]}…; the old one is refused")
        run.out.message("delete older images and copies of this host: they hold the old key")
        invite = suggest("cluster invite")
        run.out.hint("invitations of this machine name the old key: " + invite)

    run.out.result(result, human)
