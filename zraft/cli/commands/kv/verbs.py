"""`zraft kv`: read and write the key-value store of a running cluster.

stdout carries only values, byte for byte. Everything else goes to stderr and into the exit code:
4 no such key, 5 the condition was false, 6 certainly not applied, 7 perhaps applied.

This module has the verbs for one key. The others are loaded on first use, so that `kv get` starts
quickly.
"""

from contextlib import AbstractContextManager, nullcontext
from typing import Annotated, Any, ClassVar

from zraft.advice import Text, suggest
from zraft.cli.commands.kv.options import (
    At,
    Bound,
    Encoding,
    Key,
    KeysOnly,
    Level,
    Limit,
    RequestId,
    Revision,
    StoreGroup,
    parse_ttl_ms,
    read_options,
)
from zraft.cli.errors import EXIT_OK, CasConflict
from zraft.cli.kv_text.values import excerpt, key_fields
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.connect import connected, needing_lease, writing
from zraft.cli.shared.values import (
    check_encoding,
    item_fields,
    parse_lease,
    parse_value,
    served_fields,
    to_bytes,
    write_value,
)
from zraft.errors import ControlError, NotFound
lazy from zraft.cli.commands.kv.prefix import delete_prefix, scan
lazy from zraft.cli.commands.trace import explained, full_tracing
lazy from zraft.machine.kv.results import CasResult, DeleteResult, KeyValue, PutResult
lazy from zraft.protocol.client import Answer


class KvGroup(StoreGroup):
    """All verbs of `zraft kv`."""

    modules: ClassVar = {
        "scan": "prefix",
        "ls": "prefix",
        "count": "prefix",
        "ttl": "ttl",
        "txn": "txn",
        "watch": "watch",
        "export": "export",
        "import": "importing",
        "compact": "admin",
        "resolve": "admin",
    }


app = noun(
    "kv",
    "Read and write the replicated key-value store.",
    ["zraft kv put hello world", "zraft kv get hello", "zraft kv scan user/"],
    KvGroup,
)

Explain = Annotated[bool, switch("Show what each node did with the request, and when.")]


def _watching(run: CommandContext, explain: bool) -> AbstractContextManager[None]:
    """With `--explain`, have the nodes log all messages for a moment."""
    if not explain:
        return nullcontext()
    return full_tracing(run)


def _explained(run: CommandContext, explain: bool, answer: Answer) -> dict[str, Any]:
    """With `--explain`, show the path of a request; return its field of the document."""
    if not explain:
        return {}
    return explained(run, answer.request_id)


def _written(
    run: CommandContext,
    schema: str,
    key: str,
    result: PutResult | DeleteResult | CasResult,
    **more: Any,
) -> int:
    """Print that a key was changed."""
    document = document_of(
        schema, **key_fields(to_bytes(key)), rev=result.revision, **served_fields(result), **more
    )
    line = f"OK  rev {result.revision}"
    # A script may take the last word for the revision, so a pipe gets the rest only if it asks.
    if run.out.mode == "wide" or (run.out.mode == "table" and run.out.stdout.isatty()):
        line += f"  index {result.index}  term {result.term}"
    run.out.result(document, lambda: run.out.line(line))
    return EXIT_OK


@command(
    app,
    "kv put",
    examples=[
        "zraft kv put hello world",
        "zraft kv put hello world --explain",
        "zraft kv put config - < config.json",
        "zraft kv put session/7 alive --ttl 30s",
    ],
)
def put(
    run: CommandContext,
    key: Key,
    value: str = argument("VALUE", "The value, or - to read it from stdin."),
    ttl: str | None = option("TIME", "Delete the key after this time, e.g. 30s."),
    lease: str | None = option("LEASE", "Delete the key when this lease expires."),
    at: At = None,
    encoding: Encoding = None,
    request_id: RequestId = None,
    explain: Explain = False,
) -> int:
    """Write a key.

    When the command succeeds, a majority of the nodes has the write on disk. The command
    prints the store's new revision. On a terminal, or with -o wide, it adds the index of the write
    in Raft's log, and the leader's term.
    """
    if ttl is not None and lease is not None:
        raise ControlError(
            "--ttl and --lease cannot be combined", why="--ttl gives the key a lease of its own"
        )
    ttl_s = None if ttl is None else parse_ttl_ms(ttl, "--ttl") / 1000
    lease_id = 0 if lease is None else parse_lease(lease)
    if value == "-" and not run.no_input:
        run.out.hint("type the value, then press Ctrl-D")
    data = parse_value(value, encoding)
    again = suggest("kv put", key, value, ttl=ttl, lease=lease, encoding=encoding)
    with (
        _watching(run, explain),
        writing(run, at, request_id, again) as (kv, target),
        needing_lease(lease_id),
    ):
        result = kv.put(to_bytes(key), data, lease=lease_id, ttl=ttl_s, at=target)
    return _written(run, "zraft.kv.put/1", key, result, **_explained(run, explain, result))


