"""The gateway sends Kubernetes' writes in the form that the store applies in runs."""

from tests.support.guarded_puts import guarded_put
from zraft.etcd.rpc.messages import CompareTarget, pb
from zraft.etcd.services.one_key import plan_guarded_put


def test_a_creation_and_an_update_have_the_bytes_that_the_store_plans():
    for revision, failure in ((0, []), (9, [{"request_range": {"key": b"k"}}])):
        request = pb.TxnRequest(
            compare=[{"key": b"k", "target": CompareTarget.MOD, "mod_revision": revision}],
            success=[{"request_put": {"key": b"k", "value": b"v"}}],
            failure=failure,
        )
        assert plan_guarded_put(request).body == guarded_put(b"k", revision, b"v")
