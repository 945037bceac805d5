"""`zraft kv import`: puts the keys of an export into the store.

The whole file is checked before the first write, so a damaged one changes nothing. It may be a
pipe, so the checked records wait in a temporary file. Every write is a plain put: an import that
was interrupted can be repeated.

Programs that used etcd still hold its revisions. So before the keys of an etcd dump are written,
the store's revision is raised above the dump's.
"""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, NamedTuple

import msgpack

from zraft.advice import Advice, suggest
from zraft.cli.commands.kv.dumps import FORMATS, Dump, Record
from zraft.cli.commands.kv.json_stream import JsonStream
from zraft.cli.commands.kv.options import parse_ttl_ms, verb_group
from zraft.cli.errors import SystemFailure, usage_error
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output, plural
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.connect import call_each, connected, is_missing_lease, repeatable
from zraft.cli.shared.values import excerpt
from zraft.client.values.arguments import ReadLevel
from zraft.errors import ControlError, InvalidCommand, Unsupported
from zraft.inputs.files import STDIN, name_of, read_pieces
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

if TYPE_CHECKING:
    from zraft.client.sync.client import Client
    from zraft.client.sync.kv import KvClient

_BACKUP_HEADS = (b"zSNP\x01", bytes(8) + b"\x04" + bytes(7) + b"\xed\xda\x0c\xed")  # ours, etcd's
MAX_FILE_BYTES = 16 << 30
MAX_BATCH_BYTES = 256 << 10

verbs = verb_group()


@command(
    verbs,
    "kv import",
    examples=[
        "zraft kv import all.jsonl",
        'etcdctl get --prefix "" -w json | zraft kv import',
        "consul kv export | zraft kv import",
    ],
)
def import_(
    run: CommandContext,
    file: str = argument("[FILE]", "The export (default: stdin).", default=STDIN),
    format_: str | None = option("KIND", "zraft, etcdctl or consul (default: as the file begins)."),
    leased: str | None = option(
        "HOW",
        "For keys with a lease: skip, permanent, or a new time to live such as 10m. "
        "Default: the time that they had left; skip where the file does not say.",
        names="--leased-keys",
    ),
    dry_run: bool = switch("Check the file, and write nothing."),
) -> None:
    """Put the keys of an export into the store; it may be from zraft, etcdctl or consul.

    Keys that exist are overwritten, and other keys stay. A damaged or incomplete file changes
    nothing. If the import is interrupted, run it again. A file from etcdctl also raises the
    store's revision above etcd's, so that watches can resume.
    """
    format_ = "etcdctl" if format_ == "etcd" else format_
    if format_ is not None and format_ not in FORMATS:
        raise usage_error(f'--format: no format "{format_}"', FORMATS, format_)
    policy = LeasePolicy(leased)
    out = run.out
    if file == STDIN and not run.no_input:
        raise ControlError("no file given, and stdin is a terminal", try_=suggest("kv import FILE"))
    _refuse_backup(Path(file))
    if not dry_run:
        run.cluster_file()  # fail before a pipe is used up
    with tempfile.TemporaryFile() as spool, out.working("checking"):
        pieces = read_pieces(file, what="the export", limit_bytes=MAX_FILE_BYTES)
        dump = Dump(JsonStream(pieces, name_of(file)), format_)
        total = _spool(policy.apply(dump.records()), spool, out)
        written = Written()
        if not dry_run:
            again = suggest("kv import", file, format=format_, leased_keys=leased)
            written = _write(run, dump, spool, total, again)
    imported = total - written.expired - len(written.kept)
    skipped = policy.skipped + Counter(expired=written.expired)
    document = {
        "schema": "zraft.kv.import/1",
        "ok": True,
        "format": dump.format,
        "dry_run": dry_run,
        "imported": imported,
        "skipped": skipped.total() + len(written.kept),
        "source_revision": dump.revision or None,
        "revision_raised": written.is_raised,
    }
    verb = "would import" if dry_run else "imported"
    rest = f", skipped {skipped.total()} with a lease" if skipped else ""
    out.result(document, lambda: out.line(f"OK  {verb} {plural(imported, 'key')}{rest}"))
    _warn(out, dump, written, skipped)
    if dump.revision and not written.is_raised and not dry_run:
        why = "needs 0.6.0 on all nodes" if dump.revision < MAX_REVISION else "is too high"
        out.warning(
            f"the revision was not raised above etcd's, {dump.revision}: that {why}. A watch that"
            " resumes there may miss changes, so restart the programs that watch"
        )


