"""The functions that the page can call in its in-browser Python, by name and with JSON.

`zraft/web/page/worker.js` calls `answer` for each `core.call(name, arguments)` of the page. To let
the page call something new, add a row to `CALLS`. A generator streams each value to the page as it
is yielded; its return value is the result. The judge of exercises streams its time limits instead.
"""

from collections.abc import Callable, Generator, Mapping
from functools import partial
from typing import Any

import msgspec

from zraft.errors import ZraftError
from zraft.lab.playground import Playground
from zraft.lab.steps import LessonStepper, course

PLAYGROUND = Playground()
STAGE = LessonStepper()

CALLS: Mapping[str, Callable[..., Any]] = {
    "playground.start": PLAYGROUND.start,
    "playground.run": PLAYGROUND.run,
    "playground.act": PLAYGROUND.act,
    "lesson.course": course,
    "lesson.open": STAGE.open,
    "lesson.next": STAGE.next,
}


def answer(name: str, arguments: str, push: Callable[[str], object]) -> str:
    """Call a function; return `{"value": …}` or, if it refuses, `{"error": {what, why, code}}`.

    Args:
        name: a key of `CALLS`.
        arguments: a JSON object: the function's keyword arguments.
        push: takes each value that the function yields, as JSON.
    """
    try:
        function = partial(_check, push) if name == "exercise.check" else CALLS[name]
        value = function(**msgspec.json.decode(arguments))
        if isinstance(value, Generator):
            value = _finish(value, push)
    except ZraftError as error:
        refusal = {"what": error.what, "why": error.why, "code": error.code}
        return _json({"error": refusal})
    return _json({"value": value})


def _check(push: Callable[[str], object], **arguments: str) -> object:
    from zraft.lab.exercises.browser import check  # most visitors never need the explorer

    return check(**arguments, limit=lambda seconds: push(_json(seconds)))


def _finish(parts: Generator[Any, None, Any], push: Callable[[str], object]) -> Any:
    while True:
        try:
            push(_json(next(parts)))
        except StopIteration as end:
            return end.value


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
