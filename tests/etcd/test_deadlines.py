"""Every call ends at its deadline, in gRPC and in JSON."""

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.cluster.harness import wait_until
from tests.etcd.grpc_client import TIMEOUT_S, StatusError
from tests.etcd.json_client import b64
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TOO_LATE = 4, "context deadline exceeded"


def status_of(stream):
    """Return the error with which a call ends, after any responses."""
    try:
        while stream.receive() is not None:
            pass
    except StatusError as error:
        return error.args
    return None


def test_grpc_calls_that_wait_end_and_leave_no_key(client):
    holder = client.call(pb.LockRequest(name=b"a")).key
    calls = [
        client.begin(request, grpc_timeout="300m")
        for request in (pb.LockRequest(name=b"a"), pb.CampaignRequest(name=b"a"))
    ]
    for path, request in (
        ("v3electionpb.Election/Observe", pb.LeaderRequest(name=b"a")),
        ("etcdserverpb.Watch/Watch", pb.WatchRequest(create_request={"key": b"k"})),
        ("etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1)),
        ("etcdserverpb.KV/Put", None),  # whose request never comes
    ):
        calls.append(client.open(f"/{path}", pb.PutResponse, grpc_timeout="300m"))
        if request is not None:
            calls[-1].send(request)
    patient = client.watch(grpc_timeout="1H")
    patient.send(pb.WatchRequest(create_request={"key": b"k"}))
    assert patient.receive().created

    assert [*map(status_of, calls)] == 6 * [TOO_LATE]
    queue = pb.RangeRequest(key=b"a/", range_end=b"a0")
    wait_until(
        "only the holder's key is left",
        lambda: [one.key for one in client.call(queue).kvs] == [holder] or None,
        timeout_ms=30_000,
    )
    client.call(pb.PutRequest(key=b"k"))
    assert patient.receive().events


@pytest.mark.parametrize(
    ("route", "is_stream"),
    [
        ("lock/lock", False),
        ("election/campaign", False),
        ("election/observe", True),
        ("watch", True),
    ],
)
def test_json_calls_that_wait_end(url, client, route, is_stream):
    client.call(pb.LockRequest(name=route.encode()))
    body = json.dumps({"name": b64(route), "create_request": {"key": b64("k")}})
    with closing(HTTPConnection(url.partition("://")[2], timeout=TIMEOUT_S)) as connection:
        connection.request("POST", f"/v3/{route}", body, {"Grpc-Timeout": "100m"})
        last = json.loads(connection.getresponse().read().splitlines()[-1])
    error = last["error"] if is_stream else last
    assert (error["grpc_code" if is_stream else "code"], error["message"]) == TOO_LATE
