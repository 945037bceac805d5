"""What `cluster status` says, from canned answers: document, exit state, table and lines."""

from typing import Any

import msgspec
import pytest

from tests.support.statuses import HOSTS, NAMES, answer, document, row, shown
from zraft.cluster.health.conditions import last_heard
from zraft.cluster.health.voters import may_fail, weak_spot
from zraft.protocol.node import FaultRule, FaultStatus, NodeStatus, PeerStatus
from zraft.protocol.supervisor import GatewayRow, LastExit

KILLED = row(
    "n3",
    desired="down",
    state="down",
    pid=None,
    last_exit=LastExit(pid=4103, signal="SIGKILL", reason="killed", expected=True, wall_ms=987_600),
)


def test_document_has_the_published_fields() -> None:
    """Scripts rely on these names; adding is allowed, renaming is not."""
    doc = document()
    assert doc["schema"] == "zraft.cluster.status/1"
    assert {
        "ok", "cluster", "term", "leader", "quorum", "commit", "agree", "nodes", "faults"
    } <= doc.keys()  # fmt: skip
    assert doc["quorum"] == {"have": 5, "need": 3, "voters": 5, "ok": True}
    assert {
        "name", "up", "pid", "role", "term", "voted_for", "commit", "applied", "last_index",
        "last_term", "lag", "timer_ms", "last_contact_ms", "uptime_s", "incarnation", "state_hash",
        "state", "desired",
    } <= doc["nodes"][0].keys()  # fmt: skip
    assert (doc["leader"], doc["term"], doc["commit"], doc["agree"]) == ("n5", 4, 57, True)
    assert doc["nodes"][0]["uptime_s"] == 62.1
    assert msgspec.json.decode(msgspec.json.encode(doc)) == doc


def test_healthy_cluster_is_ok() -> None:
    """All up, one opinion, no fault."""
    text = shown(document())
    assert document()["status"] == "ok"
    assert text.startswith("default · 5 nodes · term 4 · leader n5 (since 12.3s) · quorum 5/5 OK")
    assert "state   hash 9c1f9c1f… equal on n1 n2 n3 n4 n5 at index 57" in text
    assert "DISAGREE" not in text


def test_killed_node_says_how_it_ended() -> None:
    """A node that is down says why, and is null where it said nothing."""
    doc = document({"n3": None}, {"n3": KILLED})
    node = doc["nodes"][2]
    assert (node["up"], node["pid"], node["role"], node["term"]) == (False, None, None, None)
    assert node["note"] == "killed (SIGKILL) 12.4s ago"
    assert (doc["status"], doc["quorum"]["have"]) == ("degraded", 4)
    assert "n3    down" in shown(doc)


@pytest.mark.parametrize(
    ("fields", "note"),
    [
        ({"state": "paused", "until_ms": 2100}, "paused (SIGSTOP), 2.1s left"),
        ({"state": "running"}, "running, but does not answer"),
        ({"state": "starting"}, "starting"),
        ({"state": "foreign", "pid": 77}, "another process uses its directory: pid 77"),
        ({"state": "fatal", "message": "crashed 5 times"}, "crashed 5 times"),
        (
            {
                "state": "backoff",
                "retry_ms": 400,
                "last_exit": LastExit(pid=1, signal="SIGSEGV", wall_ms=999_000),
            },
            "crashed (SIGSEGV) 1.0s ago; restarts in 400ms",
        ),
        (
            {
                "state": "down",
                "pid": None,
                "desired": "down",
                "until_ms": 900,
                "last_exit": LastExit(pid=1, code=0, reason="stopped", expected=True),
            },
            "stopped, 900ms left",
        ),
    ],
)
def test_each_reason_has_its_words(fields: dict[str, Any], note: str) -> None:
    """Paused, crashed, given up, foreign: each is said as such."""
    doc = document({"n3": None}, {"n3": row("n3", **fields)})
    assert doc["nodes"][2]["note"] == note


