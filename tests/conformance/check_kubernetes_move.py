"""Kubernetes moves from etcd to zraft and back, through `etcdctl snapshot save` each time.

With `--on etcd`, the cluster in the middle is etcd as well.
"""

import base64
from contextlib import contextmanager
from itertools import islice

import pytest

from tests.conformance.clusters import open_cluster
from tests.conformance.etcdctl import Etcdctl
from tests.conformance.kubernetes import UNCACHED, new_kubernetes

NAMESPACE = "/api/v1/namespaces/moving"
CONFIG_MAPS, SECRETS, EVENTS = (
    f"{NAMESPACE}/{kind}" for kind in ("configmaps", UNCACHED, "events")
)
WITHOUT_CACHE = f"--watch-cache-sizes={UNCACHED}#0"  # so that the storage answers a watch


@pytest.fixture
def kubernetes(tmp_path):
    with new_kubernetes(tmp_path) as kubernetes:
        yield kubernetes


@contextmanager
def stay(kubernetes, directory, *, server, after=None):
    """Run kube-apiserver on a new cluster, made from the snapshot of an earlier stay.

    Afterwards, stop it and save a snapshot. Yields whether the cluster is zraft's.
    """
    directory.mkdir()
    snapshot = after and after / "snapshot.db"
    with open_cluster(directory, server=server, snapshot=snapshot) as cluster:
        etcdctl = Etcdctl(cluster.urls[cluster.leader()], directory)
        with kubernetes.server(cluster.endpoints, WITHOUT_CACHE):
            yield cluster.is_zraft
        for event in etcdctl.json("get", "--prefix", "/registry/events/moving/")["kvs"]:
            assert etcdctl.json("lease", "timetolive", f"{event['lease']:x}")["ttl"] > 0
        etcdctl("snapshot", "save", directory / "snapshot.db")


def create(kubernetes, prefix):
    """Make small objects, a large one, and an event, which has a lease."""
    for number in range(20):
        named = {"metadata": {"name": f"{prefix}-{number}"}}
        kubernetes.call("POST", CONFIG_MAPS, named | {"data": {"k": str(number)}})
    named, data = {"metadata": {"name": prefix}}, base64.b64encode(bytes(1_000_000)).decode()
    kubernetes.call("POST", SECRETS, named | {"data": {"k": data}})
    subject = {"kind": "Pod", "name": prefix, "namespace": "moving"}
    kubernetes.call("POST", EVENTS, named | {"involvedObject": subject})


def objects(kubernetes):
    """Return all objects, with their uids and resource versions."""
    paths = CONFIG_MAPS, SECRETS, EVENTS, "/apis/rbac.authorization.k8s.io/v1/clusterroles"
    return {path: kubernetes.call("GET", path)["items"] for path in paths}


def version(kubernetes):
    return int(kubernetes.call("GET", SECRETS)["metadata"]["resourceVersion"])


def update(kubernetes, old):
    """An update is accepted on the version from before the move, once."""
    path = f"{CONFIG_MAPS}/{old['metadata']['name']}"
    new = kubernetes.call("PUT", path, old | {"data": {"k": "changed"}})
    assert kubernetes.request("PUT", path, old | {"data": {"k": "stale"}})[0] == 409
    return int(new["metadata"]["resourceVersion"])


def test_there_and_back(kubernetes, tmp_path):
    first, middle, last = (tmp_path / name for name in ("first", "middle", "last"))
    with stay(kubernetes, first, server="etcd"):
        kubernetes.call("POST", "/api/v1/namespaces", {"metadata": {"name": "moving"}})
        create(kubernetes, "first")
        held, newest = objects(kubernetes), version(kubernetes)

    with stay(kubernetes, middle, server=None, after=first) as is_zraft:
        assert objects(kubernetes) == held
        assert update(kubernetes, held[CONFIG_MAPS][0]) > newest
        create(kubernetes, "middle")
        before_delete = version(kubernetes)
        kubernetes.call("DELETE", f"{SECRETS}/first")
        # Of the last revision, the snapshot does have the deletions.
        kubernetes.call("POST", CONFIG_MAPS, {"metadata": {"name": "last"}})
        held, newest = objects(kubernetes), version(kubernetes)

    with stay(kubernetes, last, server="etcd", after=middle):
        assert objects(kubernetes) == held
        assert update(kubernetes, held[CONFIG_MAPS][1]) > newest
        with kubernetes.watch(SECRETS, before_delete) as events:
            (event,) = islice(events, 1)
        if is_zraft:  # its snapshot has no history
            assert (event["type"], event["object"]["code"]) == ("ERROR", 410)
        else:
            assert event["type"] == "DELETED"
        with kubernetes.watch(SECRETS, version(kubernetes)) as events:
            kubernetes.call("DELETE", f"{SECRETS}/middle")
            assert next(events)["type"] == "DELETED"
