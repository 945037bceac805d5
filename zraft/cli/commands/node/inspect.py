"""`node inspect`: what a node has on disk, whether it runs or not. It only reads.

Everything comes from the node's directory except the commit index, which Raft does not store: a
running node is queried for it before the disk is read. Without it, an entry on one disk is only
`durable`, because commitment depends on a majority. Everything that a snapshot covers is committed.

Damage is shown with its position and what the next start would do about it. A torn tail is zeroed,
because it was never acknowledged. Anything else makes the node refuse to start; then this command
ends with the same exit code (65).
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from zraft.advice import suggest
from zraft.cli.commands.snapshot import show_snapshot
from zraft.cli.errors import EXIT_OK, usage_error
from zraft.cli.options import CommandContext
from zraft.cli.output import Output, join_and
from zraft.cli.render.tables import print_fitted
from zraft.cluster.backup.snapshot_files import newest_snapshot
from zraft.cluster.connect.supervisors.ownership import Owner, find_owner
from zraft.cluster.connect.targets import resolve, views
from zraft.cluster.doctor.entries import (
    Names,
    configuration_document,
    describe_configuration,
    describe_entry,
)
from zraft.core.model import Configuration, Entries
from zraft.errors import EXIT_DATA, ControlError
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.storage.audit import audit_member
from zraft.storage.directory import Member, open_member, read_incarnation
from zraft.storage.inspection import LogDamage, LogSummary, newest_configuration

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

DEFAULT_LAST = 20
ASK_MS = 500
PARTS = ("meta", "wal", "snapshot")


class MemberDirectoryView(NamedTuple):
    """The contents of a member's directory, and the process that uses it."""

    directory: Path
    member: Member
    incarnation: int
    owner: Owner
    known_commit: int  # 0: unknown
    log: LogSummary
    configuration: Configuration  # the newest one on the disk, committed or not

    @property
    def names(self) -> Names:
        """Member id → name, of the base configuration and of the newest one."""
        names = {member_id: name for name, member_id in self.member.members}
        return names | {member.member_id: member.name for member in self.configuration.members}


def inspect_node(
    run: CommandContext, target: str, part: str, *, last: int | None, index: str | None
) -> int:
    """Run `node inspect`."""
    from zraft.cluster.control import Cluster

    if part not in PARTS:
        raise usage_error(f'PART: no part "{part}"', PARTS, "wal" if part == "log" else part)
    if part != "wal" and (last is not None or index is not None):
        raise ControlError(
            f"--last and --index work only with wal, not with {part}",
            try_=suggest("node inspect", target, "wal"),
        )
    cluster = Cluster.open(run.cluster, run.environ)
    if part == "snapshot":
        return show_snapshot(run, _one_name(cluster, target))
    disk = read_disk(cluster, _one_name(cluster, target))
    if part == "wal":
        entries = chosen_entries(disk.log, last, index)
        document = wal_document(disk, run.cluster, entries)
        run.out.result(document, lambda: print_wal(document, disk, run.out))
    else:
        document = meta_document(disk, run.cluster)
        run.out.result(document, lambda: print_meta(document, disk, run.out))
    return EXIT_OK if disk.log.damage is None else EXIT_DATA


def _one_name(cluster: Cluster, target: str) -> str:
    """Return the node that a target stands for. Only a role needs a query."""
    if target in cluster.file.names:
        return target
    names = resolve([target], views(cluster.statuses(), cluster.table()), random.Random(0))
    if len(names) != 1:
        raise ControlError(
            f'"{target}" matches {join_and(names) or "no node right now"}',
            why="this command inspects one node at a time",
            try_=suggest("node inspect", names[0] if names else cluster.file.names[0]),
        )
    return names[0]


def read_disk(cluster: Cluster, name: str) -> MemberDirectoryView:
    """Read a member's directory as of one moment.

    Raises:
        ControlError: it is on another host (exit 2).
        ForeignDataError: no member's directory, or of a newer format (exit 65).
        CorruptLogError: the boot counter is damaged (exit 65).
        StorageError: it cannot be read (exit 74).
    """
    if cluster.file.member(name) is None:
        raise ControlError(
            f"{name} is on {cluster.file.hosts.get(name)}, and this command reads its disk",
            try_=suggest("node inspect", name, on="that machine"),
        )
    directory = cluster.directory / name
    owner = find_owner(directory)
    running = owner.kind == "ours" and not owner.stopped
    known_commit = _ask_commit(cluster, name) if running else 0
    member = open_member(directory)
    log = audit_member(member, writing=owner.kind != "nobody")
    # The snapshot is read after the log: it covers any entry that was compacted meanwhile.
    configuration = newest_configuration(log, newest_snapshot(directory))
    incarnation = read_incarnation(directory)
    return MemberDirectoryView(
        directory, member, incarnation, owner, known_commit, log, configuration
    )


