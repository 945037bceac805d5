"""`zraft call`: call a command or a query of a replicated class, without having its code."""

import json
from typing import Any

import msgspec
import typer

from zraft.advice import suggest
from zraft.cli.commands.kv.options import At, Level, RequestId, read_options
from zraft.cli.commands.shell.remote import TIMEOUT_MS, RemoteClass
from zraft.cli.errors import MethodRaised
from zraft.cli.kv_text.values import excerpt
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
from zraft.cli.parameters import argument
from zraft.cli.shared.connect import connected
from zraft.cli.shared.values import to_bytes, write_value
from zraft.errors import ControlError, OutcomeUnknown, Unsupported, ZraftError
from zraft.machine.objects import shell
from zraft.text import escape_controls_in_json, printable
lazy from zraft.client.sync.client import Client
lazy from zraft.machine.objects.calls import RAISED, RETURNED, split_result
lazy from zraft.machine.objects.exact import ExactCodec
lazy from zraft.machine.objects.typed_text import to_jsonable
lazy from zraft.machine.objects.values import Codec

app = typer.Typer(add_completion=False, rich_markup_mode=None)

_RaisedError = tuple[list[str], list[Any], dict[str, Any]]  # see `zraft.machine.objects.calls`


@command(
    app,
    "call",
    examples=[
        "zraft call Shop",
        "zraft call Shop.place sku=apple count=2",
        "zraft call Shop.restock 'counts={\"apple\": 5}' note:=null --json",
    ],
)
def call(
    run: CommandContext,
    target: str = argument("CLASS.METHOD", "What to call. CLASS alone lists its methods."),
    arguments: list[str] | None = argument(
        "[NAME=VALUE]...",
        "The argument's type decides what VALUE means. NAME:=VALUE takes JSON.",
        default=None,
    ),
    at: At = None,
    consistency: Level = "linearizable",
    request_id: RequestId = None,
) -> None:
    """Call a command or a query of a replicated class, and print what it returns.

    This machine does not need the class. A command is applied once. Exit 2 if the method raises.
    """
    name, _, method = target.rpartition(":")[2].partition(".")
    typed = [*map(_split_argument, arguments or ())]
    if not name.isidentifier() or (typed and not method):
        raise ControlError(
            f'"{excerpt(target)}" is not a class with a method',
            try_=suggest("call Shop.place sku=apple"),
        )
    level = read_options(0, consistency, None).consistency
    with connected(run, at, default_ms=TIMEOUT_MS) as (client, node):
        remote = RemoteClass(client, name, node, level)
        if not method:
            _print_methods(run, name, remote.ask(shell.ListMethods(name), shell.Methods))
            return
        prepared = remote.ask(shell.Prepare(name, method, typed), shell.Prepared)
        if not prepared.writes:
            body = remote.query(prepared.call)
        else:
            try:
                body = _send_once(client, remote.addressed(prepared.call), node, request_id)
            except OutcomeUnknown as error:
                again = suggest("call", target, *arguments or (), request_id=error.request_id)
                error.advice = (again + "    # safe: it is applied at most once", *error.advice)
                raise
        returned = _returned(f"{name}.{method}", body)
        result = _as_json(run, remote, method, returned, has_records=prepared.has_records)
    document = document_of("zraft.call/1", **{"class": name}, method=method, result=result)
    run.out.result(document, lambda: _print_result(run, result))


def _split_argument(word: str) -> shell.Argument:
    """Split at the first equals sign: the value may have more of them."""
    name, equals, value = word.partition("=")
    if not equals or not name.removesuffix(":").replace("-", "_").isidentifier():
        raise ControlError(
            f'"{excerpt(word)}" is not NAME=VALUE',
            why="each argument needs its name, and no space around the =",
            try_=suggest("call Shop.place sku=apple", "note=two words"),
        )
    return name.removesuffix(":"), name.endswith(":"), to_bytes(value)


def _send_once(client: Client, body: bytes, node: str | None, request_id: str | None) -> bytes:
    if request_id is not None:
        return client.repeat(request_id).command(body, at=node)
    with client.session() as session:
        return session.command(body, at=node)


def _returned(called: str, body: bytes) -> bytes:
    """Return the encoded value of a method that has returned; else raise."""
    outcome, data = split_result(body)
    if outcome == RETURNED:
        return bytes(data)
    if outcome != RAISED:
        raise Unsupported(
            f"the cluster cannot run this call of {called}; nothing changed",
            why="its nodes have a class that is not in force yet",
            try_=suggest("cluster deploy"),
        )
    names, arguments, attributes = msgspec.msgpack.decode(data, type=_RaisedError)
    text = ", ".join(map(str, arguments))
    raise MethodRaised(
        f"{called} raised {names[0]}{': ' if text else ''}{text}",
        why="\n".join(map(str, attributes.get("__notes__") or ())).rstrip(),
        details={"raised": names[0], "arguments": to_jsonable(arguments)},
    )


def _as_json(
    run: CommandContext, remote: RemoteClass, method: str, returned: bytes, *, has_records: bool
) -> Any:
    if has_records:
        try:
            translated = remote.ask(
                shell.Translate(remote.name, method, returned), shell.Translated
            )
        except ZraftError as error:  # the call has succeeded, so this must not look like a failure
            lack = "the result's records may lack their names and the fields that have a default"
            run.out.warning(f"{lack}: {printable(error.what)}")
        else:
            return msgspec.json.decode(translated.json)
    return to_jsonable(ExactCodec(Codec(Any)).decode(returned))


def _print_result(run: CommandContext, result: object) -> None:
    """Print a text as it is, nothing for None, and JSON for the rest."""
    if isinstance(result, str):
        write_value(run.out, result.encode(), None)
    elif result is not None:
        text = escape_controls_in_json(json.dumps(result, ensure_ascii=False))
        write_value(run.out, text.encode(), None)


def _print_methods(run: CommandContext, name: str, found: shell.Methods) -> None:
    rows = [
        ["command" if one.writes else "query", one.name + one.signature, one.summary]
        for one in found.methods
    ]
    methods = msgspec.to_builtins(found.methods)
    document = document_of("zraft.call.methods/1", **{"class": name}, methods=methods)
    run.out.result(document, lambda: run.out.table(["KIND", "METHOD", ""], rows))
