"""Patroni keeps one PostgreSQL primary. The last check kills one of the two members."""

import pytest

from tests.conformance.clusters import NODES
from tests.conformance.patroni import FIRST_PASSWORD, SCOPE, TTL_S, USER, open_members
from tests.conformance.processes import eventually
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.users import add_tenant, enable, grant, log_in, prefix_of
from zraft import clock
from zraft.etcd.rpc.messages import pb


@pytest.fixture(scope="module")
def members(cluster, tmp_path_factory):
    if cluster.is_zraft:
        cluster.admit_all_users()  # root runs Patroni as `nobody`
    with open_members(cluster.endpoints, tmp_path_factory.mktemp("patroni")) as members:
        yield members


def roles(members):
    """Wait until one is the primary and the other streams from it; return them in that order."""
    orders = [members, members[::-1]]
    return eventually(
        "a primary and a replica",
        lambda: next(((a, b) for a, b in orders if a.is_primary() and b.is_streaming()), None),
    )


def write(member, statement):
    done = member.sql(statement)
    assert done.returncode == 0, done.stderr


def assert_replicates(primary, replica, table):
    write(primary, f"CREATE TABLE {table} AS SELECT 42")
    eventually("the replica has the row", lambda: replica.sql(f"TABLE {table}").stdout == "42\n")


def assert_stays_primary(primary, replica):
    """It takes writes for longer than its key would live without renewals, and never restarts."""
    before, until_ms = primary.status(), clock.now_ms() + 1000 * (TTL_S + 5)
    while clock.now_ms() < until_ms:
        write(primary, "SELECT txid_current()")  # fails on a replica
        clock.pause(500)
    after = primary.status()
    for field in ("role", "timeline", "postmaster_start_time"):
        assert after[field] == before[field]
    assert replica.is_streaming()


def test_one_becomes_the_primary_and_the_other_replicates(members):
    assert_replicates(*roles(members), "started")


def test_a_change_of_the_configuration_reaches_both(members):
    members[0].patronictl("edit-config", "--force", "--quiet", "--pg", "work_mem=7MB")
    eventually(
        "both use it", lambda: all(m.sql("SHOW work_mem").stdout == "7MB\n" for m in members)
    )


def test_switchover(members):
    old, new = roles(members)

    def is_listed():  # patronictl refuses a candidate that has not yet published its state
        return "streaming" in old.patronictl("list")

    eventually("the replica is listed", is_listed)
    old.patronictl("switchover", SCOPE, "--force", "--leader", old.name, "--candidate", new.name)
    assert roles(members) == (new, old)
    assert_replicates(new, old, "switched")


def test_the_primary_stays_when_the_leader_is_killed(cluster, members):
    primary, replica = roles(members)
    with cluster.killed(cluster.leader()):
        assert_stays_primary(primary, replica)


def test_the_primary_stays_when_its_node_is_isolated(cluster, members):
    primary, replica = roles(members)
    used = eventually(
        "Patroni is connected",
        lambda: [node for node in NODES if cluster.port(node) in primary.remote_ports()],
    )
    with cluster.isolated(used[0]):
        assert_stays_primary(primary, replica)


def test_the_primary_stays_when_its_password_changes(cluster, members):
    """This follows the recipe in docs/SECURITY.md."""
    primary, replica = roles(members)
    with GrpcClient(cluster.urls["n1"]) as root:
        add_tenant(root, USER, password=FIRST_PASSWORD)
        grant(root, USER, "READWRITE", **prefix_of("service"))
        enable(root)
        log_in(root, "root")
        root.call(pb.AuthUserChangePasswordRequest(name=USER, password=FIRST_PASSWORD))
        assert_stays_primary(primary, replica)
        for member in members:
            member.reload_with_password("second")
        root.call(pb.AuthUserChangePasswordRequest(name=USER, password="second"))
        assert_stays_primary(primary, replica)
        log_in(root, "root")
        root.call(pb.AuthDisableRequest())


def test_failover_when_the_key_of_the_primary_expires(members):
    old, new = roles(members)
    assert_replicates(old, new, "before")
    old.kill()
    assert old.sql("SELECT 1").returncode != 0
    new.program.wait_for("it is promoted", new.is_primary)
    write(new, "INSERT INTO before VALUES (43)")
    assert new.sql("TABLE before").stdout == "42\n43\n"