def test_crashed_node_shows_its_last_line_of_stderr() -> None:
    """The last line of stderr stands below the table, with control characters spelled out."""
    last = LastExit(pid=1, code=70, reason="crashed", stderr_tail="Traceback\n\x1b[31mboom\n")
    doc = document({"n2": None}, {"n2": row("n2", state="fatal", last_exit=last)})
    assert "n2      \\x1b[31mboom" in shown(doc)


def test_a_node_that_gave_up_shows_the_whole_error():
    """Its last line alone would be advice without a cause."""
    tail = "noise\nthe class changed\nwhy: an argument is gone\ntry: put it back\n"
    last = LastExit(pid=1, code=65, reason="crashed", stderr_tail=tail)
    text = shown(document({"n2": None}, {"n2": row("n2", state="fatal", last_exit=last)}))
    assert text.splitlines()[-3:] == [f"n2      {line}" for line in tail.splitlines()[1:]]
    assert "noise" not in text


def test_history_does_not_fill_the_store_but_keys_do():
    """A cluster that refuses writes is not healthy."""

    def with_store(reclaimable):
        sizes = {"store_bytes": 100, "store_max_bytes": 100, "store_reclaimable_bytes": reclaimable}
        return document({name: answer(name, level=5, **sizes) for name in NAMES})

    assert shown(with_store(50)).endswith("\nstore   50 bytes of 100 bytes (50 %)\n")
    assert "store-filling: the store is 90 % full" in shown(with_store(10))
    assert [with_store(reclaimable)["status"] for reclaimable in (10, 0)] == ["ok", "degraded"]


def test_a_full_disk_and_a_long_start_are_said():
    """A full disk also while the node still answers."""
    doc = document(rows={"n1": row("n1", disk_free_bytes=0)})
    assert (doc["status"], doc["nodes"][0]["note"]) == ("degraded", "disk full")
    assert "the disk of n1 is full (0" in shown(doc)
    loading = row("n2", state="starting", progress="loading its snapshot, 40 %")
    assert document({"n2": None}, {"n2": loading})["nodes"][1]["note"] == loading.progress


def test_disagreement_names_both_sides_and_who_is_cut_off() -> None:
    """An isolated old leader still thinks it leads; the others follow somebody else."""
    until_ms = 20_000 + 9_140
    links = [pair for n in ("n2", "n3", "n4", "n5") for pair in (("n1", n), (n, "n1"))]
    rule = FaultRule(id="f3", kind="isolate", links=links, groups=[["n1"]], until_ms=until_ms)
    fault = FaultStatus(kind="isolate", peers=["n2"], hits=120, left_ms=9100, id="f3", rule=rule)
    doc = document(
        {"n1": answer("n1", role="leader", leader="n1", term=3, faults=[fault], now_ms=20_000)},
    )
    text = shown(doc)
    assert doc["agree"] is False
    assert doc["leader"] == "n5"
    assert doc["status"] == "degraded"
    assert (
        "DISAGREE n1 thinks leader=n1 (term 3); n2,n3,n4,n5 think leader=n5 (term 4)"
        "  ← n1 is cut off"
    ) in text
    assert "faults  f3 isolate n1 (9.1s left, 120 dropped)" in text
    assert "1 fault active" in text
    assert doc["faults"][0]["expires_s"] == 9.1


def test_lost_quorum_is_said() -> None:
    """Two of five: no leader, no quorum."""
    down: dict[str, NodeStatus | None] = dict.fromkeys(["n3", "n4", "n5"])
    others: dict[str, NodeStatus | None] = {
        n: answer(n, leader=None, role="pre-candidate") for n in ("n1", "n2")
    }
    doc = document(down | others)
    assert doc["status"] == "no_quorum"
    assert doc["quorum"] == {"have": 2, "need": 3, "voters": 5, "ok": False}
    assert "no leader · quorum 2/5 LOST" in shown(doc)


def test_stopped_cluster_is_not_ok() -> None:
    """Nothing runs: the document says so, and every node is down."""
    rows = {name: row(name, state="down", pid=None) for name in NAMES}
    doc = document(dict.fromkeys(NAMES), rows)
    assert (doc["status"], doc["ok"], doc["term"]) == ("stopped", False, None)
    assert shown(doc).startswith("default · 5 nodes · stopped")


