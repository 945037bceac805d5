"""`zraft run`: run a command against a temporary cluster, while faults are injected."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated
lazy import os
lazy import secrets
lazy import shutil

import typer
lazy from msgspec.structs import replace

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.check.verbs import OutDirectory
from zraft.cli.commands.cluster.up import Machine, Objects
from zraft.cli.commands.config import ConfigFile, temporary_settings
from zraft.cli.options import CommandContext, command
from zraft.cli.output import plural
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ConfigError, ControlError, NotRunning
from zraft.inputs.settings import Settings
from zraft.system.interrupts import exit_on_signals, interrupt_later
from zraft.text import printable
lazy from zraft._version import __version__
lazy from zraft.cli.commands.run.search_summary import write_verdict
lazy from zraft.cli.commands.run.summary import write_summary
lazy from zraft.cli.recordings.building import keep_entries
lazy from zraft.cluster.checks.gateways import INSECURE
lazy from zraft.local import LocalCluster, up_spec
lazy from zraft.system.child import find_program
lazy from zraft.system.reaper import reaping
lazy from zraft.testing.live.directory import keep_logs, run_directory
lazy from zraft.testing.live.faults.nemesis import CLIENT_KINDS, PAUSE_HOLDER, parse_nemeses
lazy from zraft.testing.live.run.places import KINDS
lazy from zraft.testing.live.run.program import ProgramFaults
lazy from zraft.testing.live.run.replay import Replay, read_replay
lazy from zraft.testing.live.run.results import Result
lazy from zraft.testing.live.run.searching import Searching
lazy from zraft.testing.live.run.shrinking import Shrinking
lazy from zraft.testing.live.run.variables import usable_variables
lazy from zraft.testing.live.run.waiting import Unattended, run_under_faults

app = typer.Typer(add_completion=False, rich_markup_mode=None)

Program = Annotated[list[str] | None, argument("-- COMMAND…", "The command.")]
Etcd = Annotated[
    bool, switch("Serve etcd's API on free ports, in $ETCDCTL_ENDPOINTS.", names="--etcd")
]
EtcdInsecure = Annotated[
    bool, switch("Like --etcd, but on all addresses: everyone has all rights there.")
]
Seed = Annotated[int | None, option("N", "Choose the same faults again (default: random).")]
Nodes = Annotated[
    int | None, option("N", "Number of nodes (default: 3).", names="-n", min=1, max=9)
]
Prefix = Annotated[
    str | None, option("PREFIX", "With --exhaustive: strike only keys with this prefix.")
]

LINE_EVERY_MS = 10_000  # of progress, if stderr is no terminal
EXHAUSTIVE_RUNS = 500
SHRINK_RUNS = 40
SHRINK_REPLAYS = 3  # until the failure of a recording comes again
DEFAULT_NODES = 3
NEEDS_ONE_NODE = frozenset({"kill", "pause", "disk", "power", "clock", "snapshot", "membership"})


@command(
    app,
    "run",
    examples=[
        "zraft run -n 1 --exhaustive -- pytest tests/test_orders.py",
        "zraft run --etcd --nemesis kill,partition -- go test ./...",
        "zraft run --etcd --nemesis client --repeat 10 -- go test ./...",
        "zraft run -n 5 --nemesis pause --seed 7 -- python worker.py",
        "zraft run --shrink --replay runs/NAME -- go test ./...",
    ],
    groups={
        "Faults": "--nemesis --seed --repeat --replay",
        "Searching for a failure": "--exhaustive --exhaustive-runs --prefix --shrink --shrink-runs",
        "The cluster": "--nodes --object --state-machine --config --etcd --etcd-insecure",
        "The recording": "--out --no-values",
    },
)
def run(
    run: CommandContext,
    program: Program = None,
    etcd: Etcd = False,
    nodes: Nodes = None,
    nemesis: str = option(
        "KINDS",
        "Faults to inject. In the cluster: kill, pause, partition, one-way, drop, delay, "
        "duplicate, reorder, corrupt, disk, power, clock, membership, transfer, snapshot; or all "
        "for these. At the client: lose-reply, lose-request, late-reply, expire, compact-watch, "
        "cut-watch, outage, pause-program, pause-holder; or client for these. Or none. "
        "Note that all leaves out client: for both, give all,client.",
        default="none",
    ),
    seed: Seed = None,
    out: OutDirectory = Path("runs"),
    etcd_insecure: EtcdInsecure = False,
    file: ConfigFile = None,
    machine: Machine = None,
    objects: Objects = None,
    replay: Path | None = option("DIR", "Inject the faults of this recording again."),
    repeat: int = option("N", "Try up to N seeds, until the command fails.", default=1, min=1),
    no_values: bool = switch("Keep no keys and values in the recording."),
    shrink: bool = switch("After a failure, run again and again to find its fewest faults."),
    shrink_runs: int | None = option("N", "Shrink in up to N runs (default: 40).", min=1),
    exhaustive: bool = switch(
        "Run once for each place where a request, a reply, a lease or an event can be lost."
    ),
    exhaustive_runs: int | None = option(
        "N", "Like --exhaustive, but stop after N runs (default: 500).", min=1
    ),
    prefix: Prefix = None,
) -> int:
    """Run a command against a temporary cluster under faults, and exit with its exit code.

    zraft's clients and commands find the cluster by $ZRAFT_CLUSTER. It is removed when the command
    ends; its logs, the faults and the calls are kept as a recording. zraft writes only to stderr.
    Settings come from variables and --config, never from ./zraft.toml.
    """
    if not program:
        raise ControlError('"zraft run" needs a command', try_=suggest("run -- make test"))
    etcd = etcd or etcd_insecure
    shrink = shrink or shrink_runs is not None
    exhaustive = exhaustive or exhaustive_runs is not None
    if exhaustive:
        _refuse_beside_search(
            {
                "--replay": replay,
                "--seed": seed is not None,
                "--repeat": repeat > 1,
                "--shrink-runs": shrink_runs,
                "--shrink": shrink,
            }
        )
    elif prefix is not None:
        raise ControlError(
            "--prefix needs --exhaustive",
            why="a seed strikes all keys",
            try_="add --exhaustive; or put -- before your command, if the flag is meant for it",
        )
    if replay is None:
        seed = secrets.randbits(32) if seed is None else seed
        nodes = nodes or DEFAULT_NODES
        kinds = _parse_search_kinds(nemesis) if exhaustive else _parse_kinds(nemesis, nodes)
        plan = Replay(seed=seed, kinds=kinds, nodes=nodes, etcd=etcd, is_of_search=exhaustive)
    else:
        plan = _plan_of(run, replay, seed, nodes, nemesis)
        plan = replace(plan, etcd=plan.etcd or etcd)
    find_program(program[0])  # fail before anything starts
    overrides = _overrides(machine, plan.etcd, etcd_insecure)
    settings = _settings(run, file, overrides, objects or ())
    again = [  # a recording neither opens ports to others nor names code to run
        *(["--etcd-insecure"] if etcd_insecure else []),
        *(["--config", str(file)] if file else []),
        *(["--state-machine", machine] if machine else []),
        *(word for name in objects or () for word in ("--object", name)),
        *(["--no-values"] if no_values else []),
    ]

    def run_once(
        plan: Replay, unattended: Unattended | None = None, *, is_quiet: bool = True
    ) -> Result:
        options = {
            "values": not no_values,
            "is_quiet": is_quiet,
            "ends_leftovers": shrink or exhaustive,
        }
        return _run_once(run, program, plan, settings, out, unattended=unattended, **options)

    def tell(text: str) -> None:
        if run.out.mode != "json":
            run.out.message(f"zraft run: {text}")

    line_due_ms = 0

    def show_progress(text: str) -> None:
        nonlocal line_due_ms
        if run.out.interactive:
            run.out.show_progress(f"zraft run: {text}")
        elif clock.now_ms() >= line_due_ms:
            line_due_ms = clock.now_ms() + LINE_EVERY_MS
            tell(text)

    if exhaustive:
        if etcd_insecure:
            tell(INSECURE)
        budget = exhaustive_runs or EXHAUSTIVE_RUNS
        searching = Searching(plan, budget, run_once, tell, run.out.warning, show_progress)
        search = searching.run(os.fsencode(prefix or ""))
        run.out.clear_progress()
        with suppress(OSError):  # the exit code has to arrive, even if the text cannot
            write_verdict(run.out, search, program, again)
        return search.status().repeat()
    shrunk = None
    if shrink and replay is not None:
        repeat = max(repeat, SHRINK_REPLAYS)
    for number in range(1, repeat + 1):
        result = run_once(plan, is_quiet=run.out.mode == "json")
        if result.ended.code or result.is_interrupted or number == repeat:
            break
        shutil.rmtree(result.directory)
        tell(f"run {number} of {repeat} passed")
        if replay is None:
            plan = replace(plan, seed=plan.seed + 1)
    if shrink and not result.is_interrupted:
        if result.ended.code:
            shrinking = Shrinking(plan, result, shrink_runs or SHRINK_RUNS, run_once, tell)
            shrunk, result = shrinking.run(), shrinking.best
        else:
            tell("the command passed, so there is nothing to shrink; --repeat N tries more often")
    with suppress(OSError):  # the exit code has to arrive, even if the text cannot
        write_summary(run.out, result, program, again, runs=number, shrunk=shrunk)
        has_missed = plan.is_of_search and plan.only and not result.struck
        if has_missed and not (shrunk or result.is_interrupted):
            tell("the recorded place was not reached; if the calls have changed, search again")
    return result.ended.repeat()


def _settings(
    run: CommandContext, file: Path | None, overrides: dict[str, object], objects: Sequence[str]
) -> Settings:
    """Return the cluster's settings. No variable keeps the command from running."""
    variables = usable_variables(run.environ, run.out.warning)
    try:
        return temporary_settings(run, file, variables, overrides, objects)
    except ConfigError as error:
        if not variables:
            raise
        settings = temporary_settings(run, file, {}, overrides, objects)
        run.out.warning(f"the temporary cluster ignores {', '.join(variables)}: {error.what}")
        return settings


