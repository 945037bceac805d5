"""What status, /ready, metrics and `doctor` say of stuck nodes, and of checks that did not run."""

import pytest
from msgspec.structs import replace

from tests.support.advice import rendered
from tests.support.statuses import NAMES, answer, document, facts_of, row, shown
from tests.unit.web.test_web import host
from zraft.cluster.doctor import checkup
from zraft.cluster.doctor.checkup import cluster_checks
from zraft.cluster.health.conditions import preparation_text, unmet
from zraft.cluster.health.failures import lost_data_advice
from zraft.cluster.health.quorum import failure_tolerance
from zraft.cluster.health.stuck import stuck_ms
from zraft.protocol.node import PeerStatus, Preparation, RunningEntry
from zraft.testing.planted_bugs.catalog import planted
from zraft.web import health
from zraft.web.metrics import HostCollector

STUCK = "stuck: lacks entries, and has taken none for 12 s"


def cluster(*, own=(), seen=(), down=(), **fields):
    """Return five nodes, led by n5. Those in `own` know that they are stuck, of `seen` n5 does."""
    peers = [
        PeerStatus(name, True, 9000 * (name in down), stuck_ms=12_000 * (name in seen))
        for name in NAMES[:4]
    ]
    fields = {"voters": NAMES, "election_max_ms": 300, "counters": {"storage.syncs": 0}, **fields}
    found = {
        name: answer(
            name,
            stuck_ms=12_000 * (name in own),
            last_index=57 - (name in (*own, *seen)),
            peers=peers if name == "n5" else [],
            **fields,
        )
        for name in NAMES
    }
    return found | dict.fromkeys(down)


def checks_of(statuses):
    return cluster_checks(facts_of(statuses, cluster="c"))


def doctor(statuses):
    return [(check.verdict, check.says) for check in checks_of(statuses)]


def metrics(sample):
    wanted = {"zraft_server_is_stuck", "zraft_server_failure_tolerance"}
    return {
        (family.name.removeprefix("zraft_server_"), one.labels["node"]): one.value
        for family in HostCollector(sample).collect()
        for one in family.samples
        if family.name in wanted
    }


@pytest.mark.parametrize(
    ("timeout_ms", "elapsed_ms", "expected"),
    [(300, 9_999, 0), (300, 10_000, 10_000), (2000, 19_999, 0), (2000, 20_000, 20_000)],
)
def test_the_limit_is_ten_election_timeouts_and_at_least_10_s(timeout_ms, elapsed_ms, expected):
    assert stuck_ms(answer("n1", election_max_ms=timeout_ms, stuck_ms=elapsed_ms), None) == expected


def test_doctor_advises_no_restart_of_a_member_that_waits_for_a_scan():
    statuses = cluster(seen=["n1"])
    statuses["n5"] = replace(statuses["n5"], preparation=Preparation("scanning its tables"))
    check, _ = checks_of(statuses)
    assert (check.verdict, check.says) == ("warn", f"n1 is {STUCK}; n5 is scanning its tables")
    assert "restart" not in str(check)


@pytest.mark.parametrize(
    ("size_bytes", "words"),
    [(0, ""), (900, ", 900 bytes so far"), (2_000_000_000, ", 1,907 MiB so far")],
)
def test_a_snapshot_says_how_much_of_it_is_written(size_bytes, words):
    counters = {"snapshot.writing_bytes": size_bytes}
    status = replace(cluster()["n5"], preparation=Preparation("writing"), counters=counters)
    assert preparation_text({"n5": status}) == f"n5 is writing{words}"


def test_a_sound_cluster_says_how_many_may_fail():
    statuses = cluster()
    doc = document(statuses)
    assert (doc["status"], doc["failure_tolerance"], doc["unchecked"]) == ("ok", 2, [])
    assert "voters  2 more may fail" in shown(doc)
    assert doctor(statuses) == [("ok", "5 of 5 voters make progress, 2 more may fail")]


@pytest.mark.parametrize(
    "how",
    [
        {"own": ["n1"]},
        {"seen": ["n1"]},
    ],
)
def test_a_stuck_voter_is_reported_everywhere_by_either_view(how):
    statuses = cluster(**how)
    doc = document(statuses)
    assert (doc["status"], doc["quorum"]["have"], doc["failure_tolerance"]) == ("degraded", 4, 1)
    assert [node["stuck_ms"] for node in doc["nodes"]] == [12_000, 0, 0, 0, 0]
    assert STUCK in shown(doc)
    assert "no contact" not in shown(doc)
    assert doctor(statuses)[0] == ("error", f"n1 is {STUCK}")
    sample = host(statuses["n1"], statuses["n2"])._replace(leader=statuses["n5"])
    assert health.ready(sample) == (False, {"n1": STUCK, "n2": "ready"})
    assert metrics(sample) == {("is_stuck", "n1"): 1, ("is_stuck", "n2"): 0}
    assert health.node_trouble(statuses["n5"], statuses["n5"]) == ""


