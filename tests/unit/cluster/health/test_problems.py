"""Each code, from canned facts through every view; and what holds for any facts."""

import dataclasses
import itertools
import random
import re
from pathlib import Path

import pytest
from msgspec.structs import asdict, replace

from tests.support.advice import commands_in
from tests.support.statuses import HOSTS, NAMES, Document, answer, facts_of, problems_of, row, shown
from zraft.advice import Advisor
from zraft.cli.commands.explain import all_topics
from zraft.cluster.doctor.checkup import cluster_checks
from zraft.cluster.health.problems.codes import CODES
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.protocol.node import (
    FaultStatus,
    GrownTimeouts,
    HoldStatus,
    PeerStatus,
    Preparation,
    RunningEntry,
)
from zraft.protocol.supervisor import GatewayRow, KeptCopy, LastExit, NodeMemory, Validity
from zraft.web.health import node_trouble
from zraft.web.metrics import HostCollector
from zraft.web.poller import HostSample
from zraft_supervisor.monitor import ProblemLog

ROOT = Path(__file__).parents[4]
DAY_S, MIB = 86_400, 1 << 20


def facts(
    *, every=None, n1=None, row1=None, rows=None, peer=None, down=(), unasked=(), cut=(), **more
):
    """Return five voters on five hosts, led by n5.

    `every` changes all statuses, `n1` that of n1, and `peer` what the others say of n1. `rows`
    changes all rows, and `row1` that of n1. Nodes that are `unasked` answer only their peers.
    """

    def link(one, other):
        contact_ms = (9000 if other in down else 10) if one == "n5" else None
        seen = PeerStatus(other, other not in down and (one, other) not in cut, contact_ms)
        return replace(seen, **(peer or {}) if other == "n1" else {})

    def status(name):
        peers = [link(name, other) for other in NAMES if other != name]
        usual = {"voters": NAMES, "election_max_ms": 300, "stuck_ms": 0, "settings": {}, "level": 9}
        return answer(name, peers=peers, **usual | (every or {}) | ((name == "n1" and n1) or {}))

    return facts_of(
        {name: None if name in (*down, *unasked) else status(name) for name in NAMES},
        {name: row(name, **(rows or {}) | ((name == "n1" and row1) or {})) for name in NAMES},
        **{"hosts": HOSTS, **more},
    )


def gateway(**fields):
    return {"row1": {"etcd": GatewayRow(**{"url": "http://a:2379", "state": "running", **fields})}}


def certificate(age_days, left_days, **fields):
    validity = Validity("tls.pem", 1000 - age_days * DAY_S, 1000 + left_days * DAY_S)
    return gateway(certificates=[validity], **fields)


def memory(used_mib):
    sizes = {"limit_bytes": 200 * MIB, "room_bytes": 100 * MIB, "fitting_quota_bytes": 10 * MIB}
    return {"rows": {"memory": NodeMemory(source="cgroup", used_bytes=used_mib * MIB, **sizes)}}


def recent(*, slow=0, syncs=10, changes=0):
    return {
        "recent": {
            "storage.slow_syncs": slow,
            "storage.syncs": syncs,
            "leader.unplanned_changes": changes,
        }
    }


def silent(state, **fields):
    return {"down": ["n1"], "row1": {"state": state, "pid": None, **fields}}


def named(situation):
    return [(one.code, one.subject) for one in problems_of(facts(**situation))]


