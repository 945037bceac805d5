"""`zraft snapshot`: take, list and show snapshots.

`list` and `show` only read files, so they work for running, stopped and lost nodes alike, and they
check what they show. A snapshot gets its name when it is complete. A damaged one is therefore a
fault of the disk: it is listed as damaged, and the exit code is 65.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zraft.advice import suggest
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import join_and
from zraft.cluster.connect.targets import resolve, views
from zraft.cluster.doctor.entries import configuration_document, describe_configuration
from zraft.errors import (
    EXIT_DATA,
    Unavailable,
)

if TYPE_CHECKING:
    from zraft.cluster.backup.snapshot_files import SnapshotListing
    from zraft.cluster.backup.snapshots import VerifiedSnapshot
    from zraft.cluster.control import Cluster


app = noun(
    "snapshot",
    "Take and inspect snapshots. A snapshot is a node's state in a file; it replaces older log.",
    ["zraft snapshot take leader", "zraft snapshot list", "zraft snapshot show n1"],
)


# -------------------------------------------------------------------------------------------- take


@command(app, "snapshot take", examples=["zraft snapshot take leader", "zraft snapshot take all"])
def take(
    run: CommandContext,
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="Nodes by name or role: n2 · leader · all …")
    ] = "leader",
) -> int:
    """Take a snapshot now and wait until its file is complete."""
    from zraft.cluster.backup.snapshots import TAKE_TIMEOUT_MS, take_snapshots
    from zraft.cluster.control import Cluster
    from zraft.transport.deadlines import Deadline

    deadline = Deadline(run.timeout_ms(TAKE_TIMEOUT_MS))
    cluster = Cluster.open(run.cluster, run.environ)
    names = _resolve(cluster, target)
    with run.out.working(f"taking a snapshot on {join_and(names)}"):
        found = take_snapshots(cluster, names, deadline, run.out.progress)
    document = {
        "schema": "zraft.snapshot.take/1",
        "ok": True,
        "target": target,
        "resolved": names,
        "snapshots": [snapshot_document(one) for one in found],
        "elapsed_ms": deadline.elapsed_ms,
    }

    def human() -> None:
        for one in found:
            meta = one.meta
            assert meta is not None
            path = f"{one.node}/snap/{one.path.name}"
            run.out.line(f"{path}  {meta.size_bytes} bytes, the state after index {meta.index}")

    run.out.result(document, human)
    return EXIT_OK


def _resolve(cluster: Cluster, target: str) -> list[str]:
    names = resolve([target], views(cluster.statuses(), cluster.table()), random.Random(0))
    if not names:
        raise Unavailable(f'"{target}" matches no node right now', try_=suggest("cluster status"))
    return names


# ------------------------------------------------------------------------------------ list and show


@command(app, "snapshot list", examples=["zraft snapshot list", "zraft snapshot list n1"])
def list_(
    run: CommandContext,
    nodes: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME...]", help="List only the snapshots of these nodes."),
    ] = None,
) -> int:
    """List the snapshots on the disks of all nodes. Exit 65 if one is damaged."""
    from zraft.cluster.backup.snapshots import snapshots_of
    from zraft.cluster.connect.view import ClusterView

    cluster = ClusterView.open(run.cluster, run.environ)
    names = _known(run, nodes)
    found = [one for name in names for one in snapshots_of(cluster, name)]
    ok = all(one.error is None for one in found)
    document = {
        "schema": "zraft.snapshot.list/1",
        "ok": ok,
        "cluster": run.cluster,
        "snapshots": [snapshot_document(one) for one in found],
    }

    def human() -> None:
        if not found:
            run.out.message("no snapshots yet; take one: " + suggest("snapshot take leader"))
            return
        rows = []
        for one in found:
            if one.meta is None:
                rows.append([one.node, "–", "–", "–", "–", _damage_text(one)])
            else:
                meta = one.meta
                cells = [meta.index, meta.term, meta.size_bytes, f"{meta.digest:016x}"]
                rows.append([one.node, *map(str, cells), one.path.name])
        run.out.table(("NODE", "INDEX", "TERM", "BYTES", "DIGEST", "FILE"), rows)

    run.out.result(document, human)
    return EXIT_OK if ok else EXIT_DATA


def _known(run: CommandContext, nodes: Sequence[str] | None) -> list[str]:
    file = run.cluster_file()
    for name in nodes or ():
        file.member_id(name)  # refuses an unknown one
    return list(nodes or file.names)


def snapshot_document(one: SnapshotListing) -> dict[str, Any]:
    """Return the facts about a snapshot file, for programs."""
    meta, error = one.meta, one.error
    return {
        "node": one.node,
        "path": str(one.path),
        "index": None if meta is None else meta.index,
        "term": None if meta is None else meta.term,
        "size_bytes": None if meta is None else meta.size_bytes,
        "log_time_ms": None if meta is None else meta.log_time_ms,
        "digest": None if meta is None else f"{meta.digest:016x}",
        "crc": None if meta is None else f"{meta.crc:08x}",
        "damage": None if error is None else {"offset": error.offset, "why": _damage_text(one)},
    }


def _damage_text(one: SnapshotListing) -> str:
    error = one.error
    return "" if error is None else f"damaged: {error.what} ({error.why})"


@command(app, "snapshot show", examples=["zraft snapshot show n1", "zraft snapshot show n1 --json"])
def show(
    run: CommandContext,
    node: Annotated[
        str, typer.Argument(metavar="NAME", help="Show the newest snapshot of this node.")
    ],
    index: Annotated[
        int | None,
        typer.Option(
            "--index", metavar="N", help="Show the snapshot that ends at this index instead."
        ),
    ] = None,
) -> int:
    """Show what a snapshot holds, and check every byte of it. Exit 65 if it is damaged."""
    return show_snapshot(run, node, index)


def show_snapshot(run: CommandContext, node: str, index: int | None = None) -> int:
    """Run `snapshot show`, which `node inspect NAME snapshot` uses, too."""
    from zraft.cluster.backup.snapshots import verify_snapshot
    from zraft.cluster.connect.view import ClusterView

    cluster = ClusterView.open(run.cluster, run.environ)
    snapshot = verify_snapshot(cluster, node, index)
    document = {
        "schema": "zraft.snapshot.show/1",
        "ok": True,
        "cluster": run.cluster,
        **snapshot_document(snapshot.file),
        "configuration": configuration_document(snapshot.meta.configuration, snapshot.member_names),
        "sections": [section._asdict() for section in snapshot.sections],
    }
    run.out.result(document, lambda: _print_snapshot(run, snapshot))
    return EXIT_OK


def _print_snapshot(run: CommandContext, snapshot: VerifiedSnapshot) -> None:
    meta = snapshot.meta
    rows = [
        ("file", str(snapshot.file.path)),
        ("covers", f"all entries to index {meta.index} (term {meta.term})"),
        ("log time", f"{meta.log_time_ms} ms"),
        ("digest", f"{meta.digest:016x} of sessions and machine"),
        ("membership", describe_configuration(meta.configuration, snapshot.member_names)),
        ("size", f"{meta.size_bytes} bytes, checksum {meta.crc:08x}: every byte was checked"),
    ]
    for part in snapshot.sections:
        rows.append((f"· {part.name}", f"{part.size_bytes} bytes in {part.chunks} chunks"))
    width = max(len(label) for label, _ in rows)
    for label, text in rows:
        run.out.paragraph(f"{label.ljust(width)}  {text}", indent=width + 2)
