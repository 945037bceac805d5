"""What Kubernetes needs from its storage.

kube-apiserver answers most reads from a cache, which it feeds by a watch. So watches and lists are
checked twice: with a cached resource, and with one that is not.
"""

import json
import re
import subprocess
from itertools import count, islice

import pytest

from tests.conformance.kubernetes import UNCACHED, open_kubernetes
from tests.conformance.processes import TIMEOUT_S, eventually
from zraft import clock

RESOURCES = ("configmaps", UNCACHED)
FAULT_MS = 15_000


@pytest.fixture(scope="module")
def kubernetes(cluster, tmp_path_factory):
    with open_kubernetes(cluster.endpoints, tmp_path_factory.mktemp("kubernetes")) as kubernetes:
        yield kubernetes


@pytest.fixture
def namespace(kubernetes, request):
    """Return the path of a new namespace."""
    name = request.node.name.replace("_", "-")[:60].strip("-")
    kubernetes.call("POST", "/api/v1/namespaces", named(name))
    return f"/api/v1/namespaces/{name}"


def named(name, **labels):
    return {"metadata": {"name": name, "labels": labels}}


def version(found):
    return found["metadata"]["resourceVersion"]


def names(listed):
    return [item["metadata"]["name"] for item in listed["items"]]


def scale(kubernetes, deployment, replicas):
    kubernetes.kubectl("scale", "deployment", deployment, f"--replicas={replicas}")
    wait_for_pods(kubernetes, deployment, replicas)


def wait_for_pods(kubernetes, deployment, replicas):
    pods = f"/api/v1/namespaces/default/pods?labelSelector=app%3D{deployment}"
    eventually(f"{replicas} pods", lambda: len(names(kubernetes.call("GET", pods))) == replicas)


def test_kubeadm_accepts_the_version(cluster, tmp_path):
    """Its other checks fail here, and without a container runtime it pulls no image."""
    release = subprocess.check_output(["kubeadm", "version", "-o", "short"], text=True).strip()
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    node = {
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},  # only its form is checked
        "nodeRegistration": {"name": "localhost", "criSocket": f"unix://{tmp_path}/absent"},
    }
    whole = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": release,
        "etcd": {"external": {"endpoints": cluster.endpoints.split(",")}},
    }
    config = tmp_path / "kubeadm.yaml"
    config.write_text(f"{json.dumps(api | node)}\n---\n{json.dumps(api | whole)}\n")
    words = ["kubeadm", "init", "phase", "preflight", "--config", config, "-v=1"]
    words.append("--ignore-preflight-errors=IsPrivilegedUser")
    done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert "validating the external etcd version" in done.stderr, done.stderr
    if cluster.is_zraft:  # the installed etcd may be older
        assert "ExternalEtcdVersion" not in done.stderr, done.stderr


def test_objects_are_created_updated_and_deleted(kubernetes, namespace):
    path = f"{namespace}/configmaps"
    created = kubernetes.call("POST", path, named("one"))
    assert kubernetes.request("POST", path, named("one"))[0] == 409
    kubernetes.call("PUT", f"{path}/one", created | {"data": {"k": "first"}})
    assert kubernetes.request("PUT", f"{path}/one", created | {"data": {"k": "stale"}})[0] == 409
    assert kubernetes.call("GET", f"{path}/one")["data"] == {"k": "first"}
    kubernetes.call("DELETE", f"{path}/one")
    assert kubernetes.request("GET", f"{path}/one")[0] == 404


def test_watches(kubernetes, namespace):
    for resource in RESOURCES:
        path = f"{namespace}/{resource}"
        with kubernetes.watch(path, version(kubernetes.call("GET", path))) as events:
            kubernetes.call("POST", path, named("one", step="1"))
            kubernetes.call("PUT", f"{path}/one", named("one", step="2"))
            kubernetes.call("DELETE", f"{path}/one")
            seen = [(e["type"], e["object"]["metadata"]["labels"]) for e in islice(events, 3)]
        steps = [(kind, labels["step"]) for kind, labels in seen]
        assert steps == [("ADDED", "1"), ("MODIFIED", "2"), ("DELETED", "2")], resource


def test_paged_lists_show_one_moment(kubernetes, namespace):
    for resource in RESOURCES:
        path, wanted = f"{namespace}/{resource}", [f"item-{number:02}" for number in range(25)]
        for name in wanted:
            kubernetes.call("POST", path, named(name))
        page = kubernetes.call("GET", f"{path}?limit=10")
        assert page["metadata"]["remainingItemCount"] == 15
        kubernetes.call("DELETE", f"{path}/{wanted[-1]}")
        kubernetes.call("POST", path, named("late"))
        listed = names(page)
        while token := page["metadata"].get("continue"):
            page = kubernetes.call("GET", f"{path}?limit=10&continue={token}")
            listed += names(page)
        assert listed == wanted, resource


