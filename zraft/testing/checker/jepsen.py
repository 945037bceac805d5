"""Turns the events of a Jepsen history into operations of `history`.

The order of the events is the time; `:time` is not used, as in Jepsen's own checkers. An invocation
and the next event of its process are one operation: `:ok` happened, `:fail` did not, and `:info` or
no completion is unknown. The nemesis is left out.

    register    :read, :write, :cas with [old new]
    key-value   :get, :put, :append, :delete with :key; a missing key reads as ""
    mutex       :acquire, :release

With `jepsen.independent`, each value is [key value]. A file does not say which model its test used,
and Knossos and Porcupine read a register's history differently: see `MODELS`.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from zraft.testing.checker.edn import spell
from zraft.testing.checker.history import Kind, LineError, Operation, Status, Value
from zraft.testing.checker.jepsen_events import JepsenEvent, shown


class Model(NamedTuple):
    """The semantics of a register, which a history leaves open. `initial`: its first values."""

    name: str
    nil_is_read: bool
    failed_cas_compares: bool
    initial: tuple[Any, ...]


KNOSSOS = Model("knossos", nil_is_read=False, failed_cas_compares=False, initial=(None, 0))
PORCUPINE = Model("porcupine", nil_is_read=True, failed_cas_compares=True, initial=(None,))
MODELS = {model.name: model for model in (KNOSSOS, PORCUPINE)}

MAX_OPERATIONS = 1_000_000
"""Each takes about 800 bytes until all are read, far more than its lines in a log."""

INITIAL = "initial"
"""The process that gives registers their first value, before the first event."""

_REGISTER = ("read", "write", "cas")
_FUNCTIONS = (*_REGISTER, "get", "put", "append", "delete", "acquire", "release")
_STATUS: dict[str, Status] = {"ok": "ok", "fail": "fail", "info": "unknown"}
_HELD = "held"


class Converted(NamedTuple):
    """The operations of a history, and what was assumed to get them.

    `initial` are the operations of `INITIAL`. `succeeded` counts those with a result to check.
    `by_other_model` has both kinds as a second model reads them; it is empty if they are the same.
    """

    operations: list[Operation]
    initial: list[Operation]
    succeeded: int
    events: int
    assumptions: list[str]
    by_other_model: list[Operation]


class _Call(NamedTuple):
    """An invocation and its completion, with their positions in the history."""

    invoked: int
    invocation: JepsenEvent
    completed: int = 0
    completion: JepsenEvent | None = None


def convert(events: Iterable[JepsenEvent], model: Model, other: Model | None = None) -> Converted:
    """Return the operations of a history.

    Raises:
        LineError: its events do not pair up, or an operation belongs to none of our models.
    """
    pairing = _Pairing()
    calls = sorted(pairing.calls(events), key=lambda call: call.invoked)
    is_independent = _is_independent([call.invocation for call in calls])
    is_register = any(call.invocation.f in _REGISTER for call in calls)
    is_store = any(call.invocation.f in ("get", "put", "append") for call in calls)
    missing = "" if is_store else None
    operations, by_other, succeeded = [], [], 0
    calls.reverse()
    while calls:  # frees each call as its operation is made
        call = calls.pop()
        op = _operation(call, model, is_independent, missing)
        operations.append(op)
        if other is not None and is_register:
            is_shared = op.op == "put" or op.output not in {None, False}
            by_other.append(op if is_shared else _operation(call, other, is_independent, missing))
        succeeded += op.status == "ok" and op.output is not False
    assumptions = _assumptions(model) if is_register else []
    if is_independent:
        assumptions.append("each value is [key value]")
    initial = [*_initial(operations, model)] if is_register else []
    if other is not None:
        by_other[:0] = [*_initial(by_other, other)]
    if by_other == initial + operations:
        by_other = []
    return Converted(operations, initial, succeeded, pairing.events, assumptions, by_other)


def _assumptions(model: Model) -> list[str]:
    return [
        f"a register begins as {' or '.join(map(shown, model.initial))}",
        "a read of nil " + ("found no value" if model.nil_is_read else "says nothing"),
        "a failed cas "
        + ("without an error found another value" if model.failed_cas_compares else "says nothing"),
    ]


class _Pairing:
    """Pairs each invocation with the next event of its process."""

    def __init__(self) -> None:
        self.events = 0

    def calls(self, events: Iterable[JepsenEvent]) -> Iterator[_Call]:
        pending: dict[str | int, _Call] = {}
        invoked = 0
        for event in events:
            self.events += 1
            process = _process(event)
            if event.process == "nemesis":
                continue
            call = pending.pop(process, None)
            if event.type == "invoke":
                if call is not None:
                    why = f"its operation of line {call.invocation.line} has not completed"
                    raise _unpaired(event, "begins a second operation", why)
                _check_function(event)
                invoked += 1
                if invoked > MAX_OPERATIONS:
                    why = f"the limit for Jepsen's formats is {MAX_OPERATIONS:,} operations"
                    raise LineError(event.line, "the history is too long", why)
                pending[process] = _Call(self.events, event)
            elif call is not None:
                if event.f != call.invocation.f:
                    why = f"it invoked {shown(call.invocation.f)} in line {call.invocation.line}"
                    raise _unpaired(event, f"completes {shown(event.f)}", why)
                yield _Call(call.invoked, call.invocation, self.events, event)
            elif event.type != "info":  # a lone :info is only a remark, like a nemesis event
                raise _unpaired(event, "completes an operation", "it has not invoked one")
        yield from pending.values()


def _process(event: JepsenEvent) -> str | int:
    return event.process if type(event.process) in {int, str} else spell(event.process)


def _unpaired(event: JepsenEvent, what: str, why: str) -> LineError:
    return LineError(
        event.line, f"process {shown(event.process)} {what}", why, "check that no lines are missing"
    )


def _check_function(event: JepsenEvent) -> None:
    if event.f not in _FUNCTIONS:
        why = f"zraft has models for :{', :'.join(_FUNCTIONS)}"
        raise _no_model(event, f":f {shown(event.f)}", why)


def _no_model(event: JepsenEvent, what: str, why: str) -> LineError:
    return LineError(
        event.line,
        f"this Jepsen history has {what}, which zraft cannot check",
        why,
        "Jepsen's own checkers have more models; Elle checks transactions",
    )


def _is_pair(value: Any) -> bool:
    return isinstance(value, tuple) and len(value) == 2


def _is_independent(invocations: Sequence[JepsenEvent]) -> bool:
    """Return whether values are [key value]. EDN does not tell these from other vectors."""
    return bool(invocations) and all(
        _is_pair(event.value)
        and event.key is None
        and (event.f != "cas" or _is_pair(event.value[1]))
        for event in invocations
    )


def _operation(call: _Call, model: Model, is_independent: bool, missing: str | None) -> Operation:
    """Return the operation of a call. `missing` is what a key without a value reads as."""
    invocation, completion = call.invocation, call.completion
    status = "unknown" if completion is None else _STATUS[completion.type]
    key, argument, result = invocation.key, invocation.value, None
    if is_independent:
        key, argument = argument
    if completion is not None and status == "ok":
        result = _result(invocation, completion, is_independent)
    kind: Kind
    fields: dict[str, Any] = {}
    match invocation.f:
        case "read":
            kind, fields = "get", {"output": _value(result, missing)}
            if status == "ok" and result is None and not model.nil_is_read:
                status = "unknown"
        case "get":
            kind, fields = "get", {"output": _value(result, missing)}
        case "write" | "put" if _value(argument, missing) is None:
            kind = "delete"
        case "write" | "put":
            kind, fields = "put", {"value": _value(argument)}
        case "append":
            if type(argument) is not str:
                raise _no_model(invocation, f"an :append of {shown(argument)}", "it is no string")
            kind, fields = "append", {"value": argument}
            if not argument:  # it changes nothing, also for a missing key
                status = "fail"
        case "cas":
            if not _is_pair(argument) or _value(argument[1], missing) is None:
                why = "the value of a :cas is [old new], and new is not empty"
                raise _no_model(invocation, f"a :cas of {shown(argument)}", why)
            old, new = (_value(value, missing) for value in argument)
            kind, fields = "cas", {"expected": old, "value": new}
            if status == "ok":
                fields["output"] = True
            elif model.failed_cas_compares and _is_plain_failure(call):
                status, fields["output"] = "ok", False
        case "acquire":
            kind, fields = "cas", {"value": _HELD, "output": True if status == "ok" else None}
        case "release":
            kind, fields = "delete", {"output": True if status == "ok" else None}
        case _:
            kind = "delete"
    return Operation(
        process=_process(invocation),
        op=kind,
        key="" if key is None else key if type(key) is str else spell(key),
        invoke_ns=call.invoked,
        return_ns=None if status == "unknown" else call.completed or None,
        status=status,
        note={"line": invocation.line},
        **fields,
    )


def _result(invocation: JepsenEvent, completion: JepsenEvent, is_independent: bool) -> Any:
    """Return the value of a successful completion."""
    result = completion.value
    is_write = invocation.f in {"write", "cas"}
    if is_write and result is not None and result != invocation.value:
        what = f"a {shown(invocation.f)} that returns {shown(result)}"
        why = f"it was invoked with {shown(invocation.value)}; a plain register returns the same"
        raise _no_model(completion, what, why)
    if not is_independent or invocation.f not in {"read", "get"}:
        return result
    if not _is_pair(result) or result[0] != invocation.value[0]:
        why = f"it was invoked with {shown(invocation.value)} in line {invocation.line}"
        raise LineError(completion.line, f"a read of one key returns {shown(result)}", why)
    return result[1]


def _is_plain_failure(call: _Call) -> bool:
    """Return whether an operation failed without an error, in its own field or for its value."""
    done = call.completion
    if done is None or done.type != "fail":
        return False
    return not done.has_error and done.value == call.invocation.value


def _value(value: Any, missing: str | None = None) -> Value | None:
    """Return a value that equals another only if they are equal in Clojure: 1 is not 1.0."""
    if value is None or value == missing:
        return None
    return value if type(value) in {int, str} else f"<{spell(value)}>"


def _initial(operations: Iterable[Operation], model: Model) -> Iterator[Operation]:
    """Yield concurrent writes of the initial values, so that any of them can be the last."""
    found: dict[str, set[Value | bool | None]] = {}
    for op in operations:
        seen = found.setdefault(op.key, set())
        if op.op == "cas" or (op.op == "get" and op.status == "ok"):
            seen.add(op.expected if op.op == "cas" else op.output)
    possible = [_value(value) for value in model.initial]
    for key, seen in found.items():
        values = [value for value in possible if value in seen] or possible[:1]
        for value in values if values != [None] else ():
            kind: Kind = "delete" if value is None else "put"
            yield Operation(
                process=INITIAL,
                op=kind,
                key=key,
                value=value,
                invoke_ns=-1,
                return_ns=0,
                status="ok",
            )
