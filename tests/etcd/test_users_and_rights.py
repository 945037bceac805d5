"""Users, roles and rights at the gateways. `test_same_as_etcd.py` compares single answers."""

import base64
import itertools
from contextlib import ExitStack, contextmanager

import pytest

from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import STEADY, read_events, wait_until
from tests.conformance.etcdctl import Etcdctl
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.json_client import post
from tests.etcd.test_auth import status_of
from tests.etcd.test_certificates_over_ipc import port  # noqa: F401
from tests.etcd.users import PASSWORD, add_tenant, enable, grant, log_in, prefix_of, revoke
from tests.support.etcd_server import etcd
from zraft.cluster.checks.gateways import gateway_dir
from zraft.cluster.provision.keyring import revoke_keys
from zraft.etcd.access.auth import AUTH_FAILED, NOT_ENABLED
from zraft.etcd.passwords import hash_password
from zraft.etcd.rpc.errors import INVALID_TOKEN, LOG_IN_AGAIN, PERMISSION_DENIED, USER_EMPTY
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.watch import DENIED

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAIT_MS = 60_000
GO = "grpc-go/1.59.0"
NESTED_DENIAL = 2, PERMISSION_DENIED[1]


@pytest.fixture(scope="module")
def shared():
    with etcd_cluster(2, settings=STEADY, transport="tcp") as (live, urls):
        live.cluster.close()
        with GrpcClient(urls["n1"]) as client:
            enable(client)
        yield urls


@contextmanager
def logged_in(url, name, password=PASSWORD):
    with GrpcClient(url) as client:
        log_in(client, name, password)
        yield client


@pytest.fixture
def root(shared):
    with logged_in(shared["n1"], "root") as client:
        yield client


@pytest.fixture
def app(shared, root):
    """A tenant with the keys below /app/, at the other gateway."""
    add_tenant(root, "app")
    with logged_in(shared["n2"], "app") as client:
        yield client
    root.call(pb.AuthUserDeleteRequest(name="app"))
    root.call(pb.AuthRoleDeleteRequest(role="app"))
    root.call(pb.DeleteRangeRequest(key=b"/", range_end=b"0"))


def create(stream, **fields):
    stream.send(pb.WatchRequest(create_request=fields))
    return stream.receive()


def test_a_revocation_ends_the_watches_that_it_concerns_and_no_other(root, app):
    stream = app.watch()
    assert create(stream, key=b"/news").cancel_reason == DENIED
    grant(root, "app", "READ", key=b"/news")
    lost, kept = create(stream, key=b"/news"), create(stream, **prefix_of("app"), start_revision=1)
    assert (lost.canceled, kept.canceled) == (False, False)
    revoke(root, "app", key=b"/news")
    assert create(app.watch(), key=b"/news").cancel_reason == DENIED
    ended = next(one for one in iter(stream.receive, None) if one.canceled)
    assert (ended.watch_id, ended.cancel_reason) == (lost.watch_id, DENIED)
    for key in b"/news", b"/app/last":
        root.call(pb.PutRequest(key=key))
    while (response := stream.receive()).events[-1].kv.key != b"/app/last":
        assert response.watch_id == kept.watch_id


def test_no_stream_gets_a_value_that_was_written_after_its_revocation(root, app):
    put = pb.PutRequest(key=b"/news/1", value=b"known")
    news = {"key": b"/news/", "range_end": b"/news0"}
    for _ in range(5):
        grant(root, "app", "READ", **news)
        root.call(put)
        create(watch := app.watch(), **news)
        observer = app.open("/v3electionpb.Election/Observe", pb.LeaderResponse)
        observer.send(pb.LeaderRequest(name=b"/news"), is_last=True)
        assert observer.receive().kv.value == b"known"
        revoke(root, "app", **news)
        root.call(pb.PutRequest(key=put.key, value=b"secret"))
        assert watch.receive().cancel_reason == DENIED
        assert status_of(observer.receive) == NESTED_DENIAL


