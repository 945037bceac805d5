"""The verbs of `zraft kv` for all keys with a prefix: scan, ls, count and delete --prefix."""

from collections.abc import Callable, Iterable
from typing import Any

from zraft.advice import suggest
from zraft.cli.commands.kv.bounds import Bounds, End, Exact
from zraft.cli.commands.kv.options import (
    At,
    Bound,
    Encoding,
    KeysOnly,
    Level,
    Limit,
    Prefix,
    Revision,
    read_options,
    verb_group,
)
from zraft.cli.confirm import confirm
from zraft.cli.errors import EXIT_OK
from zraft.cli.kv_text.listing import Listing
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output, document_of, plural
from zraft.cli.shared.connect import connected, repeatable
from zraft.cli.shared.values import (
    check_encoding,
    explain_no_match,
    item_fields,
    served_fields,
    shown,
    to_bytes,
)
from zraft.machine.kv.commands import DeleteRange, Txn, prefix_end
from zraft.machine.kv.results import KeyValue
from zraft.protocol.results import to_json

verbs = verb_group()


@command(
    verbs, "kv scan", examples=["zraft kv scan user/ --limit 100", "zraft kv scan --keys-only"]
)
def scan(
    run: CommandContext,
    prefix: Prefix = "",
    limit: Limit = None,
    keys_only: KeysOnly = False,
    revision: Revision = 0,
    consistency: Level = "linearizable",
    max_staleness: Bound = None,
    at: At = None,
    encoding: Encoding = None,
    exact: Exact = False,
    end: End = None,
) -> int:
    """List the keys that start with a prefix, in order, all at one revision."""
    options = read_options(revision, consistency, max_staleness)
    check_encoding(encoding)
    out = run.out
    bounds = Bounds(prefix, exact, end)
    head = {"schema": "zraft.kv.scan/1", "prefix": prefix, **bounds.flags()}

    def documents(pages: Iterable[list[KeyValue]]) -> Iterable[list[dict[str, Any]]]:
        return ([item_fields(item, encoding, keys_only) for item in page] for page in pages)

    def tail() -> dict[str, Any]:
        return {
            "count": listing.count,
            "more": listing.more,
            "revision": listing.revision,
            **options.fields(listing.last),
            **served_fields(listing.last),
            "ok": True,
        }

    with (
        bounds.advising("kv ls" if keys_only else "kv scan"),
        connected(run, at) as (client, target),
    ):
        listing = Listing(
            client.kv, bounds.keys(), options, target, limit=limit, keys_only=keys_only
        )
        if out.field is not None or (out.quiet and not out.machine):
            # The keys are kept only for a field among them.
            keep = (out.field or "").partition(".")[0] == "items"
            items = listing.retrying(
                lambda: [item for page in documents(listing.pages()) if keep for item in page]
            )
            out.result({**head, "items": items, **tail()}, lambda: None)
        elif out.machine:
            _print_document(out, head, documents(listing.stream()), tail)
        elif keys_only:
            for page in listing.stream():
                out.lines(shown(item.key) for item in page)
        else:
            rows = ([_row(item, encoding) for item in page] for page in listing.stream())
            out.long_table(("KEY", "REV", "VALUE"), rows)
    if listing.is_mixed:
        out.warning(
            "the store changed during the scan, so the keys are from several revisions; "
            "reading one revision needs zraft 0.4.0 on all members"
        )
    if listing.more and out.mode != "json":
        out.stdout.flush()
        out.message(f"more keys are left: stopped at --limit {limit}")
    elif not listing.count and not out.machine:
        out.message("no keys")
        explain_no_match(out, prefix)
    return EXIT_OK


def _row(item: KeyValue, encoding: str | None) -> tuple[str, str, str]:
    return shown(item.key), str(item.mod_revision), shown(item.value, encoding)


def _print_document(
    out: Output,
    head: dict[str, Any],
    pages: Iterable[list[dict[str, Any]]],
    tail: Callable[[], dict[str, Any]],
) -> None:
    """Print one JSON document while its items arrive. After a failure it is not valid JSON."""
    opening, separator = to_json(head)[:-1] + ',"items":[', ""
    for page in pages:
        out.stdout.write(opening + separator + to_json(page)[1:-1])
        opening, separator = "", ","
    out.line(f"{opening}],{to_json(tail())[1:]}")


@command(verbs, "kv ls", examples=["zraft kv ls", "zraft kv ls user/"])
def ls(
    run: CommandContext,
    prefix: Prefix = "",
    limit: Limit = None,
    revision: Revision = 0,
    consistency: Level = "linearizable",
    max_staleness: Bound = None,
    at: At = None,
    exact: Exact = False,
    end: End = None,
) -> int:
    """List the keys that start with a prefix, without their values."""
    return scan(
        run, prefix, limit, True, revision, consistency, max_staleness, at, None, exact, end
    )


@command(verbs, "kv count", examples=["zraft kv count", "zraft kv count user/"])
def count(
    run: CommandContext,
    prefix: Prefix = "",
    revision: Revision = 0,
    consistency: Level = "linearizable",
    max_staleness: Bound = None,
    at: At = None,
    exact: Exact = False,
    end: End = None,
) -> None:
    """Print how many keys start with a prefix."""
    options = read_options(revision, consistency, max_staleness)
    bounds = Bounds(prefix, exact, end)
    with bounds.advising("kv count"), connected(run, at) as (client, target):
        total = client.kv.count(bounds.keys(), **options._asdict(), at=target)
    document = document_of("zraft.kv.count/1", prefix=prefix, count=total, **bounds.flags())
    run.out.result(document, lambda: run.out.line(str(total)))
    if not total:
        explain_no_match(run.out, prefix)


def delete_prefix(run: CommandContext, prefix: str, at: str | None, *, yes: bool) -> int:
    """Delete all keys with a prefix, in one transaction; below level 5, in several."""
    if not prefix and not yes:  # most often a shell variable that was not set
        question = f'Delete every key of cluster "{run.cluster}"'
        confirm(run, question, flag="--yes", again=suggest("kv delete --prefix", ""))
    start = to_bytes(prefix)
    txn = Txn([], [DeleteRange(start, prefix_end(start))])
    deleted = 0

    def progress() -> str:
        return f"deleted {plural(deleted, 'key')}; more may be left" if deleted else ""

    with (
        repeatable(progress, suggest("kv delete", prefix, prefix=True, yes=not prefix)),
        connected(run, at) as (client, target),
        client.session() as session,
        run.out.working("deleting"),
    ):
        while True:
            result = session.kv.transact(txn, at=target)
            deleted += sum(part for part in result.responses if isinstance(part, int))
            if not result.more:
                break
            run.out.progress(f"deleted {deleted:,} keys")
    document = document_of(
        "zraft.kv.delete/1",
        prefix=prefix,
        deleted=deleted,
        rev=result.revision,
        **served_fields(result),
    )
    line = f"OK  deleted {plural(deleted, 'key')}  rev {result.revision}"
    run.out.result(document, lambda: run.out.line(line))
    if not deleted:
        explain_no_match(run.out, prefix)
    return EXIT_OK
