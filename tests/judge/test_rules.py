"""Runs of sound nodes that look like faults, each beside the fault that it resembles."""

import itertools
from types import SimpleNamespace

import pytest

from zraft.lab.judge.clients import Clients
from zraft.lab.judge.dialect import (
    Append,
    AppendReply,
    Dialect,
    Entry,
    Numbering,
    Shape,
    VoteReply,
    VoteRequest,
)
from zraft.lab.judge.director import Director, Knowledge
from zraft.lab.judge.elections import Elections
from zraft.lab.judge.faults import Broken, NotReached, fault, rules, say
from zraft.lab.judge.logs import Logs
from zraft.lab.judge.record import Message
from zraft.lab.judge.scenes.common import need_rules
from zraft.lab.judge.stages import STAGES
from zraft.lab.judge.verdict import Judge, Run, Verdict


class Wire:
    """Shows messages to the rules. n1 leads term 1, with the vote of n2."""

    def __init__(self):
        self.dialect, self.positions = Dialect(), itertools.count()
        self.dialect.numbering = Numbering(0, 0, 0)
        self.lives = {"n1": 1, "n2": 1, "n3": 1}
        self.elections = Elections(3, self.dialect)
        self.logs = Logs([*self.lives], self.dialect, self.elections)
        self.elect("n1", "n2", 1, (0, 0))
        self.append("n1", "n2", 1, (0, 0), [])

    def send(self, sender, dest, request=None, arrives=True, **body):
        raft = self.dialect.read(body, request and request.raft, sender, dest)
        position, life = next(self.positions), self.lives[sender]
        message = Message(position, 0, sender, life, dest, b"", body["type"], None, raft, request)
        self.elections.on_sent(message)
        self.logs.on_sent(message)
        return self.deliver(message) if arrives else message

    def deliver(self, message):
        message.arrived = next(self.positions)
        self.elections.on_delivered(message)
        self.logs.on_delivered(message, message.arrived)
        return message

    def answer(self, request, **body):
        body = {"type": f"{request.type}_res", "term": request.raft.term} | body
        return self.send(request.dest, request.sender, request, **body)

    def ask(self, candidate, voter, term, last, **more):
        fields = {"term": term, "last_log_index": last[0], "last_log_term": last[1]}
        return self.send(candidate, voter, type="request_vote", **fields, **more)

    def elect(self, candidate, voter, term, last, **more):
        self.answer(self.ask(candidate, voter, term, last, **more), vote_granted=True)

    def append(self, leader, follower, term, prev, terms, commit=0, arrives=True):
        body = {"term": term, "prev_log_index": prev[0], "prev_log_term": prev[1]}
        body |= {"entries": [{"term": one} for one in terms], "leader_commit": commit}
        return self.send(leader, follower, type="append_entries", arrives=arrives, **body)

    def store(self, *words, **named):
        return self.answer(self.append(*words, **named), success=True)


def verdict(script, is_sound):
    try:
        script(Wire(), is_sound)
    except Broken as broken:
        return broken.fault.rule
    return None


def commit_announced_in_a_later_term(wire, is_sound):
    """Sound if the entry reached the majority in its own term."""
    wire.append("n1", "n2", 1, (0, 0), [1], arrives=is_sound)
    wire.elect("n1", "n2", 2, (1, 1))
    wire.store("n1", "n2", 2, (0, 0), [1])
    wire.append("n1", "n2", 2, (1, 1), [], commit=1)


def old_entry_on_all_nodes(wire, is_sound):
    wire.elect("n1", "n2", 2, (1, 1))
    for follower in ["n2", "n3"][: 1 + is_sound]:
        wire.store("n1", follower, 2, (0, 0), [1])
    wire.append("n1", "n2", 2, (1, 1), [], commit=1)


def commit_before_the_reply_is_seen(wire, is_sound):
    request = wire.append("n1", "n2", 1, (0, 0), [1])
    if not is_sound:
        wire.answer(request, success=False)
    wire.append("n1", "n3", 1, (0, 0), [], commit=1)