def _plan_of(
    run: CommandContext, directory: Path, seed: int | None, nodes: int | None, nemesis: str
) -> Replay:
    """Return the plan of an earlier run. Flags may repeat it, but not contradict it."""
    plan = read_replay(directory)
    recorded = ",".join(plan.kinds) or "none"
    kinds, given = _parse_kinds(recorded, plan.nodes), _parse_kinds(nemesis, DEFAULT_NODES)
    if PAUSE_HOLDER not in kinds and PAUSE_HOLDER not in nemesis:  # "client" in 0.6.0
        given = [kind for kind in given if kind != PAUSE_HOLDER]
    for flag, value, differs in (
        ("--seed", plan.seed, seed not in {None, plan.seed}),
        ("--nodes", plan.nodes, nodes not in {None, plan.nodes}),
        ("--nemesis", recorded, bool(given) and {*given} != {*kinds}),
    ):
        if differs:
            raise ControlError(
                f"{flag} contradicts --replay",
                why=f"that run had {flag} {value}",
                try_=f"leave out {flag}; or leave out --replay, for other faults",
            )
    if plan.version != __version__:
        version = printable(plan.version)
        run.out.warning(f"zraft {version} made that run; its seed may give other faults here")
    return replace(plan, version=__version__)


def _run_once(
    run: CommandContext,
    program: Sequence[str],
    plan: Replay,
    settings: Settings,
    out: Path,
    *,
    values: bool,
    is_quiet: bool,
    ends_leftovers: bool,
    unattended: Unattended | None,
) -> Result:
    """Run the command against a new cluster, and keep its recording in a new directory."""
    etcd, etcd_insecure = bool(settings["etcd"]["listen"]), bool(settings["etcd"]["insecure"])
    cluster = LocalCluster(replace(up_spec(nodes=plan.nodes), settings=settings), run.environ)
    with (
        exit_on_signals(),
        run_directory(out, "run", plan.seed) as directory,
        _recorded(cluster, directory, values=values),
        reaping() as reaper,
    ):
        plan.save(directory)
        faults = ProgramFaults(cluster.up(), plan, directory, reaper)
        variables = {"ZRAFT_CLUSTER": cluster.name, **reaper.variables}
        if etcd:
            variables["ETCDCTL_ENDPOINTS"] = ",".join(cluster.etcd_urls)
        if not is_quiet:
            kinds = ", ".join(plan.kinds) or "none"
            if plan.only is not None and plan.is_of_search:
                kinds = ", ".join(f"one {strike.kind}" for strike in plan.only) or "none"
            elif plan.only is not None:
                kinds = f"shrunk to {len(plan.only)}"
            where = f"cluster {cluster.name} of {plural(plan.nodes, 'node')}"
            run.out.message(f"zraft run: {where}, seed {plan.seed}; faults: {kinds}")
            if etcd and etcd_insecure:
                run.out.message(f"zraft run: {INSECURE}")
        ended, is_interrupted = run_under_faults(
            program,
            variables,
            faults,
            reaper,
            run.out.warning,
            ends_leftovers=ends_leftovers,
            unattended=unattended,
        )
        with interrupt_later():
            calls = faults.keep(ended.code, values=values)
    return Result(
        ended,
        is_interrupted,
        plan.seed,
        faults.counts,
        directory,
        calls,
        faults.struck,
        [*faults.in_cluster.values()],
        plan.only is not None,
        faults.places,
    )


