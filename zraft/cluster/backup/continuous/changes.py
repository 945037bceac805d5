"""What a follower reads from the cluster. In any doubt about a chain, it raises `ChainEnded`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import batched, chain
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

from zraft import clock
from zraft.cluster.backup.continuous.chains import ChainFile, time_after_now_ms, time_before_now_ms
from zraft.cluster.backup.continuous.records import Head, Part, Rights
from zraft.cluster.backup.continuous.rights import rights_digest, rights_in
from zraft.cluster.backup.continuous.witnesses import Check
from zraft.cluster.backup.fold import store_reader
from zraft.cluster.connect.view import POLL_MS, ClusterView
from zraft.errors import Compacted, ConfigError, Unavailable
from zraft.machine.kv.commands import Range, RangeFlag, encode_get, encode_lease_query, encode_range
from zraft.machine.kv.results import decode_get_result, decode_lease_facts, decode_range_result
from zraft.machine.kv.snapshot import Row
from zraft.machine.levels import NEWEST, WITH_HISTORY
from zraft.protocol.node import GetRights, GetStatus, NodeStatus, RightsReply
from zraft.storage.backups import Backup, read_sections
from zraft.transport.deadlines import Deadline

if TYPE_CHECKING:
    from zraft.client.sync.client import Client
    from zraft.protocol.client import Answer

PART_BYTES = 8 << 20
CHANGE_BYTES = 200  # of memory, beside the key and the value
WATCH_S = 120  # for the changes of a round; after that, a listing is quicker
SPAN_KEYS = 128  # a listing reads their values in one range, from the first changed to the last
UNKNOWN_TTL_MS = 3_600_000
LEASES_AT_ONCE, KEYS_AT_ONCE = 500, 32  # the answer about a key has its value
ASK_MS = 5_000
ANY_KEY = b"backup"  # every read tells the store's revision
_MODIFIED_AND_KEY = itemgetter(3, 0)  # of a row

Rows = dict[bytes, Row | None]
"""Keys with their items; None for a deleted one."""


class ChainEnded(Exception):
    """The chain cannot go on. The text says why."""


class CannotFollow(ConfigError):
    """The cluster has state whose changes no watch shows."""


class OutOfReach(Exception):
    """A watch cannot tell what has changed since the chain's end, so a listing must."""


class Tip(NamedTuple):
    """The end of a chain, and what the next round compares with the cluster."""

    file: ChainFile
    log_index: int
    read_ms: int  # by `clock.now_ms`, before the state was read
    check: Check  # a round without a record moves it too
    level: int = 0
    rights_digest: int = 0
    samples: Rows = {}  # noqa: RUF012  # the last changes up to the file's revision


