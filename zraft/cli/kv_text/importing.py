"""Putting the keys of an export into the store.

The whole file is checked before the first write, so a damaged one changes nothing. It may be a
pipe, so the checked records wait in a temporary file. Every write is a plain put: an import that
was interrupted can be repeated.

Programs that used etcd still hold its revisions. So before the keys of an etcd dump are written,
the store's revision is raised above the dump's.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

import msgpack

from zraft.advice import suggest
from zraft.cli.kv_text.calls import call_each
from zraft.cli.kv_text.dumps import Dump, Record
from zraft.client.engine.reasons import Reason, reason_of
from zraft.client.values.arguments import ReadLevel
from zraft.errors import ControlError, InvalidCommand, Unsupported
from zraft.inputs.files import name_of
from zraft.machine.kv.commands import (
    MAX_ALL_OPERATIONS,
    MAX_OPERATIONS,
    MAX_REVISION,
    Put,
    Set,
    Txn,
    encode_grant,
    encode_lease_query,
    encode_raise,
)
from zraft.machine.kv.results import decode_lease_facts, decode_lease_result
from zraft.protocol.client import Consistency
from zraft.protocol.turns import LEADERS_LEASE
lazy from zraft.client.sync.client import Client
lazy from zraft.client.sync.kv import KvClient

_BACKUP_HEADS = (b"zSNP\x01", bytes(8) + b"\x04" + bytes(7) + b"\xed\xda\x0c\xed")  # ours, etcd's
MAX_FILE_BYTES = 16 << 30
MAX_BATCH_BYTES = 256 << 10


class LeasePolicy:
    """What becomes of the keys that had a lease."""

    def __init__(self, choice: str | int | None) -> None:
        """`choice` is "skip", "permanent", a new time to live in ms, or None for the file's."""
        self.skipped: Counter[str] = Counter()
        self._choice = choice
        self._ttl_ms = choice if isinstance(choice, int) else None

    def apply(self, records: Iterable[Record]) -> Iterator[Record]:
        """Yield the records to import. Each one that has a lease has a time to live."""
        for record in records:
            if record.lease == LEADERS_LEASE:  # as in an export; 0.15.0 or etcdctl has written it
                continue
            if not record.lease:
                yield record
            elif self._choice == "permanent":
                yield Record(record.key, record.value)
            elif self._choice == "skip":
                self.skipped["chosen"] += 1
            elif ttl_ms := self._ttl_ms or record.left_ms:
                yield record._replace(left_ms=ttl_ms)
            else:
                self.skipped["unknown" if record.left_ms is None else "expired"] += 1


def check_into(records: Iterable[Record], spool: IO[bytes], progress: Callable[[str], None]) -> int:
    """Write all records to the temporary file, and return their number."""
    pack, total = msgpack.Packer().pack, 0
    try:
        for total, record in enumerate(records, 1):
            spool.write(pack(record))
            if total % 1000 == 0:
                progress(f"checked {total:,} keys")
        spool.seek(0)
    except ControlError as error:
        error.why = "; ".join(filter(None, (error.why, "nothing was imported")))
        raise
    return total


def refuse_backup(path: Path) -> None:
    with suppress(OSError):  # the reader reports that
        if path.is_file():  # a pipe cannot be read twice
            with path.open("rb") as file:
                if file.read(max(map(len, _BACKUP_HEADS))).startswith(_BACKUP_HEADS):
                    raise ControlError(
                        f"{name_of(path)} is no export",
                        why="it is a backup, or a snapshot of zraft or etcd",
                        try_=suggest(
                            "backup restore",
                            path,
                            cluster="NAME",
                            note="makes a new cluster from it",
                        ),
                    )