HOLD = HoldStatus(index=5, elapsed_ms=9000, is_ready=True)
LONG = {"running_entry": RunningEntry(58, "the command Secret.run", 9000), "told_commit": 9000}
GROWN = {"grown_timeouts": GrownTimeouts(900, 1800, 300, 1)}
WAITING = {"write_wait_ms": 2001}
LEARNER = {"voters": NAMES[1:], "learners": ["n1"]}
FULL = {"connections.open": 9, "connections.refused": 1, "connections.max_clients": 9}
ISOLATED = {"faults": [FaultStatus("isolate", [], 0, None, "f1")], "leader": None}
SITUATIONS = {  # most with effects, which must not be named
    "cluster-stopped": {"down": NAMES, "rows": {"state": "down", "desired": "down", "pid": None}},
    "no-quorum": {"every": {"leader": None, "role": "candidate"}},
    "writes-stalled": {"every": WAITING | {"stuck_ms": 20_000}},
    "overloaded": {"every": WAITING | {"told_commit": 9000}},
    "link-broken": {"cut": [("n5", "n1")], "n1": {"leader": None}},
    "name-unresolved": {"cut": [("n1", "n2")], "row1": {"unresolved": ["n2"]}},
    "remote-ports-closed": {"closed_ports": NAMES[1:], "own": ["n1"]},
    "access-outdated": silent("unknown") | {"refusal": ("other keys", "renew")},
    "disk-unwritable": silent("backoff", disk_error="EROFS", recent_crashes=3),
    "disk-stalled": silent("running", disk_wait_ms=15_000),
    "handshakes-failing": gateway(handshake_error="unknown ca"),
    "no-contact": {"n1": {"leader": None}},
    "node-unreachable": {"unasked": ["n5"]},
    "client-port-closed": {"closed_ports": ["n1"]},
    "no-client-port": {"closed_ports": NAMES},
    "many-elections": {"every": recent(changes=4)},
    "timeouts-grown": {"every": GROWN},
    "no-spare": {"hosts": dict.fromkeys(NAMES, "a")},
    "fault-injected": {"n1": ISOLATED},
    "node-stuck": {"n1": {"stuck_ms": 20_000}, "every": LEARNER | {"joining": ["n1"]}},
    "node-behind": {"n1": {"told_commit": 9000}},
    "members-changing": {"every": {"config_committed": False}},
    "not-a-member": {"every": {"voters": NAMES[1:]}, "n1": {"leader": None}},
    "member-outdated": {"peer": {"member_id": "0b"}, "n1": {"leader": None}},
    "removed-host": {"every": {"returned": ["n9"]}},
    "unknown-key": {"n1": {"strangers": ["10.0.0.9"]}},
    "address-shared": {"shared_addresses": ["n1 and n2 are both at a:1"]},
    "host-silent": silent("unknown"),
    "node-down": silent("fatal", **gateway(state="down")["row1"]),
    "node-hung": silent("paused"),
    "learner-down": silent("unknown") | {"every": LEARNER},
    "node-crashing": silent("backoff", recent_crashes=3) | {"every": recent(changes=4)},
    "node-bug": {
        "row1": {"recent_crashes": 1, "last_exit": LastExit(pid=7, code=70, may_restart=True)}
    },
    "node-stopped": silent("down", desired="down"),
    "node-starting": silent("starting"),
    "supervisor-down": silent("down") | {"unsupervised": ["n1"]},
    "sockets-lost": {"unasked": ["n1"], "unsupervised": ["n1"], "lost_sockets": ["n1"]},
    "too-many-clients": {"n1": {"counters": FULL}, "closed_ports": ["n1"]},
    "disk-filling": {"row1": {"inodes_used_percent": 85}},
    "disk-full": silent("fatal", disk_free_bytes=0, disk_used_percent=100, recent_crashes=5),
    "disk-slow": {"n1": recent(slow=3), "every": GROWN | WAITING},
    "file-lost": {"n1": {"lost_file": "1.wal"}},
    "snapshot-failing": {"n1": {"snapshot_failure": "Secret"}},
    "backup-old": {"rows": {"backup_age_ms": 2000 * DAY_S}},
    "copy-old": {"rows": {"copy": KeptCopy(age_ms=330_000, every_ms=10_000)}},
    "memory-low": memory(90),
    "quota-too-large": memory(10) | {"every": {"store_max_bytes": 99 * MIB}},
    "out-of-memory": silent("fatal", last_exit=LastExit(pid=1, out_of_memory=True)),
    "clock-off": {"peer": {"clock_ahead_us": 2_000_000}},
    "gateway-down": gateway(state="backoff", recent_crashes=9),
    "gateway-hung": gateway(is_hung=True),
    "gateway-crashing": gateway(recent_crashes=3),
    "certificate-expiring": certificate(82, 8),
    "certificate-expired": certificate(
        91, -1, tls_warnings=["tls.pem expired on 1969-12-31 00:16 UTC"]
    ),
    "tls-files": gateway(tls_warnings=["it is empty"]),
    "etcd-insecure": gateway(insecure=True),
    "database-large": {
        "every": {"store_bytes": 45, "largest_database_bytes": 36, "store_max_bytes": 100}
    },
    "store-filling": {"every": {"store_bytes": 89, "store_max_bytes": 100}},
    "store-full": {"every": {"store_bytes": 100, "store_max_bytes": 100}},
    "states-differ": {"n1": {"state_hash": "ab"}},
    "command-running": {"every": LONG | GROWN | WAITING},
    "migration-running": {"every": LONG | WAITING | {"hold": HOLD}},
    "migration-failed": {"every": {"failed_migrations": ["Secret failed"]}},
    "migration-awaited": {
        "every": {"waiting_classes": ["Secret"], "build": "a"},
        "n1": {"build": "b"},
    },
    "deploy-held": {"every": {"hold": HOLD, "build": "a"}, "n1": {"build": "b"}},
    "builds-differ": {"every": {"build": "a"}, "n1": {"build": "b"}},
    "class-waiting": {"n1": {"loaded_objects": {"Secret": 1}}},
    "voter-awaited": {"every": {"awaited_voters": ["n1"]}},
    "results-differ": {"n1": {"odd_result": "differs on Secret"}},
    "results-unchecked": {"n1": {"code_warnings": ["doubts Secret"]}},
    "classes-missing": {"row1": {"start_warning": "lacks Secret"}},
    "worker-missing": {"every": {"worker_problem": "Secret has changed"}},
    "versions-differ": {"n1": {"version": "0.0.9"}},
    "sqlite-differs": {"every": {"sqlite_version": "3.40"}, "n1": {"sqlite_version": "3.45"}},
    "settings-differ": {
        "every": {"settings": {"a": {"b": 1}}},
        "n1": {"settings": {"a": {"b": 2}}},
    },
}


