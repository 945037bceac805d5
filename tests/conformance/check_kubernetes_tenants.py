"""Two kube-apiservers share a cluster as under Kamaji: each has a certificate, a role, a prefix."""

from contextlib import ExitStack

import pytest

from tests.conformance.clusters import NODES
from tests.conformance.etcdctl import Etcdctl
from tests.conformance.kubernetes import UNCACHED, new_kubernetes
from tests.conformance.processes import eventually
from tests.etcd.certificates import AUTHORITY, issue

TENANTS = ("red", "blue")
SECRETS = f"/api/v1/namespaces/own/{UNCACHED}"


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tenants")
    issue(directory, "ca", None, AUTHORITY)
    for name in ("server", "root", *TENANTS):
        issue(directory, name, "ca")
    return directory


def being(files, name):
    return f"--cacert={files}/ca.pem", f"--cert={files}/{name}.pem", f"--key={files}/{name}.key"


@pytest.fixture(scope="module")
def etcdctl(cluster, files):
    cluster.require_certificates(files)
    etcdctl, root = Etcdctl(cluster.endpoints, files), being(files, "root")
    eventually("all serve", lambda: not etcdctl.attempt(*root, "endpoint", "health").returncode)
    for name in ("root", *TENANTS):
        etcdctl(*root, "user", "add", name, "--no-password")
        etcdctl(*root, "role", "add", name)
        etcdctl(*root, "role", "grant-permission", name, "readwrite", f"/{name}/", "--prefix")
        etcdctl(*root, "user", "grant-role", name, name)
    etcdctl(*root, "auth", "enable")
    return etcdctl


@pytest.fixture(scope="module")
def tenants(cluster, files, etcdctl):
    with ExitStack() as stack:
        servers = {}
        for name in TENANTS:
            (files / name).mkdir()
            servers[name] = server = stack.enter_context(new_kubernetes(files / name))
            flags = [f"--etcd-prefix=/{name}", "--etcd-compaction-interval=0"]
            flags += [f"--etcd-certfile={files}/{name}.pem", f"--etcd-keyfile={files}/{name}.key"]
            flags += [f"--etcd-cafile={files}/ca.pem", f"--watch-cache-sizes={UNCACHED}#0"]
            stack.enter_context(server.server(cluster.endpoints, *flags))
            server.call("POST", "/api/v1/namespaces", {"metadata": {"name": "own"}})
            server.call("POST", SECRETS, {"metadata": {"name": name}})
        yield servers


def test_each_has_only_its_own_objects_and_leases(tenants):
    for name, server in tenants.items():
        assert [one["metadata"]["name"] for one in server.call("GET", SECRETS)["items"]] == [name]
        subject = {"kind": "Pod", "name": name, "namespace": "own"}
        event = {"metadata": {"name": name}, "involvedObject": subject}
        server.call("POST", "/api/v1/namespaces/own/events", event)


@pytest.mark.usefixtures("tenants")
@pytest.mark.parametrize(("name", "other"), [TENANTS, TENANTS[::-1]])
def test_neither_reaches_the_keys_of_the_other(etcdctl, files, name, other):
    key = f"/{other}/secrets/own/{other}"
    assert etcdctl(*being(files, other), "get", "--keys-only", key) == [key]
    for line in f"get {key}", "get --prefix /", f"put {key} x", f"del {key}", f"watch {key}":
        assert "permission denied" in etcdctl.attempt(*being(files, name), *line.split()).stderr


def test_watches_outlast_a_new_tenant_and_the_kill_of_each_node(cluster, tenants, etcdctl, files):
    red, root = tenants["red"], being(files, "root")
    with red.watch(SECRETS, red.call("GET", SECRETS)["metadata"]["resourceVersion"]) as events:
        etcdctl(*root, "user", "add", "green", "--no-password")
        for node in NODES:
            cluster.crash(node)
            eventually(
                "all serve", lambda: not etcdctl.attempt(*root, "endpoint", "health").returncode
            )
            red.call("POST", SECRETS, {"metadata": {"name": node}})
            assert next(events)["object"]["metadata"]["name"] == node


def test_a_revocation_cuts_off_one_tenant(tenants, etcdctl, files):
    etcdctl(*being(files, "root"), "user", "revoke-role", "blue", "blue")
    assert "permission denied" in tenants["blue"].request("GET", SECRETS)[1]
    assert tenants["red"].request("GET", SECRETS)[0] == 200