def commit_that_is_a_length(wire, is_sound):
    wire.dialect.numbering = Numbering(commit=1)
    wire.store("n1", "n2", 1, (0, 0), [1])
    wire.append("n1", "n2", 1, (1, 1), [1], commit=2 if is_sound else 3, arrives=False)


def commit_that_was_never_measured(wire, is_sound):
    wire.dialect.numbering = Numbering(commit=None if is_sound else 0)
    wire.append("n1", "n2", 1, (0, 0), [1], commit=1, arrives=False)


def pre_vote_without_such_a_name(wire, is_sound):
    wire.elect("n2", "n1", 2, (0, 0), **({"phase": 1} if is_sound else {}))
    wire.elect("n3", "n1", 2, (0, 0))


def reply_overtaken_by_another_thread(wire, is_sound):
    """Sound if the old request arrived before the node showed its new term."""
    old = wire.append("n1", "n2", 1, (0, 0), [], arrives=is_sound)
    wire.ask("n2", "n3", 2, (0, 0))
    wire.answer(old if is_sound else wire.deliver(old), success=True)


def vote_after_a_later_leader_cut_the_log(wire, is_sound):
    wire.store("n1", "n2", 1, (0, 0), [1, 1])
    if is_sound:
        wire.append("n3", "n2", 2, (0, 0), [])
    wire.elect("n3", "n2", 3, (0, 0))


def refusal_that_repeats_the_requests_term(wire, is_sound):
    wire.store("n1", "n2", 1, (0, 0), [1])
    if is_sound:
        wire.ask("n3", "n2", 2, (0, 0))
    wire.answer(wire.append("n1", "n2", 1, (1, 1), []), success=False)


def leader_killed_before_it_stored_what_it_sent(wire, is_sound):
    wire.append("n1", "n2", 1, (0, 0), [1], arrives=False)
    wire.lives["n1"] += is_sound
    wire.ask("n1", "n2", 2, (0, 0))


def entries_after_a_snapshot(wire, is_sound):
    wire.store("n1", "n2", 1, (0, 0), [1])
    if is_sound:
        wire.send("n1", "n3", type="install_snapshot", term=1)
    wire.store("n1", "n3", 1, (1, 1), [1])


@pytest.mark.parametrize(
    ("script", "rule"),
    [
        (commit_announced_in_a_later_term, "commit-own-term"),
        (old_entry_on_all_nodes, "commit-own-term"),
        (commit_before_the_reply_is_seen, "commit-majority"),
        (commit_that_is_a_length, "commit-majority"),
        (commit_that_was_never_measured, "commit-majority"),
        (pre_vote_without_such_a_name, "one-vote"),
        (reply_overtaken_by_another_thread, "stale-term"),
        (vote_after_a_later_leader_cut_the_log, "up-to-date"),
        (refusal_that_repeats_the_requests_term, "keep-entries"),
        (leader_killed_before_it_stored_what_it_sent, "keep-entries"),
        (entries_after_a_snapshot, "consistency-check"),
    ],
)
def test_only_the_fault_is_blamed(script, rule):
    assert (verdict(script, True), verdict(script, False)) == (None, rule)


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ("stalled passed", "passed"),
        ("stalled stalled", "failed"),
        ("stalled election stalled", "failed"),
        ("stalled busy stalled", "inconclusive"),
        ("busy stalled stalled", "inconclusive"),
    ],
)
def test_a_stall_is_blamed_only_twice_and_on_a_machine_with_time(runs, expected, tmp_path):
    passed = Run(Verdict.PASSED, [], [], None, tmp_path)
    open_ = passed._replace(verdict=Verdict.INCONCLUSIVE, may_be_luck=True)
    stall = fault("election.none", nodes="n1", seconds=10)
    by_name = {name: open_._replace(missed=say(f"missed_{name}")) for name in ("busy", "election")}
    by_name |= {"passed": passed, "stalled": open_._replace(verdict=Verdict.FAILED, fault=stall)}
    judge, played = Judge(None, 1, tmp_path / "stage"), map(by_name.get, runs.split())
    judge._run = lambda _scene: next(played)
    stage = STAGES[0]._replace(scenes=STAGES[0].scenes[:1])
    assert judge.play(stage).verdict == expected