def test_different_state_at_the_same_index_is_an_alarm() -> None:
    """Equal index and different hash is the one thing that must never happen."""
    doc = document({"n2": answer("n2", state_hash="ab" * 8)})
    assert doc["state"]["equal"] is False
    assert doc["status"] == "degraded"
    assert "DIFFERENT at index 57: n1 9c1f9c1f…" in shown(doc)


def test_an_older_version_that_keeps_the_level_down_is_named() -> None:
    """Whoever wonders why a new command is refused learns which node to upgrade."""
    statuses: dict[str, NodeStatus | None] = {
        name: answer(name, newest_level=1 if name == "n2" else 2) for name in NAMES
    }
    found = document(statuses)
    assert found["level"] == {"in_force": 1, "newest": 2, "waits_for": {"n2": "0.1.0"}}
    assert "level 1; upgrade n2 (0.1.0) to reach level 2" in shown(found)


def test_nodes_at_other_indexes_are_not_compared() -> None:
    """A node that applied less has another hash by right."""
    doc = document({"n2": answer("n2", applied=56, state_hash="ab" * 8)})
    assert doc["state"]["equal"] is True
    assert list(doc["state"]["hashes"]) == ["n1", "n3", "n4", "n5"]


def test_lag_counts_entries_behind_the_leader() -> None:
    """LAG is what the leader has and the node has not."""
    doc = document({"n2": answer("n2", last_index=50)})
    assert [node["lag"] for node in doc["nodes"]] == [0, 7, 0, 0, 0]


def test_plain_form_is_tab_separated_without_header() -> None:
    """`-o plain` is for cut and awk."""
    first = shown(document(), "plain").splitlines()[0].split("\t")
    assert first[:6] == ["n1", "follower", "4", "57", "57", "57"]
    assert len(first) == 13  # a further column would shift NOTE


def test_wide_form_has_more_columns() -> None:
    """`-o wide` adds boot counter, revision, hash and waiting requests."""
    header = shown(document(), "wide").splitlines()[1].split()
    assert header[-4:] == ["BOOT", "REV", "HASH", "WAITING"]


def with_members(**fields: Any) -> dict[str, Any]:
    """Return the document of five nodes whose leader has such a configuration."""
    return document({"n5": answer("n5", config_index=40, **fields)})


def test_a_quorum_is_one_of_voters_and_learners_are_shown_as_such() -> None:
    """Who does not vote does not count (Raft §6)."""
    doc = with_members(voters=["n1", "n2", "n5"], learners=["n3", "n4"], joining=["n4"])
    assert doc["quorum"] == {"have": 3, "need": 2, "voters": 3, "ok": True}
    assert [node["member"] for node in doc["nodes"]] == [
        "voter", "voter", "learner", "joining", "voter"
    ]  # fmt: skip
    text = shown(doc)
    assert "quorum 3/3 OK" in text
    assert "n4 catching up" in text
    assert "learner" in text


def test_while_two_configurations_decide_the_one_that_is_worse_off_is_shown() -> None:
    """A change under way needs a majority of the old voters and one of the new."""
    fields = {"voters": ["n3", "n4", "n5"], "outgoing": ["n1", "n2", "n5"], "config_index": 40}
    up = {"n1": None, "n2": None, "n5": answer("n5", **fields)}
    down = {"n1": row("n1", state="down", pid=None), "n2": row("n2", state="down", pid=None)}
    doc = document(up, down)
    assert doc["quorum"] == {"have": 1, "need": 2, "voters": 3, "ok": False}
    assert "voters n1,n2,n5 → n3,n4,n5" in shown(document({"n5": answer("n5", **fields)}))


