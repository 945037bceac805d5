"""The wait for the turn with a key of one's own, where the leader keeps no queue.

That is so below level 10, and in a full store. If the writer lacks a right, the put says which.
"""

from contextlib import closing, suppress
from typing import cast

from zraft import clock
from zraft.client.values.key_ranges import KeyRange
from zraft.client.values.transactions import Conditions
from zraft.errors import Compacted, PermissionDenied, Unsupported
from zraft.machine.kv.results import RangeResult
from zraft.protocol.turns import LEADERS_LEASE, Grant, in_order
from zraft.sqlite.store import errors
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.turn import LEASE_S, Turn


def ask(database: StoredDatabase, turn: Turn, wait_ms: int) -> Grant:
    """Put the key, or else wait for a change among the writers. Answer as a leader would."""
    keys = database.keys
    among = keys.through_stamp(keys.turns)
    is_new = not turn.key
    page = _put_key(database, turn, among) if is_new else database.first_page(among)
    queue = in_order(item for item in page.items if item.key.startswith(keys.turns))
    order = [item.key for item in queue]
    if turn.key not in order:  # it has gone with its lease, or with the database
        return Grant(needs_key=True)
    if not (ahead := order.index(turn.key)):
        return Grant(turn.key, key_revision=queue[0].mod_revision, items=[*page.items])
    if is_new and queue[0].lease == LEADERS_LEASE:  # if that is idle, it is about to give way
        return Grant()
    if wait_ms and _has_changed(database, order[ahead - 1], page.revision, wait_ms):
        return Grant()
    return Grant(order[0], queue[0].value)


def _put_key(database: StoredDatabase, turn: Turn, among: KeyRange) -> RangeResult:
    client, sent_ms = database.client, clock.now_ms()
    try:
        lease = client.idempotent().kv.grant(LEASE_S, reserve=True).lease  # even in a full store
        turn.key = database.keys.turns + turn.id.hex().encode()
        turn.hold_lease(lease, sent_ms, client)
        t = Conditions()
        t.then.put(turn.key, turn.writer, lease=lease)
        t.then.scan(among)
        return cast("RangeResult", client.once().kv.transact(t.txn).responses[1])
    except (PermissionDenied, Unsupported) as error:  # the second: a key with the role reader
        turn.forget(client)
        raise errors.read_only(error) from error


def _has_changed(database: StoredDatabase, key: bytes, revision: int, wait_ms: int) -> bool:
    kv, within = database.client.kv, wait_ms / 1000
    batches = kv.changes(KeyRange(key), from_revision=revision + 1, within=within)
    with suppress(Compacted), closing(batches):
        return any(batch.events for batch in batches)
    return True