ONE_ENTRY = Append(2, 4, 1, (Entry(2, None),), 3, has_snapshot=False)
UNPLACED = ONE_ENTRY._replace(entries=None)
APPEND = {
    "type": "append_entries",
    "term": 2,
    "prev_log_index": 4,
    "prev_log_term": 1,
    "leader_commit": 3,
}
READ = {"type": "read", "key": 1, "msg_id": 1}
CAMEL = {"term": 2, "prevLogIdx": 4, "PrevLogTerm": 1, "entries": [{"Term": 2}], "leader-commit": 3}


@pytest.mark.parametrize(
    ("body", "meaning"),
    [
        ({"type": "AE", **CAMEL}, ONE_ENTRY),
        ({"type": "raft", "msg": {"AppendEntries": CAMEL}}, ONE_ENTRY),
        (APPEND | {"entries": [[2, READ]]}, ONE_ENTRY),
        (APPEND | {"entries": [[{"src": "c1", "dest": "n1", "body": READ}, 2]]}, ONE_ENTRY),
        (APPEND | {"entries": [[2, None]]}, ONE_ENTRY),
        (APPEND | {"entries": [[2, None]], "sender": "n1", "at": 1.5}, ONE_ENTRY),
        (APPEND | {"entries": [{"term": 2}], "in_reply_to": 7, "success": None}, ONE_ENTRY),
        (APPEND | {"entries": [], "leader_id": "n2", "success": True}, AppendReply(2, True, None)),
        (READ | {"term": 2, "last_log_index": 4, "last_log_term": 1}, None),
        (APPEND | {"entries": [{"term": 2, "index": 4}]}, UNPLACED),
        (APPEND | {"entries": ["x=1"]}, UNPLACED),
        (
            APPEND | {"entries": [{"term": 2}], "prev_log_index": 2**64 - 1},
            UNPLACED._replace(prev_index=None),
        ),
        (
            {"type": "append_status", "term": 2, "prev_log_index": 4, "success": True},
            AppendReply(2, True, None),
        ),
        ({"type": "vote_granted", "term": 2, "candidate_id": "n1"}, VoteReply(2, None, False)),
        ({"type": "pre_vote_reply", "term": 2, "granted": True}, VoteReply(2, True, True)),
        (
            {"type": "request_vote", "term": 2},
            VoteRequest(2, None, None, False, Shape("requestvote", {}, 2, "n1")),
        ),
        ({"type": "append_request", "term": 2, "op": {"type": "write"}}, None),
        ({"type": "heartbeat", "term": 2}, None),
        ({"type": "install_snapshot", "term": 2, "last_index": 5, "last_term": 2}, None),
    ],
)
def test_a_body_means_only_what_is_certain(body, meaning):
    assert Dialect().read(body, None, "n1", "n2") == meaning


@pytest.mark.parametrize(
    ("entries", "is_read"),
    [
        ([{"term": 2}] * 5_000, True),
        ([{"term": 2}] * 5_001, False),
        ([{"term": 2, "op": "x" * 32_000}], True),
        ([{"term": 2, "op": "x" * 33_000}], False),
    ],
    ids=range(4),
)
def test_too_many_or_too_long_entries_are_not_read(entries, is_read):
    assert (
        Dialect().read(APPEND | {"entries": entries}, None, "n1", "n2").entries is not None
    ) == is_read


