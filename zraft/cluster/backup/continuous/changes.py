"""What a follower reads from the cluster. In any doubt about a chain, it raises `ChainEnded`."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

from zraft.cluster.backup.continuous.chains import ChainFile, time_after_now_ms
from zraft.cluster.backup.continuous.records import Record
from zraft.cluster.backup.fold import store_reader
from zraft.cluster.connect.view import ClusterView
from zraft.errors import Compacted, ConfigError, Unavailable
from zraft.machine.kv.snapshot import Row
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.storage.backups import Backup, read_sections

if TYPE_CHECKING:
    from zraft.client.sync.client import Client
    from zraft.protocol.client import Answer

MAX_ROUND_BYTES = 64 << 20
CHANGE_BYTES = 200  # of memory, beside the key and the value
READ_S = 120  # for the changes of a round
UNKNOWN_TTL_MS = 3_600_000
ANY_KEY = b"backup"  # every read tells the store's revision

Rows = dict[bytes, Row | None]
"""Keys with their items; None for a deleted one."""


class ChainEnded(Exception):
    """The chain cannot go on. The text says why."""


class CannotFollow(ConfigError):
    """The cluster has state whose changes no watch shows."""


class Unwatched(NamedTuple):
    """What a backup holds, and no watch shows."""

    cluster_id: str
    rights_digest: int
    level: int


class Tip(NamedTuple):
    """The end of a chain, and what the cluster must still agree with for it to go on."""

    file: ChainFile
    unwatched: Unwatched
    samples: Rows  # the last changes up to the file's revision


class Round(NamedTuple):
    """A record, and the chain's end once that is stored."""

    record: Record
    tip: Tip
    log_index: int  # when the state was read


class ClusterReader:
    """The connections to the cluster."""

    def __init__(self, view: ClusterView, connect: Callable[[], Client]) -> None:
        self.view = view
        self.client = connect()

    def close(self) -> None:
        """Close them."""
        self.client.close()
        self.view.close()

    def unwatched(self, answer: Answer) -> Unwatched:
        """Return what no watch shows, from an answer's node, at or after its index (rules 5, 6)."""
        self.view.refresh()
        self.view.reload()  # the members may have changed
        status = self.view.ask(answer.node, GetStatus())
        if not isinstance(status, NodeStatus) or status.applied < answer.index:
            raise Unavailable(f"{answer.node} was restarted while it was asked")
        if status.objects or not status.revision:  # the store's revisions begin at 1
            has = f"the class {min(status.objects)}" if status.objects else "its own state machine"
            raise CannotFollow(
                f"the changes of this cluster cannot be followed, because it has {has}",
                why="only the key-value store reports its changes",
                try_="add --full-only --full-every 1h, to take only full backups",
            )
        return Unwatched(status.cluster_id, status.rights_digest, status.level)

    def read_round(self, tip: Tip) -> Round:
        """Return what has changed after a chain's end."""
        now = self.client.kv.entry(ANY_KEY)
        last = tip.file
        file = ChainFile(last.chain, last.number + 1, time_after_now_ms(), now.revision)
        if file.revision < last.revision:  # rule 2
            raise ChainEnded("the cluster has gone back to an earlier revision")
        try:
            changed = self._changes(last.revision, file.revision)
            self._check_samples(tip)
        except Compacted:  # rule 3
            raise ChainEnded("the store's history does not reach back to the last record") from None
        if self.unwatched(now) != tip.unwatched:
            raise ChainEnded("the users, the access keys, the level or the cluster have changed")
        puts = [*filter(None, changed.values())]
        deletes = [key for key, row in changed.items() if row is None]
        leased = {row[5]: row[0] for row in puts if row[5]}
        ttls_ms = {lease: self._ttl_ms(lease, key) for lease, key in leased.items()}
        record = Record(file.path, last.revision, puts, deletes, ttls_ms)
        return Round(record, Tip(file, tip.unwatched, _samples(tip, changed)), now.index)

    def _changes(self, after: int, through: int) -> Rows:
        """Return each key's last change, in the order of those changes."""
        changed: Rows = {}
        if through == after:
            return changed
        size_bytes = 0
        for batch in self.client.kv.changes(from_revision=after + 1, within=READ_S):
            for kind, key, value, revision, created, version, lease in batch.events:
                if revision <= through:
                    changed.pop(key, None)
                    row = key, value, created, revision, version, lease
                    changed[key] = row if kind == "put" else None
                    size_bytes += len(key) + len(value) + CHANGE_BYTES
            if size_bytes > MAX_ROUND_BYTES:  # rule 3
                raise ChainEnded(f"more than {MAX_ROUND_BYTES >> 20} MiB have changed in one round")
            if batch.through >= through:
                return changed
        raise Unavailable(f"the changes up to revision {through} did not arrive in {READ_S} s")

    def _check_samples(self, tip: Tip) -> None:
        """Rule 2: a cluster whose disks were put back issues the same revisions again."""
        for key, row in tip.samples.items():
            if self.client.kv.entry(key, revision=tip.file.revision).item != row:
                raise ChainEnded("the cluster has another history than the chain")

    def _ttl_ms(self, lease: int, key: bytes) -> int:
        """Rule 8: a put with a TTL ends the key's last lease, so a busy key's is often gone."""
        kv = self.client.kv
        if (facts := kv.lease(lease, limit=1).facts) is not None:
            return facts.ttl_ms
        if (item := kv.entry(key).item) is None:
            return 1
        facts = kv.lease(item.lease, limit=1).facts if item.lease else None
        return UNKNOWN_TTL_MS if facts is None else facts.ttl_ms


def newest_item(backup: Backup) -> Rows:
    """Return the sample of a full backup: the key that was put last, if it has any."""
    rows = chain.from_iterable(store_reader(read_sections(backup)).items())
    # Of one write's keys, the last. For SQLite, that is no block, whose value may be scrubbed.
    row = max(rows, key=lambda row: (row[3], row[0]), default=None)
    return {} if row is None else {row[0]: row}


def _samples(tip: Tip, changed: Rows) -> Rows:
    """Return the last change, and the last put: a key is often absent in another history too."""
    known = {key: row for key, row in tip.samples.items() if key not in changed} | changed
    puts = [key for key, row in known.items() if row is not None]
    return {key: known[key] for key in (*puts[-1:], *[*known][-1:])}
