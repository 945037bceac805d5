"""The Maintenance service: Status, Alarm, Defragment, Hash, HashKV and MoveLeader."""

import asyncio
import struct
import zlib

from zraft import clock
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import NO_LEADER, TIMED_OUT, Code, CompactedError, RpcError
from zraft.etcd.rpc.messages import AlarmAction, AlarmType, Message, pb
from zraft.etcd.services.cluster import is_learner, members
from zraft.etcd.services.ranges import pages
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import Range, encode_get
from zraft.machine.kv.results import decode_get_result
from zraft.protocol.node import Accepted, NodeStatus, TransferLeadership

# The etcd that the gateway is compared with. kubeadm refuses one before 3.5.24, and Kubernetes asks
# for the progress of watches only from 3.5.13 on.
VERSION = "3.5.30"
POLL_S = 0.02

NOT_LEADER = Code.FAILED_PRECONDITION, "etcdserver: not leader"
BAD_TRANSFEREE = Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee"
NO_ALARMS = (
    Code.UNIMPLEMENTED,
    "zraft has one alarm, and raises it itself while the store is full: use zraft cluster status",
)

_EMPTY_CHECKSUM = 1  # JSON leaves out a field that is 0
_ITEM_HEAD = struct.Struct(">6Q")


class MaintenanceService:
    """The state of the gateway's own node, and the transfer of its leadership."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def status(self, _call: Call, _request: Message) -> Message:
        """Describe the node, also without a leader."""
        status = await self._backend.monitor.status()
        response = pb.StatusResponse(
            version=VERSION,
            dbSize=max(1, status.store_bytes),  # never 0 in etcd, so clients divide by it
            dbSizeInUse=max(1, status.store_bytes - status.store_reclaimable_bytes),
            leader=members(status).get(status.leader or "", 0),
            raftIndex=status.commit,
            raftTerm=status.term,
            raftAppliedIndex=status.applied,
            isLearner=is_learner(status, status.name),
        )
        if status.leader is None:
            response.errors.append(NO_LEADER[1])
        if is_full(status):
            response.errors.append(f"memberID:{self._backend.member_id} alarm:NOSPACE ")
        return self._stamp(response, status)

    async def alarm(self, _call: Call, request: Message) -> Message:
        """List the alarms. NOSPACE ends when the store has room, so disarming does nothing."""
        if request.action == AlarmAction.ACTIVATE:
            raise RpcError(*NO_ALARMS)
        status, response = await self._backend.monitor.status(), pb.AlarmResponse()
        is_wanted = request.alarm in {AlarmType.NONE, AlarmType.NOSPACE}
        if request.action == AlarmAction.GET and is_wanted and is_full(status):
            for member_id in sorted(members(status).values()):  # they all hold the same store
                response.alarms.add(memberID=member_id, alarm=AlarmType.NOSPACE)
        return self._stamp(response, status)

    async def defragment(self, _call: Call, _request: Message) -> Message:
        """Succeed: the store is in memory, and has no free pages to give back."""
        return self._stamp(pb.DefragmentResponse(), await self._backend.monitor.status())

    async def hash(self, call: Call, _request: Message) -> Message:
        """Return a checksum of the node's keys."""
        checksum, current = await self._checksum(call, 0)
        return self._backend.stamp(pb.HashResponse(hash=checksum), current)

    async def hash_kv(self, call: Call, request: Message) -> Message:
        """Return a checksum of the keys at a revision, which is the same on all nodes."""
        checksum, current = await self._checksum(call, max(0, request.revision))
        response = pb.HashKVResponse(hash=checksum, compact_revision=-1)
        try:
            await self._backend.read_local(call, encode_get(b"\0", 1), decode_get_result)
        except CompactedError as error:
            response.compact_revision = error.oldest
        return self._backend.stamp(response, current)

    async def _checksum(self, call: Call, revision: int) -> tuple[int, int]:
        """Return the CRC-32 of all items at a revision, and the store's current revision."""
        checksum, current = _EMPTY_CHECKSUM, 0
        found = pages(self._backend, call, Range(b"\0", b""), revision, serializable=True)
        async for page, _ in found:
            current = current or page.revision
            for key, value, *numbers in page.items:
                head = _ITEM_HEAD.pack(len(key), len(value), *numbers)
                checksum = zlib.crc32(value, zlib.crc32(head + key, checksum))
        return checksum, current

    async def move_leader(self, call: Call, request: Message) -> Message:
        """Transfer this node's leadership to a voter, and wait until that one leads."""
        monitor = self._backend.monitor
        ends_ms = clock.now_ms() + int(call.timeout_s * 1000)
        status = await monitor.status()
        if status.leader != status.name:
            raise RpcError(*NOT_LEADER)
        names = {member_id: name for name, member_id in members(status).items()}
        target = names.get(request.targetID)
        if target is None or target not in status.voters:
            raise RpcError(*BAD_TRANSFEREE)
        has_begun = False
        while status.leader != target:
            if clock.now_ms() >= ends_ms:
                raise RpcError(*TIMED_OUT)
            if not has_begun:  # the node refuses while another transfer is under way
                has_begun = isinstance(await monitor.ask(TransferLeadership(to=target)), Accepted)
            await asyncio.sleep(POLL_S)
            status = await monitor.status()
        return self._stamp(pb.MoveLeaderResponse(), status)

    def _stamp(self, response: Message, status: NodeStatus) -> Message:
        backend = self._backend
        backend.revision = max(backend.revision, status.revision or 0)  # a port never goes back
        return backend.stamp(response, backend.revision)


def is_full(status: NodeStatus) -> bool:
    """Return whether the store refuses writes that would make it larger."""
    return 0 < status.store_max_bytes <= status.store_bytes - status.store_reclaimable_bytes
