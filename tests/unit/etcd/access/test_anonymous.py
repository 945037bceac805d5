"""Anonymous calls at a gateway that has just started, and has no copy of the users yet."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.etcd.node_bench import LEASE, Node, backend_of
from tests.support.users import ENABLE
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import USER_EMPTY, RpcError
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.server.app import as_rpc_error
from zraft.etcd.services.leases import LeaseService
from zraft.etcd.services.snapshots import SnapshotService
from zraft.etcd.services.watch import WatchService
from zraft.machine.levels import WITH_USERS
from zraft.protocol.client import ANONYMOUS, Flag
from zraft.protocol.entries import pack


def stream_of(request):
    """Return a stream on which no response may come."""

    def send(response):
        raise AssertionError(response)

    return SimpleNamespace(
        receive=lambda: asyncio.sleep(0, request), drain=lambda: asyncio.sleep(0), send=send
    )


def watch(backend, call):
    request = pb.WatchRequest(create_request={"key": b"k"})
    return WatchService(backend, 9).watch(call, stream_of(request))


def time_to_live(backend, call):
    return LeaseService(backend).time_to_live(call, pb.LeaseTimeToLiveRequest(ID=LEASE))


def snapshot(backend, call):
    return SnapshotService(backend, None).snapshot(call, stream_of(pb.SnapshotRequest()))


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize("method", [watch, time_to_live, snapshot])
def test_the_node_refuses_them(tmp_path, method, has_leader):
    async def run():
        node, call = Node(WITH_USERS), Call(MemoryBudget(1 << 30))
        call.user = ANONYMOUS
        for change in ENABLE:
            node.write(pack(change), Flag.USERS)
        async with backend_of(node, tmp_path) as backend:
            if not has_leader:
                backend.monitor.leader_lost.set()
            await method(backend, call)

    with pytest.raises((RpcError, ExceptionGroup)) as refused:
        asyncio.run(run())
    assert as_rpc_error(refused.value).status == USER_EMPTY
