"""Calls into a state machine, guarded so that no command can stop the node.

If a command makes `apply` raise, the result is an error that is the same on every node, and
applied_index advances as usual. So the result may contain only what is the same everywhere: the
text of a CommandError, or just the type's name of any other exception. The message of such an
exception may contain an address or a file name, so it goes only to this node's own diagnostics,
and to the caller (`zraft.machine.explanations`).

MemoryError in a command is not a result: it depends on this process, and another node would have
answered differently. So it stops the node. Below level 5, so do RecursionError, SystemExit and any
other exception that is not an `Exception`. A query's answer is not replicated, so a query never
stops a node. Only a failure of a durable machine's files does, in a command or a query.

An exception while a snapshot is taken ends only that snapshot; the whole log is still there. If a
state cannot be restored, there is no state, so the node stops. Both are a MachineError.
"""

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from types import FrameType

from zraft.errors import MachineError, StateFilesError, ZraftError
from zraft.machine.base import CommandError, Ctx, RestoresInSteps, StateMachine, Steps
from zraft.machine.explanations import explanations
from zraft.machine.failures import SuspectRefusal, has_local_cause, without_addresses
from zraft.machine.interruptions import QueryTimeout
from zraft.machine.limits import (
    BatchStack,
    query_timer,
    with_ample_stack,
    with_full_stack,
)
from zraft.protocol.wire import MAX_RESULT_BYTES

OnError = Callable[[Ctx, BaseException], None]
"""Receives an exception that is a bug in the machine; the node logs it as `apply.failed`.

It also receives a `SuspectRefusal`, which is no bug.
"""

DEFECT = "the state machine"
"""The start of a result that reports a bug in the machine, as opposed to a refusal."""
UNDONE = "the replicated class has a bug: "
"""The same, if the call is known to have changed nothing."""
WRONG_RESULT = "returned a value of the wrong type"  # one such bug
INTERRUPTED = f"{DEFECT} was interrupted: "
"""The same, for a query that took too long."""

LONG_QUERY = "the query is too long for the node's own process"
"""The refusal after which a node repeats a query as a long one. No client gets it."""
LONG_ANSWER = LONG_QUERY.encode()

NO_CHANGES = "this state machine has no changes to wait for"
"""The refusal of a watch of keys by any machine but the store."""

MAX_DESCRIPTION = 2000  # characters of an exception's text in the node's diagnostics


def apply_safely(
    machine: StateMachine,
    ctx: Ctx,
    command: bytes,
    on_error: OnError | None = None,
    *,
    guarded: bool = False,
    stack: BatchStack | None = None,
) -> tuple[bool, bytes]:
    """Apply a command; return (True, its result) or (False, the reason as UTF-8 text).

    Args:
        guarded: the rules of level 5 for a user's code. The command has the whole stack, and every
            exception except MemoryError is a result.
        stack: that of the batch, if the command is guarded and is one of several.
    """
    try:
        if not guarded:
            return _run(machine.apply, ctx, command)
        call = with_full_stack if stack is None else stack.with_full_stack
        outcome = call(_run, machine.apply, ctx, command, on_error)
        return outcome if outcome[0] else _truncated(outcome)
    except MemoryError, StateFilesError:
        raise
    except BaseException as error:  # a machine's defect is a replicated result
        if not guarded and (isinstance(error, RecursionError) or not isinstance(error, Exception)):
            raise
        return _failed(ctx, error, on_error)


def apply_steps_safely(
    steps: Steps[bytes], ctx: Ctx, on_error: OnError | None
) -> Steps[tuple[bool, bytes]]:
    """Do what `apply_safely` does, for a command that the built-in store applies in steps."""
    try:
        return _checked_result((yield from steps))
    except CommandError as refusal:
        return _refused(refusal)
    except MemoryError, RecursionError:
        raise
    except Exception as error:  # noqa: BLE001  # a defect is a replicated result
        return _failed(ctx, error, on_error)


def query_safely(
    machine: StateMachine, ctx: Ctx, request: bytes, on_error: OnError | None = None
) -> tuple[bool, bytes]:
    """Answer a read-only request: (True, the answer) or (False, the reason as UTF-8 text).

    It runs a user's code, which may also exit, overflow the stack or never return.
    """
    try:
        return _truncated(query_timer.run(with_ample_stack, _run, machine.query, ctx, request))
    except StateFilesError:
        raise
    except BaseException as error:  # noqa: BLE001  # no query stops a node
        return _failed(ctx, error, on_error)


def query_store_safely(
    store: StateMachine, ctx: Ctx, request: bytes, on_error: OnError | None
) -> tuple[bool, bytes]:
    """Do what `query_safely` does, for the built-in store, which needs no limits."""
    try:
        answer = store.query(ctx, request)
        return (True, answer) if len(answer) <= MAX_RESULT_BYTES else _checked_result(answer)
    except CommandError as refusal:
        return _refused(refusal)
    except Exception as error:  # noqa: BLE001  # no query stops a node
        return _failed(ctx, error, on_error)