class Written(NamedTuple):
    """What came of the writes of an import."""

    is_raised: bool = False  # the store's revision is above that of the dump
    expired: int = 0  # keys whose lease ended before their turn
    kept: Sequence[bytes] = ()  # doubtful keys that have a value in the store


def _warn(out: Output, dump: Dump, written: Written, skipped: Counter[str]) -> None:
    """Say what the import has left out."""
    for reason, why in (("unknown", "of unknown length"), ("expired", "that has expired")):
        if skipped[reason]:
            out.warning(
                f"skipped {plural(skipped[reason], 'key')} with a lease {why}; to import such "
                "keys, add --leased-keys permanent, or a time to live: --leased-keys 10m"
            )
    if dump.dropped_flags:
        out.warning(f"zraft has no flags: dropped those of {plural(dump.dropped_flags, 'key')}")
    for key in sorted(dump.doubtful):
        done = "it keeps its value" if key in written.kept else "it counts as empty"
        out.warning(
            f'the file has no value for "{excerpt(key)}", as after etcdctl get --keys-only, so'
            f" {done}; if the value is meant to be empty, add --format etcdctl"
        )


class LeasePolicy:
    """The `--leased-keys` policy for keys that had a lease."""

    def __init__(self, choice: str | None) -> None:
        self.skipped: Counter[str] = Counter()
        self._choice = choice
        self._ttl_ms = None
        if choice is not None and choice not in {"skip", "permanent"}:
            if not choice[:1].isdigit():
                known = ("skip", "permanent", "a time such as 10m")
                raise usage_error(f'--leased-keys: no choice "{choice}"', known, choice)
            self._ttl_ms = parse_ttl_ms(choice, "--leased-keys")

    def apply(self, records: Iterable[Record]) -> Iterator[Record]:
        """Yield the records to import. Each one that has a lease has a time to live."""
        for record in records:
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


def _spool(records: Iterable[Record], spool: IO[bytes], out: Output) -> int:
    """Write all records to the temporary file, and return their number."""
    pack, total = msgpack.Packer().pack, 0
    try:
        for total, record in enumerate(records, 1):
            spool.write(pack(record))
            if total % 1000 == 0:
                out.progress(f"checked {total:,} keys")
        spool.seek(0)
    except ControlError as error:
        error.why = "; ".join(filter(None, (error.why, "nothing was imported")))
        raise
    except OSError as error:
        raise SystemFailure(
            f"{tempfile.gettempdir()}: {error.strerror}; nothing was imported",
            why="the keys wait in a temporary file until the whole export is checked",
            try_="set TMPDIR to a directory with room for the export",
        ) from None
    return total


def _write(run: CommandContext, dump: Dump, spool: IO[bytes], total: int, again: Advice) -> Written:
    """Raise the revision if the dump has one, and put the records of the temporary file."""
    done = expired = 0
    kept: list[bytes] = []

    def progress() -> str:
        return f"the import is incomplete: {done:,} of {total:,} keys are written" if done else ""

    try:
        with (
            repeatable(progress, again),
            connected(run, None) as (client, _),
            client.session() as session,
        ):
            is_raised = 0 < dump.revision < MAX_REVISION and _raise(client, dump.revision + 1)
            writer = BatchWriter(client, session.kv)
            for batch in batches(Record(*fields) for fields in msgpack.Unpacker(spool)):
                doubtful = (one.key for one in batch if not one.value and one.key in dump.doubtful)
                with_value = [key for key in doubtful if session.kv.get(key)]
                kept += with_value
                records = [one for one in batch if one.key not in with_value]
                expired += len(records) - writer.write(records)
                done += len(batch)
                run.out.progress(f"imported {done:,} of {total:,} keys")
    except KeyboardInterrupt:
        run.out.warning(f"{progress() or 'the import is incomplete'}; run it again to finish")
        raise
    return Written(is_raised, expired, kept)


def _refuse_backup(path: Path) -> None:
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
                alive = self._still_leased(batch) if is_missing_lease(error) else batch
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
