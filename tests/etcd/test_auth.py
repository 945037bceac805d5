"""A gateway with TLS: passwords, certificates, roles and revocation."""

import base64
import http.client
import json
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace

import pytest

from tests.cluster.harness import live_cluster, wait_until
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("openssl")]

DENIED = 7, "etcdserver: permission denied"
NO_USER = 3, "etcdserver: user name is empty"
BAD_TOKEN = 16, "etcdserver: invalid auth token"
BAD_LOGIN = 3, "etcdserver: authentication failed, invalid user ID or password"
FAILED_LOGINS_PER_S = 10
CONNECTIONS = 20

PUT, GET = pb.PutRequest(key=b"k", value=b"v"), pb.RangeRequest(key=b"k")
WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"quiet"))


def make_certificate(directory, name, *, is_signed=True):
    line = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    line += f" -subj /CN={name} -keyout {name}.key -out {name}.pem"
    if is_signed:
        line += " -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
        line += " -addext subjectAltName=IP:127.0.0.1"
    else:
        line += " -addext keyUsage=keyCertSign,digitalSignature"
    subprocess.run(line.split(), cwd=directory, check=True, capture_output=True)


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """A gateway, and a password for each role under the role's name."""
    files = tmp_path_factory.mktemp("tls")
    for name in ("ca", "foreign", "server", "kube", "unlisted"):
        make_certificate(files, name, is_signed=name not in {"ca", "foreign"})
    tls = {"cert": f"{files}/server.pem", "key": f"{files}/server.key", "ca": f"{files}/ca.pem"}
    settings = {"etcd": {**tls, "connections": CONNECTIONS, "handshake_ms": 60_000}}
    with etcd_cluster(transport="tcp", settings=settings) as (live, urls):
        live.cluster.close()

        def key(line, exits=0):
            words = [sys.executable, "-m", "zraft", "key", *line.split(), "-C", live.cluster.name]
            done = subprocess.run(
                words, env=live.environ, cwd=files, capture_output=True, text=True, check=False
            )
            assert done.returncode == exits, done.stderr
            return done.stderr if exits else done.stdout.strip()

        roles = "reader", "client", "admin"
        passwords = {role: key(f"add {role} --role {role} --etcd-password") for role in roles}
        yield SimpleNamespace(url=urls["n1"], files=files, key=key, passwords=passwords)


def tls_of(port, certificate=None):
    context = ssl.create_default_context(cafile=port.files / "ca.pem")
    if certificate:
        context.load_cert_chain(*(port.files / f"{certificate}.{end}" for end in ("pem", "key")))
    return context


def connect(port, certificate=None):
    context = tls_of(port, certificate)
    context.set_alpn_protocols(["h2"])
    return GrpcClient(port.url, tls=context)


@pytest.fixture
def client(port):
    with connect(port) as connected:
        yield connected


def log_in(client, name, password):
    return client.call(pb.AuthenticateRequest(name=name, password=password)).token


def status_of(action, *arguments, **metadata):
    try:
        action(*arguments, **metadata)
    except StatusError as error:
        return error.args
    return None


def test_without_a_credential_only_the_members_are_told(client):
    assert client.socket.selected_alpn_protocol() == "h2"
    assert len(client.call(pb.MemberListRequest()).members) == 1
    for request in (GET, PUT, pb.TxnRequest(), pb.StatusRequest(), pb.LeaseLeasesRequest()):
        assert status_of(client.call, request) == NO_USER
    assert status_of(client.watch().receive) == NO_USER
    assert status_of(log_in, client, "a", "b" * 5000)[0] == 8


def test_wrong_credentials_are_refused(port, client):
    assert status_of(log_in, client, "admin", port.passwords["reader"]) == BAD_LOGIN
    assert status_of(log_in, client, "", "") == BAD_LOGIN
    rows = json.loads(port.key("list --json"))["keys"]
    digest = next(row["key"] for row in rows if row["label"] == "admin")
    assert status_of(log_in, client, "admin", digest) == BAD_LOGIN
    for token in (digest, base64.b64encode(bytes.fromhex(digest)), "not base64"):
        assert status_of(client.call, GET, token=token) == BAD_TOKEN


