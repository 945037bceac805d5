"""What a gateway records of calls that end without a response."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.unit.faults.calls.test_interceptor import Bench
from zraft.etcd.intercept.intercepting import _intercepted
from zraft.etcd.rpc import errors
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.intercepted_stream import InterceptedStream
from zraft.faults.calls.armed import calls_dir
from zraft.faults.calls.interceptor import Interceptor
from zraft.faults.calls.records import read_calls


@pytest.fixture
def interceptor(tmp_path):
    bench = Bench(tmp_path)
    bench.registry.record_calls()
    interceptor = Interceptor(bench.supervisor_dir, "n1", "etcd", bench.host)
    interceptor.reread()
    return interceptor


def recorded(directory):
    (call,), _ = read_calls(calls_dir(directory / "supervisor"))
    return call


@pytest.mark.parametrize(
    ("name", "status", "applied"),
    [
        ("txn", errors.NO_LEADER, False),
        ("txn", errors.TIMED_OUT, None),
        ("txn", errors.DEADLINE_EXCEEDED, None),
        ("lock", errors.LEASE_NOT_FOUND, None),
    ],
)
def test_not_applied_is_recorded_only_if_it_is_certain(
    interceptor, tmp_path, name, status, applied
):
    async def handler(*_):
        raise errors.RpcError(*status)

    txn = pb.TxnRequest(success=[{"request_put": {"key": b"k"}}])
    request = txn if name == "txn" else SimpleNamespace(name=b"k", lease=1)
    call = SimpleNamespace(timeout_s=1)
    with pytest.raises(errors.RpcError):
        asyncio.run(_intercepted(interceptor, name, "c", handler, call, request))
    assert recorded(tmp_path).applied is applied


def test_a_renewal_is_recorded_if_its_client_leaves_before_the_response(interceptor, tmp_path):
    async def receive():
        return pb.LeaseKeepAliveRequest(ID=1)

    inner = SimpleNamespace(receive=receive)
    stream = InterceptedStream(inner, "keepalive", None, lambda: interceptor, lambda: "c")
    asyncio.run(stream.receive())
    stream.close()
    assert (recorded(tmp_path).call, recorded(tmp_path).outcome) == ("keepalive", "abandoned")