def test_consistent_lists(cluster, kubernetes, namespace):
    """The cache may answer only after the storage has reported the progress of its watch."""
    path = f"{namespace}/configmaps"
    for number in range(20):
        kubernetes.call("POST", path, named(f"item-{number}"))
        other = kubernetes.call("POST", f"{namespace}/{UNCACHED}", named(f"item-{number}"))
        listed = kubernetes.call("GET", path)
        assert len(names(listed)) == number + 1
        assert int(version(listed)) >= int(version(other))
    if cluster.is_zraft:  # with an etcd before 3.4.31 or 3.5.13, Kubernetes bypasses the cache
        pattern = r'watch_cache_consistent_read_total\{fallback="(\w+)".*"configmaps".*\} (\d+)'
        by_fallback = dict(re.findall(pattern, kubernetes.request("GET", "/metrics")[1]))
        assert by_fallback.keys() == {"false"}
        assert int(by_fallback["false"]) >= 20


def test_a_config_map_of_1_mib(kubernetes, tmp_path):
    text = "0123456789abcdef" * (1 << 16)
    (tmp_path / "k").write_text(text)
    kubernetes.kubectl("create", "configmap", "large", f"--from-file={tmp_path / 'k'}")
    kubernetes.kubectl("label", "configmap", "large", "updated=yes")
    selected = ["configmaps", "--selector=updated=yes", "--output=jsonpath={.items[0].data.k}"]
    assert kubernetes.kubectl("get", *selected) == text
    kubernetes.kubectl("delete", "configmap", "large")


def test_events_expire(kubernetes, namespace):
    path = f"{namespace}/events"
    subject = {"kind": "Pod", "name": "one", "namespace": namespace.rpartition("/")[2]}
    created = kubernetes.call("POST", path, named("one") | {"involvedObject": subject})
    assert names(kubernetes.call("GET", path)) == ["one"]
    with kubernetes.watch(path, version(created)) as events:
        assert next(events)["type"] == "DELETED"
    assert names(kubernetes.call("GET", path)) == []


def test_a_custom_resource(kubernetes):
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer"}}}}
    definition = named("widgets.example.com") | {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
    widget = named("one") | {"apiVersion": "example.com/v1", "kind": "Widget", "size": 7}
    kubernetes.kubectl("apply", "--filename=-", stdin=json.dumps(definition))
    kubernetes.kubectl("wait", "--for=condition=Established", "crd/widgets.example.com")
    kubernetes.kubectl("apply", "--filename=-", stdin=json.dumps(widget))
    assert kubernetes.kubectl("get", "widgets", "--output=jsonpath={.items[*].size}") == "7"
    kubernetes.kubectl("delete", "crd/widgets.example.com")


def test_a_deployment_gets_its_pods(kubernetes):
    kubernetes.kubectl("create", "deployment", "web", "--image=none", "--replicas=3")
    wait_for_pods(kubernetes, "web", 3)
    scale(kubernetes, "web", 20)
    kubernetes.kubectl("delete", "deployment", "web")
    wait_for_pods(kubernetes, "web", 0)


def test_a_compacted_version_is_gone(kubernetes, namespace):
    for resource in RESOURCES:
        old = version(kubernetes.call("POST", f"{namespace}/{resource}", named("one")))
    for resource in RESOURCES:
        exact = f"{namespace}/{resource}?resourceVersionMatch=Exact&resourceVersion={old}"
        eventually("410 Gone", lambda exact=exact: kubernetes.request("GET", exact)[0] == 410)
    before = str(int(old) - 1)
    with kubernetes.watch(f"{namespace}/{UNCACHED}", before) as events:
        event = next(events)
    assert (event["type"], event["object"]["code"]) == ("ERROR", 410)


def create_for_a_while(kubernetes, path):
    """Create objects one by one, and return the names of those that were acknowledged."""
    until_ms, numbers, created = clock.now_ms() + FAULT_MS, count(), []
    while clock.now_ms() < until_ms or not created:
        assert clock.now_ms() < until_ms + 4 * FAULT_MS, "no write succeeds"
        name = f"item-{next(numbers):05}"
        if kubernetes.request("POST", path, named(name))[0] == 201:
            created.append(name)
        clock.pause(100)
    return created


def assert_goes_on(kubernetes, deployment):
    """Both programs still run, and the controllers see changes and act on them."""
    eventually("kube-apiserver is ready", kubernetes.is_ready)
    kubernetes.kubectl("create", "deployment", deployment, "--image=none", "--replicas=2")
    wait_for_pods(kubernetes, deployment, 2)
    assert all(program.is_running for program in kubernetes.programs)


def test_the_leader_is_killed(cluster, kubernetes, namespace):
    path = f"{namespace}/configmaps"
    with kubernetes.watch(path, version(kubernetes.call("GET", path))) as events:
        with cluster.killed(cluster.leader()):
            created = create_for_a_while(kubernetes, path)
            assert_goes_on(kubernetes, "killed")
        stored = names(kubernetes.call("GET", path))
        assert set(created) <= set(stored)
        watched = [event["object"]["metadata"]["name"] for event in islice(events, len(stored))]
    assert sorted(watched) == stored


def test_the_leader_is_isolated(cluster, kubernetes, namespace):
    """Its port stays open, so a third of all requests fail, and its watches must start again."""
    path = f"{namespace}/configmaps"
    with cluster.isolated(cluster.leader()):
        created = create_for_a_while(kubernetes, path)
    assert_goes_on(kubernetes, "isolated")
    stored = names(kubernetes.call("GET", path))
    assert set(created) <= set(stored)
    cached = f"{path}?resourceVersion=0"
    eventually("the cache has them all", lambda: names(kubernetes.call("GET", cached)) == stored)
