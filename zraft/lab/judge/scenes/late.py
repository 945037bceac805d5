"""The scenes in which appends and their answers arrive late, or twice."""

from collections import Counter
from collections.abc import Iterable

from zraft.lab.judge.dialect import Append, AppendReply, VoteRequest
from zraft.lab.judge.director import Director
from zraft.lab.judge.faults import NotReached
from zraft.lab.judge.record import Link, Message
from zraft.lab.judge.scenes.common import need_rules, of_kind
from zraft.lab.judge.scenes.requests import BURST, expect_answers

REPEATED_PER_LINK = 20  # or a leader that sends on each reply would multiply them without end
ECHOED_TERMS = 4
CAMPAIGNS = 3


def duplicates(d: Director) -> None:
    """In two groups of two, every message arrives three times. Then the links work one way."""
    leader, (companion, *rest) = d.begin()
    d.split([leader, companion], rest[:2])
    d.tell("thrice")
    counts: Counter[Link] = Counter()

    def thrice(one: Message) -> Iterable[int]:
        counts[one.sender, one.dest] += 1
        is_repeated = one.raft is not None and counts[one.sender, one.dest] <= REPEATED_PER_LINK
        return (0, 1, 2) if is_repeated else (0,)

    with d.delaying(thrice):
        d.offer(leader)
        d.linger(4)
    d.heal()
    d.write(d.names)
    leader = d.leader
    d.tell("deaf", node=leader)
    d.cluster.rewire((other, leader) for other in d.others(leader))
    d.await_answers(1, d.offer(leader))
    d.tell("mute", node=leader)
    d.cluster.rewire((leader, other) for other in d.others(leader))
    # A reply that is still on its way would commit the write, which is to outlast this leader.
    with d.withholding(of_kind(AppendReply, dest=leader)):
        d.offer(leader)
        d.write(d.others(leader))
    d.heal()
    d.audit(d.names)


def late_appends(d: Director) -> None:
    """A follower gets old appends again, after it has acknowledged newer ones."""
    leader, (follower, _) = d.begin()
    need_rules(d)
    old = [*filter(of_kind(Append, leader, follower), d.cluster.sent)][-2:]
    for is_alone in (False, True):
        d.write(d.names)
        d.spread_commit()
        d.check_leads(leader)
        if is_alone:  # so that it stands for election, and shows its log
            d.isolate(follower)
        d.tell("again", node=follower)
        d.deliver(reversed(old))
        d.linger(3 if is_alone else 1, d.watch(of_kind(VoteRequest, follower)))
    d.heal()
    d.audit(d.names)


def late_acknowledgements(d: Director) -> None:
    """The answer to one append arrives when the leader has further entries."""
    leader, (follower, _) = d.begin()
    need_rules(d)
    d.tell("answers_wait", node=leader)
    with d.withholding(lambda one: one.dest == leader) as withheld:
        d.offer(leader)
        d.linger(0.3, d.watch(of_kind(Append, leader)))
        d.expect(of_kind(AppendReply, follower), "answer")
    d.isolate(leader)
    second = d.offer(leader)
    d.linger(0.1)
    d.check_leads(leader)
    d.tell("answers_arrive", node=leader)
    d.deliver(withheld)
    d.await_answers(0.5, second)
    d.elect(d.others(leader))
    d.write(d.others(leader))
    d.tell("old_term", node=leader)
    undelivered = [
        one for one in filter(of_kind(Append, leader), d.cluster.sent) if not one.arrived
    ]
    d.deliver(undelivered[:4])
    d.linger(0.5)
    d.heal()
    d.audit(d.names)


def late_commit(d: Director) -> None:
    """An old append names an earlier commit. The entries after it must not be applied again."""
    leader, (follower, _) = d.begin()
    key = d.write(d.names)
    stored, second, third = (next(d.knowledge.values) for _ in range(3))
    d.demand(d.names, {"type": "write", "key": key, "value": stored})
    d.spread_commit()
    old = [*filter(of_kind(Append, leader, follower), d.cluster.sent)][-1:]
    for expected, new in ((second, third), (stored, second)):  # the first fails only the first time
        d.demand(d.names, {"type": "cas", "key": key, "from": expected, "to": new})
    d.spread_commit()
    d.tell("again", node=follower)
    d.deliver(old)
    d.audit(d.promote(follower))


