"""`zraft node add | remove | replace | promote | demote`: change which nodes are members.

The change goes through the log (Raft, section 6). This module resolves the target, asks before
anything is lost, shows how far a new node has caught up, and reports the result.
"""

from typing import Annotated

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.node.lifecycle import app
from zraft.cli.confirm import confirm, confirm_by_name
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, switch
from zraft.cli.targets import ExpectTerm, ResolvedTargets, resolve_targets
from zraft.cluster.health.quorum import minority
from zraft.cluster.members.actions import NodeAction
from zraft.errors import ControlError
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.cluster.connect.supervisors.ownership import was_contradicted
lazy from zraft.cluster.control import Cluster, MemberEvent, MemberResult
lazy from zraft.cluster.health.failures import last_copy_text
lazy from zraft.cluster.members.membership import progress_text, would_lose_quorum

TIMEOUT_MS = IdleTimeout(120_000)
PRINT_EVERY_MS = 1_000

Target = Annotated[str, argument("TARGET", "One node, by name or role: n3 · leader · down …")]
Waits = Annotated[
    bool,
    switch("Wait until the node is a voter. It becomes one either way.", names="--wait/--no-wait"),
]
Force = Annotated[bool, switch("Do it even if the remaining voters have no quorum.")]
Yes = Annotated[bool, switch("Do it without asking.")]


def one(goal: ResolvedTargets) -> str:
    """Return the one node that a target matches; raise ControlError if it is not exactly one."""
    if len(goal.names) != 1:
        raise ControlError(
            f'"{goal.target}" matches {join_and(goal.names) or "no node"}; name exactly one node',
            why="a cluster changes one member at a time",
            try_=suggest("node list"),
        )
    return goal.names[0]


class ProgressPrinter:
    """Shows the progress of a change: on the last line of a terminal, elsewhere as lines.

    A step that lasts gets at most one line a second, and only if there is news.
    """

    def __init__(self, run: CommandContext) -> None:
        self._out = run.out
        self._printed_ms = clock.monotonic_ms()
        self._printed: tuple[object, ...] = ()

    def __call__(self, event: MemberEvent) -> None:
        """Show one progress event."""
        text = step_text(event)
        self._out.progress(text)
        if self._out.interactive or self._out.machine:
            return
        now_ms = clock.monotonic_ms()
        lasting = event.kind in {"waiting", "catching-up"}
        # The leader's last index is no news: it grows with each write of a client.
        news = event.kind, event.match, event.snapshot_offset, event.message
        if lasting and (news == self._printed or now_ms - self._printed_ms < PRINT_EVERY_MS):
            return
        self._printed = news
        self._printed_ms = now_ms
        self._out.message(text)


def step_text(event: MemberEvent) -> str:
    """Return a step as a sentence."""
    words = {
        "started": "is running",
        "waiting": f"is waiting: {event.message}",
        "joined": "joined as a learner; it does not vote yet",
        "catching-up": progress_text(event),
        "promoted": "has caught up",
        "out": "is no longer a member",
        "stopped": "stopped",
    }
    return f"{event.name} {words[event.kind]}"


def member_lines(result: MemberResult) -> list[str]:
    """Return what a membership change did, in sentences."""
    voters = f"voters: {' '.join(result.voters)}"
    took = f" in {format_ms(result.elapsed_ms)}"
    caught = (
        "" if result.caught_up_ms is None else f", caught up in {format_ms(result.caught_up_ms)}"
    )
    match result.action:
        case "add" | "replace" | "promote":
            done = {"add": "added", "replace": "replaced", "promote": "promoted"}[result.action]
            pid = "" if result.pid is None else f" (pid {result.pid})"
            is_ = {
                "voter": f"now a voter{caught}; {voters}",
                "learner": f"now a learner{caught}; {voters}",
                "joining": "now a learner; it becomes a voter once it has caught up",
                "gone": "",
            }[result.role]
            lines = [f"{done} {result.name}{pid}: {is_}"]
        case "demote":
            lines = [f"demoted {result.name}{took}: now a learner; {voters}"]
        case "remove":
            lines = [f"removed {result.name}{took}; {voters}"]
    if result.data:
        whose = "its" if result.action == "remove" else "the old"
        lines.append(f"{whose} data is now in {result.data}")
    if result.message:
        lines.append(result.message)
    if result.leader not in {None, result.old_leader}:
        lines.append(f"{result.leader} leads term {result.term} (before: {result.old_leader})")
    return lines


def _show(run: CommandContext, result: MemberResult, target: str) -> int:
    def human() -> None:
        run.out.lines(member_lines(result))
        count, spare = len(result.voters), minority(result.voters)
        if count % 2 == 0 and result.role != "joining":
            tolerance = f"{count} voters tolerate the loss of {spare}, and so do {count - 1}"
            run.out.hint(f"{tolerance}: use an odd number")

    run.out.result(NodeAction.of_change(result, target), human)
    return EXIT_OK


# ------------------------------------------------------------------------------------- the verbs


