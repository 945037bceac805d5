"""A cause needs evidence, and advice knows the quorum."""

import re

import pytest

from tests.support.statuses import NAMES, Document, problems_of, shown
from tests.unit.cluster.health.test_problems import (
    LEARNER,
    SITUATIONS,
    facts,
    gateway,
    mixtures,
    named,
    recent,
    silent,
)
from zraft.advice import Advisor
from zraft.cluster.health.problems.codes import CODES
from zraft.cluster.health.voters import stop_warning
from zraft.protocol.supervisor import LastExit, Validity

# A removed member's host has no voter.
STOPS = r"(?<!on that host: )zraft (-C \S+ )?(node (stop|restart)|cluster (down|restart|deploy))"


def problem(code, **situation):
    return next(one for one in problems_of(facts(**situation)) if one.code == code)


def text_of(**situation):
    return shown(Document(facts(**situation)), is_terminal=True)


@pytest.mark.parametrize(
    ("silence", "observed", "advised"),
    [
        ("listens", "takes connections but does not answer", "stalled disk"),
        ("refuses", "refuses connections", "zraft -C default cluster up"),
        ("unreached", "down or cut off", "its address"),
    ],
)
def test_a_silent_host_is_described_by_what_its_port_does(silence, observed, advised):
    found = problem("host-silent", **silent("unknown"), silences={"n1": silence})
    assert found.text.endswith(observed)
    assert advised in found.advice


def test_only_a_hung_majority_suggests_a_fatal_entry():
    assert "fatal-entries" in problem("node-hung", down=NAMES[:3]).advice
    assert "fatal-entries" not in problem("node-hung", down=NAMES[:2]).advice


def test_an_error_has_its_age_and_is_no_cause_once_a_later_process_has_served():
    failure = {"pid": 1, "code": 65, "wall_ms": 990_000, "stderr_tail": "lost\nwhy: rot\ntry: x"}
    assert "said 10.0s ago: lost: rot" in text_of(**silent("fatal", last_exit=LastExit(**failure)))
    for state, is_superseded in (("running", True), ("down", True), ("starting", True)):
        text = text_of(**silent(state, last_exit=LastExit(**failure, is_superseded=is_superseded)))
        assert not re.search("rot|replace|65", text)


def test_an_earlier_lack_of_memory_hides_no_later_failure():
    last = LastExit(pid=1, out_of_memory=True, is_superseded=True)
    assert ("node-down", "n1") in named(silent("down", last_exit=last, restarts=1))


@pytest.mark.parametrize("error", ["ENOSPC", "EDQUOT"])
def test_a_disk_is_full_if_a_write_says_so(error):
    row = {"disk_error": error, "disk_free_bytes": 16 << 20, "disk_used_percent": 98}
    assert named({"row1": row}) == [("disk-full", "n1")]


def test_the_closed_port_of_the_only_other_host_is_not_critical():
    hosts = dict.fromkeys(NAMES, "b") | {"n1": "a"}
    found = named(SITUATIONS["remote-ports-closed"] | {"hosts": hosts})
    assert {code for code, _ in found} == {"client-port-closed", "no-spare"}


def test_outdated_access_explains_only_the_silence_of_other_hosts():
    refusal = SITUATIONS["access-outdated"]["refusal"]
    here = {"row1": {"state": "fatal"}, "own": ["n1"], "refusal": refusal}
    found = named({"down": NAMES, "rows": {"state": "unknown", "pid": None}, **here})
    assert found == [("no-quorum", "cluster"), ("access-outdated", "cluster"), ("node-down", "n1")]


def test_the_name_of_a_lost_host_is_no_cause():
    assert named(silent("unknown") | {"rows": {"unresolved": ["n1"]}}) == [("host-silent", "n1")]


def test_handovers_are_no_elections():
    counts = recent(changes=9)["recent"]
    assert not named({"every": {"recent": counts | {"leader.unplanned_changes": 3}}})
    assert named({"every": {"recent": counts | {"leader.unplanned_changes": 4}}})


def test_the_end_of_a_further_ca_is_never_critical():
    ending, ended = ([Validity("ca", -(10**8), until_s)] for until_s in (2000, 0))
    assert named(gateway(other_authorities=ending)) == [("certificate-expiring", "n1")]
    assert named(gateway(other_authorities=ended, tls_warnings=["x"])) == [("tls-files", "n1")]


def test_the_table_marks_all_advice_that_stops_a_node():
    assert not [
        code
        for code, one in CODES.items()
        if re.search(STOPS, Advisor().render(one.advice)) and not one.stops
    ]


