# Generated from zraft/client/aio/queueing/cluster_time.py by scripts/unasync.py: edit that file.
"""The cluster's time: the time of day that the clocks of a majority of the voters have reached.

A node answers with two bounds, from the last readings of its peers' clocks
(`zraft.node.cluster_time`). A job is due once the lower bound has reached its time, and a delay
starts from the upper bound. So an imprecise answer can make a job late, but not early.

Each query makes the node read those clocks again, so the next answer has closer bounds.
"""

from zraft import clock
from zraft.advice import suggest
from zraft.client.sync.requests import BaseClient
from zraft.client.recipes.job_order import QueueMemory, TimeReading
from zraft.client.values.arguments import rest_of
from zraft.errors import Unavailable
from zraft.machine.kv.commands import encode_time_query
from zraft.machine.kv.results import TimeResult, decode_time_result
from zraft.protocol.client import Consistency

PRECISION_MS = 10
MAX_REFINING_MS = 300  # if a voter is down and the others disagree, the bounds stay apart
MAX_PAUSE_MS = 50
REUSE_FACTOR = 4  # a reading serves for so many times as long as it took
MAX_REUSE_MS = 1_000
MAX_ROUND_TRIP_MS = 300  # of a reading that is reused, which can make a job late by that much
MAX_DISPUTE_MS = 3_000  # then a silent voter counts as down, and no longer as slow


def query_time(client: BaseClient, timeout: float) -> TimeResult:
    """Return one node's answer."""
    answer = client.call(encode_time_query(), Consistency.LINEARIZABLE, timeout=timeout)
    return decode_time_result(answer.body)


def read_time(
    client: BaseClient,
    memory: QueueMemory,
    timeout: float,
) -> TimeReading:
    """Return bounds of the cluster's time, both 0 if they are unknown."""
    began_ms = clock.now_ms()
    if (last := memory.time) is not None and began_ms < last.reuse_until_ms:
        return last
    latest_at_start_ms, pause_ms = None, 1
    while True:
        asked_ms = clock.now_ms()
        found = query_time(client, rest_of(timeout, began_ms))
        now_ms = clock.now_ms()
        took_ms = now_ms - began_ms
        if found.earliest_ms:
            latest_at_start_ms = min(found.latest_ms, latest_at_start_ms or found.latest_ms)
        is_precise = latest_at_start_ms and found.earliest_ms + PRECISION_MS >= latest_at_start_ms
        if is_precise or took_ms >= MAX_REFINING_MS:
            is_reusable = found.earliest_ms and now_ms - asked_ms <= MAX_ROUND_TRIP_MS
            reuse_ms = min(REUSE_FACTOR * took_ms, MAX_REUSE_MS) if is_reusable else 0
            reading = TimeReading(
                found.earliest_ms, found.latest_ms, asked_ms, now_ms, now_ms + reuse_ms
            )
            memory.time = reading
            return reading
        client.sleep(pause_ms / 1000)
        pause_ms = min(2 * pause_ms, MAX_PAUSE_MS)


def known_time(
    client: BaseClient,
    memory: QueueMemory,
    timeout: float,
) -> TimeReading:
    """Like `read_time`, but wait until the bounds are known; Unavailable after `timeout`."""
    began_ms = clock.now_ms()
    while True:
        reading = read_time(client, memory, rest_of(timeout, began_ms))
        if reading.earliest_ms:
            return reading
        if clock.now_ms() - began_ms >= 1000 * timeout:
            raise Unavailable(
                "the cluster's time is unknown; nothing changed",
                why="the node that answers cannot read the clocks of a majority of the voters",
                try_=suggest("cluster status"),
            )


def agreed_time(
    client: BaseClient,
    memory: QueueMemory,
    timeout: float,
) -> TimeReading:
    """Like `known_time`, but use up to half of `timeout` to wait for the end of a dispute.

    The start of a delay is stored, and so is the duration of a delay claim. So a voter that is slow
    for a moment would make that job late by the whole error of another voter's clock.
    """
    began_ms = clock.now_ms()
    is_new = not memory.dispute or began_ms - memory.dispute.stop > MAX_DISPUTE_MS
    since_ms = began_ms if is_new else memory.dispute.start
    ends_ms = min(since_ms + MAX_DISPUTE_MS, began_ms + 1000 * timeout / 2)
    while True:
        reading = known_time(client, memory, rest_of(timeout, began_ms))
        if not reading.is_disputed:
            memory.dispute = range(0)
            return reading
        memory.dispute = range(since_ms, (now_ms := clock.now_ms()) + 1)
        if now_ms >= ends_ms:
            return reading
        memory.time = None
