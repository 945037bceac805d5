"""The last phase of a run: liveness and resource checks of the store after all faults.

    expiry     every lease that is due expires on every healed node, also under a leader that
               lost entries of its own and leads again
    bulk       a delete of thousands of keys, which takes several iterations, has one revision
    quota      a store that was full takes writes once it is emptied, and one key never fills it
    memory     no follower holds more than the leader

A history cannot reveal these bugs: every reply is correct, but something never happens.
"""

import gc
from collections import deque
from collections.abc import Callable, Sequence

from zraft.core.model import Role
from zraft.machine.kv.commands import (
    MAX_OPERATIONS,
    DeleteAll,
    DeleteRange,
    Set,
    Txn,
    encode_grant,
    encode_put,
    encode_revoke,
    encode_set,
    encode_txn,
    prefix_end,
)
from zraft.machine.kv.history import MAX_CHANGES, MOD
from zraft.machine.kv.leases import Leases
from zraft.machine.kv.results import FULL, decode_lease_result, decode_txn_result
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.node.server.server import Server
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.trace import Violation
from zraft.testing.sim.world import World

PROBE_TTL_MS = 100
LOST_WRITES = 40  # more than the log gains before the expiry is checked
MAX_BYTES = 4096
VALUE = bytes(1000)
FILLS = 5  # keys of that size, of which the last cannot fit
OVERWRITES = 12  # their history, or their leases, would not fit either
BULK_KEYS = MAX_CHANGES + 1
HOUR_MS = 3_600_000


