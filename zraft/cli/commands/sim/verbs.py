"""`zraft sim`: deterministic simulation of a cluster; one seed decides all load and faults.

It runs the same servers, logs and state machines as `zraft cluster up`, around a simulated network,
disk, clock and process. With the same version of zraft and Python, a seed always gives the same
run, so you can look at a failure as often as you like.
"""

import sys
from pathlib import Path
from typing import Annotated, NamedTuple

from zraft.cli.commands.sim.options import with_bug
from zraft.cli.durations import parse_duration_ms
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.parameters import argument, option, switch
lazy from zraft import config
lazy from zraft.cli.commands.sim.explore import choose_profiles, list_profiles, search, show_play
lazy from zraft.machine.load import load_machine
lazy from zraft.machine.object_settings import with_objects
lazy from zraft.testing.explore.runner import Limits
lazy from zraft.testing.sim.listener import Listener
lazy from zraft.testing.sim.report import summary, to_document
lazy from zraft.testing.sim.runner import Outcome, run_seed

app = noun(
    "sim",
    "Run a cluster in a simulator and check every step: one seed, or all short runs.",
    ["zraft sim run 42", "zraft sim replay 42 --time 15s", "zraft sim explore"],
)

DEFAULT_TIME = "15s"
RUN_STEPS = 40
REPLAY_STEPS = 2000

Seed = Annotated[
    int, argument("SEED", "Any whole number. The same seed gives the same run.", min=0)
]
Time = Annotated[str, option("TIME", "How long to inject faults, in simulated time.")]
Nodes = Annotated[
    int | None,
    option("N", "Number of members (default: the seed decides).", names="-n", min=1, max=9),
]
Break = Annotated[
    str | None, option("BUG", "Plant this bug, to see the simulator find it.", names="--break")
]
World = Annotated[
    str | None,
    option(
        "FEATURES",
        "Only these features, like users,hosts. With a + in front, the seed adds others.",
    ),
]

Machine = Annotated[
    str | None,
    option(
        "MODULE:CLASS",
        "Test your own class with random calls, instead of the key-value store.",
        names="--state-machine",
    ),
]
Objects = Annotated[
    list[str] | None,
    option(
        "MODULE:CLASS",
        "Test a replicated class beside the key-value store. Repeat it for several.",
        names="--object",
    ),
]


class Scenario(NamedTuple):
    """The flags that decide, with a seed, what is simulated."""

    time: Time = DEFAULT_TIME
    nodes: Nodes = None
    broken: Break = None
    machine: Machine = None
    objects: Objects = None


@command(
    app,
    "sim run",
    examples=[
        "zraft sim run 42",
        "zraft sim run 42 --break quorum-off-by-one",
        "zraft sim run --state-machine examples.inventory:Inventory",
    ],
)
def run_(run: CommandContext, seed: Seed = 0, *, scenario: Scenario, world: World = None) -> int:
    """Simulate one seed.

    The simulator first injects faults under load. Then it heals a quorum, which must make progress.

    Exit 0: every invariant held and the history is linearizable. Exit 8: one of them is violated;
    the last steps are printed, with a command that replays them.

    With --state-machine or --object it checks for exceptions, nondeterminism, snapshots that
    restore another state, and nodes that diverge.
    """
    outcome = simulate(run, seed, scenario, steps=RUN_STEPS * 10, world=world)
    steps = RUN_STEPS if outcome.violations and not outcome.machine else 0
    return _report(run, outcome, steps, None)


@command(
    app,
    "sim replay",
    examples=["zraft sim replay 42 --time 15s", "zraft sim replay 42 --trace 42.txt"],
)
def replay(
    run: CommandContext,
    seed: Seed,
    scenario: Scenario,
    steps: int = option("N", "Show the last N steps.", default=REPLAY_STEPS, min=1),
    trace: Path | None = option("FILE", "Write all steps to this file."),
    world: World = None,
) -> int:
    """Simulate one seed again and show its last steps."""
    kept = steps if trace is None else sys.maxsize
    outcome = simulate(run, seed, scenario, steps=kept, trace=True, world=world)
    return _report(run, outcome, steps, trace)


