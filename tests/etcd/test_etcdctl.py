"""etcdctl's commands. They also pass on real etcd: `scripts/long conformance etcdctl --on etcd`."""

import json
import signal
import subprocess

import pytest

from tests.conformance.clusters import NODES, open_cluster
from tests.conformance.etcdctl import Etcdctl, decoded
from tests.conformance.processes import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("etcdctl")]

COMPACTED = "etcdserver: mvcc: required revision has been compacted"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def etcdctl(cluster, tmp_path):
    return Etcdctl(cluster.endpoints, tmp_path)


def txn(compares=(), then=(), otherwise=()):
    """Return the input of `etcdctl txn`."""
    return "".join(f"{line}\n" for part in (compares, then, otherwise) for line in (*part, ""))


def fill(etcdctl, prefix, count, *flags):
    """Write keys in transactions of 125."""
    puts = [" ".join(("put", f"{prefix}{number:04}", "v", *flags)) for number in range(count)]
    for start in range(0, count, 125):
        etcdctl("txn", stdin=txn(then=puts[start : start + 125]))


def answers_of(watch):
    """Return the complete lines of `watch --write-out=json`."""
    return [json.loads(line) for line in watch.output().split("\n")[:-1]]


def test_put_get_and_del(etcdctl):
    assert etcdctl("put", "plain", "één") == ["OK"]
    assert etcdctl("put", "plain", "two", "--prev-kv") == ["OK", "plain", "één"]
    assert etcdctl("get", "plain") == ["plain", "two"]
    assert etcdctl("del", "plain", "--prev-kv") == ["1", "plain", "two"]
    assert etcdctl("get", "plain") == []
    assert etcdctl("del", "plain") == ["0"]
    assert etcdctl.error("put", "", "v") == "Error: etcdserver: key is not provided"


def test_ranges_are_limited_and_sorted(etcdctl):
    for key, value in ("r/b", "1"), ("r/c", "3"), ("r/a", "2"):
        etcdctl.put(key, value)

    def keys(*words):
        return etcdctl("get", "--keys-only", *words)

    assert keys("r/a", "r/c") == ["r/a", "r/b"]
    assert keys("--from-key", "r/b", "--limit=2") == ["r/b", "r/c"]
    assert keys("--prefix", "r/", "--order=DESCEND", "--limit=2") == ["r/c", "r/b"]
    assert keys("--prefix", "r/", "--sort-by=VALUE") == ["r/b", "r/a", "r/c"]
    assert keys("--prefix", "r/", "--sort-by=MODIFY") == ["r/b", "r/c", "r/a"]
    page = etcdctl.json("get", "--prefix", "r/", "--limit=1")
    assert (page["count"], page["more"], len(page["kvs"])) == (3, True, 1)


def test_a_serializable_read_sees_the_write_before_it(cluster, etcdctl):
    follower = etcdctl.at(cluster.urls[cluster.followers()[0]])
    follower.put("local", "v")
    assert follower("get", "local", "--consistency=s") == ["local", "v"]


def test_history_and_compaction(etcdctl):
    first, second = etcdctl.put("past", "1"), etcdctl.put("past", "2")
    assert etcdctl("get", "past", f"--rev={first}") == ["past", "1"]
    (item,) = etcdctl.json("get", "past")["kvs"]
    assert (item["create_revision"], item["mod_revision"], item["version"]) == (first, second, 2)
    assert etcdctl.error("get", "past", f"--rev={second + 99}").endswith("is a future revision")
    assert etcdctl("compaction", "--physical", second) == [f"compacted revision {second}"]
    assert etcdctl.error("get", "past", f"--rev={first}") == f"Error: {COMPACTED}"
    assert etcdctl.error("compaction", second) == f"Error: {COMPACTED}"
    assert COMPACTED in etcdctl.attempt("watch", "past", f"--rev={first}").stderr


def test_txn(etcdctl):
    create = txn(['create("txn") = "0"'], ["put txn new", "get txn"], ["get txn", "del txn"])
    assert etcdctl("txn", stdin=create) == ["SUCCESS", "OK", "txn", "new"]
    assert etcdctl("txn", stdin=txn(['value("txn") = "new"', 'version("txn") < "2"'])) == [
        "SUCCESS"
    ]
    assert etcdctl("txn", stdin=create) == ["FAILURE", "txn", "new", "1"]
    twice = etcdctl.error("txn", stdin=txn(then=["put txn 1", "put txn 2"]))
    assert twice == "Error: etcdserver: duplicate key given in txn request"


