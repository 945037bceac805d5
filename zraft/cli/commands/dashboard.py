"""`zraft dashboard`: the cluster in your browser, live or as a recording in one file.

The host's web process serves the page (`zraft.web.page`). This module finds it, has the supervisor
start one if there is none, and prints a link that contains an access token.
"""

import re
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from zraft.advice import Advisor, suggest
from zraft.cli.commands.sim.options import COUNTEREXAMPLE
from zraft.cli.commands.sim.verbs import DEFAULT_TIME, Break, Nodes, Scenario, Time, simulate
from zraft.cli.durations import parse_duration_ms
from zraft.cli.options import CommandContext, GroupWithDefault, command, noun
from zraft.cli.output import document_of
from zraft.cli.parameters import argument, option, switch
from zraft.cli.stdout import STDOUT_PATHS, make_file_private
from zraft.errors import ConfigError, ControlError, NotRunning
from zraft.text import install_hint, printable
from zraft.web.tokens import Permission, wait_for_tokens
lazy from zraft.cli.commands.sim.explore import play_file
lazy from zraft.cli.recordings.building import (
    LOGS,
    PageRecording,
    of_check,
    of_logs,
    of_script,
    of_seed,
)
lazy from zraft.cluster.connect.ports import HIGHEST_PORT, can_bind
lazy from zraft.cluster.control import Cluster
lazy from zraft.testing.rafttest.recorder import ScriptRecorder
lazy from zraft.testing.sim.recorder import Recorder
lazy from zraft.topology.addresses import FIRST_PORT, PORTS_PER_CLUSTER, WEB_PORT, host_and_port
lazy from zraft.topology.paths import LOOPBACK
lazy from zraft.web.export import one_file

START_TIMEOUT_MS = 15_000


class OpenByDefault(GroupWithDefault):
    """The `dashboard` group, whose default verb is `open`."""

    default_verb = "open"


app = noun(
    "dashboard",
    "See the cluster in your browser, live or as a recording in one file.",
    ["zraft dashboard", "zraft dashboard --read-only", "zraft dashboard export run.html"],
    OpenByDefault,
)


def dashboard_address(run: CommandContext, http: str | None) -> str | None:
    """Return the HTTP address to serve the dashboard on; None to keep the current one.

    Raises:
        ControlError: `--http off` was given.
        ConfigError: the `web` extra is not installed.
    """
    if find_spec("uvicorn") is None:
        raise ConfigError("this zraft was installed without its web part", try_=install_hint("web"))
    if http == "off":
        raise ControlError(
            "--dashboard and --http off contradict each other", why="the page comes over HTTP"
        )
    if http is not None:
        return http
    try:
        if run.cluster_file().http_address:
            return None
    except NotRunning:  # it is new
        pass
    ports = range(FIRST_PORT + WEB_PORT, HIGHEST_PORT, PORTS_PER_CLUSTER)
    return host_and_port(LOOPBACK, next(port for port in ports if can_bind(port)))


def page_url(run: CommandContext, right: Permission) -> str:
    """Return the page's URL, once the web process serves it. Raises as `wait_for_tokens`."""
    make_file_private(run.out.stdout)  # the URL has a token
    address, timeout_ms = run.cluster_file().http_address, run.timeout_ms(START_TIMEOUT_MS)
    return wait_for_tokens(run.directory, address, timeout_ms).url(right)


@command(app, "dashboard open", examples=["zraft dashboard", "zraft dashboard --read-only -C exp1"])
def open_(
    run: CommandContext,
    read_only: bool = switch("Print a link that allows viewing but no actions."),
) -> None:
    """Print a link to the live page. It is valid until the cluster is down.

    Any user of this machine who has the link can use the page's controls.
    """
    cluster = Cluster.open(run.cluster, run.environ)
    if not any(row.pid for row in cluster.table().values()):
        raise NotRunning(
            f'cluster "{run.cluster}" is stopped',
            why="there is nothing to see live",
            try_=(suggest("cluster up --dashboard"), suggest("dashboard export run.html")),
        )
    if not cluster.file.members:
        raise ControlError(
            f'this machine has no node of cluster "{run.cluster}"',
            why="only hosts with nodes serve the page",
            try_=suggest("dashboard", note="on one of its hosts"),
        )
    cluster.serve(dashboard_address(run, None) or cluster.file.http_address)
    with run.out.working("starting the web process"):
        url = page_url(run, "look" if read_only else "act")
    document = document_of("zraft.dashboard/1", url=url, read_only=read_only)
    run.out.result(document, lambda: run.out.line(url))