@command(
    app,
    "node add",
    examples=["zraft node add", "zraft node add n6 --no-wait", "zraft node add --learner"],
)
def add(
    run: CommandContext,
    name: str | None = argument(
        "[NAME]", "Name of the node (default: the first free one of n1, n2 …).", default=None
    ),
    learner: bool = switch("Add a learner: it receives the log and never votes."),
    wait: Waits = True,
) -> int:
    """Add a node. It joins as a learner and becomes a voter once it has caught up.

    To continue an interrupted addition, pass the name of its node.
    """
    cluster = Cluster.open(run.cluster, run.environ)
    try:
        with run.out.working("adding a node"):
            result = cluster.add_node(
                name or "",
                learner=learner,
                wait=wait,
                timeout_ms=run.timeout_ms(TIMEOUT_MS),
                progress=ProgressPrinter(run),
            )
    except KeyboardInterrupt:
        run.out.message(
            "\nthe node may run without being a member; check: "
            + suggest("cluster status")
            + "   continue: "
            + suggest("node add", name or "NAME")
        )
        raise
    return _show(run, result, name or "")


@command(
    app,
    "node remove",
    examples=["zraft node remove n4", "zraft node remove leader", "zraft node remove n5 --purge"],
)
def remove(
    run: CommandContext,
    target: Target,
    purge: bool = switch("Delete the data of the node, too."),
    force: Force = False,
    yes: Yes = False,
    expect_term: ExpectTerm = None,
) -> int:
    """Remove a node from the cluster. It may be the leader.

    Its directory is renamed, not deleted, unless you pass --purge.
    """
    goal = resolve_targets(run, [target], expect_term, None)
    name = one(goal)
    _warn_of_last_copy(run, name)
    if purge and not yes:
        again = suggest("node remove", name, purge=True)
        confirm(run, f"Delete the data of {name}", flag="--yes", again=again)
    if force and not yes:
        _confirm_lost_quorum(run, goal, name, "remove")
    with run.out.working(f"removing {name}"):
        result = goal.cluster.remove_node(
            name,
            purge=purge,
            force=force,
            timeout_ms=run.timeout_ms(TIMEOUT_MS),
            progress=ProgressPrinter(run),
        )
    return _show(run, result, target)


@command(
    app,
    "node replace",
    examples=["zraft node replace n2", "zraft node replace down --no-wait"],
)
def replace(
    run: CommandContext, target: Target, wait: Waits = True, force: Force = False, yes: Yes = False
) -> int:
    """Replace a node whose data is lost or damaged.

    A new member takes over its name, gets the data from the other nodes, and votes once it has
    caught up. So a lost vote record cannot cause a double vote. The old directory is renamed,
    never deleted.
    """
    goal = resolve_targets(run, [target], None, None)
    name = one(goal)
    _warn_of_last_copy(run, name)
    if force and not yes:
        _confirm_lost_quorum(run, goal, name, "replace")
    with run.out.working(f"replacing {name}"):
        result = goal.cluster.replace_node(
            name,
            force=force,
            wait=wait,
            timeout_ms=run.timeout_ms(TIMEOUT_MS),
            progress=ProgressPrinter(run),
        )
    return _show(run, result, target)


@command(app, "node promote", examples=["zraft node promote n6"])
def promote(
    run: CommandContext, target: Target, wait: Waits = True, expect_term: ExpectTerm = None
) -> int:
    """Make a learner a voter as soon as it has caught up."""
    goal = resolve_targets(run, [target], expect_term, None)
    name = one(goal)
    with run.out.working(f"promoting {name}"):
        result = goal.cluster.promote(name, wait=wait, timeout_ms=run.timeout_ms(TIMEOUT_MS))
    return _show(run, result, target)


@command(app, "node demote", examples=["zraft node demote n5"])
def demote(
    run: CommandContext,
    target: Target,
    force: Force = False,
    yes: Yes = False,
    expect_term: ExpectTerm = None,
) -> int:
    """Make a voter a learner. It still receives the log but no longer votes."""
    goal = resolve_targets(run, [target], expect_term, None)
    name = one(goal)
    if force and not yes:
        _confirm_lost_quorum(run, goal, name, "demote")
    with run.out.working(f"demoting {name}"):
        result = goal.cluster.demote(name, force=force, timeout_ms=run.timeout_ms(TIMEOUT_MS))
    return _show(run, result, target)


def _warn_of_last_copy(run: CommandContext, name: str) -> None:
    if was_contradicted(run.directory / name):
        rescue = suggest("doctor DIR --new-cluster NAME --accept-loss", cluster="")
        run.out.warning(f"{last_copy_text(name)}: keep its directory, and read them with " + rescue)


def _confirm_lost_quorum(run: CommandContext, goal: ResolvedTargets, name: str, verb: str) -> None:
    """Make the user type the cluster's name if the other voters have no quorum."""
    leader = goal.statuses.get(goal.leader or "")
    if leader is None or name not in leader.voters:
        return
    up = {other for other, status in goal.statuses.items() if status is not None}
    why = would_lose_quorum(name, leader, up)
    if why:
        what = f"Without {name} there is no quorum: {why}. Writes stop until other voters return."
        confirm_by_name(run, what, flag="--yes", again=suggest(f"node {verb}", name, force=True))
