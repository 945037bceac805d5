"""The same JSON requests go to a real etcd and to a gateway, and get the same documents."""

import json

import pytest

from tests.etcd.gateways import etcd_cluster
from tests.etcd.json_client import b64, opened, with_error
from tests.support.etcd_server import etcd

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("etcd")]

A, B, ZERO = b64("a"), b64("b"), b64("\0")
LEASE = str((1 << 63) - 1)  # which a float would round
ALL = {"key": ZERO, "range_end": ZERO}
STEPS = [
    ("/v3/kv/range", {"key": A}),
    ("/v3/kv/range", None),
    ("/v3/lease/grant", {"ID": LEASE, "TTL": "600"}),
    ("/v3/kv/put", {"key": A, "value": "+/+/AA==", "lease": int(LEASE), "unknown": [1]}),
    ("/v3beta/kv/put", {"key": B, "value": None}),
    ("/v3/kv/put", {"key": B, "value": A, "prevKv": True}),
    ("/v3/kv/put", {"key": B, "lease": 5}),
    ("/v3/kv/range", ALL | {"sort_order": "DESCEND", "sort_target": 3, "limit": "1"}),
    ("/v3/kv/range", {"key": ZERO, "rangeEnd": ZERO, "countOnly": True}),
    ("/v3/kv/range", {"key": A, "revision": 99}),
    ("/v3/kv/txn", {"compare": [{"key": B, "target": "VALUE", "value": B}]}),
    (
        "/v3/kv/txn",
        {
            "compare": [{"key": B, "target": "CREATE", "result": "GREATER", "createRevision": 0}],
            "success": [
                {"requestDeleteRange": {"key": B, "prev_kv": True}},
                {"request_txn": {"success": [{"request_range": ALL}]}},
            ],
        },
    ),
    ("/v3/watch", {"create_request": ALL | {"start_revision": "2", "prev_kv": True}}),
    ("/v3/lease/keepalive", {"ID": LEASE}),
    ("/v3/lease/keepalive", {"ID": 5}),
    ("/v3/kv/lease/timetolive", {"ID": 5}),
    ("/v3/kv/lease/leases", None),
    ("/v3/kv/lease/revoke", {"ID": LEASE}),
    ("/v3/lease/leases", {}),
    ("/v3/kv/deleterange", ALL),
    ("/v3/kv/compaction", {"revision": 3, "physical": True}),
    ("/v3/kv/compaction", {"revision": 3}),
]


def without_identity(fields):
    return {k: v for k, v in fields.items() if k not in {"cluster_id", "member_id", "raft_term"}}


def answer(url, path, body):
    with opened(url, path, body) as response:
        lines = [response.readline() for _ in range(2 if path == "/v3/watch" else 1)]
    documents = [json.loads(line, object_hook=without_identity) for line in lines]
    return response.status, response.getheader("content-type"), documents


def test_documents_are_those_of_etcd():
    with etcd() as real, etcd_cluster() as (_, urls):
        for path, body in STEPS:
            *head, documents = answer(real.url, path, body)
            expected = *head, [*map(with_error, documents)]
            assert answer(urls["n1"], path, body) == expected, (path, body)