@command(
    app,
    "dashboard export",
    examples=[
        "zraft dashboard export run.html",
        "zraft dashboard export run.html --since 30s --values",
        "zraft dashboard export failed.html --from runs/NAME",
        "zraft dashboard export seed.html --from 42",
    ],
)
def export(
    run: CommandContext,
    file: str = argument("FILE", "The HTML file to write; - is stdout."),
    from_: str | None = option(
        "WHAT",
        "Record this instead of the cluster: a log directory, the directory of a"
        " `zraft run` or `zraft check run`, a seed of `zraft sim run`, or a file of"
        " `zraft sim explore`.",
    ),
    since: str | None = option("TIME", "Record only the last 30s, 5m …"),
    values: Annotated[
        bool | None,
        typer.Option(
            "--values/--no-values",
            help="Include keys and values (default: only those of a simulation).",
            show_default=False,
        ),
    ] = None,
    time: Time = DEFAULT_TIME,
    nodes: Nodes = None,
    broken: Break = None,
) -> None:
    """Export a recording as one HTML file, which needs no server and no network.

    It is built from logs, so the cluster may be stopped. The page's URL holds the current position
    in the recording, so you can share a link to it. A failed run opens at the failure.

    --time, --nodes and --break are for seeds, as in `zraft sim run`; --break is also for files.
    """
    last_ms = None if since is None else parse_duration_ms(since, "--since")
    if from_ is not None and re.fullmatch("[0-9]{1,100}", from_):
        recording = _record_seed(run, int(from_), time, nodes, broken, last_ms)
    elif from_ is not None and _is_script(from_) and (time, nodes) == (DEFAULT_TIME, None):
        recording = _record_script(from_, broken, since)
    elif (time, nodes, broken) == (DEFAULT_TIME, None, None):
        recording = _record_logs(run, from_, last_ms)
        if values is None:
            run.out.hint("To include keys and values: --values")
            values = False
    else:
        raise ControlError(
            "--time, --nodes and --break are for a seed",
            why="only a simulated run can be repeated",
            try_=suggest("dashboard export", file, from_="42", cluster=""),
        )
    if values is False:
        recording.drop_values()
    _write_page(run, file, recording, is_private=bool(values))


def _write_page(
    run: CommandContext, file: str, recording: PageRecording, *, is_private: bool
) -> None:
    """Write the recording as one HTML file, and print a summary."""
    page = one_file(recording).encode()
    if _is_stdout(file):
        if is_private:
            make_file_private(run.out.stdout)
        run.out.stdout.buffer.write(page)
        run.out.stdout.buffer.flush()
        for note in _notes(recording):
            run.out.message(note)
        return
    try:
        with Path(file).open("wb") as target:
            if is_private:
                make_file_private(target)
            target.write(page)
    except (FileNotFoundError, IsADirectoryError, NotADirectoryError, PermissionError) as error:
        raise ControlError(
            f"{printable(file)} cannot be written",
            why=str(error.strerror),
            try_="name a file in a directory that you may write to",
        ) from None
    lasts_ms = recording.events[-1]["t"]
    document = document_of(
        "zraft.dashboard.export/1",
        file=str(Path(file)),
        bytes=len(page),
        nodes=recording.names,
        events=len(recording.events),
        lasts_ms=round(lasts_ms),
        values=recording.values,
        more=recording.more,
        more_heartbeats=recording.more_heartbeats,
        calls=len(recording.calls),
        calls_left_out=recording.total_calls - len(recording.calls),
    )

    def human() -> None:
        size = f"{len(page) / 1000:.0f} KB"
        amount = f"{len(recording.names)} nodes, {lasts_ms / 1000:.1f} s, {size}"
        run.out.line(f"{file}   {amount}")
        run.out.lines(_notes(recording))

    run.out.result(document, human)


def _is_stdout(file: str) -> bool:
    """Return whether the file is stdout, where a summary would corrupt the page."""
    return file == "-" or file in STDOUT_PATHS


def _notes(recording: PageRecording) -> Iterator[str]:
    if recording.more:
        yield "It leaves out older events, messages and writes first; the logs have them"
    elif recording.more_heartbeats:
        yield "It holds only the newest heartbeats; the logs have earlier ones"
    if len(recording.calls) < recording.total_calls:
        yield f"It holds {len(recording.calls)} of the command's {recording.total_calls} calls"
    if recording.values:
        yield "It contains keys and values; to leave them out: --no-values"


def _record_seed(
    run: CommandContext,
    seed: int,
    time: str,
    nodes: int | None,
    broken: str | None,
    last_ms: int | None,
) -> PageRecording:
    recorder = Recorder()
    outcome = simulate(run, seed, Scenario(time, nodes, broken), steps=1, listener=recorder)
    return of_seed(outcome, recorder, last_ms)


def _is_script(from_: str) -> bool:
    path = Path(from_)
    return (path / COUNTEREXAMPLE).is_file() if path.is_dir() else from_.endswith(".txt")


def _record_script(file: str, broken: str | None, since: str | None) -> PageRecording:
    if since is not None:
        raise ControlError("--since is not for an interaction file", why="its steps take no time")
    recorder = ScriptRecorder()
    played = play_file(file, broken, recorder)
    recording = of_script(Path(file).stem, recorder, played.violation)
    recording.repeat = Advisor().render(suggest("sim play", Path(file).name, break_=broken))
    return recording


def _record_logs(run: CommandContext, from_: str | None, last_ms: int | None) -> PageRecording:
    if from_ is None:
        run.cluster_file()  # raises if there is no such cluster
        return of_logs(run.directory, last_ms)
    directory = Path(from_)
    if not directory.is_dir():
        raise ControlError(
            f"--from: {printable(from_)} is neither a directory nor a seed",
            why="a recording is made from the logs in a directory, a whole number, or a .txt file",
            try_=(
                "--from runs/NAME    a run of " + suggest("check run"),
                "--from 42    a simulated one",
            ),
        )
    return (of_check if (directory / LOGS).is_dir() else of_logs)(directory, last_ms)