@pytest.mark.slow
def test_advice_that_stops_a_needed_voter_says_so_first():
    warned = set()
    for situation in (*SITUATIONS.values(), *mixtures(300)):
        found = facts(**situation | {"down": ["n3", "n4"]})
        for one in problems_of(found) if found.quorum.verdict == "ok" else ():
            is_working = not one.nodes or {*one.nodes} & {*found.quorum.group}
            # The nodes that await a voter serve nothing.
            if is_working and re.search(STOPS, one.advice) and one.code != "voter-awaited":
                assert "writes stop while" in one.advice.partition(";")[0], one
                warned.add(one.code)
    assert {"gateway-hung", "node-crashing", "builds-differ", "settings-differ"} <= warned
    lost = problem("file-lost", **SITUATIONS["file-lost"], down=["n3", "n4"])
    assert lost.advice.startswith("stop no node")


@pytest.mark.parametrize(
    ("names", "situation", "start"),
    [
        (["n1"], {"down": ["n2"]}, ""),
        (["n2"], {"down": ["n2", "n3"]}, ""),
        (["n1"], {"down": ["n2"], "every": LEARNER}, ""),
        (["n1"], {"down": ["n2", "n3", "n4"]}, ""),
        (["n1"], {"down": ["n2", "n3"]}, "first bring back n2 and n3"),
        (["n3"], {"down": ["n1", "n2"], "every": LEARNER}, "first bring back n2"),
        (
            ["n5"],
            {"down": ["n4"], "cut": [("n1", "n2"), ("n1", "n3")]},
            "first repair the links between n1",
        ),
        (NAMES, {}, "writes stop while n1"),
    ],
)
def test_a_stop_is_warned_of_only_if_it_ends_the_writes(names, situation, start):
    assert stop_warning(names, facts(**situation).statuses).partition(",")[0] == start


def test_advice_that_restarts_a_host_counts_its_other_nodes():
    assert problem("out-of-memory", **SITUATIONS["out-of-memory"]).advice.startswith("raise")
    shared = problem("out-of-memory", **SITUATIONS["out-of-memory"], hosts={})
    assert shared.advice.startswith("writes stop while n2, n3")


def test_a_terminal_gets_one_command_for_all_stopped_nodes():
    text = text_of(down=NAMES[:3], rows={"state": "down", "desired": "down"})
    assert set(re.findall("try: (.*)", text)) == {"zraft -C default node start n1 n2 n3"}
    assert text.count("node-stopped") == 1


@pytest.mark.parametrize("code", ["migration-awaited", "builds-differ", "settings-differ"])
def test_advice_to_restart_all_nodes_singles_none_out(code):
    advice = problem(code, **SITUATIONS[code], down=["n3", "n4"]).advice
    assert advice.startswith("first bring back n3 and n4, or writes stop while the others restart;")


def test_the_advice_to_save_the_last_copies_leaves_out_the_nodes_that_are_down():
    lost = problem("file-lost", **SITUATIONS["file-lost"], down=["n3", "n4"])
    assert lost.advice.endswith("zraft -C default snapshot take up; then bring back n3 and n4")


def test_a_host_that_has_lost_its_directory_gets_advice_that_needs_no_supervisor():
    lost = problem("file-lost", **SITUATIONS["file-lost"], row1={"state": "unknown"})
    assert lost.advice.endswith("cluster down --here there, and join again with --replace n1")


DIVERGED = {"every": {"build": "a"}, "n1": {"state_hash": "ab"}}


def test_states_that_are_not_settled_may_differ():
    assert "call any command" in problem("states-differ", **DIVERGED).advice
    situation = DIVERGED | {"n1": {"state_hash": "ab", "settled_index": 1}}
    assert problems_of(facts(**situation)) == []


def test_a_dispute_names_the_command_and_the_voter_to_start():
    dispute = "computes another result than n2 for entry 7 (the command Shop.sell)"
    found = problem("voter-awaited", n1={"dispute": dispute, "awaited_voters": ["n3"]})
    assert found.text == f"n1 {dispute}, so requests wait for n3"
    assert found.advice.startswith("Run `zraft -C default node start n3")


def test_builds_that_differ_are_shown_with_their_tags():
    found = problem("builds-differ", every={"build": "a"}, n1={"build": "b", "build_tag": "'v2'"})
    assert found.text.endswith(": b (tag 'v2') on n1; a on n2, n3, n4, n5")