def logged(*rounds):
    """Return the events of these rounds, each with the number of its round."""
    events = []
    log = ProblemLog(lambda event, **fields: events.append((number, event, fields["code"])))
    for number, situation in enumerate(rounds):
        log.update(facts(**situation), number * 5000, "a")
    return events


@pytest.mark.slow
@pytest.mark.parametrize("code", CODES)
def test_one_cause_is_one_problem_in_every_view(code):
    found = facts(**SITUATIONS[code])
    problem, *beside = problems_of(found)
    assert problem.code == code
    if code == "remote-ports-closed":  # scripts for 0.10.0 find the code of each port
        assert [(one.code, one.subject) for one in beside] == [
            ("client-port-closed", name) for name in NAMES[1:]
        ]
    else:
        assert beside == []
    status = Document(found)
    lines = f"{code}: {problem.text}\n        try: {problem.advice}\n"
    assert lines in shown(status, is_terminal=True)
    assert f"\n{problem.severity} {lines}" in shown(status)
    assert len(shown(status, "plain").splitlines()) == len(NAMES)
    rendered = asdict(evaluate(found).problems[0].rendered(Advisor("default")))
    assert asdict(next(cluster_checks(found)).problem) == {**rendered, "cluster": "default"}
    families = HostCollector(HostSample("c", 50, {}, {}), found).collect()
    ((*others, sample),) = (one.samples for one in families if one.name == "zraft_problem")
    assert len(others) == len(beside)
    assert (sample.labels["code"], sample.labels["severity"]) == (code, problem.severity)
    assert re.fullmatch(r"cluster|n\d([,:]n\d)*", sample.labels["subject"])
    events = (
        []
        if problem.severity == "note"
        else [(2, "problem.began", code), (4, "problem.ended", code)]
    )
    written = logged(*[SITUATIONS[code]] * 3, {}, {})
    assert [one for one in written if one[2] not in [other.code for other in beside]] == events


@pytest.mark.parametrize(
    "situation",
    [
        {},
        {"every": {"write_wait_ms": 2000, "waiting": 9000}},
        {"every": {"store_bytes": 45, "largest_database_bytes": 35, "store_max_bytes": 100}},
        {"n1": recent(slow=2, changes=3)},
        {"n1": recent(slow=9, syncs=900)},
        {"row1": {"recent_crashes": 2, "disk_used_percent": 84}},
        {"peer": {"clock_ahead_us": 2_000_000, "round_trip_us": 5_000_000}},
        {"rows": {"state": "unknown", "is_asked": False}},
        {"rows": {"backup_age_ms": 2000 * DAY_S}, "row1": {"backup_age_ms": 5}},
        {"rows": {"copy": KeptCopy(330_000, 10_000)}, "row1": {"copy": KeptCopy(5, 10_000)}},
        {"rows": {"copy": KeptCopy(age_ms=4_000_000, every_ms=3_600_000)}},
        {"rows": {"copy": KeptCopy(age_ms=2000 * DAY_S, every_ms=10_000)}},
        certificate(80, 10),
        certificate(3600, 31),
    ],
)
def test_a_sound_cluster_has_no_problem(situation):
    assert named(situation) == []


