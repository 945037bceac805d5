"""Short histories of the store, written by hand. Times are given in milliseconds."""

from collections.abc import Iterable, Sequence
from pathlib import Path

from zraft.testing.checker.history import Status
from zraft.testing.checker.store_history import (
    Answer,
    Condition,
    Delete,
    Get,
    Item,
    Lease,
    Line,
    Put,
    Step,
    Txn,
    WatchResponse,
    encode_line,
)

MS = 1_000_000


def txn(
    who: str,
    at_ms: tuple[int, int | None],
    then: Sequence[Step],
    answers: Sequence[Answer] = (),
    revision: int = 0,
    *,
    conditions: Sequence[Condition] = (),
    otherwise: Sequence[Step] = (),
    succeeded: bool = True,
    status: Status = "ok",
    past: int = 0,
) -> Txn:
    """Return a transaction; without a second time, its outcome is unknown."""
    return Txn(
        process=who,
        conditions=[*conditions],
        then=[*then],
        otherwise=[*otherwise],
        succeeded=succeeded,
        answers=[*answers],
        revision=revision,
        invoke_ns=at_ms[0] * MS,
        return_ns=None if at_ms[1] is None else at_ms[1] * MS,
        status="unknown" if at_ms[1] is None else status,
        at=past,
    )


def put(who: str, at_ms: tuple[int, int | None], key: str, value: str, revision: int = 0) -> Txn:
    """Return a write of one key."""
    return txn(who, at_ms, [Put(key, value)], [None] if at_ms[1] else [], revision)


def get(who: str, at_ms: tuple[int, int], key: str, found: Item | None, revision: int) -> Txn:
    """Return a read of one key."""
    return txn(who, at_ms, [Get(key)], [[] if found is None else [found]], revision)


def delete(who: str, at_ms: tuple[int, int], key: str, count: int, revision: int) -> Txn:
    """Return a delete of one key."""
    return txn(who, at_ms, [Delete(key)], [count], revision)


def heard(
    who: str,
    at_ms: tuple[int, int],
    between: tuple[int, int],
    events: Sequence[Item] = (),
    *,
    prefix: str = "",
    newest: int | None = None,
) -> WatchResponse:
    """Return an answer to a watcher: the changes after one revision, through another."""
    after, through = between
    return WatchResponse(
        process=who,
        prefix=prefix,
        after=after,
        through=through,
        newest=through if newest is None else newest,
        events=[*events],
        invoke_ns=at_ms[0] * MS,
        return_ns=at_ms[1] * MS,
    )


def lease(who: str, at_ms: tuple[int, int], number: int, ttl_ms: int) -> Lease:
    """Return a grant or a renewal."""
    return Lease(
        process=who,
        lease=number,
        ttl_ms=ttl_ms,
        invoke_ns=at_ms[0] * MS,
        return_ns=at_ms[1] * MS,
        status="ok",
    )


def made(key: str, value: str, revision: int, lease_id: int = 0) -> Item:
    """Return a key that a revision created."""
    return Item(key, value, revision, revision, 1, lease_id)


def gone(key: str, revision: int) -> Item:
    """Return a key that a revision deleted."""
    return Item(key, None, 0, revision, 0)


def write_store_history(path: Path, lines: Iterable[Line]) -> None:
    """Write a whole history, and replace an existing file."""
    with path.open("wb") as file:
        file.writelines(encode_line(line) + b"\n" for line in lines)