@pytest.mark.parametrize(
    ("first", "second", "third", "is_real"),
    [
        ("n2", "n3", "n1", True),
        (1, 2, 0, True),  # the sender's place in the list
        (1700, 1950, 2400, True),
        (0.5, 0.75, 1.25, True),
        (3, 7, 9, True),  # the term
        (3, 7, 8, False),  # the term that a pre-vote leaves unchanged
        (2, 2, 1, False),
        ("real", "real", "dry", False),
        (False, False, True, False),
        ("a7", "f3", "", False),
    ],
)
def test_a_field_that_varies_among_winners_marks_no_pre_vote(first, second, third, is_real):
    dialect = Dialect()

    def request(sender, term, value):
        return dialect.read({"type": "request_vote", "term": term, "x": value}, None, sender, "n4")

    dialect.note_winner(request("n2", 3, first))
    dialect.note_winner(request("n3", 7, second))
    assert dialect.is_real_vote(request("n1", 9, third)) == is_real


def test_a_client_counts_its_own_ids_and_ignores_a_repeated_answer():
    clients = Clients(3)

    def ask(node):
        client, number = clients.next_for(node)
        request = Message(0, 0, client, 1, node, b"", "read", number)
        return clients.add(READ | {"msg_id": number}, request)

    first, second = ask("n1"), ask("n1")
    answer = Message(1, 0, "n1", 1, "c1", b"", "read_ok", None), {"in_reply_to": 1, "value": 0}
    clients.on_reply(*answer)
    elsewhere, again = ask("n2"), ask("n1")
    clients.on_reply(*answer)
    assert [one.name for one in (first, second, elsewhere, again)] == [
        "c1/1",
        "c2/1",
        "c3/1",
        "c1/2",
    ]
    assert (first.output, again.reply, clients.suspicion) == (0, None, None)


def director(*names):
    cluster = SimpleNamespace(
        names=names,
        record=[],
        sent=[],
        programs={},
        now_ms=0,
        rewire=list,
        clients=SimpleNamespace(calls={}),
    )
    return Director(cluster, Knowledge(1))


@pytest.mark.parametrize(
    "fields",
    [
        {"entries": [[1, READ | {"term": 2}]]},
        {"entries": [[1, READ]], "terms": [2]},
        {"entries": [[READ, 5]]},
        {"entries": [[1, 2]]},
        {"entries": [{"t": 2}]},
    ],
)
def test_a_doubtful_term_is_not_read_and_the_learner_is_told(fields):
    d = director()
    assert d.dialect.read(APPEND | fields, None, "n1", "n2") == UNPLACED
    assert d.knowledge.is_foreign
    with pytest.raises(NotReached) as missed:
        need_rules(d)
    assert "a field named term" in missed.value.reason.en


@pytest.mark.parametrize(("match", "rules_explained"), [(1, []), (3, ["commit-majority"])])
def test_a_match_beyond_the_appends_explains_a_later_commit(match, rules_explained):
    wire = Wire()
    wire.answer(wire.append("n1", "n2", 1, (0, 0), [1]), success=True, match_index=match)
    assert [*wire.logs.false_claims] == rules_explained


def test_an_early_commit_without_a_rival_claims_no_loss():
    with pytest.raises(Broken) as broken:
        old_entry_on_all_nodes(Wire(), is_sound=False)
    assert "even if this run loses nothing" in broken.value.fault.found.en


@pytest.mark.parametrize("name", ["log-matching", "consistency-check"])
def test_repeated_entries_are_named_as_a_cause(name):
    assert "repeated entries" in rules()[name].rule.en
    assert "重复" in rules()[name].rule.zh


def test_a_single_node_is_told_nothing_about_followers():
    request = Message(0, 0, "c1", 1, "n1", b"", "write", 1)
    stall = director("n1")._unserved(["n1"], [SimpleNamespace(request=request, reply=None)])
    rule = rules()[stall.fault.rule]
    assert rule.lesson == "commit"
    assert "follower" not in rule.rule.en


def test_a_healed_network_is_told_once_for_each_cut():
    d = director("n1", "n2", "n3")
    for _ in range(2):
        d.isolate("n1")
        d.heal()
        d.heal()
    assert [step.text == say("step_heal") for step in d.cluster.record] == [False, True] * 2