def test_leases(etcdctl):
    lease = etcdctl.grant(600)
    etcdctl.put("leased", "1", f"--lease={lease}")
    etcdctl.put("leased", "2", "--ignore-lease")
    assert lease in etcdctl("lease", "list")
    assert etcdctl("lease", "keep-alive", "--once", lease) == [
        f"lease {lease} keepalived with TTL(600)"
    ]
    told = etcdctl.json("lease", "timetolive", "--keys", lease)
    assert (told["granted-ttl"], [*map(decoded, told["keys"])]) == (600, ["leased"])
    assert 500 < told["ttl"] <= 600
    assert etcdctl("lease", "revoke", lease) == [f"lease {lease} revoked"]
    assert etcdctl("get", "leased") == []
    assert etcdctl("lease", "timetolive", lease) == [f"lease {lease} already expired"]
    refusal = etcdctl.error("put", "leased", "3", f"--lease={lease}")
    assert refusal == "Error: etcdserver: requested lease not found"


@pytest.mark.thorough
def test_a_lease_expires_when_its_keep_alive_ends(etcdctl):
    lease = etcdctl.grant(4)
    with etcdctl.background("lease", "keep-alive", lease) as keeper:
        revision = etcdctl.put("mortal", "v", f"--lease={lease}")
        keeper.wait_for("its TTL has passed", lambda: keeper.output().count("keepalived") > 4)
        assert etcdctl("get", "mortal") == ["mortal", "v"]
    with etcdctl.background("watch", "mortal", f"--rev={revision + 1}") as watch:
        watch.wait_for_text("DELETE\nmortal\n")


def test_watch_replays_and_follows(etcdctl):
    first = etcdctl.put("w/a", "1")
    with etcdctl.background("watch", "--prefix", "w/", "--prev-kv", f"--rev={first}") as watch:
        watch.wait_for_text("1\n")
        etcdctl.put("unwatched", "v")
        etcdctl.put("w/a", "2")
        etcdctl("del", "w/a")
        watch.wait_for_text("DELETE\nw/a\n2\nw/a\n")
    assert watch.output().split() == "PUT w/a 1 PUT w/a 1 w/a 2 DELETE w/a 2 w/a".split()


def test_watch_reports_progress(cluster, etcdctl):
    one = etcdctl.at(cluster.urls["n1"])
    first = one.put("progress", "v")
    with one.background("watch", "--interactive", stdin=subprocess.PIPE, bufsize=0) as watch:
        watch.process.stdin.write(f"watch progress --rev={first}\n".encode())
        watch.wait_for_text("PUT")
        latest = one.put("unwatched", "v")

        def is_reported():  # a server may ignore the request while a watch catches up
            watch.process.stdin.write(b"progress\n")
            return f"progress notify: {latest}\n" in watch.output()

        watch.wait_for("progress was reported", is_reported)


def test_lock_excludes_and_passes_on(etcdctl):
    with etcdctl.background("lock", "mutex") as holder:
        holder.wait_for_text("mutex/")
        with etcdctl.background("lock", "mutex", "echo", "my turn") as waiter:
            eventually("both are queued", lambda: etcdctl.count("mutex/") == 2)
            assert waiter.output() == ""
            holder.process.send_signal(signal.SIGINT)
            waiter.wait_for_text("my turn")
            assert waiter.process.wait() == 0
    assert etcdctl.count("mutex/") == 0


def test_elect_announces_each_leader(etcdctl):
    with etcdctl.background("elect", "office", "ann") as ann:
        ann.wait_for_text("\nann\n")
        with (
            etcdctl.background("elect", "--listen", "office") as observer,
            etcdctl.background("elect", "office", "bob") as bob,
        ):
            observer.wait_for_text("\nann\n")
            eventually("both campaign", lambda: etcdctl.count("office/") == 2)
            assert bob.output() == ""
            ann.process.send_signal(signal.SIGINT)
            bob.wait_for_text("\nbob\n")
            observer.wait_for_text("\nbob\n")
    assert observer.output().split()[1::2] == ["ann", "bob"]


