"""`zraft node inspect`: what a node has on disk. It exits with 65 if the node would."""

from zraft.advice import suggest
from zraft.cli.commands.node.lifecycle import app
from zraft.cli.commands.snapshot import print_labelled, show_snapshot
from zraft.cli.errors import usage_error
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output, join_and
from zraft.cli.parameters import argument, option
from zraft.cli.shared.tables import print_fitted
from zraft.cluster.connect.targets import select
from zraft.errors import ControlError
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.doctor.node_disk import Meta, NodeDisk, Wal

DEFAULT_LAST = 20
PARTS = ("meta", "wal", "snapshot")


@command(
    app,
    "node inspect",
    examples=[
        "zraft node inspect n2 meta",
        "zraft node inspect n2 wal --last 4",
        "zraft node inspect n2 wal --index 100..120 --json",
    ],
)
def inspect(
    run: CommandContext,
    target: str = argument("TARGET", "One node, by name or role."),
    part: str = argument("PART", "What to show: meta, wal or snapshot.", default="meta"),
    last: int | None = option("N", "With wal: show the last N entries (default: 20)."),
    index: str | None = option("A..B", "With wal: show these entries."),
) -> int:
    """Show what a node has on disk. Changes nothing.

    That is its identity and vote (meta), its log (wal) or its snapshot. The node may be down.
    """
    if part not in PARTS:
        raise usage_error(f'PART: no part "{part}"', PARTS, "wal" if part == "log" else part)
    if part != "wal" and (last is not None or index is not None):
        raise ControlError(
            f"--last and --index work only with wal, not with {part}",
            try_=suggest("node inspect", target, "wal"),
        )
    cluster = Cluster.open(run.cluster, run.environ)
    name = _one_name(cluster, target)
    if part == "snapshot":
        return show_snapshot(run, name)
    disk = NodeDisk(cluster, name)
    if part == "wal":
        wal = disk.wal(_wanted(last, index))
        run.out.result(wal, lambda: _print_wal(wal, run.out))
        return wal.recovery.exit
    meta = disk.meta()
    run.out.result(meta, lambda: _print_meta(meta, disk, run.out))
    return meta.recovery.exit


def _one_name(cluster: Cluster, target: str) -> str:
    """Return the node that a target stands for. Only a role needs a query."""
    if target in cluster.file.names:
        return target
    names = select(cluster, [target]).names
    if len(names) != 1:
        raise ControlError(
            f'"{target}" matches {join_and(names) or "no node right now"}',
            why="this command inspects one node at a time",
            try_=suggest("node inspect", names[0] if names else cluster.file.names[0]),
        )
    return names[0]


def _wanted(last: int | None, index: str | None) -> tuple[int, int] | int:
    if index is not None and last is not None:
        raise ControlError("--last and --index exclude each other", try_="use one of them")
    if last is not None and last < 1:
        raise ControlError(f"--last {last} is less than 1", try_="--last 20")
    return (last or DEFAULT_LAST) if index is None else parse_range(index)


def parse_range(text: str) -> tuple[int, int]:
    """Return the first and last index of `A..B`, `A..`, `..B` or `A`; ControlError."""
    head, dots, tail = text.partition("..")
    numbers = [part for part in (head, tail) if part]
    if not numbers or not all(part.isdecimal() and len(part) <= 20 for part in numbers):
        raise ControlError(
            f'--index: "{text}" is not a range of indices',
            why="a range is A..B, A.., ..B or a single index; indices start at 1",
            try_="--index 100..120",
        )
    first = int(head) if head else 1
    last = (int(tail) if tail else (1 << 63)) if dots else first
    if first > last:
        raise ControlError(f"--index: {first} is after {last}", try_=f"--index {last}..{first}")
    return first, last


def _print_meta(meta: Meta, disk: NodeDisk, out: Output) -> None:
    log, owner, members = meta.log, disk.owner, meta.configuration
    state = "not ours" if owner.kind != "ours" else "paused" if owner.stopped else "running"
    since = f"index {members.index}" if members.index else "from the start of the cluster"
    span = f"empty after {log.last_index}"
    if log.entries:
        span = f"{log.first_index} to {log.last_index} (term {log.last_term})"
    used = sum(segment.used_bytes for segment in log.segments)
    size = sum(segment.size_bytes for segment in log.segments)
    recovery = f"{meta.recovery.action}: {meta.recovery.says}"
    rows = {
        "node": f"{meta.node} of cluster {disk.member.cluster}",
        "member id": f"{meta.member_id} of {meta.cluster_id}",
        "process": "none" if owner.kind == "none" else f"pid {owner.pid}, {state}",
        "incarnation": f"{meta.incarnation} (starts from this directory)",
        "term": meta.term,
        "voted for": meta.voted_for or "no node in this term",
        "configuration": f"{members.text} ({since})",
        "log": span + (f", {log.replaced} replaced" if log.replaced else ""),
        "segments": f"{len(log.segments)}, {used} of {size} bytes used",
        "committed": _committed_text(meta),
        "recovery": out.paint(recovery, "" if meta.ok else "bold red"),
    }
    print_labelled(out, rows.items())


def _committed_text(meta: Meta) -> str:
    if meta.known_commit:
        return f"up to index {meta.known_commit}, according to the running node"
    if index := meta.log.compacted["index"]:
        return f"at least up to index {index}, which a snapshot covers"
    return "unknown: one log does not show what a majority has"


def _print_wal(wal: Wal, out: Output) -> None:
    """Write the table of entries, and after it what recovery would do, if anything."""
    columns = ["INDEX", "TERM", "TYPE", "BYTES", "CRC", "COMMAND", "STATUS"]
    if out.mode == "wide":
        columns += ["SEGMENT", "OFFSET", "LOGTIME"]
    rows = []
    for one in wal.entries:
        cells = [one.index, one.term, one.type, one.size_bytes, one.crc, one.command or "–"]
        cells += [one.status, one.segment, one.offset, one.log_time_ms]
        rows.append([str(cell) for cell in cells[: len(columns)]])
    print_fitted(out, columns, rows, drop=("CRC", "BYTES"), wrap="COMMAND")
    left = wal.last_index - wal.first_index + 1 - len(rows)
    if left and out.mode != "plain":
        out.hint(f"{left} more entries; show them: --index {wal.first_index}..{wal.last_index}")
    if wal.recovery.action != "none":
        out.message(f"the next start would {wal.recovery.action}: {wal.recovery.says}")
