"""A write through the gateway is applied once, and is reported as refused only if it was not.

The services, the backend, the client and the node's server are real. The test stands between the
last two.
"""

import asyncio

import pytest

from tests.etcd.node_bench import LEASE, Node, backend_of
from zraft.etcd.rpc import errors
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import RpcError
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.kv import KvService
from zraft.etcd.services.leases import LeaseService
from zraft.machine.kv.commands import encode_compact, encode_put
from zraft.protocol.client import Code


@pytest.fixture
def call(tmp_path):
    """Return a function that makes one call of the gateway, and returns its response."""

    async def run(node, service, method, request):
        async with backend_of(node, tmp_path) as backend:
            return await getattr(service(backend), method)(Call(MemoryBudget(1 << 30)), request)

    return lambda *arguments, **options: asyncio.run(run(*arguments, **options))


PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"new"))
CREATE = pb.TxnRequest(
    compare=[pb.Compare(key=b"absent")],  # its version is 0
    success=[pb.RequestOp(request_put=pb.PutRequest(key=b"absent"))],
)
WRITES = {
    "put": (KvService, "put", PUT.request_put),
    "put-with-previous": (KvService, "put", pb.PutRequest(key=b"k", prev_kv=True)),
    "delete": (KvService, "delete_range", pb.DeleteRangeRequest(key=b"k")),
    "txn": (KvService, "txn", CREATE),
    "compact": (KvService, "compact", pb.CompactionRequest(revision=2)),
    "grant": (LeaseService, "grant", pb.LeaseGrantRequest(ID=LEASE + 1, TTL=60)),
    "revoke": (LeaseService, "revoke", pb.LeaseRevokeRequest(ID=LEASE)),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_an_applied_write_whose_answer_is_lost_is_repeated_and_not_applied_again(call, write):
    undisturbed, node, results = Node(), Node(), []

    def lose_the_first(reply):
        results.append(reply.body)
        return reply if len(results) > 1 else reply._replace(code=Code.UNKNOWN, body=b"")

    node.after_write = lose_the_first
    assert call(node, *write) == call(undisturbed, *write)
    assert results == [results[0]] * 2
    assert node.store.revision == undisturbed.store.revision


def in_range(kind, **fields):
    return kind(key=b"large", range_end=b"largf", **fields)


GET_LARGE = pb.RequestOp(request_range=in_range(pb.RangeRequest))
DELETE_LARGE = pb.RequestOp(request_delete_range=in_range(pb.DeleteRangeRequest, prev_kv=True))
DELETE, DELETE_NOTHING = (
    pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)) for key in (b"k", b"absent")
)
NESTED_PUT = pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT]))
PUT_NOT_TAKEN = pb.RequestOp(request_txn=pb.TxnRequest(failure=[PUT]))


@pytest.mark.slow
@pytest.mark.parametrize("refusal", [errors.COMPACTED[1], "larger than max"])
@pytest.mark.parametrize(
    ("steps", "changes"),
    [
        pytest.param([PUT, GET_LARGE], True, id="put-first"),
        pytest.param([GET_LARGE, PUT], True, id="put-last"),
        pytest.param([NESTED_PUT, GET_LARGE], True, id="nested-put"),
        pytest.param([DELETE, GET_LARGE], True, id="delete"),
        pytest.param([DELETE_LARGE], True, id="delete-with-previous"),
        pytest.param([GET_LARGE], False, id="only-a-read"),
        pytest.param([DELETE_NOTHING, GET_LARGE], False, id="delete-of-nothing"),
        pytest.param([PUT_NOT_TAKEN, GET_LARGE], False, id="put-in-the-other-branch"),
    ],
)
def test_a_transaction_whose_response_fails_is_refused_only_if_it_changed_nothing(
    call, monkeypatch, refusal, steps, changes
):
    """The store's reply is too short for the large values, so the gateway reads them afterwards."""
    node, revisions = Node(), []
    for number in range(5):
        node.write(encode_put(b"large%d" % number, bytes(900_000)))
    before = node.store.revision

    def go_on(reply):
        revisions.append(node.store.revision)
        if refusal == errors.COMPACTED[1]:
            node.write(encode_put(b"other", b""))
            node.write(encode_compact(node.store.revision))
        return reply

    node.after_write = go_on
    monkeypatch.setattr("zraft.etcd.services.draft.MAX_RESPONSE_BYTES", 2 << 20)
    with pytest.raises(RpcError) as failed:
        call(node, KvService, "txn", pb.TxnRequest(success=steps))
    assert revisions == [before + changes]
    assert (errors.TIMED_OUT[1] if changes else refusal) in failed.value.message