def test_a_revocation_ends_waiting_calls_and_takes_them_out_of_the_queue(root, app):
    def queued(count):
        found = root.call(pb.RangeRequest(**prefix_of("app"))).count
        return found == count or None

    root.call(pb.LockRequest(name=b"/app/job"))
    calls = [app.begin(kind(name=b"/app/job")) for kind in (pb.LockRequest, pb.CampaignRequest)]
    observer = app.open("/v3electionpb.Election/Observe", pb.LeaderResponse)
    observer.send(pb.LeaderRequest(name=b"/app/job"), is_last=True)
    assert observer.receive().kv.key
    wait_until("both wait", lambda: queued(3), timeout_ms=WAIT_MS)
    grant(root, "app", "READ", **prefix_of("app"))
    assert [status_of(call.result) for call in calls] == [NESTED_DENIAL] * 2
    wait_until("both have left", lambda: queued(1), timeout_ms=WAIT_MS)
    revoke(root, "app", **prefix_of("app"))
    assert status_of(observer.receive) == NESTED_DENIAL
    assert status_of(app.call, pb.LeaderRequest(name=b"/app/job")) == NESTED_DENIAL


@pytest.mark.thorough
def test_a_token_works_at_each_gateway_until_its_own_password_changes(shared, root, app):
    get, stream, token = pb.RangeRequest(key=b"/app/k"), app.watch(), app.metadata["token"]
    create(stream, key=get.key)
    create(stream_of_go := app.watch(user_agent=GO), key=get.key)
    root.call(pb.AuthRoleAddRequest(name="other"))
    assert status_of(root.call, get, token=token) is None
    as_root = root.metadata["token"].partition(".")[0] + "." + token.partition(".")[2]
    for wrong in as_root, "0." + "0" * 32, *["fromTheOldEtcd.17"] * 20:
        assert status_of(app.call, get, token=wrong) == INVALID_TOKEN
    hashed = base64.b64encode(hash_password(b"new"))
    root.call(pb.AuthUserChangePasswordRequest(name="app", hashedPassword=hashed))
    assert status_of(app.call, get) == status_of(app.watch().receive) == INVALID_TOKEN
    assert status_of(stream.receive) == INVALID_TOKEN
    assert status_of(stream_of_go.receive) == LOG_IN_AGAIN
    assert status_of(log_in, app, "app") == AUTH_FAILED
    assert post(shared["n2"], "auth/authenticate", {"name": "app", "password": "new"})[0] == 200


def test_an_empty_password_opens_no_account(root, app):
    root.call(pb.AuthUserChangePasswordRequest(name="app", password=""))
    assert [status_of(log_in, app, "app", password) for password in ("", PASSWORD)] == [
        AUTH_FAILED
    ] * 2


def test_a_tenant_gets_long_answers_from_ranges_that_lie_apart(root, app):
    grant(root, "app", "READWRITE", **prefix_of("zoo"))
    for name, number in itertools.product([b"app", b"zoo"], range(3)):
        app.call(pb.PutRequest(key=b"/%s/%d" % (name, number), value=bytes(600_000)))
    assert len(app.call(pb.RangeRequest(**prefix_of("app"))).kvs) == 3
    deletes = [{"request_delete_range": {**prefix_of(n), "prev_kv": True}} for n in ("app", "zoo")]
    responses = app.call(pb.TxnRequest(success=deletes)).responses
    assert [len(one.response_delete_range.prev_kvs) for one in responses] == [3, 3]


def test_what_etcd_lets_any_user_do_needs_rights(root, app):
    lease = root.call(pb.LeaseGrantRequest(TTL=600)).ID
    revision = root.call(pb.PutRequest(key=b"/secret", lease=lease)).header.revision
    put, future = {"request_put": {"key": b"/secret"}}, {"key": b"/app/k", "revision": 10**9}
    for request in (
        pb.LeaseKeepAliveRequest(ID=lease),
        pb.LeaseTimeToLiveRequest(ID=lease, keys=True),
        pb.LeaseLeasesRequest(),
        pb.CompactionRequest(revision=revision),
        pb.CompactionRequest(revision=1),
        pb.TxnRequest(failure=[{"request_txn": {"success": [put]}}]),
        pb.TxnRequest(failure=[{"request_range": future}, put]),
        pb.HashKVRequest(),
        pb.SnapshotRequest(),
        pb.MoveLeaderRequest(),
    ):
        assert status_of(app.call, request) == PERMISSION_DENIED, type(request)
    assert app.call(pb.LeaseTimeToLiveRequest(ID=lease)).grantedTTL == 600
    assert app.call(pb.AuthStatusRequest()).enabled
    assert app.call(pb.StatusRequest()).leader


def test_a_user_that_may_only_write_renews_its_lease(root, app):
    grant(root, "app", "WRITE", **prefix_of("app"))
    lease = app.call(pb.LeaseGrantRequest(TTL=600)).ID
    app.call(pb.PutRequest(key=b"/app/k", lease=lease))
    assert app.call(pb.LeaseKeepAliveRequest(ID=lease)).TTL == 600


