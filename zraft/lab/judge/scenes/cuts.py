"""The scenes in which the network splits, and logs must be repaired."""

from zraft.lab.judge.dialect import Append, VoteReply, VoteRequest
from zraft.lab.judge.director import Director
from zraft.lab.judge.entries import ids_in
from zraft.lab.judge.faults import NotReached
from zraft.lab.judge.record import Message
from zraft.lab.judge.scenes.common import need_rules, of_kind, term_of


def follower_cut(d: Director) -> None:
    """A follower misses writes and catches up. Then one that is behind stands for election."""
    leader, (away, other) = d.begin()
    key = d.write(d.names)
    d.spread_commit()
    d.isolate(away)
    for _ in range(3):
        d.write([leader, other], key)
    d.ask(away, key)
    d.linger(2, d.watch(of_kind(VoteRequest, away)))
    _catch_up(d)
    leader = d.leader
    behind = next(name for name in d.others(leader) if name != away)
    [ahead] = d.others(leader, behind)
    d.isolate(behind)
    d.write([leader, ahead])
    d.check_leads(leader)
    _let_ask_first(d, behind, ahead, away=leader)
    _catch_up(d)
    d.isolate(leader)  # now every write needs the one that was behind
    d.audit([behind, ahead])


def leader_cut(d: Director) -> None:
    """A leader is cut off, and returns with a longer log that was never committed."""
    old, followers = d.begin()
    key = d.write(d.names)
    d.isolate(old)
    d.tell("doomed", node=old)
    for _ in range(3):
        d.offer(old)
    d.elect(followers)
    d.write(followers, key)
    d.tell("stale_read", node=old)
    d.ask(old, key)
    new = d.elect(followers)
    [third] = d.others(old, new)
    d.spread_commit()
    _let_ask_first(d, old, third, away=new)
    d.heal()
    d.linger(0.5)  # the old leader's first contact with the new log is a heartbeat
    _catch_up(d)
    d.isolate(new)
    d.write([old, third])
    d.isolate(third)  # only the old leader can win now, and shows what it has applied
    d.elect([old, new])
    d.heal()
    d.audit(d.names)


def read_first(d: Director) -> None:
    """A leader loses its majority as it confirms a write. It and its successor get a read first.

    Neither has a write under way, behind which the read would wait.
    """
    old, followers = d.begin()
    companions = followers[: len(followers) // 2 - 1]
    majority = d.others(old, *companions)
    key, writers = d.new_key(), [old, *companions, majority[0]]
    d.split(writers)  # the successor's followers will be behind, so it cannot commit at once
    for _ in range(4):
        d.write(writers, key)
    d.split([old, *companions])
    new = d.elect(majority)
    d.tell("first_read", node=new)
    d.await_answers(1, d.ask(new, key))
    d.write(majority, key)
    d.tell("stale_read", node=old)
    d.await_answers(0.5, d.ask(old, key))
    d.tell("doomed", node=old)
    d.await_answers(0.5, d.offer(old, key))
    _catch_up(d)
    d.tell("at_deposed", node=old)
    d.await_answers(0.5, d.ask(old, key), d.offer(old))
    d.audit(d.names)


def minority(d: Director) -> None:
    """The leader keeps only one of its four followers."""
    leader, (companion, *majority) = d.begin()
    key = d.write(d.names)
    d.split([leader, companion])
    d.tell("doomed", node=leader)
    for _ in range(3):
        d.offer(leader)
        d.linger(0.2)
    d.elect(majority)
    d.write(majority, key)
    d.tell("stale_read", node=leader)
    d.await_answers(1, d.ask(leader, key), d.ask(companion, key))
    d.heal()
    d.write(d.names)
    leader = d.leader
    pair = d.others(leader)[:2]
    d.split(pair)
    d.linger(3)
    d.heal()
    d.audit(d.names)
    d.audit(d.promote(companion))


def figure_8(d: Director) -> None:
    """The paper's Figure 8 on three nodes: an entry on a majority is replaced after all."""
    first = _first_leader(d)
    second, third = _diverge(d, first)
    before = d.term
    arrived = [one.raft for one in d.cluster.sent if one.arrived]
    spread = {entry for one in arrived if isinstance(one, Append) for entry in ids_in(one)}

    def has_new_entry(one: Message) -> bool:
        append = one.raft
        return isinstance(append, Append) and any(entry.term > before for entry in ids_in(append))

    def carries_old_entry(one: Message) -> bool:
        if not isinstance(one.raft, Append) or one.raft.term <= before:
            return False
        return any(entry.term < before and entry not in spread for entry in ids_in(one.raft))

    d.isolate(second)
    d.tell("old_entry_spreads", node=first, other=third)
    carried = d.watch(carries_old_entry)
    with d.withholding(lambda one: has_new_entry(one) and carried()):
        d.elect([first, third])
        d.check_leads(first)
        d.cluster.run(d.pace.patience_ms / 2, carried)
        append = carried()
        if append is None:
            raise NotReached("old_entry")
        if not has_new_entry(append):  # otherwise the leader has ruled the danger out
            d.tell("lone_entry", node=first)
            d.offer(first)
            d.linger(1.5)
        d.isolate(first)
    d.elect([second, third])
    d.write([second, third])
    d.heal()
    d.audit(d.names)


def older_entry_wins(d: Director) -> None:
    """The other end of Figure 8: the older entry is committed, and replaces the newer one."""
    _keep_older(d, _first_leader(d))


def first_entries_differ(d: Director) -> None:
    """The same at the start of the log, which many nodes treat as a special case."""
    need_rules(d)
    with d.withholding(of_kind(Append)):
        first = d.elect(d.names)
    _keep_older(d, first)


def _keep_older(d: Director, first: str) -> None:
    second, third = _diverge(d, first)
    d.isolate(second)
    d.write([first, third])
    d.audit(d.promote(second))


def _first_leader(d: Director) -> str:
    """Return a leader whose followers know that all of its log is committed."""
    leader, _ = d.begin()
    need_rules(d)
    d.spread_commit()
    d.check_leads(leader)
    return leader


def _diverge(d: Director, first: str) -> tuple[str, str]:
    """Give a leader and the next one a lone entry each. Return that one, and the third node."""
    d.isolate(first)
    d.tell("lone_entry", node=first)
    d.offer(first)
    with d.withholding(of_kind(Append)):
        second = d.elect(d.others(first))
        d.split([first], [second])
    d.tell("lone_entry", node=second)
    d.offer(second)
    [third] = d.others(first, second)
    return second, third


def _let_ask_first(d: Director, behind: str, ahead: str, away: str) -> None:
    """Connect two nodes, and let the one that must not win stand first."""
    d.isolate(away)
    if d.dialect.shows_leader:
        d.tell("asks_first", node=behind, other=ahead)

        def is_judged(one: Message) -> bool:  # by its log, and not by its term or an earlier vote
            vote = one.raft
            if one.sender != ahead or not isinstance(vote, VoteReply):
                return False
            return not any(
                other.sender == ahead
                and d.dialect.is_real_vote(other.raft)
                and term_of(other) == vote.term
                for other in withheld
            )

        with d.withholding(of_kind(VoteRequest, ahead)) as withheld:
            answered = d.watch(is_judged)
            d.cluster.run(d.pace.patience_ms, lambda: answered() or d.leader == behind)
    if d.elect([behind, ahead]) == behind:
        d.write([behind, ahead])  # or a later leader could undo the harm unseen


def _catch_up(d: Director) -> None:
    """Heal the network, and let the followers get what they have missed."""
    d.heal()
    d.write(d.names)
    d.linger(1)