@pytest.mark.thorough
def test_each_role_may_do_its_part(port, client):
    read, write = pb.RequestOp(request_range=GET), pb.RequestOp(request_put=PUT)
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"k"))

    def nested(operation):
        return pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(failure=[operation]))])

    me = client.call(pb.MemberListRequest()).members[0].ID
    needs = {
        "reader": [GET, pb.TxnRequest(success=[read]), nested(read), pb.StatusRequest()],
        "client": [
            PUT,
            delete.request_delete_range,
            pb.TxnRequest(success=[read], failure=[write]),
            nested(delete),
            pb.LeaseGrantRequest(ID=7, TTL=60),
            pb.LeaseKeepAliveRequest(ID=7),
            pb.LeaseRevokeRequest(ID=7),
        ],
        "admin": [pb.MoveLeaderRequest(targetID=me)],
    }
    for rank, role in enumerate(needs):
        token = log_in(client, role, port.passwords[role])
        for needed, requests in enumerate(needs.values()):
            for request in requests:
                expected = None if rank >= needed else DENIED
                assert status_of(client.call, request, token=token) == expected, (role, request)
    token = log_in(client, "reader", port.passwords["reader"])
    assert status_of(client.call, pb.CompactionRequest(revision=2), token=token) == DENIED
    for role in ("reader", "client"):
        others = log_in(client, role, port.passwords[role])
        assert status_of(client.call, pb.SnapshotRequest(), token=others) == DENIED
    for method in ("v3lockpb.Lock/Unlock", "v3electionpb.Election/Campaign"):
        assert status_of(client.open(f"/{method}", None, token=token).receive) == DENIED


@pytest.mark.thorough
def test_revoking_a_password_ends_its_streams_and_no_others(port, client):
    password = port.key("add brief --role reader --etcd-password")
    token = log_in(client, "brief", password)
    lasting = log_in(client, "client", port.passwords["client"])
    watches = client.watch(token=token), client.watch(token=lasting)
    for watch in watches:
        watch.send(WATCH)
        assert watch.receive().created
    port.key("revoke brief")
    assert status_of(watches[0].receive) == BAD_TOKEN
    assert status_of(client.call, GET, token=token) == BAD_TOKEN
    assert status_of(log_in, client, "brief", password) == BAD_LOGIN
    client.call(pb.PutRequest(key=b"quiet"), token=lasting)
    assert len(watches[1].receive().events) == 1


@pytest.mark.thorough
@pytest.mark.parametrize("request_type", [pb.LockRequest, pb.CampaignRequest])
def test_revoking_a_password_takes_a_waiting_contender_out_of_the_queue(port, client, request_type):
    name = request_type.DESCRIPTOR.name.lower()
    brief = log_in(client, name, port.key(f"add {name} --etcd-password"))
    lasting = log_in(client, "client", port.passwords["client"])
    queue = pb.RangeRequest(key=f"{name}/".encode(), range_end=f"{name}0".encode())

    def wait_for_length(length):
        def has_it():
            return client.call(queue, token=lasting).count == length or None

        wait_until(f"{length} keys are queued", has_it, timeout_ms=10_000)

    client.call(request_type(name=name.encode()), token=lasting)
    waiter = client.begin(request_type(name=name.encode()), token=brief)
    wait_for_length(2)
    port.key(f"revoke {name}")
    wait_for_length(1)
    assert status_of(waiter.result) == BAD_TOKEN


@pytest.mark.parametrize("stage", ["before TLS", "after TLS", "after a public call"])
def test_clients_without_a_credential_cannot_keep_others_out(port, client, stage):
    def stranger():
        if stage == "before TLS":
            return socket.create_connection(client.socket.getpeername(), timeout=10)
        other = connect(port)
        if stage == "after a public call":
            other.call(pb.MemberListRequest())
        return other.socket

    token = log_in(client, "reader", port.passwords["reader"])
    with ExitStack() as stack:
        strangers = [stack.enter_context(stranger()) for _ in range(2 * CONNECTIONS)]
        with connect(port) as newcomer:
            newcomer.call(GET, token=token)
        client.call(GET, token=token)
        with suppress(ConnectionResetError):
            assert strangers[0].recv(100) == b""


@pytest.mark.thorough
def test_a_certificate_must_be_signed_and_listed(port):
    assert "holds no certificate" in port.key("add kube --etcd-certificate kube.key", exits=78)
    port.key("add kube --role reader --etcd-certificate kube.pem")
    port.key("add foreign --etcd-certificate foreign.pem")
    with connect(port, "kube") as client:
        assert (status_of(client.call, GET), status_of(client.call, PUT)) == (None, DENIED)
    with connect(port, "unlisted") as client:
        assert status_of(client.call, GET) == DENIED
    with pytest.raises((ssl.SSLError, ConnectionError)), connect(port, "foreign") as client:
        client.call(GET)


