"""What a node has on disk, whether it runs or not. It only reads.

Everything comes from the node's directory except the commit index, which Raft does not store: a
running node is queried for it before the disk is read. Without it, an entry on one disk is only
`durable`, because commitment depends on a majority. Everything that a snapshot covers is committed.

Damage is reported with its position and what the next start would do about it. A torn tail is
zeroed, because it was never acknowledged. Anything else makes the node refuse to start.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Literal

from msgspec import Struct

from zraft.advice import suggest
from zraft.cluster.backup.snapshot_files import newest_snapshot
from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.view import ASK_MS, ClusterView
from zraft.cluster.doctor.entries import NamedConfiguration, describe_entry
from zraft.errors import EXIT_DATA, ControlError
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.protocol.results import Result
from zraft.storage.audit import audit_member
from zraft.storage.directory import open_member, read_incarnation
from zraft.storage.inspection import LogDamage, SegmentSummary, TornEnd, newest_configuration

SCHEMA = "zraft.node.inspect/1"


class Recovery(Struct):
    """What the next start would do, and its exit code."""

    action: Literal["none", "repair", "refuse"]
    exit: int
    says: str


class Inspection(Result, tag=SCHEMA, kw_only=True):
    """What both parts of `node inspect` tell. It is `ok` unless the log is damaged."""

    cluster: str
    node: str
    directory: str
    running: bool
    pid: int | None
    torn: TornEnd | None
    damage: LogDamage | None
    known_commit: int | None
    recovery: Recovery


class LogSpan(Struct, kw_only=True):
    """Which entries a log has."""

    first_index: int
    last_index: int
    last_term: int  # of the last entry, or of the last compacted one
    entries: int
    replaced: int
    compacted: dict[str, int]  # index and term
    segments: list[SegmentSummary]


class Meta(Inspection, tag=SCHEMA, kw_only=True):
    """A node's identity and hard state, and its newest configuration, committed or not."""

    part: str = "meta"
    cluster_id: str
    member_id: str
    incarnation: int
    term: int
    voted_for: str | None
    configuration: NamedConfiguration
    log: LogSpan


class WalEntry(Struct, kw_only=True):
    """An entry, decoded, and its place in the files."""

    index: int
    term: int
    type: str
    size_bytes: int
    crc: str = "ok"  # of its batch; a bad batch is reported as `damage` instead
    segment: int
    offset: int
    log_time_ms: int | None
    session: int | None
    sequence: int | None
    command: str
    status: str  # committed; uncommitted, as far as the running node knows; or durable


class Wal(Inspection, tag=SCHEMA, kw_only=True):
    """Some entries of a log that has those from `first_index` to `last_index`."""

    part: str = "wal"
    first_index: int
    last_index: int
    entries: list[WalEntry]


class NodeDisk:
    """A member's directory as of one moment, and the process that uses it."""

    def __init__(self, cluster: ClusterView, name: str) -> None:
        """Read it.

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
        self.owner = find_owner(directory)
        self._cluster, self._commit = cluster.name, 0
        if self.owner.kind == "ours" and not self.owner.stopped:
            status = cluster.ask_all([name], GetStatus(), timeout_ms=ASK_MS)[name]
            if isinstance(status, NodeStatus):
                self._commit = min(status.commit, status.persisted_index)
        self.member = open_member(directory)
        self._log = audit_member(self.member, writing=self.owner.kind != "none")
        # The snapshot is read after the log: it covers any entry that was compacted meanwhile.
        self._configuration = newest_configuration(self._log, newest_snapshot(directory))
        self._incarnation = read_incarnation(directory)
        self._names = {member_id: name for name, member_id in self.member.members}
        self._names |= {one.member_id: one.name for one in self._configuration.members}

    def meta(self) -> Meta:
        """Return the part `meta`."""
        log, entries, vote = self._log, self._log.entries, self._log.hard_state.voted_for
        return self._part(
            Meta,
            cluster_id=f"{self.member.cluster_id:016x}",
            member_id=f"{self.member.member_id:016x}",
            incarnation=self._incarnation,
            term=log.hard_state.term,
            voted_for=(self._names.get(vote) or f"{vote:016x}") if vote else None,
            configuration=NamedConfiguration.of(self._configuration, self._names),
            log=LogSpan(
                first_index=entries.first_index,
                last_index=entries.last_index,
                last_term=entries.terms[-1] if entries.terms else log.compacted.term,
                entries=len(entries.terms),
                replaced=log.replaced,
                compacted={"index": log.compacted.index, "term": log.compacted.term},
                segments=[*log.segments],
            ),
        )

    def wal(self, wanted: tuple[int, int] | int) -> Wal:
        """Return the entries from one index to another, or that many of the last ones."""
        first, last = self._log.entries.first_index, self._log.entries.last_index
        start, end = (last - wanted + 1, last) if isinstance(wanted, int) else wanted
        entries = [*map(self._entry, range(max(first, start), min(last, end) + 1))]
        return self._part(Wal, first_index=first, last_index=last, entries=entries)

    def _entry(self, index: int) -> WalEntry:
        log, at = self._log, index - self._log.entries.first_index
        kind, text, entry = describe_entry(log.entries.payloads[at], self._names)
        is_committed = index <= max(self._commit, log.compacted.index)
        return WalEntry(
            index=index,
            term=log.entries.terms[at],
            type=kind,
            size_bytes=len(log.entries.payloads[at]),
            segment=log.places[at].segment,
            offset=log.places[at].offset,
            log_time_ms=entry.log_time_ms if entry else None,
            session=entry.session if entry else None,
            sequence=entry.sequence if entry else None,
            command=text,
            status="committed" if is_committed else "uncommitted" if self._commit else "durable",
        )

    def _part[Part: Inspection](self, kind: Callable[..., Part], **fields: object) -> Part:
        return kind(
            ok=self._log.damage is None,
            cluster=self._cluster,
            node=self.member.name,
            directory=str(self.member.directory),
            running=self.owner.kind == "ours",
            pid=self.owner.pid or None,
            torn=self._log.torn,
            damage=self._log.damage,
            known_commit=self._commit or None,
            recovery=self._recovery(),
            **fields,
        )

    def _recovery(self) -> Recovery:
        if (damage := self._log.damage) is not None:
            return Recovery("refuse", EXIT_DATA, f"{damage.what} ({damage.why})")
        if (torn := self._log.torn) is not None:
            zeroed = f"zero {torn.bytes_dropped} bytes at {Path(torn.path).name}:{torn.offset}"
            says = f"{zeroed}: {torn.why}, so nothing in them was acknowledged"
            return Recovery("repair", 0, says)
        return Recovery("none", 0, "nothing to repair")
