"""kube-apiserver restarts on a large store: it reads all objects into its caches, in large lists.

It makes one object of each kind itself. Copies of what it stored, under other names, are written
straight to the storage while it is stopped. The small ones share revisions, a hundred at a time.
"""

import base64
import math
import os
import random
import uuid

import pytest

from tests.conformance.kubernetes import SCALE_VARIABLE, START_TIMEOUT_S, new_kubernetes
from tests.conformance.processes import eventually
from tests.etcd.grpc_client import GrpcClient
from zraft.etcd.rpc.messages import pb

SECRETS, SECRET_BYTES = 300, 1_000_000
CONFIG_MAPS = 100_000
NAMESPACE = "/api/v1/namespaces/large"


@pytest.fixture
def kubernetes(tmp_path):
    with new_kubernetes(tmp_path) as kubernetes:
        yield kubernetes


def name_of(number):
    return f"item-{number:07}"


def multiply(client, resource, original, count, *, at_a_time):
    """Copy object 0 until there are `count`. Names and uids must keep their length."""
    prefix, name, uid = f"/registry/{resource}/large/", name_of(0), original["metadata"]["uid"]
    (stored,) = client.call(pb.RangeRequest(key=f"{prefix}{name}".encode())).kvs
    for first in range(1, count, at_a_time):
        txn = pb.TxnRequest()
        for number in range(first, min(count, first + at_a_time)):
            value = stored.value.replace(name.encode(), name_of(number).encode())
            value = value.replace(uid.encode(), str(uuid.UUID(int=number)).encode())
            put = {"key": f"{prefix}{name_of(number)}".encode(), "value": value}
            txn.success.add(request_put=put)
        client.call(txn)


def assert_serves_all(kubernetes, resource, original, count, *, page):
    """The cache is filled, a list has every object, and a watch from that list hears a change."""
    path = f"{NAMESPACE}/{resource}"
    cached = f"{path}?resourceVersion=0&fieldSelector=metadata.name%3D{name_of(count - 1)}"
    eventually(
        f"the cache of {resource} answers",
        lambda: kubernetes.request("GET", cached)[0] == 200,
        timeout_s=START_TIMEOUT_S,
    )
    assert len(kubernetes.call("GET", cached)["items"]) == 1
    names, token = [], ""
    while token is not None:
        listed = kubernetes.call("GET", f"{path}?limit={page}&continue={token}")
        assert all(item["data"] == original["data"] for item in listed["items"])
        names += [item["metadata"]["name"] for item in listed["items"]]
        token = listed["metadata"].get("continue")
    assert names == [name_of(number) for number in range(count)]
    with kubernetes.watch(path, listed["metadata"]["resourceVersion"]) as events:
        kubernetes.call("POST", path, {"metadata": {"name": "later"}})
        assert next(events)["object"]["metadata"]["name"] == "later"


def test_kube_apiserver_restarts_on_large_and_many_objects(cluster, kubernetes):
    scale = float(os.environ.get(SCALE_VARIABLE, "1"))
    secrets, config_maps = math.ceil(scale * SECRETS), math.ceil(scale * CONFIG_MAPS)
    first = {"metadata": {"name": name_of(0)}}
    large = {"k": base64.b64encode(random.Random(1).randbytes(SECRET_BYTES)).decode()}
    with kubernetes.server(cluster.endpoints):
        kubernetes.call("POST", "/api/v1/namespaces", {"metadata": {"name": "large"}})
        secret = kubernetes.call("POST", f"{NAMESPACE}/secrets", first | {"data": large})
        config_map = kubernetes.call(
            "POST", f"{NAMESPACE}/configmaps", first | {"data": {"k": "v"}}
        )
    with GrpcClient(cluster.urls[cluster.leader()]) as client:
        multiply(client, "secrets", secret, secrets, at_a_time=1)
        multiply(client, "configmaps", config_map, config_maps, at_a_time=100)
    with kubernetes.server(cluster.endpoints):
        assert_serves_all(kubernetes, "secrets", secret, secrets, page=20)
        assert_serves_all(kubernetes, "configmaps", config_map, config_maps, page=5_000)
        assert kubernetes.is_ready()
