"""The answers to `zraft call`. Only a node has the class, and so the types of its methods."""

import inspect
import re
from collections.abc import Mapping
from typing import get_type_hints

import msgspec

from zraft.errors import did_you_mean
from zraft.machine.base import CommandError
from zraft.machine.objects import shell
from zraft.machine.objects.addressed import NOT_A_CALL, SHELL_HEAD, SQL_HEAD
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.classes import AnyMethod, in_force
from zraft.machine.objects.typed_text import parse_json, parse_text, to_jsonable
from zraft.machine.objects.values import MISFITS

_decode_request = msgspec.msgpack.Decoder(shell.ShellRequest).decode


def answer_shell(kind: type, version: int, request: bytes) -> bytes:
    """Answer a request that begins with `SHELL_HEAD`; CommandError if it is malformed."""
    if request.startswith(SQL_HEAD):  # a database does not pass these on
        why = "it is not a zraft.Database"
        try_ = f"zraft call {kind.__name__}    lists its methods"
        return msgspec.msgpack.encode(shell.Mistake(f"{kind.__name__} has no tables", why, (try_,)))
    try:
        asked = _decode_request(request.removeprefix(SHELL_HEAD))
    except MISFITS:
        raise CommandError(NOT_A_CALL) from None
    return msgspec.msgpack.encode(_answer(kind, in_force(kind, version), asked))


def _answer(
    kind: type, methods: Mapping[str, AnyMethod], asked: shell.ShellRequest
) -> shell.ShellAnswer:
    if asked.kind != kind.__name__:
        return shell.other_class(asked.kind, kind)
    if isinstance(asked, shell.ListMethods):
        return shell.Methods([_info(methods[name]) for name in sorted(methods)])
    method = methods.get(asked.method)
    if method is None:
        meant = did_you_mean(asked.method[:200], [*methods])
        return shell.Mistake(
            f"{asked.kind} has no method {asked.method:.200}",
            f"its commands and queries are {', '.join(sorted(methods))}",
            (f"did you mean {asked.kind}.{meant}?",) if meant else (),
        )
    if isinstance(asked, shell.Prepare):
        return _prepare(kind, method, asked.arguments)
    try:
        value = method.signature.exact_result.decode(asked.value)
    except MISFITS as misfit:
        return shell.Mistake(f"{method.name} returns another type", str(misfit))
    return shell.Translated(msgspec.json.encode(to_jsonable(value)))


def _prepare(
    kind: type, method: AnyMethod, typed: list[shell.Argument]
) -> shell.Prepared | shell.Mistake:
    called = f"{kind.__name__}.{method.name}"
    signature = method.signature
    usage = (f"it is {called}{_signature_of(method)}",)
    hints = get_type_hints(method.function, include_extras=True)
    arguments = {}
    for given_name, is_json, text in typed:
        name = given_name.replace("-", "_")
        if name not in signature.parameters:
            return shell.Mistake(f"{called} has no argument {given_name:.200}", try_=usage)
        if name in arguments:
            return shell.Mistake(f"the argument {name} is given twice", try_=usage)
        try:
            arguments[name] = (parse_json if is_json else parse_text)(text, hints[name])
        except MISFITS as misfit:
            shown = text[:200].decode(errors="backslashreplace")
            return shell.Mistake(f'{called} cannot take "{shown}" as {name}', str(misfit), usage)
    if missing := sorted(signature.required - arguments.keys()):
        needed = " ".join(f"{name}=…" for name in missing)
        return shell.Mistake(f"{called} needs {needed}", try_=usage)
    try:
        call = encode_call(kind, method, **arguments)
    except TypeError as misfit:
        return shell.Mistake(f"{called} cannot take these arguments", str(misfit), usage)
    return shell.Prepared(call, method.writes, signature.result.may_grow)


def _info(method: AnyMethod) -> shell.MethodInfo:
    summary = inspect.cleandoc(method.__doc__ or "").partition("\n")[0]
    return shell.MethodInfo(method.name, method.writes, _signature_of(method), summary)


def _signature_of(method: AnyMethod) -> str:
    hints = get_type_hints(method.function)
    parameters = []
    for name, parameter in method.signature.python.parameters.items():
        default = "" if parameter.default is parameter.empty else f" = {parameter.default!r}"
        parameters.append(f"{name}: {_type_name(hints[name])}{default}")
    return f"({', '.join(parameters)}) -> {_type_name(hints['return'])}"


def _type_name(hint: object) -> str:
    """Spell a type without the modules of its classes. The texts of a `Literal` stay."""
    text = inspect.formatannotation(hint).replace("NoneType", "None")
    return re.sub(r"('[^']*')|(?:[\w<>]+\.)+(?=\w)", lambda found: found[1] or "", text)