def _overrides(machine: str | None, etcd: bool, etcd_insecure: bool) -> dict[str, object]:
    """Return the settings that flags give."""
    overrides: dict[str, object] = {} if machine is None else {"machine.name": machine}
    if etcd or etcd_insecure:
        overrides["etcd.listen"] = "0.0.0.0:0" if etcd_insecure else "0"
    if etcd_insecure:
        overrides["etcd.insecure"] = True
    return overrides


def _parse_kinds(nemesis: str, nodes: int) -> list[str]:
    kinds = parse_nemeses(nemesis, has_program=True)
    for kind in kinds:
        if nodes == 1 and kind not in NEEDS_ONE_NODE and kind not in CLIENT_KINDS:
            raise ControlError(
                f'--nemesis: "{kind}" is not possible with one node',
                why="it acts between nodes",
                try_="-n 3",
            )
    return kinds


def _parse_search_kinds(nemesis: str) -> list[str]:
    """Return the kinds that a search tries. `client` and `none` do not narrow them."""
    words = [word.strip().lower() for word in nemesis.split(",")]
    named = parse_nemeses(",".join(word for word in words if word != "client"), has_program=True)
    if others := [kind for kind in named if kind not in KINDS]:
        refused = "all" if "all" in words else others[0]
        instead = suggest("run -- COMMAND").with_flags("--nemesis", refused)
        raise ControlError(
            f'--exhaustive cannot try "{refused}"',
            why=f"its faults are {', '.join(KINDS)}",
            try_="let a seed choose instead: " + instead,
        )
    return [*KINDS] if "client" in words or not named else named


def _refuse_beside_search(flags: dict[str, object]) -> None:
    for flag, is_given in flags.items():
        if is_given:
            raise ControlError(
                f"{flag} contradicts --exhaustive",
                why="a search chooses its own runs, each with a single fault",
                try_="leave out one of the two",
            )


@contextmanager
def _recorded(cluster: LocalCluster, directory: Path, *, values: bool) -> Iterator[None]:
    """Start a cluster; on exit, keep its logs and remove everything else."""
    try:
        control = cluster.up()
        try:
            yield
        finally:
            with interrupt_later(), suppress(NotRunning):
                control.statuses()  # which makes the nodes write the lines that they have buffered
                keep_logs(control.directory, directory)
                if values:
                    keep_entries(control.directory, directory)
    finally:
        with interrupt_later(), suppress(NotRunning):  # the command has removed the cluster
            cluster.stop()