@pytest.mark.thorough
def test_the_role_root_counts_at_once_where_no_node_checks(root, app):
    root.call(pb.AuthUserGrantRoleRequest(user="app", role="root"))
    assert status_of(app.call, pb.MoveLeaderRequest())[0] == 9
    root.call(pb.AuthUserRevokeRoleRequest(name="app", role="root"))
    assert status_of(app.call, pb.SnapshotRequest()) == PERMISSION_DENIED


@pytest.mark.usefixtures("app")
def test_malformed_management_is_an_invalid_argument(root):
    for request in (
        pb.AuthRoleGrantPermissionRequest(name="app"),
        pb.AuthRoleGrantPermissionRequest(name="app", perm={"permType": 7, "key": b"a"}),
        pb.AuthRoleGrantPermissionRequest(name="app", perm={"key": b"b", "range_end": b"a"}),
        pb.AuthRoleGrantPermissionRequest(name="app", perm={"key": bytes(100_000)}),
        pb.AuthUserAddRequest(name="new", hashedPassword="ä"),
        pb.AuthRoleAddRequest(name="x" * 100_000),
    ):
        assert status_of(root.call, request)[0] == 3


def test_the_flag_holds_at_the_other_gateway_at_once(shared, root):
    put = pb.PutRequest(key=b"k")
    with GrpcClient(shared["n2"]) as anyone:
        for _ in range(3):
            assert status_of(anyone.call, put) == USER_EMPTY
            root.call(pb.AuthDisableRequest())
            assert not create(stream := anyone.watch(user_agent=GO), key=b"quiet").canceled
            assert status_of(log_in, anyone, "root") == NOT_ENABLED
            root.call(pb.AuthEnableRequest())
            assert status_of(anyone.call, put) == USER_EMPTY
            assert status_of(root.call, put) == INVALID_TOKEN
            log_in(root, "root")
            assert status_of(anyone.call, put, **root.metadata) is None
            assert status_of(stream.receive) == LOG_IN_AGAIN
            assert status_of(anyone.watch().receive) == USER_EMPTY


@pytest.mark.thorough
@pytest.mark.needs("openssl")
def test_a_certificate_proves_the_user_with_its_name(port):  # noqa: F811
    def rights(client):
        return [status_of(client.call, pb.PutRequest(key=key)) for key in (b"/kube/k", b"/k")]

    with port.connect("other") as other, port.connect("kube") as kube, port.connect() as root:
        add_tenant(other, "kube", options={"no_password": True})
        stream = kube.watch()
        assert not create(stream, key=b"/quiet").canceled
        enable(other)
        assert rights(kube) == [None, PERMISSION_DENIED]
        assert rights(other) == [PERMISSION_DENIED] * 2
        assert stream.receive().cancel_reason == DENIED
        assert status_of(log_in, root, "kube", "") == AUTH_FAILED
        log_in(other, "old", port.add("old --etcd-password")["password"])
        assert rights(other) == [None, None], "a row of the key table keeps its role"
        assert status_of(other.call, pb.AuthUserGetRequest(name="kube")) == PERMISSION_DENIED
        log_in(root, "root")
        assert port.get("/metrics", **root.metadata) == 200
        root.call(pb.AuthDisableRequest())
        assert rights(root) == [INVALID_TOKEN] * 2, "the port stays protected"


@pytest.mark.thorough
@pytest.mark.needs("openssl")
def test_the_watch_of_a_revoked_credential_gets_no_later_value(port):  # noqa: F811
    passwords = {name: port.add(f"{name} --etcd-password")["password"] for name in ("old", "new")}
    with port.connect() as old, port.connect() as new:
        log_in(old, "old", passwords["old"])
        log_in(new, "new", passwords["new"])
        create(stream := old.watch(), key=b"k")
        new.call(pb.PutRequest(key=b"k", value=b"known"))
        assert stream.receive().events
        revoke_keys(port.live.cluster, "old", WAIT_MS)
        new.call(pb.PutRequest(key=b"k", value=b"secret"))
        assert status_of(stream.receive) == INVALID_TOKEN


