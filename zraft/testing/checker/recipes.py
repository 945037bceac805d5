"""Checks the guarantees of locks and queues. The rules are:

    two holders   two clients held the same lock, or the same job, at one moment
    token         a token was given twice, or a later holder has a smaller one
    fence         the store accepted a holder's write after the lock had gone to the next one
    lost          a job was accepted and never acknowledged
    redone        a job was delivered again after its acknowledgement
    invented      a job was delivered that was never put, or whose put failed

A history with a queue must continue until the queue is empty: a job that is left counts as lost.

A leader whose clock runs fast ends leases early, while their holders still trust them. `by_tokens`
allows for that: it drops "two holders", and keeps what makes a write safe, tokens and the fence.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from operator import attrgetter

from zraft.testing.checker.store_history import Delivered, Enqueued, Locked, Ownership
from zraft.testing.checker.violation import StoreViolation


def check_locks(holds: Sequence[Locked], *, by_tokens: bool = False) -> Iterator[StoreViolation]:
    """Yield the violations of lock guarantees."""
    yield from _check_exclusion(holds, by_tokens=by_tokens)
    for name, group in groupby(sorted(holds, key=attrgetter("name", "wrote")), attrgetter("name")):
        for one, later in pairwise(hold for hold in group if hold.wrote):
            if later.token < one.token:
                why = f'{later.process} wrote with token {later.token} of "{name}"'
                why += f" after {one.process} had written with {one.token}"
                yield StoreViolation("fence", later.wrote, later.return_ns, why)


def check_queue(
    puts: Sequence[Enqueued], deliveries: Sequence[Delivered], *, by_tokens: bool = False
) -> Iterator[StoreViolation]:
    """Yield the violations of queue guarantees."""
    yield from _check_exclusion(deliveries, by_tokens=by_tokens)
    possible = {put.name for put in puts if put.status != "fail"}
    done: dict[str, Delivered] = {}
    for one in sorted(deliveries, key=attrgetter("token")):
        got = f"{one.process} got job {one.name}"
        if one.name not in possible:
            yield StoreViolation(
                "invented", one.token, one.return_ns, f"{got}, which was never put"
            )
        if one.name in done:
            why = f"{got}, although {done[one.name].process} acknowledged it"
            yield StoreViolation("redone", one.token, one.return_ns, why)
        if one.status == "ok":
            done[one.name] = one
    newest = {one.name: one for one in sorted(deliveries, key=attrgetter("token"))}
    for put in puts:
        last = newest.get(put.name)
        exists = put.status == "ok" or last is not None
        if exists and put.name not in done and (last is None or last.status == "fail"):
            why = f"job {put.name} of {put.process} is gone, and was never acknowledged"
            yield StoreViolation("lost", last.token if last else 0, put.invoke_ns, why)


def _check_exclusion(holds: Sequence[Ownership], *, by_tokens: bool) -> Iterator[StoreViolation]:
    """In the order of their tokens, each holder must end before the next one begins."""
    for name, group in groupby(sorted(holds, key=attrgetter("name", "token")), attrgetter("name")):
        in_order = [*group]
        for one, later in pairwise(in_order):
            if one.token == later.token:
                why = f'{one.process} and {later.process} both got token {one.token} of "{name}"'
                yield StoreViolation("token", later.token, later.return_ns, why)
        yield from (_check_token_order if by_tokens else _check_times)(name, in_order)


def _check_token_order(name: str, in_order: list[Ownership]) -> Iterator[StoreViolation]:
    """A client that asks after another one was granted a token must get a larger one."""
    last_asker = in_order[0]  # of those with smaller tokens
    for one in in_order[1:]:
        if one.return_ns < last_asker.invoke_ns:
            why = f'{last_asker.process} asked for "{name}" after {one.process} had got it'
            why += ", and got a smaller token"
            yield StoreViolation("token", last_asker.token, last_asker.return_ns, why)
        last_asker = max(last_asker, one, key=attrgetter("invoke_ns"))


def _check_times(name: str, in_order: list[Ownership]) -> Iterator[StoreViolation]:
    # A client whose grant arrived after its lease could have expired never held it.
    for one, later in pairwise(hold for hold in in_order if hold.until_ns > hold.return_ns):
        if later.until_ns <= one.return_ns:
            why = f'{one.process} held "{name}" after {later.process}, with a smaller token'
            yield StoreViolation("token", one.token, one.return_ns, why)
        elif later.return_ns < one.until_ns:
            why = f'{one.process} and {later.process} held "{name}" at the same time'
            yield StoreViolation("two holders", later.token, later.return_ns, why)