def _run(
    method: Callable[[Ctx, bytes], bytes], ctx: Ctx, data: bytes, on_error: OnError | None = None
) -> tuple[bool, bytes]:
    try:
        result = method(ctx, data)
    except CommandError as refusal:
        if on_error is not None and has_local_cause(refusal):
            on_error(ctx, SuspectRefusal())
        return _refused(refusal)
    if type(result) is bytes and len(result) <= MAX_RESULT_BYTES:  # saves a call for each entry
        return True, result
    return _checked_result(result)


def _refused(refusal: CommandError) -> tuple[bool, bytes]:
    text = str(refusal)
    result = text.encode(errors="backslashreplace")
    if explanations.is_enabled and text.startswith(UNDONE):
        _explain(result, describe_error(refusal).removeprefix("CommandError: "))
    return False, result


def hide_addresses(refusal: bytes) -> bytes:
    """Return the text of a user's refusal as level 8 replicates it."""
    result = without_addresses(refusal)
    if result == refusal:
        return refusal  # an explanation may be kept for this very object
    if explanations.is_enabled:
        explanations.add(result, refusal)
    return result


def _checked_result(result: bytes) -> tuple[bool, bytes]:
    if type(result) is not bytes:
        raise TypeError(f"the state machine returned {type(result).__name__}, not bytes")
    if len(result) > MAX_RESULT_BYTES:
        why = f"{DEFECT} returned {len(result)} bytes, at most {MAX_RESULT_BYTES} fit"
        return False, why.encode()
    return True, result


def _truncated(outcome: tuple[bool, bytes]) -> tuple[bool, bytes]:
    """Truncate a refusal's text to fit into a frame."""
    ok, result = outcome
    return ok, result[:MAX_RESULT_BYTES]


def _failed(ctx: Ctx, error: BaseException, on_error: OnError | None) -> tuple[bool, bytes]:
    if on_error is not None:
        on_error(ctx, error)
    if type(error) is QueryTimeout:
        return False, f"{INTERRUPTED}{error}".encode()
    result = f"{DEFECT} raised {type(error).__name__}".encode(errors="backslashreplace")
    if explanations.is_enabled:
        _explain(result, f"{DEFECT} raised {describe_error(error)}")
    return False, result


def _explain(result: bytes, text: str) -> None:
    explanations.add(result, text.encode(errors="backslashreplace"))


def describe_error(error: BaseException) -> str:
    """Return an exception in one line, with its cause and its last line in the user's code."""
    text = f"{type(error).__name__}: {error_text(error)}"
    if error.__cause__ is not None:
        text += f": {error_text(error.__cause__)}"
    for frame, line in reversed([*traceback.walk_tb(error.__traceback__)]):
        if is_users(frame):
            return f"{text} ({frame.f_code.co_filename}, line {line})"
    return text


def error_text(error: BaseException) -> str:
    """Return the text of an exception, cut to `MAX_DESCRIPTION`."""
    try:
        text = str(error)
    except BaseException:  # noqa: BLE001  # `__str__` is the user's code too
        return "(its text cannot be shown)"
    return text[:MAX_DESCRIPTION].encode(errors="backslashreplace").decode()


def is_users(frame: FrameType) -> bool:
    """Return whether a frame runs code that came with neither Python nor zraft."""
    package = str(frame.f_globals.get("__name__", "")).partition(".")[0]
    return package not in sys.stdlib_module_names and package not in {"zraft", "msgspec"}


def snapshot_safely(machine: StateMachine) -> Iterator[bytes]:
    """Freeze the machine's state and return its chunks.

    Raises:
        MachineError: now, or later from the iterator, which ends with it.
    """
    with _as_machine_error("snapshot"):
        chunks = iter(machine.snapshot())
    return _checked(chunks)


def _checked(chunks: Iterator[bytes]) -> Iterator[bytes]:
    while True:
        with _as_machine_error("snapshot"):
            try:
                chunk = next(chunks)
            except StopIteration:
                return
            if type(chunk) is not bytes:
                raise TypeError(f"a chunk is {type(chunk).__name__}, not bytes")
        yield chunk


def restore_safely(machine: StateMachine, chunks: Iterable[bytes]) -> Steps[list[object]]:
    """Replace the machine's state by a snapshot's, in steps if it can: see `RestoresInSteps`.

    Raises:
        MachineError: the machine refused; its state is undefined now.
        ZraftError: from the chunks, or from the machine about their bytes.
    """
    with _as_machine_error("restore"):
        if isinstance(machine, RestoresInSteps) and not _overrides_only_restore(type(machine)):
            return (yield from machine.restore_in_steps(chunks))
        machine.restore(chunks)
        return []


def _overrides_only_restore(kind: type) -> bool:
    """Return whether a subclass has its own `restore`, which the inherited steps would bypass."""
    nearest = next(base for base in kind.__mro__ if "restore" in vars(base))
    return "restore_in_steps" not in vars(nearest)


@contextmanager
def _as_machine_error(method: str) -> Iterator[None]:
    try:
        yield
    except ZraftError, MemoryError:
        raise
    except (Exception, SystemExit) as error:
        raise MachineError(
            f"the state machine's {method}() failed",
            why=f"{type(error).__name__}: {error_text(error)}",
            try_="zraft.StateMachine says what it has to do, examples/bank.py is an example",
        ) from error
