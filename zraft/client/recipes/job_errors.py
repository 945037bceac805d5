"""Why a job's last attempt has failed, as its `last-error/` key stores it."""

import re
import traceback

import msgspec

from zraft.client.recipes.keepalive import OUTAGES
from zraft.errors import RequestError

MAX_ERROR_CHARS = 1_000
MAX_TRACEBACK_CHARS = 3_000
MAX_PART_CHARS = 700  # of one message or frame, in a traceback that is too long
_CUT = "…"
# What Python prints between two exceptions of a chain, or after the first one of a group.
_NEXT_EXCEPTION = re.compile(r"[\s|]*(The above exception|During handling of|\+-+( 2 -+)?$)")


class JobError(msgspec.Struct, frozen=True, array_like=True):
    """The exception of an attempt. A dead job also has the name of the queue that it came from."""

    text: str = ""
    traceback: str = ""
    attempt: int = 0
    origin: str = ""
    slot: bytes = b""  # in which the job backs off, so that its id finds it without a search

    def moved(self) -> JobError:
        """Return the error for a job that begins again, in this or another queue."""
        return JobError(self.text, self.traceback)

    def encode(self) -> bytes:
        """Return the stored bytes."""
        return msgspec.msgpack.encode(self)


def decode_error(data: bytes | None) -> JobError:
    """Return a stored error; an empty one if there is none, or if another program wrote the key."""
    try:
        return msgspec.msgpack.decode(data or b"", type=JobError)
    except msgspec.DecodeError, UnicodeDecodeError:
        return JobError()


def error_of(error: BaseException, attempt: int) -> JobError:
    """Return the start of an exception's text, and its traceback with all causes."""
    frames = error.__traceback__ and error.__traceback__.tb_next  # the first has caught it
    try:
        text = "".join(traceback.format_exception_only(error)).strip()
        parts = traceback.format_exception(type(error), error, frames)
    except Exception:  # noqa: BLE001  # from the methods of the user's exception
        text = type(error).__name__
        parts = [*traceback.format_tb(frames), text]
    return JobError(_shortened(valid_text(text)), _fitted([*map(valid_text, parts)]), attempt)


def as_failure(error: GeneratorExit) -> RuntimeError:
    """Return the job's error for a handler's GeneratorExit, which would close its consumer."""
    return RuntimeError("the handler has raised GeneratorExit").with_traceback(error.__traceback__)


def _fitted(parts: list[str]) -> str:
    """Join a traceback. Of one that is too long, keep its end, and the end of its first cause."""
    if len(whole := "".join(parts).rstrip()) <= MAX_TRACEBACK_CHARS:
        return whole
    parts = [_shortened(part.removesuffix("\n"), MAX_PART_CHARS) + "\n" for part in parts]
    second = next((at for at, part in enumerate(parts) if _NEXT_EXCEPTION.match(part)), 0)
    cause, rest = "".join(parts[:second]), "".join(parts[second:]).rstrip()
    cause = _end_of(cause, max(MAX_TRACEBACK_CHARS // 2, MAX_TRACEBACK_CHARS - len(rest)))
    return cause + _end_of(rest, MAX_TRACEBACK_CHARS - len(cause))


def error_after(attempts: int, last: JobError) -> JobError:
    """Return the error of a job whose attempts are over, given the last one that was stored."""
    if last.attempt == attempts:
        return last
    text = f"attempt {attempts} did not end: its worker was killed, stopped or cut off"
    if last.text:
        text += f". An earlier one raised {last.text}"
    return JobError(_shortened(text), last.traceback, attempts)


def outages_behind(error: BaseException) -> list[RequestError]:
    """Return the errors of an outage or a hold among an exception and those that caused it."""
    unseen, seen = [error], {}
    while unseen:
        if id(one := unseen.pop()) not in seen:
            seen[id(one)] = one
            cause = one.__context__ if one.__cause__ is None else one.__cause__
            unseen += [] if cause is None else [cause]
            unseen += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
    return [one for one in seen.values() if isinstance(one, OUTAGES)]


def valid_text(text: str) -> str:
    """Return text that UTF-8 can encode."""
    return text.encode(errors="backslashreplace").decode()


def _shortened(text: str, limit: int = MAX_ERROR_CHARS) -> str:
    return text if len(text) <= limit else text[: limit - 1] + _CUT


def _end_of(text: str, limit: int) -> str:
    return text if len(text) <= limit else _CUT + text[1 - limit :]