class StoreChecks:
    """Uses the store of a healed cluster, and raises Violation if it does not recover."""

    def __init__(
        self,
        world: World,
        healed: Sequence[SimNode],
        write: Callable[[bytes], Reply],
        wait: Callable[[str, Callable[[], bool]], None],
    ) -> None:
        """`write` repeats a command until it is applied; `wait` runs until a condition holds."""
        self._world = world
        self._healed = healed
        self._servers = [node.server for node in healed if node.server is not None]
        self._write = write
        self._wait = wait

    def lose_entries_and_lead_again(self) -> None:
        """Cut the leader off while a lease is due, and return the leadership to it afterwards.

        Random faults do this too, but further writes then hide what the leader still waits for.
        This is only an attempt: in some worlds, another election gets in the way.
        """
        world, settings = self._world, self._world.scene.plan.settings
        leader = world.nodes.leader()
        if leader is None or leader.server is None or leader not in self._healed:
            return
        me, voters = leader.member_id, leader.raft.configuration.voters
        others = [node for node in self._healed if node is not leader and node.member_id in voters]
        if len(others) <= len(voters) // 2:
            return  # the others could not elect a leader
        due_soon = Set(b"expires", b"", ttl_ms=settings.election_min_ms // 2)
        self._accept("a key with a ttl", encode_set(due_soon))
        links = [link for link in world.network.all_links() if me in {link.src, link.dst}]
        world.scene.note(f"cut off {me}, to lead again")
        for link in links:
            link.cuts += 1
        write = Request(0, 0, 0, 0, 1000, Consistency.WRITE, Flag.NONE, encode_put(b"lost", b""))
        requests = [write._replace(request_id=number) for number in range(LOST_WRITES)]
        leader.on_requests(b"p0.0", requests)  # from no member, so the replies are discarded
        world.scheduler.run_until(world.scheduler.now_us + 3_000 * settings.election_max_ms)
        for link in links:
            link.cuts = max(0, link.cuts - 1)  # the end of an earlier fault may have mended it
        self._await_one_index()
        successor = world.nodes.leader()
        if successor is not None and successor.server is not None and successor is not leader:
            successor.server.transfer(me, now_ms=successor.clock.local_ms(world.scheduler.now_us))
            successor.maybe_iteration()
            world.scheduler.run_until(world.scheduler.now_us + 1_000 * settings.election_max_ms)
            if world.nodes.leader() is leader:
                world.scene.reach("leader_returned")

    def check_expiry(self) -> None:
        """Put a key with a ttl; its lease, and all that are due before it, must expire."""
        self._accept("a key with a ttl", encode_set(Set(b"expires", b"", ttl_ms=PROBE_TTL_MS)))
        due_ms = self._newest().applied.log_time_ms + PROBE_TTL_MS

        def have_expired() -> bool:
            tables = [_leases(server.replica) for server in self._servers]
            return all(table[one].ends_ms > due_ms for table in tables for one in table.after(0))

        self._wait("the expiry of all due leases", have_expired)

    def check_bulk_delete(self, *, by_lease: bool) -> None:
        """Delete more keys than a history block holds; that must take one revision everywhere."""
        granted = self._accept("a lease", encode_grant(HOUR_MS))
        lease = decode_lease_result(granted).lease
        keys = [b"bulk/%05d" % number for number in range(BULK_KEYS)]
        for start in range(0, BULK_KEYS, MAX_OPERATIONS):
            puts = [Set(key, b"", lease) for key in keys[start : start + MAX_OPERATIONS]]
            self._accept("keys to delete", encode_txn(Txn([], puts)))
        start_key, end_key = b"bulk/", prefix_end(b"bulk/")
        delete = encode_txn(Txn([], [DeleteAll(start_key, end_key)]))
        self._write(encode_revoke(lease) if by_lease else delete)  # a retry may find nothing left
        self._await_one_index()
        for server in self._servers:
            me, store = server.raft.state.me, _store(server.replica)
            revisions = {(store._keys.latest(key) or (0, 0, 0))[MOD] for key in keys}
            if store._keys.count(start_key, end_key) or len(revisions - {0}) > 1:
                raise Violation(f"{me} did not delete {BULK_KEYS} keys at one revision")
        self._world.scene.reach("bulk_delete")

    def check_quota(self) -> None:
        """Lower the quota, fill the store, and empty it as the error advises."""
        for server in self._servers:
            server.lessor.bounds = server.lessor.bounds._replace(max_bytes=MAX_BYTES)
        self._wait("a lower quota", lambda: _store(self._newest()).max_bytes == MAX_BYTES)
        replies = (self._write(encode_put(b"fill/%d" % one, VALUE)) for one in range(FILLS))
        if not any(reply.body.startswith(FULL.encode()) for reply in replies):
            raise Violation(f"the store took more than {MAX_BYTES} bytes")
        delete_all = encode_txn(Txn([], [DeleteRange(b"", b"")]))
        while decode_txn_result(self._accept("a delete", delete_all)).more:
            pass
        for lease in [*_leases(self._newest()).after(0)]:
            self._write(encode_revoke(lease))  # refused if it has expired meanwhile
        overwrite = encode_set(Set(b"status", VALUE, ttl_ms=HOUR_MS))
        for count in range(OVERWRITES):
            self._accept(f"write {count + 1} of one key after it was emptied", overwrite)
        self._accept("a second key after it was emptied", encode_put(b"other", VALUE))

    def check_memory(self) -> None:
        """Compare how many values the stores hold in memory, at one index."""
        self._await_one_index()
        most = count_values(_store(self._leaders()[0].replica))
        for server in self._servers:
            if (count := count_values(_store(server.replica))) > most:
                me = server.raft.state.me
                raise Violation(f"follower {me} holds {count} values, the leader only {most}")

    def _await_one_index(self) -> None:
        def have_one_index() -> bool:
            indices = {server.applied_index for server in self._servers}
            return len(indices) == 1 and len(self._leaders()) == 1

        self._wait("a leader and followers at one index", have_one_index)

    def _accept(self, what: str, command: bytes) -> bytes:
        reply = self._write(command)
        if reply.code != Code.OK:
            raise Violation(f"the store refused {what}: {reply.body.decode()}")
        return reply.body

    def _newest(self) -> Replica:
        return max(self._servers, key=lambda server: server.applied_index).replica

    def _leaders(self) -> list[Server]:
        return [server for server in self._servers if server.raft.role is Role.LEADER]


def count_values(store: KV) -> int:
    """Return how many byte strings and numbers a store refers to, wherever it keeps them.

    This leaves out what the next commands clean up on every node, because a node that was restored
    from a snapshot has none of it. It also leaves out pins, which only the node that was read has.
    """
    keys = store._keys
    skipped = {id(keys._gone), id(keys._gone_order), id(store._checked)}
    if keys.history is not None:
        skipped |= {id(keys.history.dropped), id(keys.history.pins)}
    count = 0
    waiting: list[object] = [store]
    while waiting:
        value = waiting.pop()
        if isinstance(value, bytes | int):
            count += 1
        elif id(value) in skipped:
            continue
        elif isinstance(value, dict):
            waiting += value.values()
        elif isinstance(value, list | tuple | set | deque):
            waiting += value
        elif type(value).__module__.startswith("zraft."):
            waiting += gc.get_referents(value)
    return count


def _store(replica: Replica) -> KV:
    assert isinstance(replica.machine, KV)
    return replica.machine


def _leases(replica: Replica) -> Leases:
    return _store(replica)._keys.leases