@pytest.mark.thorough
def test_the_gateway_reports_its_own_refusals_and_names_only_users():
    with etcd_cluster() as (live, urls), GrpcClient(urls["n1"]) as client:
        add_tenant(client, "app")
        enable(client)
        status_of(client.call, pb.PutRequest(key=b"k"))
        status_of(log_in, client, "app", "wrong")
        status_of(log_in, client, PASSWORD, "app")
        log_in(client, "app")
        status_of(client.call, pb.SnapshotRequest())
        create(client.watch(), key=b"/news")
        events = read_events(gateway_dir(live.directory, "n1"))
        assert [(event["user"], event["operation"], event["missing"]) for event in events] == [
            ("(anonymous)", "Put", "credentials"),
            ("app", "Authenticate", "the right name and password"),
            ("(unknown)", "Authenticate", "the right name and password"),
            ("app", "Snapshot", "the role root"),
            ("app", "watch", 'read on the key "/news"'),
        ]


@pytest.mark.thorough
def test_tokens_outlive_a_restart_and_no_file_has_a_password():
    with etcd_cluster(settings={"logging": {"trace": "full"}}) as (live, urls):
        live.cluster.faults.record_calls()
        with GrpcClient(urls["n1"]) as client:
            enable(client)
            assert status_of(log_in, client, "root", PASSWORD + "!") == AUTH_FAILED
            assert post(urls["n1"], "auth/authenticate", {"password": [PASSWORD]})[0] == 400
            log_in(client, "root")
        live.cluster.act("restart", ["n1"])
        with GrpcClient(urls["n1"]) as again:
            again.call(pb.PutRequest(key=b"recorded"), **client.metadata)
        assert b"passwords and tokens travel" in Shell(live).run("cluster", "status").stdout
        live.cluster.act("stop", ["n1"])
        files = [path.read_bytes() for path in live.directory.rglob("*") if path.is_file()]
        assert any(b'"recorded"' in data for data in files)
        for secret in PASSWORD, client.metadata["token"]:
            assert not any(secret.encode() in data for data in files)


def table_of(url):
    with logged_in(url, "root") as root:
        users = root.call(pb.AuthUserListRequest()).users
        roles = root.call(pb.AuthRoleListRequest()).roles
        return (
            {name: [*root.call(pb.AuthUserGetRequest(name=name)).roles] for name in users},
            {name: [*root.call(pb.AuthRoleGetRequest(role=name)).perm] for name in roles},
        )


@pytest.mark.thorough
@pytest.mark.local_paths
@pytest.mark.needs("etcd", "etcdctl")
def test_an_etcd_moves_in_and_back_and_its_clients_keep_their_passwords(tmp_path):
    passwords = {"app": PASSWORD, "größer": "größer:" * 20}

    def check_and_save(url, file):
        for name, password in passwords.items():
            with logged_in(url, name, password) as user:
                user.call(pb.PutRequest(key=prefix_of(name)["key"] + file.encode()))
                assert status_of(user.call, pb.PutRequest(key=b"/motd")) == PERMISSION_DENIED
        with GrpcClient(url) as anyone:
            assert status_of(anyone.call, pb.RangeRequest(key=b"/motd")) == USER_EMPTY
            assert status_of(log_in, anyone, "certified", "") is not None
        Etcdctl(url, tmp_path)(f"--user=root:{PASSWORD}", "snapshot", "save", tmp_path / file)
        return table_of(url)

    with etcd() as server, GrpcClient(server.url) as client:
        for name, password in passwords.items():
            # Only these bytes count, and etcd 3.5 refuses to set more.
            add_tenant(client, name, password=password.encode()[:72].decode())
        add_tenant(client, "certified", options={"no_password": True})
        grant(client, "app", "READ", key=b"/motd")
        grant(client, "app", "WRITE", key=b"z", range_end=b"\0")
        enable(client)
        table = check_and_save(server.url, "first")

    with etcd_cluster() as (live, _), ExitStack() as stack:
        zraft, flags = Shell(live), ["--with-users", "--etcd", "0", "-n", "2", "--yes"]
        stack.callback(zraft.run, "cluster", "down", "--purge", "--yes", "-C", "moved")
        said = zraft.json("backup", "restore", str(tmp_path / "first"), "-C", "moved", *flags)
        assert (said["etcd"]["users"], said["etcd"]["left_out"]["users"]) == ([*table[0]], [])
        assert "left out" not in str(said["warnings"])
        assert [table_of(url) for url in said["etcd_urls"]] == [table, table]
        passwords["later"] = "ö" * 50
        with logged_in(said["etcd_urls"][0], "root") as root:
            add_tenant(root, "later", password=passwords["later"])
        table = check_and_save(said["etcd_urls"][1], "second")

    with etcd(snapshot=tmp_path / "second") as server:
        assert check_and_save(server.url, "third") == table
        with logged_in(server.url, "app") as app:
            assert app.call(pb.RangeRequest(**prefix_of("app"))).count == 3