@pytest.mark.thorough
def test_up_sets_and_replaces_the_authority_of_a_running_cluster(port):
    def zraft(line):
        words = [sys.executable, "-m", "zraft", *line.split(), "-C", live.cluster.name]
        return subprocess.run(
            words, env=live.environ, cwd=port.files, capture_output=True, text=True, check=False
        )

    def get_as(certificate):
        url = zraft("cluster status --etcd-urls").stdout.strip()
        try:
            with connect(SimpleNamespace(url=url, files=port.files), certificate) as client:
                return status_of(client.call, GET)
        except ssl.SSLError, ConnectionError:
            return "no handshake"

    with live_cluster(1, transport="tcp") as live:
        for name in ("kube", "foreign"):
            assert zraft(f"key add {name} --etcd-certificate {name}.pem").returncode == 0
        tls = "--etcd 0 --etcd-cert server.pem --etcd-key server.key"
        for line, text in (
            ("--etcd-ca ca.pem", "needs a certificate and its key"),
            (f"{tls} --etcd-ca absent.pem", f"cannot use {port.files}/absent.pem"),
            (f"{tls} --etcd-ca ca.key", f"cannot use {port.files}/ca.key"),
        ):
            refused = zraft(f"cluster up {line}")
            assert (refused.returncode, text in refused.stderr) == (78, True), refused.stderr
        for line, of_kube, of_foreign in (
            (tls, NO_USER, NO_USER),  # without an authority, no certificate is asked for
            ("--etcd-ca ca.pem", None, "no handshake"),
            ("", None, "no handshake"),
            ("--etcd-ca foreign.pem", "no handshake", None),
        ):
            assert zraft(f"cluster up {line}").returncode == 0
            assert (get_as("kube"), get_as("foreign")) == (of_kube, of_foreign), line


def test_failed_logins_are_limited_for_each_connection(port, client):
    wrong = pb.AuthenticateRequest(name="admin", password="wrong")
    calls = [client.begin(wrong) for _ in range(10 * FAILED_LOGINS_PER_S)]
    statuses = [status_of(call.result) for call in calls]
    assert set(statuses) == {BAD_LOGIN, (8, "etcdserver: too many requests")}
    assert FAILED_LOGINS_PER_S <= statuses.count(BAD_LOGIN) <= 3 * FAILED_LOGINS_PER_S
    with connect(port) as other:
        assert log_in(other, "admin", port.passwords["admin"])


def test_json_takes_the_token_as_authorization_and_any_host(port):
    address = port.url.removeprefix("https://")
    with closing(http.client.HTTPSConnection(address, context=tls_of(port))) as connection:

        def post(path, document, **headers):
            connection.request("POST", path, json.dumps(document), {"Host": "db.test", **headers})
            response = connection.getresponse()
            return response.status, json.load(response)

        login = {"name": "reader", "password": port.passwords["reader"]}
        token, key = post("/v3/auth/authenticate", login)[1]["token"], {"key": "aw=="}
        assert post("/v3/kv/range", key, Authorization=token)[0] == 200
        assert post("/v3/kv/put", key, Authorization=token)[0] == 403
        assert post("/v3/kv/range", key, Authorization="AAAA")[0] == 401
        assert post("/v3/kv/range", key)[1]["message"] == NO_USER[1]
        connection.request("GET", "/version")
        assert "etcdserver" in json.load(connection.getresponse())


def test_a_response_larger_than_the_buffers_arrives_whole(port, client):
    token, value = log_in(client, "client", port.passwords["client"]), bytes(range(256)) * 4096
    for number in range(6):
        client.call(pb.PutRequest(key=b"big/%d" % number, value=value), token=token)
    address = port.url.removeprefix("https://")
    with closing(http.client.HTTPSConnection(address, context=tls_of(port))) as connection:
        for wish in ("keep-alive", "close"):
            body = '{"key":"YmlnLw==","range_end":"YmlnMA=="}'
            headers = {"Authorization": token, "Connection": wish}
            connection.request("POST", "/v3/kv/range", body, headers)
            items = json.load(connection.getresponse())["kvs"]
            assert [base64.b64decode(item["value"]) for item in items] == [value] * 6


def test_the_port_does_not_speak_plain_http(port):
    with pytest.raises(ConnectionError), GrpcClient(port.url) as plain:
        plain.call(pb.MemberListRequest())


@pytest.mark.needs("etcdctl")
def test_etcdctl_works_with_a_password_and_with_a_certificate(port):
    def etcdctl(line):
        words = f"etcdctl --endpoints {port.url} --cacert ca.pem --dial-timeout 30s {line}".split()
        done = subprocess.run(words, cwd=port.files, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    make_certificate(port.files, "ctl")
    port.key("add ctl --etcd-certificate ctl.pem")
    assert etcdctl("--cert ctl.pem --key ctl.key put hello world") == "OK\n"
    reader = f"--user reader:{port.passwords['reader']}"
    assert etcdctl(f"{reader} get hello") == "hello\nworld\n"
    assert f"Error: {DENIED[1]}" in etcdctl(f"{reader} del hello")
    assert f"Error: {NO_USER[1]}" in etcdctl("get hello")
