"""Runs a learner's file in a separate process, so that its bugs cannot crash or hang zraft."""

import contextlib
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

import msgspec

from zraft._pickling import PicklableError
from zraft.core.model import MemberId
from zraft.inputs.files import read_text
from zraft.lab.exercises import worker
from zraft.lab.exercises.arguments import RESULTS, Argument
from zraft.lab.exercises.worker import Outcome, Source

MAX_BYTES = 1024 * 1024
_STACK_LINE = re.compile(rf'File "{worker.FILENAME}", line (\d+)'.encode())


class Call(NamedTuple):
    """One call of the learner's function."""

    member: MemberId
    arguments: tuple[Argument, ...]
    outcome: Outcome


class AnswerFailed(PicklableError):
    """The learner's code gave no usable result: in a call, or without one, while it was loaded."""

    def __init__(self, outcome: Outcome, call: Call | None = None) -> None:
        super().__init__(outcome)
        self.outcome = outcome
        self.call = call


def read_answer(path: str) -> str:
    """Return the text of a file. Comments in a legacy encoding, such as GBK, do no harm."""
    text = read_text(path, what="the answer", limit_bytes=MAX_BYTES, keep_bytes=True)
    return text.encode(errors="replace").decode()


class Answer:
    """The learner's function. Its results are remembered, so a run can always be repeated."""

    def __init__(self, exchange: Callable[[bytes], Outcome], source: Source) -> None:
        self.calls: list[Call] = []
        self._exchange = exchange
        self._result_type = RESULTS[source.returns]
        self._known: dict[bytes, Outcome] = {}
        loaded = self._exchange(msgspec.json.encode(source))
        if loaded.error is not None:
            raise AnswerFailed(loaded)

    def ask(self, member: MemberId, *arguments: Argument) -> Any:
        """Return the function's result for a member, or raise `AnswerFailed`."""
        request = msgspec.json.encode(arguments)
        outcome = self._known.get(request)
        if outcome is None:
            outcome = self._exchange(request)
            if outcome.error is not None:
                raise AnswerFailed(outcome, Call(member, arguments, outcome))
            outcome.value = msgspec.convert(outcome.value, self._result_type)
            self._known[request] = outcome
        self.calls.append(Call(member, arguments, outcome))
        return outcome.value


def _exchange(process: subprocess.Popen[bytes], request: bytes) -> Outcome:
    assert process.stdin is not None
    assert process.stdout is not None
    with contextlib.suppress(BrokenPipeError):  # its exit code says why
        process.stdin.write(request + b"\n")
        process.stdin.flush()
    reply = process.stdout.readline()
    if reply.startswith(b"{"):
        return msgspec.json.decode(reply, type=Outcome)
    place = _STACK_LINE.search(process.stdout.read())
    if -process.wait() in worker.TIMER_SIGNALS:
        return Outcome(error="endless", line=None if place is None else int(place[1]))
    return Outcome(error="exit", detail=str(process.returncode))


@contextlib.contextmanager
def running(source: Source) -> Iterator[Answer]:
    """Load a learner's file in a new process, or raise `AnswerFailed`."""
    # -P: a learner's random.py must not replace Python's. A group of its own: Ctrl-C is for us.
    command, pipe = [sys.executable, "-P", "-m", worker.__name__], subprocess.PIPE
    process = subprocess.Popen(command, stdin=pipe, stdout=pipe, process_group=0)
    try:
        yield Answer(partial(_exchange, process), source)
    finally:
        process.kill()
        process.communicate()


@contextlib.contextmanager
def running_here(
    source: Source, limit: Callable[[int], object] = lambda _: None
) -> Iterator[Answer]:
    """Load it in this process, as a browser must. Only `limit` can end it; see `Runner`."""
    runner, path = worker.Runner(limit), sys.path[:]
    try:
        yield Answer(lambda line: msgspec.json.decode(runner.reply(line), type=Outcome), source)
    finally:
        sys.path[:] = path