class ClusterReader:
    """The connections to the cluster."""

    def __init__(self, view: ClusterView, connect: Callable[[], Client]) -> None:
        self.view = view
        self.client = connect()

    def close(self) -> None:
        """Close them."""
        self.client.close()
        self.view.close()

    def followed_status(self, answer: Answer) -> NodeStatus:
        """Return the status of an answer's node, at or after its index (rule 6)."""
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
        return status

    def rights(self, answer: Answer) -> RightsReply:
        """Return the rights at or after an answer's index. During an upgrade, few nodes tell."""
        deadline = Deadline(ASK_MS)
        while True:
            is_behind = False
            for name in sorted(self.view.file.names, key=lambda name: name != answer.node):
                reply = self.view.ask_all([name], GetRights(), timeout_ms=ASK_MS)[name]
                if isinstance(reply, RightsReply):
                    if reply.index >= answer.index:
                        return reply
                    is_behind = True
                if reply is None and name == answer.node:
                    raise Unavailable(f"{name} did not tell its users and access keys")
            if not is_behind or deadline.over:
                raise ChainEnded(
                    "the users or access keys have changed, and only newer nodes tell how"
                )
            clock.pause(POLL_MS)

    def check_history(self, tip: Tip, leader: str | None, *, is_listing: bool) -> None:
        """Rule 2: a cluster whose disks were put back issues the same revisions again."""
        kv, revision = self.client.kv, tip.file.revision
        index = None if is_listing else tip.log_index  # rule 3
        try:
            found = {key: kv.entry(key, revision=revision).item for key in tip.samples}
        except Compacted:
            index, now = None, (kv.entry(key).item for key in tip.samples)
            found = {item.key: item for item in now if item and item.mod_revision <= revision}
        if any(item != tip.samples[key] for key, item in found.items()):
            raise ChainEnded("the cluster has another history than the chain")
        if leader in self.view.file.names:  # so that a silent host does not delay each round
            status = self.view.ask_all([leader], GetStatus(), timeout_ms=ASK_MS)[leader]
            if isinstance(status, NodeStatus) and tip.check.has_led_since(status):
                return
        if not tip.check.has_witnesses(self.view.statuses(timeout_ms=ASK_MS).values(), index):
            raise ChainEnded("nodes have restarted, and may have another history than the chain")

    def rows(self, first: bytes, last: bytes, revision: int) -> Iterator[Row]:
        """Yield the items from one key through another. This package cannot import `KeyRange`."""
        while first <= last:
            query = encode_range(Range(first, last + b"\0", 0, RangeFlag.NONE), revision)
            page = decode_range_result(self.client._read_together([query])[0].body)
            yield from page.items
            if not page.more:
                return
            first = page.rest or page.items[-1].key + b"\0"

    def ttls_ms(self, leased: dict[int, bytes]) -> dict[int, int]:
        """Rule 8: a put with a TTL ends the key's last lease, so a busy key's is often gone."""
        ttls_ms, successors = self._living(leased), {}
        for part in batched(leased.keys() - ttls_ms.keys(), KEYS_AT_ONCE, strict=False):
            answers = self.client._read_together([encode_get(leased[lease]) for lease in part])
            for lease, answer in zip(part, answers, strict=True):
                if (item := decode_get_result(answer.body).item) is None:
                    ttls_ms[lease] = 1
                else:
                    successors[lease] = item.lease
        later = self._living({*successors.values()} - {0})
        return ttls_ms | {old: later.get(new, UNKNOWN_TTL_MS) for old, new in successors.items()}

    def _living(self, leases: Iterable[int]) -> dict[int, int]:
        """Return the TTLs of those leases that still exist."""
        ttls_ms = {}
        for part in batched(leases, LEASES_AT_ONCE, strict=False):
            answers = self.client._read_together([encode_lease_query(one, b"") for one in part])
            for lease, answer in zip(part, answers, strict=True):
                if (facts := decode_lease_facts(answer.body).facts) is not None:
                    ttls_ms[lease] = facts.ttl_ms
        return ttls_ms


