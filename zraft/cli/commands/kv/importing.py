"""`zraft kv import`: put the keys of an export into the store."""

import tempfile
from collections import Counter
from pathlib import Path
from typing import IO

from zraft.advice import Advice, suggest
from zraft.cli.commands.kv.options import parse_ttl_ms, verb_group
from zraft.cli.errors import SystemFailure, usage_error
from zraft.cli.kv_text.dumps import FORMATS, Dump
from zraft.cli.kv_text.importing import (
    MAX_FILE_BYTES,
    LeasePolicy,
    Written,
    check_into,
    refuse_backup,
    write_all,
)
from zraft.cli.kv_text.json_stream import JsonStream
from zraft.cli.kv_text.values import excerpt
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output, document_of, plural
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.connect import connected, repeatable
from zraft.errors import ControlError
from zraft.inputs.files import STDIN, name_of, read_pieces
from zraft.machine.kv.commands import (
    MAX_REVISION,
)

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
    policy = lease_policy(leased)
    out = run.out
    if file == STDIN and not run.no_input:
        raise ControlError("no file given, and stdin is a terminal", try_=suggest("kv import FILE"))
    refuse_backup(Path(file))
    if not dry_run:
        run.cluster_file()  # fail before a pipe is used up
    with tempfile.TemporaryFile() as spool, out.working("checking"):
        pieces = read_pieces(file, what="the export", limit_bytes=MAX_FILE_BYTES)
        dump = Dump(JsonStream(pieces, name_of(file)), format_)
        try:
            total = check_into(policy.apply(dump.records()), spool, out.progress)
        except OSError as error:
            raise SystemFailure(
                f"{tempfile.gettempdir()}: {error.strerror}; nothing was imported",
                why="the keys wait in a temporary file until the whole export is checked",
                try_="set TMPDIR to a directory with room for the export",
            ) from None
        written = Written()
        if not dry_run:
            again = suggest("kv import", file, format=format_, leased_keys=leased)
            written = _write(run, dump, spool, total, again)
    imported = total - written.expired - len(written.kept)
    skipped = policy.skipped + Counter(expired=written.expired)
    document = document_of(
        "zraft.kv.import/1",
        format=dump.format,
        dry_run=dry_run,
        imported=imported,
        skipped=skipped.total() + len(written.kept),
        source_revision=dump.revision or None,
        revision_raised=written.is_raised,
    )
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


def lease_policy(choice: str | None) -> LeasePolicy:
    """Parse `--leased-keys`."""
    if choice is None or choice in {"skip", "permanent"}:
        return LeasePolicy(choice)
    if not choice[:1].isdigit():
        known = ("skip", "permanent", "a time such as 10m")
        raise usage_error(f'--leased-keys: no choice "{choice}"', known, choice)
    return LeasePolicy(parse_ttl_ms(choice, "--leased-keys"))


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


def _write(run: CommandContext, dump: Dump, spool: IO[bytes], total: int, again: Advice) -> Written:
    written = Written()

    def progress() -> str:
        counts = f"{written.done:,} of {total:,} keys are written"
        return f"the import is incomplete: {counts}" if written.done else ""

    def show() -> None:
        run.out.progress(f"imported {written.done:,} of {total:,} keys")

    try:
        with repeatable(progress, again), connected(run, None) as (client, _):
            write_all(client, dump, spool, written, show)
    except KeyboardInterrupt:
        run.out.warning(f"{progress() or 'the import is incomplete'}; run it again to finish")
        raise
    return written