def test_a_node_outside_the_configuration_is_labelled_and_not_counted() -> None:
    """One that left, and one that was made and waits to be taken in, know no leader: no news."""
    lone = {"leader": None, "term": 0}
    fields = {"voters": ["n1", "n2", "n5"], "config_index": 40}
    doc = document(
        {
            "n3": answer("n3", removed=True, **lone),
            "n4": answer("n4", **lone),
            "n5": answer("n5", **fields),
        }
    )
    assert [node["member"] for node in doc["nodes"][2:4]] == ["none", "none"]
    assert doc["agree"] is True
    text = shown(doc)
    assert "removed" in text
    assert "no member" in text
    assert "zraft -C default node add n4" in text
    assert "zraft -C default node add n3" not in text
    assert "DISAGREE" not in text
    voter = document({"n4": answer("n4", **lone), "n5": answer("n5", **fields)})
    assert voter["agree"] is True
    split = document({"n2": answer("n2", **lone), "n5": answer("n5", **fields)})
    assert split["agree"] is False, "a voter that thinks otherwise is news"


def test_several_hosts_have_a_column() -> None:
    """A cluster on one machine looks as it always did."""
    assert "HOST" not in shown(document())
    assert "HOST" not in shown(document(hosts=dict.fromkeys(NAMES, "10.0.0.1")))
    lines = shown(document(hosts=HOSTS)).splitlines()
    assert lines[1].split()[:3] == ["NODE", "HOST", "ROLE"]
    assert lines[2].split()[:3] == ["n1", "10.0.0.1", "follower"]
    assert document(hosts=HOSTS)["nodes"][0]["host"] == "10.0.0.1"


def test_of_a_silent_host_the_others_say_when_they_heard_it() -> None:
    """Whoever reads this wants to know whether it is down, or only cut off from here."""

    def heard(name: str, ago_ms: int) -> NodeStatus:
        return answer(name, peers=[PeerStatus("n2", connected=False, contact_ms=ago_ms)])

    statuses = {"n1": heard("n1", 4200), "n2": None, "n3": heard("n3", 4230)}
    doc = document(statuses, {"n2": row("n2", state="unknown", pid=None)}, hosts=HOSTS)
    note = "host silent; n1 and n3 last heard n2 4.2s ago: down or cut off"
    assert doc["nodes"][1]["note"] == note
    assert shown(doc).splitlines()[3].split()[:3] == ["n2", "10.0.0.2", "?"]


@pytest.mark.parametrize(("match_index", "time"), [(0, "at least 1.2"), (57, "1.2")])
def test_a_new_leader_does_not_claim_to_have_heard_a_silent_host(match_index, time):
    peer = PeerStatus("n2", connected=False, contact_ms=1200, match_index=match_index)
    statuses = {"n2": None, "n5": answer("n5", peers=[peer])}
    doc = document(statuses, {"n2": row("n2", state="unknown", pid=None)}, hosts=HOSTS)
    assert f"n5 last heard n2 {time}s ago" in doc["nodes"][1]["note"]
    assert last_heard("n2", statuses) == f"n5 last heard n2 {time} s ago"


def test_a_machine_that_reaches_no_port_does_not_suspect_its_key() -> None:
    """From there, a revoked key looks like a broken network."""
    others = {name: row(name, state="unknown", pid=None) for name in NAMES[1:]}
    doc = document(dict.fromkeys(NAMES[1:]), others, hosts=HOSTS)
    assert "; no other host answers" in shown(doc)
    assert "refuse this machine's key" not in shown(doc)


def test_a_supervisor_may_be_silent_while_its_node_serves() -> None:
    """Two processes, two answers."""
    doc = document(rows={"n3": row("n3", state="unknown")}, hosts=HOSTS)
    assert doc["nodes"][2]["note"] == "its supervisor does not answer; the node does"


@pytest.mark.parametrize(
    ("voters", "words"),
    [
        (1, "1 voter: it must not fail; join two more machines"),
        (2, "2 voters: both are needed until a third joins"),
        (3, "3 voters: one may fail"),
        (4, "4 voters: one may fail (a fifth would make it two)"),
        (5, "5 voters: two may fail"),
        (9, "9 voters: four may fail"),
    ],
)
def test_what_may_fail(voters: int, words: str) -> None:
    """The number of voters alone means little to most people."""
    assert may_fail(voters) == words