class Round:
    """The step from a chain's end to the cluster's present state."""

    def __init__(self, reader: ClusterReader, last: Tip, *, is_listing: bool) -> None:
        """Choose that state, and read all but the changes of its store."""
        self._reader, self._last = reader, last
        read_ms, as_of_ms, check = clock.now_ms(), time_before_now_ms(), Check.now()
        now = reader.client.kv.entry(ANY_KEY)
        status = reader.followed_status(now)
        self._leader = status.leader
        if status.cluster_id != last.file.cluster_id:
            raise ChainEnded("another cluster has taken the place of the chain's")
        if now.revision < last.file.revision:  # rule 2
            raise ChainEnded("the cluster has gone back to an earlier revision")
        index, revision, level, digest = now.index, now.revision, last.level, last.rights_digest
        rights = None
        if (status.level, status.rights_digest) != (level, digest):  # rule 5
            told = reader.rights(now)
            if (
                told.level[0] != level
                and not WITH_HISTORY <= level < told.level[0] <= NEWEST.number
            ):
                raise ChainEnded(f"no record can lead from level {level} to {told.level[0]}")
            rights = Rights(told.level, told.log_time_ms, told.access, told.users)
            index, revision, level = told.index, told.revision, told.level[0]
            digest = rights_digest(rights)
        file = ChainFile(last.file.chain, last.file.number + 1, as_of_ms, revision)
        self.head = Head(file.path, last.file.revision, time_after_now_ms(), rights, is_listing)
        samples = {} if is_listing else last.samples
        self.tip = Tip(file, index, read_ms, check, level, digest, samples)
        """The chain's new end, once all parts have been read."""

    @property
    def has_changes(self) -> bool:
        """Whether the state differs from the chain's."""
        return self.tip.file.revision > self.head.after or self.head.rights is not None

    def parts(self) -> Iterator[Part]:
        """Yield the changes of the store. Raises OutOfReach, unless it is a listing."""
        changed: Rows = {}
        unchanged: list[bytes] = []
        size_bytes = 0
        for key, row in self._listed() if self.head.is_listing else self._watched():
            if row is None and self.head.is_listing:
                unchanged.append(key)
            else:
                changed.pop(key, None)  # so that they stay in the order of their changes
                changed[key] = row
            size_bytes += len(key) + CHANGE_BYTES + (len(row[1]) if row else 0)
            if size_bytes > PART_BYTES:
                yield self._part(changed, unchanged)
                changed, unchanged, size_bytes = {}, [], 0
        self._reader.check_history(self._last, self._leader, is_listing=self.head.is_listing)
        yield self._part(changed, unchanged)

    def _part(self, changed: Rows, unchanged: list[bytes]) -> Part:
        self.tip = self.tip._replace(samples=_samples(self.tip.samples, changed))
        puts = [*filter(None, changed.values())]
        deletes = [key for key, row in changed.items() if row is None]
        ttls_ms = self._reader.ttls_ms({row[5]: row[0] for row in puts if row[5]})
        return Part(puts, deletes, ttls_ms, unchanged)

    def _watched(self) -> Iterator[tuple[bytes, Row | None]]:
        """Yield each change; None for a delete."""
        after, through = self.head.after, self.tip.file.revision
        if through == after:
            return
        with suppress(Compacted):
            for batch in self._reader.client.kv.changes(from_revision=after + 1, within=WATCH_S):
                for kind, key, value, revision, created, version, lease in batch.events:
                    if revision <= through:
                        row = key, value, created, revision, version, lease
                        yield key, row if kind == "put" else None
                if batch.through >= through:
                    return
        raise OutOfReach

    def _listed(self) -> Iterator[tuple[bytes, Row | None]]:
        """Rule 3. Yield each key that exists; None if the chain has its item."""
        pages = partial(self._reader.client.kv.pages, revision=self.tip.file.revision)
        next(pages(limit=1, keys_only=True))  # this pins the revision, even for a few keys
        listed = (item for page in pages(keys_only=True) for item in page.items)
        for span in batched(listed, SPAN_KEYS, strict=False):
            wanted = {  # with the samples, so that the new end has some
                item.key
                for item in span
                if item.mod_revision > self.head.after or item.key in self._last.samples
            }
            yield from ((item.key, None) for item in span if item.key not in wanted)
            if wanted:
                rows = self._reader.rows(min(wanted), max(wanted), self.tip.file.revision)
                yield from ((row[0], row) for row in rows if row[0] in wanted)


def followed(tip: Tip, backup: Backup) -> Tip:
    """Add to the end of a new chain what rounds compare. Its sample is the last put."""
    rights = rights_in(backup)
    rows = chain.from_iterable(store_reader(read_sections(backup)).items())
    # Of one write's keys, the last. For SQLite, that is no block, whose value may be scrubbed.
    row = max(rows, key=_MODIFIED_AND_KEY, default=None)
    samples: Rows = {} if row is None else {row[0]: row}
    return tip._replace(level=rights.level[0], rights_digest=rights_digest(rights), samples=samples)


def _samples(earlier: Rows, changed: Rows) -> Rows:
    """Return the last change, and the last put: a key is often absent in another history too."""
    known = {key: row for key, row in earlier.items() if key not in changed} | changed
    put = max(filter(None, known.values()), key=_MODIFIED_AND_KEY, default=())
    return {key: known[key] for key in (*put[:1], *[*known][-1:])}
