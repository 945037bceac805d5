"""`zraft kv export`: write the keys with a prefix as JSON Lines."""

import contextlib
from functools import partial
from pathlib import Path

from zraft.advice import suggest
from zraft.cli.commands.kv.bounds import Bounds, End, Exact
from zraft.cli.commands.kv.options import (
    At,
    Bound,
    Level,
    Prefix,
    Revision,
    read_options,
    verb_group,
)
from zraft.cli.errors import SystemFailure
from zraft.cli.kv_text.exporting import (
    Expiries,
    Exporter,
)
from zraft.cli.kv_text.listing import Listing
from zraft.cli.kv_text.values import excerpt
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of, plural
from zraft.cli.parameters import option
from zraft.cli.shared.connect import connected
from zraft.cli.shared.values import explain_no_match, write_bytes
from zraft.cli.stdout import make_file_private
from zraft.text import printable

verbs = verb_group()


@command(
    verbs,
    "kv export",
    examples=["zraft kv export > all.jsonl", "zraft kv export user/ --file users.jsonl"],
)
def export(
    run: CommandContext,
    prefix: Prefix = "",
    file: str = option(
        "FILE",
        "Write to this file, which is replaced only on success (default: stdout).",
        default="-",
        names="-f",
        show_default=False,
    ),
    revision: Revision = 0,
    consistency: Level = "linearizable",
    max_staleness: Bound = None,
    at: At = None,
    exact: Exact = False,
    end: End = None,
) -> None:
    """Write the keys that start with a prefix as JSON Lines, all at one revision.

    Binary keys and values are exact. A key with a lease is written with the time that it has left.
    `zraft kv import` reads the result.
    """
    options = read_options(revision, consistency, max_staleness)
    bounds = Bounds(prefix, exact, end)
    out = run.out
    file = "-" if file == "/dev/stdout" else file  # or the summary would follow the keys there
    if file == "-":
        make_file_private(out.stdout)
    shares_terminal = file == "-" and out.stdout.isatty()
    with (
        bounds.advising("kv export"),
        connected(run, at) as (client, target),
        contextlib.nullcontext() if shares_terminal else out.working("exporting"),
    ):
        listing = Listing(client.kv, bounds.keys(), options, target)
        exporter = Exporter(listing, Expiries(client, options, target), prefix, out.progress)
        if file == "-":
            exporter.write(listing.stream(), partial(write_bytes, out))
        else:
            try:
                exporter.save(Path(file))
            except OSError as error:
                what = f"{printable(file)}: the export cannot be written"
                raise SystemFailure(what, why=error.strerror or str(error)) from None
    of = f' with prefix "{excerpt(prefix)}"' if prefix else ""
    if bounds.flags():
        of = f" ({bounds.describe()})"
    summary = f"exported {plural(listing.count, 'key')}{of} at revision {listing.revision}"
    if file != "-":
        document = document_of(
            "zraft.kv.exported/1",
            file=file,
            prefix=prefix,
            **bounds.flags(),
            keys=listing.count,
            revision=listing.revision,
        )
        out.result(document, lambda: out.line(f"OK  {summary} to {file}"))
    elif not out.machine:
        out.message(summary)
    if not listing.count:
        explain_no_match(out, prefix)
        if file == "-" and prefix.endswith((".json", ".jsonl")):
            meant = suggest("kv export", file=prefix)
            out.message("the argument is a prefix; to write a file: " + meant)