def test_a_machine_that_must_not_fail_is_named() -> None:
    """Three voters on two machines survive the loss of one machine, not of the other."""
    places = {"n1": "a", "n2": "a", "n3": "b"}
    spot = "n1 and n2 are on a: without this machine there is no quorum"
    assert weak_spot(["n1", "n2", "n3"], places) == spot
    assert weak_spot(["n1", "n3"], places) == may_fail(2)
    assert weak_spot(["n1", "n2", "n3"], HOSTS) == ""
    assert weak_spot(["n1", "n2", "n3"], {}) == ""
    found = document({"n5": answer("n5", voters=["n1", "n5"], config_index=40)}, hosts=HOSTS)
    assert "no-spare: 2 voters: both are needed until a third joins" in shown(found)


def test_a_store_that_is_nearly_full_is_mentioned() -> None:
    for used, warns in ((79, False), (81, True)):
        doc = document({"n1": answer("n1", store_bytes=used, store_max_bytes=100)})
        assert doc["store"]["nearly_full"] is warns
        assert (f"{used} % full" in shown(doc)) is warns


def test_an_upgrade_of_a_class_says_which_nodes_it_waits_for() -> None:
    doc = document(
        {n: answer(n, class_version=1, newest_class_version=1 + (n != "n3")) for n in NAMES}
    )
    assert "class   version 1; upgrade n3 to reach version 2" in shown(doc)
    assert "class " not in shown(document())


def test_a_node_on_a_full_disk_is_not_promised_a_restart():
    waiting = row("n3", state="backoff", pid=None, retry_ms=0, disk_free_bytes=0)
    note = document({"n3": None}, {"n3": waiting})["nodes"][2]["note"]
    assert note == "ended; waits for free space; disk full"


@pytest.mark.parametrize(
    ("open_", "refused", "warns"), [(90, 2, True), (9, 2, False), (90, 0, False)]
)
def test_a_node_that_refuses_clients_is_named_while_it_is_full(open_, refused, warns):
    """A refused client is told to look here."""
    counters = {
        "connections.open": open_,
        "connections.refused": refused,
        "connections.max_clients": 84,
    }
    text = shown(document({"n2": answer("n2", counters=counters)}))
    assert ("n2 refuses new clients: its limit on open files allows 84" in text) == warns


def test_a_failed_gateway_degrades_the_cluster() -> None:
    url = "http://127.0.0.1:2379"
    running = GatewayRow(url=url, state="running", pid=7)
    assert document(rows={"n1": row("n1", etcd=running)})["status"] == "ok"
    failed = GatewayRow(url=url, state="backoff", restarts=2, message="port in use\nwhy: …")
    doc = document(rows={"n1": row("n1", etcd=failed)})
    assert (doc["status"], doc["nodes"][0]["etcd"]["url"]) == ("degraded", url)
    assert f"etcd    n1 {url} backoff, 2 restarts, port in use\n" in shown(doc)


@pytest.mark.parametrize(
    ("fields", "backlog"),
    [
        ({"told_commit": 1057}, 0),
        ({"told_commit": 1058}, 1001),
        ({"commit": 9057, "staleness_ms": 1000}, 0),  # in a burst of writes
        ({"commit": 9057, "staleness_ms": 1001}, 9000),
        ({"commit": 9057, "staleness_ms": 0, "restored_index": 9000}, 9000),  # as 0.4.3 may say
        ({"last_index": 9057, "restored_index": 9057}, 9000),  # before the first commit
    ],
)
def test_a_node_that_does_not_keep_up_degrades_the_cluster(fields, backlog) -> None:
    doc = document({"n2": answer("n2", **fields)})
    assert doc["nodes"][1]["backlog"] == backlog
    assert doc["status"] == ("degraded" if backlog else "ok")
    assert (f"catching up: {backlog} entries to apply" in shown(doc)) == bool(backlog)


def test_the_indices_that_a_restore_has_skipped_are_no_entries_to_apply() -> None:
    doc = document({"n2": answer("n2", applied=0, commit=0, told_commit=10**12 + 2)})
    assert (doc["status"], doc["nodes"][1]["backlog"]) == ("degraded", 3)
    assert "catching up: a snapshot to load" in shown(doc)
    assert [one["code"] for one in doc["problems"]] == ["node-starting"]