@command(
    app,
    "kv get",
    examples=[
        "zraft kv get hello",
        "zraft kv get --prefix user/",
        "zraft kv get hello --consistency stale --from n3 --json",
    ],
)
def get(
    run: CommandContext,
    key: Key,
    prefix: bool = switch("List the keys that start with KEY, as kv scan does."),
    limit: Limit = None,
    keys_only: KeysOnly = False,
    revision: Revision = 0,
    consistency: Level = "linearizable",
    max_staleness: Bound = None,
    at: At = None,
    encoding: Encoding = None,
    explain: Explain = False,
) -> int:
    """Print the value of a key. Exit 4 if there is no such key."""
    if prefix:
        if explain:
            raise ControlError("--explain does not work with --prefix", why="it traces one request")
        return scan(run, key, limit, keys_only, revision, consistency, max_staleness, at, encoding)
    if limit or keys_only:
        raise ControlError(
            f"{'--limit' if limit else '--keys-only'} needs --prefix",
            try_=suggest("kv get", key, prefix=True, limit=limit, keys_only=keys_only),
        )
    options = read_options(revision, consistency, max_staleness)
    check_encoding(encoding)
    with _watching(run, explain), connected(run, at) as (client, target):
        result = client.kv.entry(to_bytes(key), **options._asdict(), at=target)
    path = _explained(run, explain, result)
    item = result.item
    if item is None:
        who = f"{consistency} read at index {result.index}, answered by {result.node}"
        search = _as_prefix("kv get", key) or suggest("kv scan")
        raise NotFound(f'no key "{excerpt(key)}" ({who})', try_=search)
    document = document_of(
        "zraft.kv.get/1",
        **item_fields(item, encoding),
        **served_fields(result),
        **options.fields(result),
        read_index=result.index,
        revision=result.revision,
        **path,
    )
    run.out.result(document, lambda: write_value(run.out, item.value, encoding))
    return EXIT_OK


@command(app, "kv rm", examples=["zraft kv rm hello", "zraft kv rm --prefix tmp/"])
@command(app, "kv delete", examples=["zraft kv delete hello", "zraft kv delete --prefix tmp/"])
def delete(
    run: CommandContext,
    key: Key,
    prefix: bool = switch("Delete all keys that start with KEY, if any."),
    yes: bool = switch("With an empty prefix: delete all without asking.", names="-y"),
    at: At = None,
    request_id: RequestId = None,
) -> int:
    """Delete a key, or all keys with a prefix. Exit 4 if there is no such key."""
    if prefix:
        if request_id is not None:
            raise ControlError(
                "--request-id does not work with --prefix",
                why="deleting a prefix may take many writes, and is safe to repeat without an id",
            )
        return delete_prefix(run, key, at, yes=yes)
    with writing(run, at, request_id, suggest("kv delete", key)) as (kv, target):
        result = kv.delete_entry(to_bytes(key), at=target)
    if not result.deleted:
        raise NotFound(
            f'no key "{excerpt(key)}"; nothing changed', try_=_as_prefix("kv delete", key)
        )
    return _written(run, "zraft.kv.delete/1", key, result)


def _as_prefix(verb: str, key: str) -> tuple[Text, ...]:
    """Return the command with --prefix, if a missing key looks like a directory or a pattern."""
    prefix = key.rstrip("*")
    is_meant = prefix and "*" not in prefix and key.endswith(("/", "*"))
    return (suggest(verb, prefix, prefix=True),) if is_meant else ()


@command(
    app,
    "kv cas",
    examples=["zraft kv cas x --expect 2 --set 3", "zraft kv cas x --expect-absent --set 1"],
)
def cas(
    run: CommandContext,
    key: Key,
    new: str = option("VALUE", "The new value.", default=..., names="--set"),
    expect: str | None = option("VALUE", "Write only if this is the current value."),
    absent: bool = switch("Write only if the key does not exist.", names="--expect-absent"),
    at: At = None,
    encoding: Encoding = None,
    request_id: RequestId = None,
) -> int:
    """Write a key if it has the expected value. Otherwise show its value and exit 5."""
    if (expect is None) != absent:
        raise ControlError(
            "--expect and --expect-absent cannot be combined"
            if absent
            else "no expected value given",
            why="this command needs either --expect VALUE or --expect-absent",
            try_=suggest("kv cas", key, expect=2, set=3),
        )
    if expect == new == "-":
        raise ControlError("--expect and --set cannot both be read from stdin")
    expected = None if expect is None else parse_value(expect, encoding)
    data = parse_value(new, encoding)
    again = suggest("kv cas", key, expect=expect, expect_absent=absent, set=new, encoding=encoding)
    with writing(run, at, request_id, again) as (kv, target):
        result = kv.compare_and_set(to_bytes(key), expect=expected, set=data, at=target)
    if not result.succeeded:
        raise _conflict(key, expected, result.current, encoding)
    return _written(run, "zraft.kv.cas/1", key, result)


def _conflict(
    key: str, expected: bytes | None, current: KeyValue | None, encoding: str | None
) -> CasConflict:
    name = excerpt(key)
    details: dict[str, Any]
    if current is None:
        found = "there is no such key"
        details = {**key_fields(to_bytes(key)), "actual": None}
    else:
        found = f'its value is "{excerpt(current.value)}" (rev {current.mod_revision})'
        details = {**key_fields(to_bytes(key)), "actual": item_fields(current, encoding)}
    wanted = "no key" if expected is None else f'"{excerpt(expected)}"'
    return CasConflict(
        f'"{name}" does not have the expected value; nothing changed',
        why=f"expected {wanted}, but {found}",
        try_=suggest("kv get", key),
        details=details,
    )


@command(app, "kv incr", examples=["zraft kv incr hits", "zraft kv incr stock --by -3"])
def incr(
    run: CommandContext,
    key: Key,
    by: int = option("N", "Add N; it may be negative.", default=1),
    at: At = None,
    request_id: RequestId = None,
) -> None:
    """Add to the number that a key holds, and print the sum. A missing key holds 0."""
    again = suggest("kv incr", key, by=by)
    with writing(run, at, request_id, again) as (kv, target):
        result = kv.incr(to_bytes(key), by, at=target)
    document = document_of(
        "zraft.kv.incr/1",
        **key_fields(to_bytes(key)),
        value=result.value,
        rev=result.revision,
        **served_fields(result),
    )
    run.out.result(document, lambda: run.out.line(str(result.value)))