def test_the_view_of_a_former_leader_does_not_count():
    statuses = cluster(seen=["n1"])
    assert stuck_ms(replace(statuses["n1"], term=5), statuses["n5"]) == 0


def test_a_stuck_voter_makes_no_quorum():
    statuses = cluster(seen=["n1"], down=["n2", "n3"])
    doc = document(statuses)
    assert (doc["status"], doc["quorum"]["ok"], doc["failure_tolerance"]) == ("no_quorum", False, 0)
    assert unmet("quorum", statuses) == "3 of 5 voters answer, but no entries reach n1"
    assert "may fail" not in shown(doc)


@pytest.mark.parametrize(
    ("how", "spare"),
    [
        ({}, 2),
        ({"down": ["n1"]}, 1),
        ({"down": ["n1"], "seen": ["n2"]}, 0),
        ({"seen": ["n1", "n2", "n3"]}, 0),
        ({"voters": NAMES[1:]}, 1),
        ({"voters": NAMES[2:], "seen": ["n1"]}, 1),
        ({"outgoing": NAMES[2:], "down": ["n3"]}, 0),
    ],
)
def test_status_and_the_leaders_metric_agree_on_the_tolerance(how, spare):
    statuses = cluster(**how)
    assert document(statuses)["failure_tolerance"] == spare
    assert metrics(host(statuses["n5"]))["failure_tolerance", "n5"] == spare
    assert failure_tolerance(statuses["n4"]) is None


def test_doctor_passes_no_cluster_that_is_silent_or_has_lost_voters():
    assert doctor(dict.fromkeys(NAMES))[-1] == ("warn", "progress not checked: no node answers")
    assert doctor(cluster(down=NAMES[:1])) == [
        ("warn", "n1: running, but does not answer"),
        ("warn", "4 of 5 voters make progress, 1 more may fail"),
    ]
    assert doctor(cluster(down=NAMES[:3]))[0] == ("warn", "2 of 5 voters answer")


def test_status_names_the_nodes_whose_supervisor_was_not_asked():
    doc = document(cluster(), {"n2": row("n2", state="unknown", is_asked=False)})
    assert "skipped disk space and processes of n2: " in shown(doc)


@pytest.mark.parametrize(
    ("how", "compared", "words"),
    [
        ({"has_digest": True, "revision": 0}, "state", "hash 9c1f9c1f… equal on n1 n2 n3 n4 n5"),
        ({"has_digest": False, "revision": 0}, "results", "not compared: the state machine has no"),
        ({"down": NAMES[:4]}, "nothing", "on n5 at index 57; not compared"),
    ],
)
def test_only_states_that_were_compared_are_called_equal(how, compared, words):
    doc = document(cluster(**how))
    assert doc["state"]["compared"] == compared
    assert words in shown(doc)
    assert ("equal" in shown(doc)) == (compared == "state")


@pytest.mark.parametrize(("count", "advice"), [(2, "node replace n1"), (3, "snapshot take all")])
def test_a_running_node_with_a_deleted_file_is_reported(count, advice):
    statuses = cluster()
    statuses |= {name: replace(statuses[name], lost_file="/w/1.wal") for name in NAMES[:count]}
    doc = document(statuses)
    assert doc["status"] == "degraded"
    assert "/w/1.wal was deleted" in doc["nodes"][0]["note"]
    first = next(checks_of(statuses))
    assert first.verdict == "error"
    assert first.try_.endswith(f"zraft -C c {advice}")


def test_damage_that_a_read_has_found_is_reported_like_a_deleted_file():
    statuses = cluster()
    statuses["n1"] = replace(statuses["n1"], lost_file="/w/1.wal", lost_file_is_damaged=True)
    doc, first = document(statuses), next(checks_of(statuses))
    assert (doc["status"], first.verdict) == ("degraded", "error")
    assert "/w/1.wal is damaged" in doc["nodes"][0]["note"]
    assert "/w/1.wal is damaged" in first.says


@pytest.mark.parametrize(
    ("path", "first_index", "snapshot_index", "is_checkpoint", "can_start"),
    [
        ("/n1/snap/1.snap", 1, 5, None, True),
        ("/n1/snap/1.snap", 2, 5, None, False),
        ("/n1/snap/1.snap", 1, 5, 0, False),
        ("/n1/state/Shop", 1, 5, 1, False),
        ("/n1/state/Shop", 1, 0, 1, True),
        ("/n1/state/Shop", 2, 5, 0, True),
    ],
)
def test_a_lost_state_needs_a_snapshot(path, first_index, snapshot_index, is_checkpoint, can_start):
    statuses = cluster()
    counters = {} if is_checkpoint is None else {"snapshot.lacks_files": is_checkpoint}
    lost = {"lost_file": path, "first_index": first_index, "counters": counters}
    statuses["n1"] = replace(statuses["n1"], snapshot_index=snapshot_index, **lost)
    first = next(checks_of(statuses))
    effect = "will have to replay its log" if can_start else "will not start again"
    assert f"{effect}: {path} was deleted" in first.says
    is_saved = "state" in path and is_checkpoint == 0
    assert ("node restart n1" if is_saved else "snapshot take n1") in first.try_


