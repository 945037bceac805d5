"""Tokens and provisional processes on real sockets: who stops, and above all who does not."""

import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest
import zmq

from zraft import clock
from zraft.core.messages import RequestVote, RequestVoteResponse, Watermarks
from zraft.core.model import NOBODY, MemberInfo
from zraft.errors import CopiedDataError, OutdatedDataError
from zraft.node.discovery.restore_proofs import TokenExchange, TokenLedger
from zraft.protocol.wire import Token, first_epoch
from zraft.testing.planted_bugs.catalog import planted
from zraft.topology.keys import Role, new_key_pair, pair_of
from zraft.transport import gate
from zraft.transport.bind import HANDSHAKE_MS


def start(net, me, incarnation=1, *, leader=1):
    """Start a node that exchanges tokens, from its directory."""
    directory = net.directory / f"n{me}"
    directory.mkdir(exist_ok=True)
    node = net.node(me, incarnation)
    node.ledger = TokenLedger(directory, net.keys.hosts[me], "00" * 8)
    node.zap._is_token = node.ledger.is_token
    raft = SimpleNamespace(leader_id=leader, state=SimpleNamespace(me=me))
    where = SimpleNamespace(members={member: info(net, member) for member in (1, 2)})
    exchange = TokenExchange(node.ledger, raft, where, node.sockets)
    node.sockets.on_token = exchange.on_token
    net.turns.append(lambda: node in net.nodes and exchange.on_iteration(clock.now_ms()))
    return node


def info(net, member):
    return MemberInfo(member, f"n{member}", "", net.keys.key_of(member))


def grow(net):
    """Take an image of host 1, let 2 join, and end 1. Its gate never admits 2 again."""
    net.use_tcp()
    first = start(net, 1)
    shutil.copytree(net.directory / "n1", net.directory / "image")
    second = start(net, 2)
    net.run(lambda: bool(second.ledger.held(info(net, 1))))
    net.kill(first)
    del net.keys.roles[net.keys.key_of(2)]


def stops_at_the_token(net):
    """Start node 1 again; return whether it stops when 2 presents its token."""
    first, seen = start(net, 1, 2), set()

    def is_token(key):
        seen.add(key)
        return first.ledger.is_token(key)

    first.zap._is_token = is_token
    try:
        net.run(lambda: bool(seen - {net.keys.key_of(2)}))
    except OutdatedDataError:
        return True
    return False


def restored_host_stops(net):
    grow(net)
    shutil.rmtree(net.directory / "n1")
    (net.directory / "image").rename(net.directory / "n1")
    return stops_at_the_token(net)


def removed_member_stops_nobody(net):
    grow(net)
    return not stops_at_the_token(net)


def lost_record_stops_nobody(net):
    grow(net)
    (net.directory / "n1" / "tokens.json").unlink()
    return not stops_at_the_token(net)


def node_without_a_leader_makes_no_token(net):
    net.use_tcp()
    first, second = start(net, 1, leader=NOBODY), start(net, 2, leader=NOBODY)
    net.run(lambda: first.sockets.connected(2) and second.sockets.connected(1))
    second.sockets.send_token(Token(2, 1), clock.now_ms())
    second.vote(1, 1)
    net.run(lambda: first.numbers(2) == [1])
    return "0000000000000002" not in (net.directory / "n1" / "tokens.json").read_text()


def is_next_process_heard(net, messages):
    """Let a copy of member 2 send these and die; then the real one starts with the same count."""
    first, copy = net.pair()
    copy.sockets.send(messages)
    net.run(lambda: len(first.inbox) == len(messages))
    net.kill(copy)
    net.run(lambda: bool(first.downs))
    real = net.node(2, process=99)
    net.run(lambda: real.sockets.connected(1) and first.sockets.connected(2))
    real.vote(1, 7)
    try:
        net.run(lambda: 7 in first.numbers(2))
    except CopiedDataError:
        return False
    return True


def refused_copy_costs_nothing(net):
    asks = [Watermarks(2, 1, 1, 5, 0, []), RequestVote(2, 1, 1, True, 2, 0, 0)]
    return is_next_process_heard(net, [*asks, RequestVoteResponse(2, 1, 1, True, 2, True)])


def copy_that_voted_retires_the_other(net):
    return not is_next_process_heard(net, [RequestVote(2, 1, 1, False, 1, 0, 0)])


RULES = {
    "later-member-is-a-stranger": restored_host_stops,
    "token-remembered-in-memory": removed_member_stops_nobody,
    "lost-record-disowns-its-tokens": lost_record_stops_nobody,
    "refused-copy-makes-a-token": node_without_a_leader_makes_no_token,
    "refused-start-keeps-its-count": refused_copy_costs_nothing,
    "copy-provisional-after-voting": copy_that_voted_retires_the_other,
}


