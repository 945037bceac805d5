"""A port with credentials whose node is still catching up, so that every caller is a stranger."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from tests.etcd.port_bench import Peer, data_frames, open_port, until
from zraft.cluster.provision.etcd_credentials import certificate_key
from zraft.config import MIB
from zraft.etcd.methods import Access
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import TOO_MANY_REQUESTS, RpcError
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.users import AuthService
from zraft.etcd.store.monitor import Health


@pytest.mark.parametrize(("count", "value_bytes"), [(300, 1), (8, 200_000)])
def test_calls_that_wait_for_the_key_table_give_way_to_a_probe(tmp_path, count, value_bytes):
    """Those that give way were certainly not applied. The others go on, on the same connection."""

    async def run():
        async with open_port(tmp_path, access={}, memory_bytes=16 * MIB) as port:
            auth, strangers = port.gateway.auth, port.gateway.strangers.budget
            auth._monitor = SimpleNamespace(leader_lost=asyncio.Event())
            auth._is_replaying, auth._next_read = True, asyncio.Event()
            port.backend.monitor.health = Health(answers=True, knows_leader=True)
            port.backend.monitor.status = partial(asyncio.sleep, 0)
            before = await port.backend.current_revision(Call(port.budget))
            user, prober = Peer(port), Peer(port)
            user.connection.certificate = b"kube"
            put = pb.PutRequest(key=b"k", value=bytes(value_bytes))
            calls = [user.prepare(put) for _ in range(count)]
            user.send(b"".join(head for _, head, _ in calls))
            await until(lambda: port.tasks == count)
            user.send(b"".join(data_frames(stream_id, body) for stream_id, _, body in calls))
            user.connection.count_backlog()
            assert strangers.used_bytes > strangers.limit_bytes - 5_000

            assert isinstance(await prober.call(pb.HealthCheckRequest()), pb.HealthCheckResponse)

            auth._access, auth._is_replaying = {certificate_key(b"kube"): Access.WRITE}, False
            auth._next_read.set()
            await until(lambda: len(user.read()) == count)
            ends = [*user.ends.values()]
            assert {*ends} == {(0, ""), TOO_MANY_REQUESTS}
            assert (await user.call(put)).header.revision == before + ends.count((0, "")) + 1

    asyncio.run(run())


def test_below_level_7_there_are_no_users(tmp_path):
    async def run():
        async with open_port(tmp_path) as port:
            status = SimpleNamespace(level=6, leader="n1", told_commit=1, applied=1)
            port.backend.monitor.status = partial(asyncio.sleep, 0, status)
            service, request = AuthService(port.backend), pb.AuthRoleAddRequest(name="r")
            for method in service.change, service.list_users:
                with pytest.raises(RpcError, match="not capable"):
                    await method(Call(port.budget, timeout_ms=1), request)

    asyncio.run(run())
