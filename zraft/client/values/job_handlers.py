"""What `queue.work` takes, and what it reports of each job."""

import inspect
from annotationlib import Format
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Literal

import msgspec

from zraft.client.values.arguments import as_integer
from zraft.client.values.job_options import to_duration_ms
from zraft.errors import ControlError

MAX_CONCURRENCY = 1_000  # each job takes a lease, and one read has to reach past their claims

Outcome = Literal["done", "failed", "deferred", "lost"]


class WorkOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of `queue.work`. `Retries` checks those for failed jobs."""

    visibility: float = 30.0
    backoff: float | Sequence[float] | None = None
    jitter: float = 0
    max_attempts: int | None = None
    dead: str | None = None
    concurrency: int = 1
    burst: bool = False

    def __post_init__(self) -> None:
        to_duration_ms(self.visibility, "visibility")
        if not 1 <= as_integer(self.concurrency, "concurrency") <= MAX_CONCURRENCY:
            raise ControlError(
                f"concurrency cannot be {self.concurrency}",
                why=f"it is the number of jobs that run at once, from 1 to {MAX_CONCURRENCY:,}",
            )


class Attempt(msgspec.Struct, frozen=True, kw_only=True):
    """How one call of a handler has ended."""

    id: str
    number: int
    outcome: Outcome
    took_ms: int
    error: BaseException | None


def signature_of(handler: Callable[..., object], *, follow_wrapped: bool) -> inspect.Signature:
    """Return the signature, even if its annotations name what only a type checker imports."""
    return inspect.signature(
        handler, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
    )


def check_handler(handler: Callable[..., object]) -> None:
    """Raise TypeError for a handler that would fail or skip every job."""
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("a handler cannot have a `yield`, because calling it would run nothing")
    try:
        with suppress(ValueError):  # a function in C may have no signature
            signature_of(handler, follow_wrapped=False).bind("job")
    except TypeError as error:
        raise TypeError(f"a handler is a function with one argument, the job: {error}") from None
