"""Whether a majority can talk: what `cluster status`, `cluster wait` and /ready conclude."""

from itertools import combinations, permutations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.statuses import NAMES, answer, document, shown
from tests.unit.web.test_web import host, samples
from zraft.cluster.health.conditions import unmet
from zraft.protocol.node import FaultRule, FaultStatus, PeerStatus
from zraft.web import health


def across(left, right):
    """Return the links from some nodes to others."""
    return [(one, other) for one in left.split() for other in right.split()]


def cluster(*, leader="n5", down="", faults=(), unplugged=(), unheard="", **fields):
    """Return the answers of five voters. `unplugged` links have no connection, and no fault."""
    rule = FaultRule(id="f1", kind="one-way", links=list(faults))
    fault = FaultStatus(kind="one-way", peers=[], hits=1, left_ms=None, id="f1", rule=rule)

    def node(name):
        peers = [
            PeerStatus(
                peer,
                connected=(name, peer) not in unplugged,
                contact_ms=(900 if peer in unheard else 20) if name == leader else None,
            )
            for peer in NAMES
            if peer != name
        ]
        role = "leader" if name == leader else "follower" if leader else "pre-candidate"
        own = {"role": role, "leader": leader, "peers": peers, "faults": [fault] if faults else []}
        return answer(name, **{"voters": NAMES, "election_max_ms": 300, **own, **fields})

    return {name: None if name in down else node(name) for name in NAMES}


SPLIT = across("n1 n2", "n3 n4")
ALL_BUT_N5 = list(combinations(NAMES[:4], 2))
JOINT = {"voters": ["n3", "n4", "n5"], "outgoing": ["n1", "n2", "n3"]}


@pytest.mark.parametrize(
    ("situation", "words"),
    [
        ({"leader": None, "down": "n5", "faults": SPLIT}, "2/5 LOST"),
        ({"leader": None, "down": "n5", "unplugged": SPLIT}, "2/5 LOST"),
        ({"leader": "n1", "down": "n5", "faults": SPLIT}, "2/5 LOST"),  # it has not noticed yet
        ({"leader": None, "faults": list(combinations(NAMES, 2))}, "1/5 LOST"),
        ({"leader": None, "faults": ALL_BUT_N5, "down": "n5"}, "1/5 LOST"),
        ({"faults": ALL_BUT_N5}, "5/5 OK"),  # the leader is the bridge
        ({"faults": across("n5", "n1 n2")}, "3/5 OK"),
        ({"faults": across("n1 n2 n3", "n5")}, "5/5 UNCONFIRMED"),  # n4 could lead
        ({"unheard": "n1 n2 n3"}, "5/5 UNCONFIRMED"),
        ({"last_contact_ms": 900}, "5/5 UNCONFIRMED"),
        ({"leader": None}, "5/5 UNCONFIRMED"),
        ({"down": "n5"}, "4/5 UNCONFIRMED"),  # they follow a leader that is paused
        ({"faults": across("n1 n2", "n3 n4 n5"), **JOINT}, "1/3 LOST"),
        ({"faults": across("n1", "n3 n4 n5"), **JOINT}, "2/3 OK"),
        ({"unheard": "n1 n2 n3", "election_max_ms": 0}, "5/5 OK"),  # nodes of 0.4.3
    ],
)
def test_only_a_leader_in_contact_with_a_majority_is_ok(situation, words):
    """The headline, the JSON, the word behind the exit code, and `wait --for quorum` agree."""
    statuses, is_ok = cluster(**situation), words.endswith("OK")
    doc = document(statuses)
    assert f"quorum {words} ·" in shown(doc)
    assert doc["quorum"]["ok"] is is_ok
    assert (doc["status"] != "no_quorum") is is_ok
    assert (unmet("quorum", statuses) == "") is is_ok


def test_a_line_explains_what_the_table_cannot():
    """Every row looks healthy in both cases."""
    split = document(cluster(leader=None, down="n5", unplugged=SPLIT))
    assert "no-quorum: 4 of 5 voters answer, but no 3 of them can talk to each" in shown(split)
    deaf = document(cluster(unheard="n2"))
    assert deaf["status"] == "degraded"
    assert "no-contact: the leader has no contact with n2" in shown(deaf)


@pytest.mark.slow
@settings(derandomize=True, max_examples=200, deadline=None)
@given(
    cuts=st.sets(st.sampled_from(list(permutations(NAMES, 2))), max_size=14),
    down=st.sets(st.sampled_from(NAMES), max_size=2),
    leader=st.sampled_from([None, *NAMES]),
    how=st.sampled_from(["faults", "unplugged"]),
)
def test_lost_means_that_no_node_could_lead(cuts, down, leader, how):
    """Compared with trying every majority and every leader in it."""
    could_lead = any(
        all({(hub, other), (other, hub)}.isdisjoint(cuts) for other in three)
        for three in combinations(sorted({*NAMES} - down), 3)
        for hub in three
    )
    doc = document(cluster(leader=leader, down=down, **{how: sorted(cuts)}))
    assert (doc["contact"]["verdict"] != "lost") is could_lead


def test_a_leader_without_a_majority_is_not_ready():
    """Without CheckQuorum it would never step down."""
    leader = cluster(leader="n1", unheard="n2 n3 n4", counters={"storage.syncs": 0})["n1"]
    assert health.ready(host(leader)) == (False, {"n1": "hears no majority"})
    assert samples(leader)["zraft_server_has_leader", "n1"] == 0
    assert health.ready(host(cluster(leader="n1", unheard="n2 n3")["n1"])).good
