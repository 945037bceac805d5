"""`zraft kv txn`: runs a transaction that is written as text, and prints what it did."""

from collections.abc import Iterator
from typing import Any

from zraft.advice import suggest
from zraft.cli.commands.kv.options import At, Encoding, RequestId, verb_group
from zraft.cli.errors import EXIT_OK, CasConflict, usage_error
from zraft.cli.kv_text.txn_text import FORMATS, parse_txn
from zraft.cli.kv_text.values import excerpt
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of, plural
from zraft.cli.parameters import argument, option
from zraft.cli.shared.connect import is_missing_lease, writing
from zraft.cli.shared.values import check_encoding, item_fields, served_fields, shown
from zraft.errors import InvalidCommand
from zraft.inputs.files import STDIN, name_of, read_text
from zraft.machine.kv.commands import MAX_DELETED_KEYS, Operation, Range, RangeFlag, Take, Txn
from zraft.machine.kv.results import KeyValue, RangeResult, Response, TxnResult

MAX_TEXT_BYTES = 13 << 20  # the largest request with every byte as an escape, in UTF-16

verbs = verb_group()


@command(
    verbs,
    "kv txn",
    examples=[
        "zraft kv txn < transfer.txn",
        "printf 'put a 1\\nput b 2' | zraft kv txn",
        "zraft kv txn --format etcdctl from-etcd.txn",
    ],
)
def txn(
    run: CommandContext,
    file: str = argument("[FILE]", "The transaction (default: stdin).", default=STDIN),
    format_: str | None = option(
        "KIND", 'zraft or etcdctl. Default: etcdctl if it begins like mod("key") > "0".'
    ),
    at: At = None,
    encoding: Encoding = None,
    request_id: RequestId = None,
) -> int:
    """Run a transaction: all of it, or nothing. Exit 5 if its conditions are false.

    \b
    if
        version job/1 = 0       # or value, created, modified, lease; !=, <, >
        every version job/ < 9  # each key that starts with job/
    then
        put job/1 'all mine'    # or get, scan, take, delete, delete-prefix
    else
        get job/1

    Quote words as in a shell. To attach a lease: put KEY VALUE --lease LEASE.
    """
    check_encoding(encoding)
    format_ = "etcdctl" if format_ == "etcd" else format_
    if format_ is not None and format_ not in FORMATS:
        raise usage_error(f'--format: no format "{format_}"', FORMATS, format_)
    if file == STDIN and not run.no_input:
        run.out.hint("type the transaction, then press Ctrl-D")
    text = read_text(file, what="the transaction", limit_bytes=MAX_TEXT_BYTES)
    wanted = parse_txn(text, encoding=encoding, format_=format_, name=name_of(file))
    if not any(wanted):
        run.out.warning(
            f"{name_of(file)}: the transaction is empty: it has no condition and no operation"
        )
    source = "FILE" if file == STDIN else file
    again = suggest("kv txn", source, format=format_, encoding=encoding)
    with writing(run, at, request_id, again) as (kv, target):
        try:
            result = kv.transact(wanted, at=target)
        except InvalidCommand as error:
            if is_missing_lease(error):
                error.advice = ("a word after a value is a lease id: quote a value with spaces",)
            raise
    steps = list(_steps(wanted, result))
    warnings = [warning for step in steps if (warning := _shortfall(*step))]
    document = document_of(
        "zraft.kv.txn/1",
        **_document(result, encoding),
        rev=result.revision,
        **served_fields(result),
    )

    def human() -> None:
        run.out.message(f"{'then' if result.succeeded else 'else'}  rev {result.revision}")
        for operation, response in steps:
            run.out.lines(_lines(operation, response, encoding))

    run.out.result(document, human)
    if document["more"]:
        run.out.warning(
            f"more keys are left: one transaction deletes at most {MAX_DELETED_KEYS:,}"
            " until all members run zraft 0.5.0; " + suggest("kv delete --prefix") + " deletes all"
        )
    for warning in warnings:
        run.out.warning(warning)
    return EXIT_OK if result.succeeded else CasConflict.exit_code


def _steps(wanted: Txn, result: TxnResult) -> Iterator[tuple[Operation, Response]]:
    """Yield each operation that ran with its response, those of nested transactions too."""
    branch = wanted.then if result.succeeded else wanted.otherwise
    # Not strict: a repeated --request-id gets the answer of the first request, whatever it was.
    for operation, response in zip(branch, result.responses, strict=False):
        if isinstance(operation, Txn) and isinstance(response, TxnResult):
            yield from _steps(operation, response)
        else:
            yield operation, response


def _lines(operation: Operation, response: Response, encoding: str | None) -> list[str]:
    """Return what an operation read."""
    if isinstance(response, KeyValue):
        items = [response]
    elif isinstance(response, RangeResult):
        items = response.items
        if _has_flag(operation, RangeFlag.COUNT_ONLY):
            return [str(response.total)]
    else:
        return []
    if _has_flag(operation, RangeFlag.KEYS_ONLY):
        return [shown(item.key) for item in items]
    return [f"{shown(item.key)}={shown(item.value, encoding)}" for item in items]


def _has_flag(operation: Operation, flag: RangeFlag) -> bool:
    return isinstance(operation, Range) and flag in operation.flags


def _shortfall(operation: Operation, response: Response) -> str | None:
    """Return the warning for a scan or a take that did not reach the end of its range."""
    if not (isinstance(operation, Range | Take) and isinstance(response, RangeResult)):
        return None
    if not response.more or _has_flag(operation, RangeFlag.COUNT_ONLY):
        return None
    verb = "take" if isinstance(operation, Take) else "scan"
    count = plural(len(response.items), "key")
    return f'more keys are left: {verb} "{excerpt(operation.start)}" stopped after {count}'


def _document(result: TxnResult, encoding: str | None) -> dict[str, Any]:
    """Return the JSON fields of a result. `more`: a range to delete still has keys."""
    responses: list[Any] = []
    more = result.more
    for response in result.responses:
        if isinstance(response, KeyValue):
            responses.append(item_fields(response, encoding))
        elif isinstance(response, RangeResult):
            items = [item_fields(item, encoding) for item in response.items]
            responses.append({"items": items, "more": response.more, "total": response.total})
        elif isinstance(response, TxnResult):
            responses.append(_document(response, encoding))
            more |= responses[-1]["more"]
        else:
            responses.append(response)
    return {"succeeded": result.succeeded, "responses": responses, "more": more}