def test_what_hosts_or_links_have_in_common_is_named_once():
    assert named({"hosts": {}, "rows": {"disk_used_percent": 90}}) == [
        ("disk-filling", ",".join(NAMES))
    ]
    assert named({"cut": [(name, "n2") for name in NAMES]}) == [("link-broken", "n2")]
    assert named({"down": NAMES}) == [("no-quorum", "cluster"), ("node-hung", ",".join(NAMES))]


def test_a_cause_hides_nothing_on_other_nodes_or_of_other_kinds():
    assert ("node-hung", "n2") in named(SITUATIONS["disk-full"] | {"down": ["n1", "n2"]})
    assert ("disk-slow", "n1") in named({"n1": ISOLATED | recent(slow=3)})


def test_earlier_crashes_hide_no_present_problem_and_no_better_advice():
    assert ("link-broken", "n1:n2") in named({"row1": {"recent_crashes": 3}, "cut": [("n2", "n1")]})
    lost = silent("fatal", recent_crashes=3, last_exit=LastExit(pid=1, code=65))
    assert [one.advice for one in problems_of(facts(**lost))] == [
        "zraft -C default node replace n1"
    ]


def test_states_still_differ_after_the_node_has_stopped_for_that():
    stopped = silent("fatal", last_exit=LastExit(pid=1, code=70, reason="diverged"))
    assert named(stopped) == named(SITUATIONS["states-differ"]) == [("states-differ", "cluster")]
    assert problems_of(facts(**stopped))[0].advice.endswith("zraft -C default node replace n1")


def test_nodes_that_accept_connections_do_not_hang_although_their_replies_are_lost():
    found = named({"unasked": NAMES[1:], "accepting": NAMES})
    assert {code for code, _ in found} == {"no-quorum", "node-unreachable"}


@pytest.mark.parametrize(
    ("state", "restarts", "severity"),
    [("starting", 0, "note"), ("starting", 1, "critical"), ("fatal", 5, "critical")],
)
def test_a_start_of_all_nodes_is_a_note_and_their_crash_is_critical(state, restarts, severity):
    rows = {"state": state, "restarts": restarts, "pid": None if state == "fatal" else 7}
    assert problems_of(facts(down=NAMES, rows=rows))[0].severity == severity


@pytest.mark.parametrize(
    ("stuck_ms", "code"), [(60_000, "node-starting"), (900_000, "node-behind")]
)
def test_the_wait_for_a_snapshot_is_a_note_only_for_a_while(stuck_ms, code):
    every = {"preparation": Preparation("scanning its tables")}
    assert named({"every": every, "n1": {"stuck_ms": stuck_ms}}) == [(code, "n1")]


def test_a_hold_is_as_old_as_any_node_knows():
    found = facts(every={"hold": HOLD}, n1={"hold": replace(HOLD, elapsed_ms=1000)})
    assert problems_of(found)[0].text.endswith("for 9s")


def test_a_single_node_gets_a_note_but_no_line_in_warnings():
    alone = dataclasses.replace(facts_of(), statuses={"n5": answer("n5", voters=["n5"])})
    status = Document(alone)
    assert [one["severity"] for one in status["problems"]] == ["note"]


def test_events_skip_a_moment_of_trouble_and_outlast_a_moment_of_calm():
    bad = SITUATIONS["disk-filling"]
    assert logged(bad, bad, {}, {}, bad, bad) == []
    assert logged(bad, {}, bad, {}, bad, {}, bad) == [(4, "problem.began", "disk-filling")]


@pytest.mark.parametrize("worse", ["disk-full", "host-silent"])
def test_a_problem_does_not_end_because_a_worse_one_hides_it(worse):
    events = logged(*[SITUATIONS["disk-filling"]] * 3, *[SITUATIONS[worse]] * 3)
    assert [event for _, event, _ in events] == ["problem.began"] * 2


