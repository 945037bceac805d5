"""`zraft fault list` and `zraft fault heal`."""

from __future__ import annotations

from typing import get_args

from zraft.advice import suggest
from zraft.cli.commands.fault.group import SCHEMA, SILENT_HOSTS, app, parse_choice
from zraft.cli.durations import format_ms
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, option, switch
from zraft.cluster.control import Cluster
from zraft.cluster.faults.descriptions import fault_document, hits, params, where
from zraft.cluster.faults.faults import heal_direct_faults
from zraft.errors import ControlError, Unavailable
from zraft.protocol.node import FaultKind

COLUMNS = ("ID", "KIND", "WHERE", "PARAMS", "BY", "AGE", "LEFT", "HITS")


@command(app, "fault list", examples=["zraft fault list", "zraft fault list --json"])
def list_(run: CommandContext) -> None:
    """List the active faults and how many messages or operations each has hit."""
    faults = Cluster.open(run.cluster, run.environ).faults.list()
    document = {"schema": SCHEMA, "ok": True, "faults": [fault_document(f) for f in faults]}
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

    run.out.result(document, human)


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
    document = {
        "schema": SCHEMA,
        "ok": not (missed or silent),
        "action": "heal",
        "healed": [fault.id for fault in healed],
        "missed": missed,
        "silent": silent,
        "faults": [fault_document(fault) for fault in cluster.faults.list()],
    }

    def human() -> None:
        if not healed:
            run.out.line("nothing to heal: no such fault is active")
        for fault in healed:
            run.out.line(f"healed {fault.id} {fault.kind} {where(fault)} ({hits(fault)})")

    run.out.result(document, human)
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