def _ask_commit(cluster: Cluster, name: str) -> int:
    status = cluster.ask_all([name], GetStatus(), timeout_ms=ASK_MS)[name]
    return min(status.commit, status.persisted_index) if isinstance(status, NodeStatus) else 0


def _head(disk: MemberDirectoryView, cluster: str, part: str) -> dict[str, Any]:
    log = disk.log
    return {
        "schema": "zraft.node.inspect/1",
        "ok": log.damage is None,
        "cluster": cluster,
        "node": disk.member.name,
        "part": part,
        "directory": str(disk.directory),
        "running": disk.owner.kind == "ours",
        "pid": disk.owner.pid or None,
        "torn": None if log.torn is None else log.torn._asdict(),
        "damage": None if log.damage is None else log.damage._asdict(),
    }


# -------------------------------------------------------------------------------------------- meta


def meta_document(disk: MemberDirectoryView, cluster: str) -> dict[str, Any]:
    """Return identity, hard state, configuration, the log's span, and what a start would do."""
    log, member = disk.log, disk.member
    entries, names = log.entries, disk.names
    voted_for = log.hard_state.voted_for
    return {
        **_head(disk, cluster, "meta"),
        "cluster_id": f"{member.cluster_id:016x}",
        "member_id": f"{member.member_id:016x}",
        "incarnation": disk.incarnation,
        "term": log.hard_state.term,
        "voted_for": (names.get(voted_for) or f"{voted_for:016x}") if voted_for else None,
        "configuration": configuration_document(disk.configuration, names),
        "log": {
            "first_index": entries.first_index,
            "last_index": entries.last_index,
            "last_term": last_term(log),
            "entries": len(entries.terms),
            "replaced": log.replaced,
            "compacted": {"index": log.compacted.index, "term": log.compacted.term},
            "segments": [segment._asdict() for segment in log.segments],
        },
        "known_commit": disk.known_commit or None,
        "recovery": recovery_document(disk),
    }


def last_term(log: LogSummary) -> int:
    """Return the term of the last entry, or of the last compacted one."""
    return log.entries.terms[-1] if log.entries.terms else log.compacted.term


def recovery_document(disk: MemberDirectoryView) -> dict[str, Any]:
    """Return the recovery action of the next start, with its exit code and a description."""
    log = disk.log
    if log.damage is not None:
        return {"action": "refuse", "exit": EXIT_DATA, "says": _damage_text(log.damage)}
    if log.torn is not None:
        says = (
            f"zero {log.torn.bytes_dropped} bytes at {Path(log.torn.path).name}:{log.torn.offset}:"
            f" {log.torn.why}, so nothing in them was acknowledged"
        )
        return {"action": "repair", "exit": EXIT_OK, "says": says}
    return {"action": "none", "exit": EXIT_OK, "says": "nothing to repair"}


def _damage_text(damage: LogDamage) -> str:
    return f"{damage.what} ({damage.why})"


def print_meta(document: Mapping[str, Any], disk: MemberDirectoryView, out: Output) -> None:
    """Write `meta` for people."""
    log, member = disk.log, disk.member
    entries = log.entries
    first, last = entries.first_index, entries.last_index
    span = f"{first} to {last} (term {last_term(log)})" if entries.terms else f"empty after {last}"
    used = sum(segment.used_bytes for segment in log.segments)
    size = sum(segment.size_bytes for segment in log.segments)
    rows = [
        ("node", f"{member.name} of cluster {member.cluster}"),
        ("member id", f"{member.member_id:016x} of {member.cluster_id:016x}"),
        ("process", _process(disk.owner)),
        ("incarnation", f"{disk.incarnation} (starts from this directory)"),
        ("term", str(log.hard_state.term)),
        ("voted for", document["voted_for"] or "no node in this term"),
        ("configuration", _configuration_text(disk)),
        ("log", span + (f", {log.replaced} replaced" if log.replaced else "")),
        ("segments", f"{len(log.segments)}, {used} of {size} bytes used"),
        ("committed", _committed_text(disk)),
        ("recovery", f"{document['recovery']['action']}: {document['recovery']['says']}"),
    ]
    width = max(len(label) for label, _ in rows)
    for label, text in rows:
        style = "bold red" if label == "recovery" and log.damage is not None else ""
        out.paragraph(f"{label.ljust(width)}  {out.paint(text, style)}", indent=width + 2)