def reversed_answers(d: Director) -> None:
    """The answers to several appends arrive in reverse, and some only after the next election."""
    leader, followers = d.begin()
    key = d.write(d.names)
    d.tell("answers_wait", node=leader)
    with d.withholding(of_kind(AppendReply)) as withheld:
        writes = [d.offer(leader) for _ in range(3)]
        for _ in range(3):
            d.ask(leader, key)
        d.spread_commit()
    d.tell("reversed", node=leader)
    d.deliver(reversed(withheld))
    expect_answers(d, *writes)
    d.audit(d.names)
    with d.withholding(of_kind(AppendReply)) as withheld:
        d.spread_commit()
    d.isolate(leader)
    d.write(followers, key)
    d.tell("stale_read", node=leader)
    read = d.ask(leader, key)
    d.deliver(withheld)  # they do not show that it still leads
    d.await_answers(0.5, read)


def second_term(d: Director) -> None:
    """A leader loses entries that one follower has acknowledged, and then leads again."""
    leader, (witness, *rest) = d.begin()
    need_rules(d)
    d.spread_commit()
    d.check_leads(leader)
    d.split([leader, witness])
    d.tell("doomed", node=leader)
    stood = d.watch(of_kind(VoteRequest, witness))
    carried = d.watch(
        lambda one: isinstance(one.raft, Append) and one.dest == witness and one.raft.entries
    )
    _store_at(d, witness, BURST)
    campaign, append = stood(), carried()
    if campaign and not (append and append.position < campaign.position):
        raise NotReached("election")
    d.tell("answers_wait", node=leader)
    with d.withholding(of_kind(AppendReply, witness)) as withheld:
        d.offer(leader)
        d.linger(1, lambda: withheld)
        successor = d.elect(rest)
    helper, voter = (name for name in rest if name != successor)
    d.split([successor, helper, leader], [witness])
    d.write([successor, helper, leader])
    for _ in range(CAMPAIGNS):  # on a busy machine, the voter's timer may end the term early
        d.split([leader, witness, voter], [successor])  # only `leader` has that write, and can win
        d.tell("leads_again", node=leader, other=witness)
        with d.withholding(of_kind(Append, dest=witness)):
            leads = d.watch(of_kind(Append, leader))
            d.elect([leader, witness, voter])
            d.cluster.run(d.pace.answer_ms, leads)
            d.split([leader, voter], [witness], [successor])
        d.tell("doomed", node=d.leader)
        if _store_at(d, voter, 1):
            break
    d.tell("old_answers", node=leader, other=witness)
    d.deliver(withheld)
    d.spread_commit()
    d.heal()
    d.audit(d.names)


def _store_at(d: Director, follower: str, count: int) -> bool:
    """Send writes to the leader, and return whether a follower acknowledges that many entries."""
    logs, term = d.cluster.logs, d.term
    before = {*logs.entries.known}
    for _ in range(count):
        d.offer(d.leader)

    def is_stored() -> bool:
        new = sorted(one for one in logs.entries.known.keys() - before if one.term == term)
        acks = logs.acknowledgements(new[-1], term) if len(new) >= count else []
        return any(one.sender == follower and one.arrived for one in acks)

    return d.linger(2, is_stored)


def echoes(d: Director) -> None:
    """In each phase of a term, earlier requests and responses of both kinds arrive."""
    with d.withholding(of_kind(AppendReply)):
        d.tell("answers_wait", node=d.elect(d.names))
        d.offer(d.leader)
        d.spread_commit()
    d.write(d.names)
    need_rules(d)
    _echo(d)
    for _ in range(3):
        old = d.leader
        d.isolate(old)
        d.offer(old)
        d.linger(3, d.watch(of_kind(VoteRequest)))
        _echo(d)
        d.elect(d.others(old))
        d.linger(1, d.watch(of_kind(AppendReply, dest=d.leader)))
        _echo(d)
        d.heal()
        d.write(d.names)
        d.spread_commit()
        _echo(d)
    d.audit(d.names)


def _echo(d: Director) -> None:
    """Deliver the last and the first of each sort of Raft's messages, and none of a client."""
    sorts: dict[object, list[Message]] = {}
    for one in d.cluster.sent:
        if one.raft is not None and (one.raft.term or 0) >= d.term - ECHOED_TERMS:
            has_entries = isinstance(one.raft, Append) and bool(one.raft.entries)
            sort = one.sender, one.dest, type(one.raft), one.raft.term, has_entries, not one.arrived
            sorts.setdefault(sort, []).append(one)
    d.tell("echo")
    d.deliver(dict.fromkeys(one for sort in sorts.values() for one in (sort[-1], sort[0])))
    d.linger(0.2)
