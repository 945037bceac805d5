"""`zraft snapshot`: take, list and show snapshots.

`list` and `show` only read files, so they work for running, stopped and lost nodes alike, and they
check what they show. A snapshot gets its name when it is complete. A damaged one is therefore a
fault of the disk: it is listed as damaged, and the exit code is 65.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import msgspec

from zraft.advice import suggest
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import Output, join_and
from zraft.cli.parameters import argument, option
from zraft.cluster.connect.targets import select
from zraft.errors import EXIT_DATA, Unavailable
from zraft.protocol.results import Result
lazy from zraft.cluster.backup.snapshot_files import SnapshotListing
lazy from zraft.cluster.backup.snapshots import (
    TAKE_TIMEOUT_MS,
    SectionSize,
    snapshots_of,
    take_snapshots,
    verify_snapshot,
)
lazy from zraft.cluster.connect.view import ClusterView
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.doctor.entries import NamedConfiguration
lazy from zraft.transport.deadlines import Deadline

app = noun(
    "snapshot",
    "Take and inspect snapshots. A snapshot is a node's state in a file; it replaces older log.",
    ["zraft snapshot take leader", "zraft snapshot list", "zraft snapshot show n1"],
)


class SnapshotFile(msgspec.Struct):
    """The header of a snapshot file, or where and why it is damaged."""

    node: str
    path: str
    index: int | None = None
    term: int | None = None
    size_bytes: int | None = None
    log_time_ms: int | None = None
    digest: str | None = None
    crc: str | None = None
    damage: dict[str, int | str] | None = None

    @classmethod
    def of(cls, one: SnapshotListing) -> SnapshotFile:
        """Describe a file."""
        file = cls(one.node, str(one.path))
        if (meta := one.meta) is not None:
            file.index, file.term = meta.index, meta.term
            file.size_bytes, file.log_time_ms = meta.size_bytes, meta.log_time_ms
            file.digest, file.crc = f"{meta.digest:016x}", f"{meta.crc:08x}"
        if (error := one.error) is not None:
            file.damage = {"offset": error.offset, "why": f"damaged: {error.what} ({error.why})"}
        return file


class Taken(Result, tag="zraft.snapshot.take/1", kw_only=True):
    """The snapshots that the targets have just taken."""

    target: str
    resolved: list[str]
    snapshots: list[SnapshotFile]
    elapsed_ms: int


class Listed(Result, tag="zraft.snapshot.list/1", kw_only=True):
    """The snapshots of some nodes. It is `ok` if none is damaged."""

    cluster: str
    snapshots: list[SnapshotFile]


class Shown(Result, tag="zraft.snapshot.show/1", kw_only=True):
    """A `SnapshotFile` of which every byte was checked, and what it holds."""

    cluster: str
    node: str
    path: str
    index: int
    term: int
    size_bytes: int
    log_time_ms: int
    digest: str
    crc: str
    damage: None
    configuration: NamedConfiguration
    sections: list[SectionSize]


@command(app, "snapshot take", examples=["zraft snapshot take leader", "zraft snapshot take all"])
def take(
    run: CommandContext,
    target: str = argument(
        "TARGET", "Nodes by name or role: n2 · leader · all …", default="leader"
    ),
) -> None:
    """Take a snapshot now and wait until its file is complete."""
    deadline = Deadline(run.timeout_ms(TAKE_TIMEOUT_MS))
    cluster = Cluster.open(run.cluster, run.environ)
    if not (names := select(cluster, [target]).names):
        raise Unavailable(f'"{target}" matches no node right now', try_=suggest("cluster status"))
    with run.out.working(f"taking a snapshot on {join_and(names)}"):
        found = take_snapshots(cluster, names, deadline, run.out.progress)
    files = [*map(SnapshotFile.of, found)]
    taken = Taken(target=target, resolved=names, snapshots=files, elapsed_ms=deadline.elapsed_ms)
    lines = (
        f"{one.node}/snap/{Path(one.path).name}  {one.size_bytes} bytes,"
        f" the state after index {one.index}"
        for one in files
    )
    run.out.result(taken, lambda: run.out.lines(lines))


@command(app, "snapshot list", examples=["zraft snapshot list", "zraft snapshot list n1"])
def list_(
    run: CommandContext,
    nodes: list[str] | None = argument(
        "[NAME...]", "List only the snapshots of these nodes.", default=None
    ),
) -> int:
    """List the snapshots on the disks of all nodes. Exit 65 if one is damaged."""
    cluster = ClusterView.open(run.cluster, run.environ)
    for name in nodes or ():
        cluster.file.member_id(name)  # refuses an unknown one
    names = nodes or cluster.file.names
    found = [SnapshotFile.of(one) for name in names for one in snapshots_of(cluster, name)]
    listed = Listed(ok=not any(one.damage for one in found), cluster=run.cluster, snapshots=found)

    def human() -> None:
        if not found:
            run.out.message("no snapshots yet; take one: " + suggest("snapshot take leader"))
            return
        rows = []
        for one in found:
            cells = [one.index, one.term, one.size_bytes, one.digest, Path(one.path).name]
            rows.append(
                [one.node, *map(str, [*"––––", one.damage["why"]] if one.damage else cells)]
            )
        run.out.table(("NODE", "INDEX", "TERM", "BYTES", "DIGEST", "FILE"), rows)

    run.out.result(listed, human)
    return EXIT_OK if listed.ok else EXIT_DATA


@command(app, "snapshot show", examples=["zraft snapshot show n1", "zraft snapshot show n1 --json"])
def show(
    run: CommandContext,
    node: str = argument("NAME", "Show the newest snapshot of this node."),
    index: int | None = option("N", "Show the snapshot that ends at this index instead."),
) -> int:
    """Show what a snapshot holds, and check every byte of it. Exit 65 if it is damaged."""
    return show_snapshot(run, node, index)


def show_snapshot(run: CommandContext, node: str, index: int | None = None) -> int:
    """Run `snapshot show`, which `node inspect NAME snapshot` uses, too."""
    snapshot = verify_snapshot(ClusterView.open(run.cluster, run.environ), node, index)
    shown = Shown(
        cluster=run.cluster,
        configuration=NamedConfiguration.of(snapshot.meta.configuration, snapshot.member_names),
        sections=snapshot.sections,
        **msgspec.structs.asdict(SnapshotFile.of(snapshot.file)),
    )
    rows = [
        ("file", shown.path),
        ("covers", f"all entries to index {shown.index} (term {shown.term})"),
        ("log time", f"{shown.log_time_ms} ms"),
        ("digest", f"{shown.digest} of sessions and machine"),
        ("membership", shown.configuration.text),
        ("size", f"{shown.size_bytes} bytes, checksum {shown.crc}: every byte was checked"),
    ]
    for part in shown.sections:
        rows.append((f"· {part.name}", f"{part.size_bytes} bytes in {part.chunks} chunks"))
    run.out.result(shown, lambda: print_labelled(run.out, rows))
    return EXIT_OK


def print_labelled(out: Output, rows: Collection[tuple[str, object]]) -> None:
    """Print labels, and beside them values that wrap in a narrow terminal."""
    width = max(len(label) for label, _ in rows)
    for label, value in rows:
        out.paragraph(f"{label.ljust(width)}  {value}", indent=width + 2)
