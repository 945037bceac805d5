"""The commands that break links between nodes.

They act in the nodes' transport, so they cannot show what tcp itself would do, such as
retransmissions and reset connections.
"""

import random
import re
from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

from zraft.advice import suggest
from zraft.cli.commands.fault.group import (
    For,
    TargetFlags,
    app,
    for_ms_of,
    lasting,
    parse_choice,
    parse_ms,
    parse_rate,
    report_fault,
    resolve_running,
)
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, option, switch
from zraft.cli.targets import ExpectTerm, Seed, Targets
from zraft.cluster.connect.targets import NodeView, resolve
from zraft.cluster.faults.descriptions import params, where
from zraft.cluster.faults.faults import CLI, Link
from zraft.errors import ControlError
from zraft.faults.kinds import KINDS, ProbabilisticFault
from zraft.protocol.node import FaultKind

_RANDOM = re.compile(r"random:(\d+)")
RPCS = ("append", "vote", "snapshot")
"""The three RPCs of the Raft paper, named as in `zraft.faults.kinds`."""

Links = Annotated[
    list[str] | None, option("FROM:TO", "Links: n1:n2 · leader:followers · '*:n3' · '*'.")
]
Rate = Annotated[str, option("RATE", "Share of the messages, e.g. 30% or 0.3.")]


def parse_links(words: Sequence[str], nodes: Sequence[NodeView], rng: random.Random) -> list[Link]:
    """Return the links that `FROM:TO` words mean, each once; both sides are targets, `*` is all.

    Raises:
        ControlError: not a link, or one from a node to itself only (exit 2).
        Unavailable: a role that no node has now (exit 6).
    """
    found: list[Link] = []
    for word in words:
        if word == "*":
            word = "*:*"
        parts = [part.replace("#", ":") for part in _RANDOM.sub(r"random#\1", word).split(":")]
        if len(parts) != 2 or not all(parts):
            raise ControlError(
                f'"{word}" is not a link',
                why="a link is FROM:TO; each side is a node, a role or *",
                try_="n1:n2   leader:followers   '*:n3'   '*'",
            )
        sides = [resolve([part], nodes, rng) for part in parts]
        pairs = [(one, other) for one in sides[0] for other in sides[1] if one != other]
        if not pairs:
            raise ControlError(f'"{word}" does not link two different nodes')
        found += [pair for pair in pairs if pair not in found]
    return found


def parse_messages(rpc: str | None, kind: str | None) -> list[str]:
    """Return the messages that `--rpc` and `--kind` choose; none chosen means all of them."""
    for flag, value, known in (("--rpc", rpc, RPCS), ("--kind", kind, ("request", "reply"))):
        if value is not None and value not in known:
            raise ControlError(
                f'{flag}: no "{value}"',
                why="heartbeats count as append, pre-votes as vote",
                try_=f"{flag} {'   or   '.join(known)}",
            )
    if rpc is None and kind is None:
        return []
    suffixes = {"request": [""], "reply": ["-reply"], None: ["", "-reply"]}[kind]
    return [name + end for name in ([rpc] if rpc else RPCS) for end in suffixes]


# --------------------------------------------------------------------------------------- cut links


