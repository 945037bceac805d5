"""`zraft fault list` and `zraft fault heal`."""

from typing import get_args

from zraft.advice import suggest
from zraft.cli.commands.fault.group import SILENT_HOSTS, app, parse_choice
from zraft.cli.durations import format_ms
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, option, switch
from zraft.cluster.control import Cluster
from zraft.cluster.faults.descriptions import hits, params, summary_of, where
from zraft.cluster.faults.faults import heal_direct_faults
from zraft.cluster.health.status import FaultSummary
from zraft.errors import ControlError, Unavailable
from zraft.protocol.node import FaultKind
from zraft.protocol.results import Result

COLUMNS = ("ID", "KIND", "WHERE", "PARAMS", "BY", "AGE", "LEFT", "HITS")


class FaultList(Result, tag="zraft.faults/1"):
    """The active faults."""

    faults: list[FaultSummary]


class Healed(Result, tag="zraft.faults/1", kw_only=True):
    """The ids of the healed faults, the nodes that may keep them, and the faults that are left."""

    action: str = "heal"
    healed: list[str]
    missed: list[str]
    silent: list[str]
    faults: list[FaultSummary]


@command(app, "fault list", examples=["zraft fault list", "zraft fault list --json"])
def list_(run: CommandContext) -> None:
    """List the active faults and how many messages or operations each has hit."""
    faults = Cluster.open(run.cluster, run.environ).faults.list()
    rows = [
        [
            fault.id,
            fault.kind,
            where(fault),
            params(fault),
            fault.by,
            format_ms(fault.age_ms),
            "∞" if fault.left_ms is None else format_ms(fault.left_ms),
            hits(fault),
        ]
        for fault in faults
    ]

    def human() -> None:
        if rows or run.out.mode == "plain":
            run.out.table(COLUMNS, rows)
        else:
            run.out.message("no active faults")

    run.out.result(FaultList([*map(summary_of, faults)]), human)


@command(
    app,
    "fault heal",
    examples=["zraft fault heal f1", "zraft fault heal --all", "zraft fault heal --kind delay"],
)
def heal(
    run: CommandContext,
    ids: list[str] | None = argument("[ID]...", "Ids of the faults, e.g. f1 f2.", default=None),
    everything: bool = switch("Heal all faults.", names="--all"),
    kind: str | None = option("KIND", "Heal all faults of one kind, e.g. delay."),
) -> None:
    """Heal faults by id, by kind, or all of them."""
    if [bool(ids), everything, kind is not None].count(True) != 1:
        raise ControlError(
            "no faults given",
            why="this command needs either ids, --kind or --all",
            try_=(suggest("fault heal f1"), suggest("fault heal --all")),
        )
    cluster = Cluster.open(run.cluster, run.environ)
    wanted = [part for word in ids or [] for part in word.split(",") if part]
    chosen = None if kind is None else parse_choice(kind, "--kind", get_args(FaultKind), "fault")
    healed = cluster.faults.heal(*wanted, kind=chosen)
    if everything:
        healed += heal_direct_faults(cluster)
    missed = healed[0].missed if healed else []
    silent = healed[0].silent if healed else []
    result = Healed(
        ok=not (missed or silent),
        healed=[fault.id for fault in healed],
        missed=missed,
        silent=silent,
        faults=[*map(summary_of, cluster.faults.list())],
    )

    def human() -> None:
        if not healed:
            run.out.line("nothing to heal: no such fault is active")
        for fault in healed:
            run.out.line(f"healed {fault.id} {fault.kind} {where(fault)} ({hits(fault)})")

    run.out.result(result, human)
    if silent:
        raise Unavailable(
            f"{join_and(silent)} may keep it: {SILENT_HOSTS}",
            try_=suggest("cluster status") + ", then the same command again",
        )
    if missed:
        raise ControlError(
            f"{join_and(missed)} did not answer and may keep the fault a little longer",
            try_=suggest("cluster status"),
        )