def test_a_value_of_1_4_mb(etcdctl):
    value = "0123456789" * 140_000
    etcdctl.put("large", value)
    assert etcdctl("get", "large", "--print-value-only") == [value]
    assert etcdctl("put", "large", "--prev-kv", stdin=value[::-1]) == ["OK", "large", value]
    refusal = etcdctl.error("put", "large", stdin="x" * 1_700_000)
    assert refusal == "Error: etcdserver: request is too large"
    assert etcdctl("del", "large") == ["1"]


@pytest.mark.thorough
@pytest.mark.parametrize("how", ["range", "lease"])
def test_5000_keys_are_deleted_at_one_revision(etcdctl, how):
    prefix, lease = f"many-{how}/", etcdctl.grant(600)
    fill(etcdctl, prefix, 5000, f"--lease={lease}")
    before = etcdctl.json("get", "--prefix", prefix)
    assert len(before["kvs"]) == 5000
    revision = before["header"]["revision"] + 1
    with etcdctl.background("watch", "--prefix", prefix, f"--rev={revision}", "-wjson") as watch:
        if how == "range":
            assert etcdctl("del", "--prefix", prefix) == ["5000"]
        else:
            etcdctl("lease", "revoke", lease)
        (answer,) = watch.wait_for("it saw the deletions", lambda: answers_of(watch))
    assert [event["kv"] for event in answer["Events"]] == [
        {"key": item["key"], "mod_revision": revision} for item in before["kvs"]
    ]
    assert etcdctl.count(prefix) == 0


def test_member_list(cluster, etcdctl):
    members = etcdctl.json("member", "list")["members"]
    assert {member["name"]: member["clientURLs"] for member in members} == {
        node: [url] for node, url in cluster.urls.items()
    }


def test_endpoint_status_and_health(cluster, etcdctl):
    one = etcdctl.at(cluster.urls["n1"])
    statuses = [row["Status"] for row in one.json("endpoint", "status", "--cluster")]
    ids = {status["header"]["member_id"] for status in statuses}
    assert len(ids) == len(NODES)
    assert len({status["header"]["cluster_id"] for status in statuses}) == 1
    assert {status["leader"] for status in statuses} < ids
    assert all(status["raftIndex"] > 0 and status["dbSize"] > 0 for status in statuses)
    healthy = {
        row["endpoint"]: row["health"] for row in one.json("endpoint", "health", "--cluster")
    }
    assert healthy == dict.fromkeys(cluster.urls.values(), True)


def test_endpoint_hashkv_agrees_and_depends_on_the_data(cluster, etcdctl):
    def hashes(revision):
        cluster.wait_until_healthy()  # so every node has applied the revision
        rows = etcdctl.json("endpoint", "hashkv", f"--rev={revision}")
        assert len(rows) == len(NODES)
        return {row["HashKV"]["hash"] for row in rows}

    (one,), (other,) = hashes(etcdctl.put("hashed", "1")), hashes(etcdctl.put("hashed", "2"))
    assert one != other


def test_alarm_and_defrag(etcdctl):
    assert etcdctl("alarm", "list") == etcdctl("alarm", "disarm") == []
    assert sum(line.startswith("Finished defragmenting") for line in etcdctl("defrag")) == len(
        NODES
    )


def test_make_mirror(cluster, etcdctl):
    etcdctl.put("source/old", "1")
    words = ["make-mirror", "--prefix=source/", "--dest-prefix=mirror/", cluster.urls["n1"]]
    with etcdctl.background(*words) as mirror:
        mirror.wait_for("it copied the key", lambda: etcdctl("get", "mirror/old"))
        etcdctl("txn", stdin=txn(then=["del source/old", "put source/new 2"]))
        mirror.wait_for("it copied the change", lambda: etcdctl("get", "mirror/new"))
    assert etcdctl("get", "--prefix", "mirror/") == ["mirror/new", "2"]


def test_move_leader(cluster, etcdctl):
    leader, successor = cluster.leader(), cluster.followers()[0]
    ids = {member["name"]: member["ID"] for member in etcdctl.json("member", "list")["members"]}
    (said,) = etcdctl.at(cluster.urls[leader])("move-leader", f"{ids[successor]:x}")
    assert said.startswith("Leadership transferred")
    assert cluster.leader() == successor