def _process(owner: Owner) -> str:
    if owner.kind == "nobody":
        return "none"
    state = "paused" if owner.stopped else "running"
    return f"pid {owner.pid}, {state if owner.kind == 'ours' else 'not ours'}"


def _configuration_text(disk: MemberDirectoryView) -> str:
    configuration = disk.configuration
    where = (
        f"index {configuration.index}" if configuration.index else "from the start of the cluster"
    )
    return f"{describe_configuration(configuration, disk.names)} ({where})"


def _committed_text(disk: MemberDirectoryView) -> str:
    if disk.known_commit:
        return f"up to index {disk.known_commit}, according to the running node"
    if disk.log.compacted.index:
        return f"at least up to index {disk.log.compacted.index}, which a snapshot covers"
    return "unknown: one log does not show what a majority has"


# --------------------------------------------------------------------------------------------- wal


def wal_document(disk: MemberDirectoryView, cluster: str, entries: Entries) -> dict[str, Any]:
    """Return the given entries of the log, decoded, with their position and status."""
    log, names = disk.log, disk.names
    rows = []
    for index, term, payload in _each(entries):
        words = describe_entry(payload, names)
        position = log.places[index - log.entries.first_index]
        rows.append(
            {
                "index": index,
                "term": term,
                "type": words.type,
                "size_bytes": len(payload),
                "crc": "ok",  # of its batch; a bad batch is reported as `damage` instead
                "segment": position.segment,
                "offset": position.offset,
                "log_time_ms": words.entry.log_time_ms if words.entry else None,
                "session": words.entry.session if words.entry else None,
                "sequence": words.entry.sequence if words.entry else None,
                "command": words.text,
                "status": entry_status(disk, index),
            }
        )
    return {
        **_head(disk, cluster, "wal"),
        "first_index": log.entries.first_index,
        "last_index": log.entries.last_index,
        "known_commit": disk.known_commit or None,
        "entries": rows,
        "recovery": recovery_document(disk),
    }


def _each(entries: Entries) -> zip[tuple[int, int, bytes]]:
    indices = range(entries.first_index, entries.last_index + 1)
    return zip(indices, entries.terms, entries.payloads, strict=True)


def entry_status(disk: MemberDirectoryView, index: int) -> str:
    """Return `committed`, `uncommitted` (as far as the running node knows) or `durable`."""
    if index <= max(disk.known_commit, disk.log.compacted.index):
        return "committed"
    return "uncommitted" if disk.known_commit else "durable"


def chosen_entries(log: LogSummary, last: int | None, index: str | None) -> Entries:
    """Return the entries that `--last N` or `--index A..B` name, as far as the log has them.

    Raises:
        ControlError: both are given, or one is not a number or a range (exit 2).
    """
    entries = log.entries
    if index is not None and last is not None:
        raise ControlError("--last and --index exclude each other", try_="use one of them")
    if index is None:
        count = DEFAULT_LAST if last is None else last
        if count < 1:
            raise ControlError(f"--last {count} is less than 1", try_="--last 20")
        first, end = entries.last_index - count + 1, entries.last_index
    else:
        first, end = parse_range(index)
    skip = max(0, first - entries.first_index)
    stop = max(skip, end - entries.first_index + 1)
    return Entries(
        entries.first_index + skip, entries.terms[skip:stop], entries.payloads[skip:stop]
    )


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


def print_wal(document: Mapping[str, Any], disk: MemberDirectoryView, out: Output) -> None:
    """Write the table of entries, and after it what recovery would do, if anything."""
    columns = ["INDEX", "TERM", "TYPE", "BYTES", "CRC", "COMMAND", "STATUS"]
    if out.mode == "wide":
        columns += ["SEGMENT", "OFFSET", "LOGTIME"]
    rows = []
    for row in document["entries"]:
        cells = [row["index"], row["term"], row["type"], row["size_bytes"], row["crc"]]
        cells += [row["command"] or "–", row["status"]]
        if out.mode == "wide":
            cells += [row["segment"], row["offset"], row["log_time_ms"]]
        rows.append([str(cell) for cell in cells])
    print_fitted(out, columns, rows, drop=("CRC", "BYTES"), wrap="COMMAND")
    left = len(disk.log.entries.terms) - len(rows)
    if left and out.mode != "plain":
        kept = f"{document['first_index']}..{document['last_index']}"
        out.hint(f"{left} more entries; show them: --index {kept}")
    recovery = document["recovery"]
    if recovery["action"] != "none":
        out.message(f"the next start would {recovery['action']}: {recovery['says']}")