def write_all(
    client: Client, dump: Dump, spool: IO[bytes], written: Written, progress: Callable[[], None]
) -> None:
    """Raise the revision if the dump has one, and put the records of the temporary file."""
    with client.session() as session:
        written.is_raised = 0 < dump.revision < MAX_REVISION and _raise(client, dump.revision + 1)
        writer = BatchWriter(client, session.kv)
        for batch in batches(Record(*fields) for fields in msgpack.Unpacker(spool)):
            doubtful = (one.key for one in batch if not one.value and one.key in dump.doubtful)
            with_value = [key for key in doubtful if session.kv.get(key)]
            written.kept += with_value
            records = [one for one in batch if one.key not in with_value]
            written.expired += len(records) - writer.write(records)
            written.done += len(batch)
            progress()


def _raise(client: Client, revision: int) -> bool:
    """Raise the store's revision; return False if the cluster is below level 6."""
    try:
        call_each(client, [encode_raise(revision)], ReadLevel(Consistency.WRITE))
    except Unsupported:
        return False
    return True


def batches(records: Iterable[Record]) -> Iterator[list[Record]]:
    """Group records, in their order, so that each group fits into one transaction."""
    batch: dict[bytes, Record] = {}
    size_bytes = 0
    for record in records:
        record_bytes = len(record.key) + len(record.value)
        is_full = len(batch) == MAX_ALL_OPERATIONS or size_bytes + record_bytes > MAX_BATCH_BYTES
        if batch and (is_full or record.key in batch):
            yield list(batch.values())
            batch, size_bytes = {}, 0
        batch[record.key] = record
        size_bytes += record_bytes
    if batch:
        yield list(batch.values())


class BatchWriter:
    """Writes batches. Keys that shared a lease in the export share a new one."""

    def __init__(self, client: Client, kv: KvClient) -> None:
        self._client = client
        self._kv = kv
        self._leases = {0: 0}  # from the export's ids to the store's

    def write(self, batch: list[Record]) -> int:
        """Write the records whose leases have not expired meanwhile, and return their number."""
        self._grant(batch)
        while batch:
            try:
                self._put(batch)
                break
            except InvalidCommand as error:
                alive = (
                    self._still_leased(batch)
                    if reason_of(error) is Reason.LEASE_NOT_FOUND
                    else batch
                )
                if len(alive) == len(batch):
                    raise
                batch = alive
        return len(batch)

    def _grant(self, batch: list[Record]) -> None:
        # A grant that is applied twice leaves a lease without keys, which expires.
        new = {one.lease: one.left_ms or 0 for one in batch if one.lease not in self._leases}
        answers = call_each(
            self._client, [*map(encode_grant, new.values())], ReadLevel(Consistency.WRITE)
        )
        for lease, answer in zip(new, answers, strict=True):
            self._leases[lease] = decode_lease_result(answer.body).lease

    def _put(self, batch: list[Record]) -> None:
        if len(batch) == 1:  # the largest values fit into a put, but not into a transaction
            self._kv.put(batch[0].key, batch[0].value, lease=self._leases[batch[0].lease])
            return
        puts = [
            Set(key, value, self._leases[lease]) if lease else Put(key, value)
            for key, value, lease, _ in batch
        ]
        starts = range(0, len(puts), MAX_OPERATIONS)  # nested, a transaction takes more of them
        self._kv.transact(Txn([], [Txn([], puts[at : at + MAX_OPERATIONS]) for at in starts]))

    def _still_leased(self, batch: list[Record]) -> list[Record]:
        leases = sorted({record.lease for record in batch} - {0})
        queries = [encode_lease_query(self._leases[lease]) for lease in leases]
        answers = call_each(self._client, queries, ReadLevel(Consistency.LINEARIZABLE))
        facts = (decode_lease_facts(answer.body).facts for answer in answers)
        ended = {
            one for one, fact in zip(leases, facts, strict=True) if not (fact and fact.left_ms)
        }
        return [record for record in batch if record.lease not in ended]


@dataclass
class Written:
    """What has come of the writes of an import so far."""

    done: int = 0
    is_raised: bool = False  # the store's revision is above that of the dump
    expired: int = 0  # keys whose lease ended before their turn
    kept: list[bytes] = field(default_factory=list)  # doubtful keys that have a value in the store