@command(
    app,
    "sim explore",
    examples=[
        "zraft sim explore",
        "zraft sim explore reads --break old-refusal-confirms-round",
        "zraft sim explore --list",
    ],
)
def explore(
    run: CommandContext,
    profile: str | None = argument(
        "[PROFILE]",
        "Search only this profile, or all with this word in their name, such as reads.",
        default=None,
    ),
    broken: str | None = option(
        "BUG", "Plant this bug, to see the search find it.", names="--break"
    ),
    is_long: bool = switch("Use the deeper profiles: most of an hour.", names="--long"),
    nodes: int | None = option(
        "N",
        "Number of voters (default: the profile decides). Each costs several times more.",
        names="-n",
        min=1,
        max=7,
    ),
    time: str | None = option("TIME", "Give up after this time (default: never)."),
    memory: int | None = option(
        "BYTES", "Give up at this much memory (default: half of the machine's).", min=1
    ),
    out: Path = option("DIR", "Save a counterexample below DIR.", default=Path("runs")),
    is_listing: bool = switch("Only list the profiles and their bounds.", names="--list"),
) -> int:
    """Search all runs of the Raft core within fixed bounds.

    A run is a few moves: elections, writes, reads, crashes, late messages and more, each under
    every partition. The search checks Raft's safety properties, and that no read is stale. All
    profiles together take a few minutes.

    Exit 0: no violation within the bounds. Exit 8: a violation; the shortest counterexample is
    printed and saved. Exit 9: undecided, because time or memory ran out.
    """
    profiles = choose_profiles(profile, nodes, is_long=is_long)
    if is_listing:
        return list_profiles(run, profiles)
    time_ms = None if time is None else parse_duration_ms(time, "--time")
    return search(run, profiles, Limits(time_ms, memory), broken, out)


@command(
    app,
    "sim play",
    examples=["zraft sim play runs/NAME/counterexample.txt --break quorum-off-by-one"],
)
def play(
    run: CommandContext,
    file: str = argument("FILE", "An interaction file; - is standard input."),
    broken: Break = None,
) -> int:
    """Play an interaction file, such as a counterexample, and show every step.

    It has one command on each line, such as nodes 3, campaign 1, stabilise, propose 1 x, crash 2.
    For all of them, see: python -m pydoc zraft.testing.rafttest.interaction

    Exit 0: no violation. Exit 8: the last step shown is a violation.
    """
    return show_play(run, file, broken)


def simulate(
    run: CommandContext,
    seed: int,
    scenario: Scenario,
    *,
    steps: int,
    trace: bool = False,
    listener: Listener | None = None,
    world: str | None = None,
) -> Outcome:
    """Run a seed; the arguments are those of the command line."""
    time, nodes, broken, machine, objects = scenario
    bug = with_bug(broken)
    time_ms = parse_duration_ms(time, "--time")
    if machine is not None:
        load_machine(machine, str(Path.cwd()))  # later loads need only its name
    beside = with_objects(config.Machine(machine or config.BUILT_IN_MACHINE), objects or ())
    with run.out.working(f"simulating seed {seed}"), bug:
        outcome = run_seed(
            seed,
            time_s=time_ms / 1000,
            nodes=nodes,
            steps=steps,
            trace=trace,
            listener=listener,
            machine=machine or "",
            objects=beside.objects,
            world=world or "",
        )
    flags = [("nodes", nodes), ("break", broken), ("state-machine", machine)]
    flags += [("object", name) for name in beside.objects.split()]
    outcome.flags += "".join(f" --{flag} {value}" for flag, value in flags if value is not None)
    return outcome


def _report(run: CommandContext, outcome: Outcome, steps: int, trace: Path | None) -> int:
    document = to_document(outcome)
    document["trace"] = outcome.trace[-steps:] if steps else []
    if trace is not None:
        trace.write_text("\n".join(outcome.trace) + "\n", encoding="utf-8")

    def human() -> None:
        if trace is None:
            run.out.lines(document["trace"])
        for text in summary(outcome):
            run.out.lines(text.split("\n"))

    run.out.result(document, human)
    return EXIT_CHECK_FAILED if outcome.violations else EXIT_OK