@pytest.mark.parametrize("holds", RULES.values())
def test_the_rule_holds(net, holds):
    assert holds(net)


@pytest.mark.parametrize("bug", RULES)
def test_the_planted_bug_breaks_it(net, bug):
    with planted(bug):
        assert not RULES[bug](net)


def test_a_copy_beside_the_running_member_displaces_it_only_once_it_takes_part(net, encode):
    (first, real), copy = net.pair(), net.dealer(1)
    head = {"incarnation": 2, "epoch": first_epoch(99)}
    real.vote(1, 1)
    copy.send(encode(Watermarks(2, 1, 1, 5, 0, []), seq=(2 << 32) - 5, **head))
    net.run(lambda: len(first.inbox) == 2)
    real.vote(1, 2)
    net.run(lambda: first.numbers(2) == [1, 2])
    copy.send(encode(RequestVote(2, 1, 1, False, 1, 3, 1), seq=2 << 32, **head))
    net.run(lambda: first.numbers(2) == [1, 2, 3])
    real.vote(1, 4)
    with pytest.raises(OutdatedDataError):
        net.run(lambda: 4 in first.numbers(2))


def test_the_end_of_a_provisional_process_does_not_pass_for_that_of_the_next(net):
    """The next has the same incarnation, and may hold a lease by the time that the hint is read."""
    first, copy = net.pair()
    copy.sockets.send([Watermarks(2, 1, 1, 5, 0, [])])
    net.run(lambda: first.sockets.incarnation(2) == 1)
    net.kill(copy)
    net.run(lambda: bool(first.downs))
    assert [down.incarnation for down in first.downs] == [0]


def test_a_peer_learns_that_a_process_has_voted_for_another(net):
    first, copy = net.pair()
    first.vote(2, 1)
    net.run(lambda: copy.numbers(1) == [1])
    copy.vote(3, 1)
    net.run(lambda: first.sockets._filter.recorded_incarnation(2) == 1)


def test_only_a_stranger_that_insists_is_reported_and_only_for_a_while(net, monkeypatch):
    monkeypatch.setattr(gate, "INSISTS_MS", 1)
    net.use_tcp()
    first, stranger = start(net, 1), new_key_pair()
    net.dealer(1, stranger)
    net.run(lambda: bool(first.refused))
    assert first.zap.strangers(clock.now_ms()) == []
    net.dealer(1, stranger)
    net.run(lambda: first.zap.strangers(clock.now_ms()) == ["127.0.0.1"])
    assert first.zap.strangers(clock.now_ms() + gate.GONE_MS) == []


def test_the_key_of_a_removed_host_is_refused_but_is_no_stranger(net, monkeypatch):
    monkeypatch.setattr(gate, "INSISTS_MS", 0)
    net.use_tcp()
    first, removed = start(net, 1), new_key_pair()
    first.zap._former_member = lambda key: "n3" if key == removed.public else ""
    net.dealer(1, removed)
    net.run(lambda: first.zap.returned(clock.now_ms()) == ["n3"])
    assert first.refused
    assert first.zap.strangers(clock.now_ms()) == []


def test_a_predecessors_token_is_no_stranger_unless_it_outlasts_the_lanes_handshake(
    net, monkeypatch
):
    monkeypatch.setattr(gate, "INSISTS_MS", 0)
    grow(net)
    (second,) = net.nodes
    net.keys.roles[net.keys.key_of(2)] = Role.HOST
    (net.directory / "n1" / "tokens.json").unlink()
    net.run(lambda: not second.sockets.connected(1))
    (token,) = second.ledger.held(info(net, 1))
    second.sockets.present(1, [token])
    second.busy = True  # as on a starved host: libzmq goes on, and the loop sees nothing
    successor = start(net, 1, 2)
    net.run(lambda: bool(successor.refused and successor.zap._lanes_ms))
    assert successor.zap.strangers(clock.now_ms()) == []
    later_ms = clock.now_ms() + gate.GONE_MS
    successor.zap._note_stranger(pair_of(token).public, "127.0.0.1", later_ms)
    assert successor.zap.strangers(later_ms) == ["127.0.0.1"]


def test_a_key_that_tries_only_during_a_slow_start_is_no_stranger():
    with zmq.Context() as context, closing(gate.ZapHandler(context, None, print)) as handler:
        named = []
        for now_ms in range(0, 4 * HANDSHAKE_MS, HANDSHAKE_MS):
            handler._note_stranger(bytes(32), "127.0.0.2", now_ms)
            named.append(handler.strangers(now_ms))
    assert named == [[], [], [], ["127.0.0.2"]]