def mixtures(count):
    rng = random.Random(1)
    for _ in range(count):
        mixed = {}
        for situation in rng.sample([*SITUATIONS.values()], rng.randint(2, 4)):
            for key, value in situation.items():
                mixed[key] = mixed.get(key, {}) | value if isinstance(value, dict) else value
        yield mixed


@pytest.mark.thorough
def test_whatever_coincides_trouble_has_a_name():
    for mixed in mixtures(2000):
        found = facts(**mixed)
        health = evaluate(found)
        is_unready = any(node_trouble(one, found.leader) for one in found.statuses.values())
        assert health.problems or not (health.effects or is_unready), mixed
        is_error = any(one.lost_file or one.stuck_ms for one in found.answers)
        assert any(one.verdict == "error" for one in cluster_checks(found)) == is_error, mixed


@pytest.mark.slow
def test_as_many_may_fail_as_status_says_whichever_they_are():
    links, seen = [*itertools.combinations(NAMES[:4], 2)], set()
    for chosen in itertools.product([False, True], repeat=len(links)):
        cut = [*itertools.compress(links, chosen)]
        spare = facts(cut=cut).quorum.spare
        seen.add(spare)
        for count in (spare, spare + 1):
            after = [
                facts(cut=cut, down=lost).quorum for lost in itertools.combinations(NAMES, count)
            ]
            assert any(one.verdict == "lost" for one in after) == (count > spare), cut
    assert seen == {0, 1, 2}


def test_the_general_alerts_skip_the_codes_that_have_their_own():
    rules = (ROOT / "configs/observe/alerts.yaml").read_text()
    skipped = re.findall(r'severity="(\w+)",\s+code!~"(.*)"', rules)
    assert {(severity, code) for severity, codes in skipped for code in codes.split("|")} == {
        (kind.severity, code) for code, kind in CODES.items() if kind.alert
    }
    for kind in CODES.values():
        assert all(f"- alert: {name}\n" in rules for name in kind.alert.split())
        assert {*kind.explains.split()} <= CODES.keys()


def runbook_entry(code, page):
    """Return the start of a code's entry. A link to a recipe may stand in place of its advice."""
    kind = CODES[code]
    alerts = "` or `".join(kind.alert.split())
    fires = f" Alert: `{alerts}`." if alerts else ""
    head = f"### {code}\n\n{kind.meaning}\n\n- Severity: {kind.severity}.{fires}\n"
    if f"{head}- See [" in page:
        return head
    advice = Advisor().render(kind.advice_for())
    for _, command in commands_in(advice):
        advice = advice.replace(f"zraft {command}", f"`zraft {command}`")
    return f"{head}- Try: {advice}.\n"


def test_the_runbook_and_explain_have_every_code():
    page = (ROOT / "docs/operate/problems.md").read_text()
    assert re.findall(r"(?m)^### (.*)", page) == [*CODES]
    entries = [runbook_entry(code, page) for code in CODES]
    assert [entry for entry in entries if entry not in page] == []
    kinds = {topic.name: topic.kind for topic in all_topics()}
    assert {kinds[code] for code in CODES} == {"problem"}


def texts(code, **situation):
    return [one.text for one in problems_of(facts(**situation)) if one.code == code]


@pytest.mark.parametrize(
    ("sync_ms", "round_trip_ms", "cause"),
    [(400, 3, "a sync takes up to 400ms"), (2, 400, "a round trip takes 400ms")],
)
def test_grown_timeouts_name_the_nodes_and_the_cause(sync_ms, round_trip_ms, cause):
    found = facts(n1={"grown_timeouts": GrownTimeouts(2400, 4800, sync_ms, round_trip_ms)})
    (text,) = Document(found)["timeout_warnings"]
    assert text.endswith(f"of n1 have grown to 2400–4800ms, because no majority is fast: {cause}")


def test_nodes_without_a_worker_are_named_with_the_reason():
    assert texts("worker-missing", every={"worker_problem": "why"}, n1={"worker_problem": ""}) == [
        "no worker on n2, n3, n4, n5, so writes wait for long queries: why"
    ]


def test_mixed_versions_of_sqlite_are_named():
    every = {"sqlite_version": "3.40.1"}
    assert texts("sqlite-differs", every=every, n1={"sqlite_version": ""}) == []
    (text,) = texts("sqlite-differs", every=every, n1={"sqlite_version": "3.46.0"})
    assert "n1 has 3.46.0, n2 has 3.40.1" in text