@pytest.mark.parametrize("name", ["wal/1.wal", "mark"])
def test_the_name_of_the_clusters_directory_makes_no_loss_harmless(name):
    statuses = cluster()
    statuses["n1"] = replace(statuses["n1"], lost_file=f"/srv/n1/state/n1/{name}")
    assert "will not start again" in next(checks_of(statuses)).says


def test_states_that_differ_come_with_advice_in_status_and_doctor():
    statuses = cluster()
    statuses["n1"] = replace(statuses["n1"], state_hash="ab" * 8)
    first = next(checks_of(statuses))
    assert (first.verdict, first.says) == ("warn", "the nodes' states differ at index 57")
    for text in (first.try_, shown(document(statuses))):
        assert "if a disk was restored: zraft doctor DIR" in text


def test_a_stranger_causes_a_warning_and_no_other_verdict():
    statuses = cluster()
    statuses["n1"] = replace(statuses["n1"], strangers=["10.0.0.7"])
    doc, checks = document(statuses), [*checks_of(statuses)]
    assert doc["status"] == "ok"
    assert "n1 keeps refusing an unknown key from 10.0.0.7" in shown(doc)
    assert [check.verdict for check in checks] == ["warn", "ok"]


def test_a_replacement_is_advised_only_if_the_others_have_a_quorum():
    def is_advised(down):
        return "node replace" in " ".join(map(rendered, lost_data_advice("n5", cluster(down=down))))

    assert is_advised(["n4", "n5"])
    assert not is_advised(["n3", "n4", "n5"])
    assert not is_advised(["n3", "n4"]), "its own answer does not count"
    with planted("replace-advised-without-quorum"):
        assert is_advised(["n3", "n4", "n5"])


def test_whole_learners_make_no_quorum_for_a_replacement(monkeypatch, tmp_path):
    statuses = cluster(down=["n1", "n2"], voters=["n1", "n2", "n5"])
    monkeypatch.setattr(checkup, "_ask", lambda *_arguments: statuses)
    assert "node replace" not in rendered(
        checkup.refusal_advice(tmp_path, {}, "n1", ["n3", "n4", "n5"])
    )
    assert "node replace" in rendered(checkup.refusal_advice(tmp_path, {}, "n1", ["n2", "n5"]))


def test_without_a_leader_an_unconfirmed_configuration_is_no_change():
    statuses = cluster(config_committed=False)
    doc = document(statuses)
    assert "membership changing" in shown(doc)
    doc.status.leader = None
    assert "membership changing" not in shown(doc)


@pytest.mark.parametrize(("member_id", "is_earlier"), [("0a", False), ("0b", True), ("", False)])
def test_a_node_that_is_not_the_member_of_its_name_is_pointed_out(member_id, is_earlier):
    statuses = cluster(member_id="0a")
    peers = [replace(peer, member_id=member_id) for peer in statuses["n5"].peers]
    statuses["n5"] = replace(statuses["n5"], peers=peers)
    assert ("since replaced" in document(statuses)["nodes"][0]["note"]) == is_earlier


def test_a_removed_host_that_returns_is_named_once_and_blames_no_image():
    statuses = {name: replace(status, returned=["n9"]) for name, status in cluster().items()}
    text = shown(document(statuses))
    assert text.count("n9 was removed") == 1
    assert "image" not in text


@pytest.mark.parametrize(("elapsed_ms", "is_named"), [(900, False), (61_500, True)])
def test_a_node_in_a_long_entry_names_it_and_is_not_ready(elapsed_ms, is_named):
    statuses = cluster()
    entry = RunningEntry(58, "the migration of Shop to version 2", elapsed_ms)
    statuses["n1"] = replace(statuses["n1"], running_entry=entry, state_hash=None)
    text = "has run entry 58 (the migration of Shop to version 2) for 61 s"
    assert health.node_trouble(statuses["n1"]) == (text if is_named else "")
    assert (("warn", f"n1 {text}") in doctor(statuses)) == is_named
    found = document(statuses)
    assert found["status"] == ("degraded" if is_named else "ok")
    assert found["nodes"][0]["note"] == (text if is_named else "")
    assert bool(found["nodes"][0]["running_entry"]) == is_named
