"""Many requests at once, for the leases of an export or an import."""

from collections.abc import Sequence
from functools import partial

lazy from zraft.client.sync.client import Client
lazy from zraft.client.values.arguments import ReadLevel
lazy from zraft.client.values.results import CallResult, call_result
lazy from zraft.protocol.client import Consistency

MAX_IN_FLIGHT = 128


def call_each(
    client: Client, bodies: Sequence[bytes], level: ReadLevel, at: str | None = None
) -> list[CallResult]:
    """Send requests together, and return their answers in order. A write may be applied twice."""
    submit = partial(
        client.submit,
        consistency=level.consistency,
        max_staleness_ms=level.max_staleness_ms,
        at=at,
        idempotent=level.consistency is Consistency.WRITE,
    )
    answers: list[CallResult] = []
    for start in range(0, len(bodies), MAX_IN_FLIGHT):
        ids = [submit(body) for body in bodies[start : start + MAX_IN_FLIGHT]]
        ended: dict[int, CallResult] = {}
        while len(ended) < len(ids):
            ended |= {one.request_id: call_result(client.core, one) for one in client.wait()}
        answers += [ended[request_id] for request_id in ids]
    return answers