@command(
    app,
    "fault partition",
    examples=[
        "zraft fault partition n1,n2",
        "zraft fault partition n1,n2 n3,n4 --for 30s",
        "zraft fault partition leader+1",
    ],
)
def partition(
    run: CommandContext,
    groups: list[str] = argument(
        "GROUP...", "Nodes of a group: n1,n2. The remaining nodes form another group."
    ),
    undo_after: For = None,
    add: bool = switch("Keep existing partitions, too."),
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> None:
    """Split the network into groups that cannot reach each other.

    This replaces an earlier partition, unless you pass --add.
    """
    for_ms = for_ms_of(undo_after)
    goal = resolve_running(run, ["all"], expect_term, seed)
    rng = random.Random(seed)
    parts = [resolve([group], goal.nodes, rng) for group in groups]
    goal = goal._replace(names=[name for part in parts for name in part])
    fault = goal.cluster.faults.partition(parts, for_ms=for_ms, owner=CLI, add=add)
    shown = " | ".join("{" + ",".join(group) + "}" for group in fault.groups)
    report_fault(run, goal, fault, f"partition {shown} {lasting(for_ms)}", " ".join(groups))


@command(
    app,
    "fault isolate",
    examples=["zraft fault isolate leader --for 10s", "zraft fault isolate n1"],
)
def isolate(run: CommandContext, targets: Targets, flags: TargetFlags) -> None:
    """Cut nodes off from all other nodes. Clients still reach them."""
    for_ms = for_ms_of(flags.undo_after)
    goal = resolve_running(run, targets, flags.expect_term, flags.seed)
    if not goal.names:
        raise ControlError(f'nothing to isolate: "{goal.target}" matches no node right now')
    fault = goal.cluster.faults.isolate(goal.names, for_ms=for_ms, owner=CLI)
    names = [
        f"{name} ({goal.described(name)})" if goal.described(name) else name for name in goal.names
    ]
    report_fault(run, goal, fault, f"isolated {join_and(names)} {lasting(for_ms)}", goal.target)


@command(
    app,
    "fault one-way",
    examples=["zraft fault one-way --from n2 --to all", "zraft fault one-way --link leader:n3"],
)
def one_way(
    run: CommandContext,
    from_: str | None = option("TARGETS", "Drop what these nodes send …"),
    to: str | None = option("TARGETS", "… to these nodes."),
    link: Links = None,
    *,
    flags: TargetFlags,
) -> None:
    """Cut links in one direction: FROM cannot reach TO, but TO still reaches FROM."""
    if (from_ is None) != (to is None) or (from_ is None) == (not link):
        raise ControlError(
            "no direction given",
            why="this command needs either --from and --to, or --link",
            try_=suggest("fault one-way --from n2 --to all"),
        )
    _break_links(run, "one-way", link or [f"{from_}:{to}"], flags)


def _break_links(
    run: CommandContext, kind: FaultKind, words: list[str], flags: TargetFlags, **more: Any
) -> None:
    """Put a fault on the links that the words name, and report it."""
    for_ms = for_ms_of(flags.undo_after)
    goal = resolve_running(run, ["all"], flags.expect_term, flags.seed)._replace(names=[])
    links = parse_links(words, goal.nodes, random.Random(flags.seed))
    fault = goal.cluster.faults.put(kind, links, for_ms=for_ms, owner=CLI, **more)
    numbers = "" if kind == "one-way" else f" {params(fault)}"
    what = f"{kind} {where(fault)}{numbers} {lasting(for_ms)}"
    report_fault(run, goal, fault, what, " ".join(words))


# --------------------------------------------------------------------------------------- bad links


class MessageFlags(NamedTuple):
    """The flags of a fault that affects some of the messages on links."""

    link: Links = None
    rpc: str | None = option("KIND", "Only this RPC: append, vote or snapshot.")
    kind: str | None = option("KIND", "Only requests (request) or responses (reply).")
    undo_after: For = None
    seed: Seed = None


def _disturb(
    run: CommandContext, kind: FaultKind, rate: str, flags: MessageFlags, **more: Any
) -> None:
    """Run drop, delay, duplicate, reorder or corrupt."""
    more |= {"messages": parse_messages(flags.rpc, flags.kind), "rate": parse_rate(rate)}
    if not flags.link:
        raise ControlError(
            "no links given",
            why="this command needs --link FROM:TO",
            try_=[suggest(f"fault {kind}", link=link) for link in ("n1:n2", "*")],
        )
    targeting = TargetFlags(flags.undo_after, seed=flags.seed)
    _break_links(run, kind, flags.link, targeting, seed=flags.seed or 0, **more)


@command(
    app,
    "fault delay",
    examples=[
        "zraft fault delay --link '*' --ms 200 --jitter 50 --dist normal",
        "zraft fault delay --link leader:n3 --ms 80 --for 1m",
    ],
)
def delay(
    run: CommandContext,
    ms: str = option("N", "Delay in milliseconds, e.g. 200.", default=...),
    jitter: str = option("N", "Vary the delay by up to N milliseconds.", default="0"),
    dist: str = option(
        "KIND", "Distribution: uniform, or normal with the jitter as deviation.", default="uniform"
    ),
    rate: Rate = "100%",
    *,
    flags: MessageFlags,
) -> None:
    """Delay messages on some links."""
    is_normal = parse_choice(dist, "--dist", ("uniform", "normal"), "distribution") == "normal"
    delay_ms, jitter_ms = parse_ms(ms, "--ms"), parse_ms(jitter, "--jitter")
    _disturb(run, "delay", rate, flags, delay_ms=delay_ms, jitter_ms=jitter_ms, normal=is_normal)


def _register(name: FaultKind, kind: type[ProbabilisticFault]) -> None:
    """Register a verb that affects a share of the messages."""

    def verb(run: CommandContext, rate: Rate, flags: MessageFlags) -> None:
        _disturb(run, name, rate, flags)

    verb.__doc__ = kind.summary
    example = f"zraft fault {name} --link {kind.example}"
    command(app, f"fault {name}", examples=[example])(verb)


for _name, _kind in KINDS.items():
    if not _kind.options:  # kinds with options have their own function
        _register(_name, _kind)
