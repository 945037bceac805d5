"""The scenes about elections: rivals in one term, and requests and votes that come late."""

from zraft.lab.judge.dialect import Append, AppendReply, VoteReply, VoteRequest
from zraft.lab.judge.director import Director
from zraft.lab.judge.faults import NotReached
from zraft.lab.judge.record import Message
from zraft.lab.judge.scenes.common import need_votes, of_kind, term_of
from zraft.lab.judge.scenes.surveys import survey

LEAST_CALM_MS = 1_000
RIVALS_TIMEOUTS = 10
ASKINGS = 10


def election(d: Director) -> None:
    """A leader is elected, is replaced when it is cut off, and then stays."""
    survey(d)
    d.heal()
    if not d.dialect.shows_leader:
        d.write(d.names)
        return
    began_ms, patience_ms = d.cluster.now_ms, d.pace.patience_ms
    calm_ms = max(LEAST_CALM_MS, 3 * d.pace.timeout_ms)
    while d.cluster.run(calm_ms, d.watch(of_kind(VoteRequest))):
        if d.cluster.now_ms > began_ms + patience_ms:
            raise d.stall("stable-leader.restless", d.names, began_ms)


def two_candidates(d: Director) -> None:
    """Two candidates of one term ask the same node, and each other."""
    requests = rivals(d)
    voter, term = requests[0].dest, term_of(requests[0])
    d.tell("both_ask", term=term)
    d.deliver(
        one
        for one in d.cluster.sent
        if d.dialect.is_real_vote(one.raft) and term_of(one) == term and one.dest != voter
    )
    get_vote(d, requests)
    with d.withholding(of_kind(Append, dest=voter)):  # the requests alone must depose it
        d.linger(1)


def late_votes(d: Director) -> None:
    """A vote arrives when its candidate stands again, in a later term."""
    leader, _ = d.begin()
    need_votes(d)
    granted = d.cluster.elections.granted_request
    d.isolate(leader)
    d.tell("votes_wait")

    def stands_again(one: Message) -> bool:
        return d.dialect.is_real_vote(one.raft) and any(
            vote.dest == one.sender and (asked := granted(vote)) and term_of(asked) < term_of(one)
            for vote in withheld
        )

    with d.withholding(granted) as withheld:
        candidate = d.expect(stands_again, "vote").sender
        d.tell("vote_arrives", node=candidate)
        d.deliver([vote for vote in withheld if vote.dest == candidate][:1])
        d.linger(0.5)
    d.heal()
    d.audit(d.names)


def late_rival(d: Director) -> None:
    """A candidate's requests arrive after the first heartbeat of the one that has won its term."""
    first, second = rivals(d)
    let_win(d, first, second)
    d.tell("second_asks", node=second.sender, term=term_of(second))
    d.deliver(campaign_of(d, second))
    d.linger(0.5)
    d.heal()
    d.audit(d.names)


def missed_election(d: Director, *, restarts: bool = False) -> None:
    """A node learns of a term from appends alone. Then it is asked to vote in an earlier one."""
    requests = rivals(d)
    voter = requests[0].dest
    d.isolate(voter)
    d.elect(d.others(voter))
    d.tell("only_appends", node=voter)
    if restarts:
        d.cluster.programs[voter].pause_at_output()
    with d.withholding(lambda one: one.dest == voter and not of_kind(Append)(one)):
        d.cluster.rewire(())
        d.linger(2, d.watch(of_kind(AppendReply, voter)))
    d.isolate(voter)
    if restarts:
        d.restart(voter)
    d.tell("both_ask", term=term_of(requests[0]))
    d.deliver(requests)
    d.linger(3, d.watch(of_kind(VoteRequest, voter)))


def rivals(d: Director) -> list[Message]:
    """Return two candidates' undelivered requests of one term to the leader.

    The leader is the only voter whose own timer cannot spoil this.
    """
    d.elect(d.names)
    need_votes(d)
    d.spread_commit()  # so that a no-op leaves no log behind
    voter, began = d.leader, len(d.cluster.sent)

    def is_request(one: Message) -> bool:
        return d.dialect.is_real_vote(one.raft)

    def is_consent(one: Message) -> bool:
        return isinstance(one.raft, VoteReply) and bool(one.raft.granted) and one.sender != voter

    def pair() -> list[Message]:
        last = {one.sender: one for one in withheld if one.dest == voter and is_request(one)}
        is_pair = len(last) == 2 and len({*map(term_of, last.values())}) == 1
        return [*last.values()] if is_pair else []

    def consents() -> list[Message]:
        """Return both answers to the latest pre-votes. One alone would start a term alone."""
        waiting: dict[str, Message] = {}
        for one in d.cluster.sent[began:]:
            if isinstance(one.raft, VoteRequest):
                waiting.pop(one.sender, None)
            elif is_consent(one) and one.arrived is None:
                waiting[one.dest] = one
        return [*waiting.values()] if len(waiting) == 2 else []

    d.tell("rivals", node=voter)
    end_ms = d.cluster.now_ms + RIVALS_TIMEOUTS * d.pace.timeout_ms
    with d.withholding(
        lambda one: one.sender == voter or is_request(one) or is_consent(one)
    ) as withheld:
        while not pair():
            if not d.cluster.run(end_ms - d.cluster.now_ms, lambda: pair() or consents()):
                raise NotReached("rivals")
            d.deliver(consents())
    return pair()


def get_vote(d: Director, requests: list[Message]) -> None:
    """Deliver requests of one term to the leader, until it has voted."""
    voter, term = requests[0].dest, term_of(requests[0])
    heartbeats = [*filter(of_kind(Append, voter, requests[0].sender), d.cluster.sent)][-1:]

    def is_vote(one: Message) -> bool:
        if isinstance(vote := one.raft, VoteReply) and one.sender == voter:
            is_answer = one.request in (None, *requests) and not vote.is_named_pre_vote
            return is_answer and vote.granted is not False
        return isinstance(one.raft, Append) and one.raft.term == term  # a candidate has won

    voted = d.watch(is_vote)
    with d.withholding(lambda one: of_kind(VoteRequest)(one) or of_kind(Append, dest=voter)(one)):
        for _ in range(ASKINGS):
            d.deliver(requests)
            if d.linger(0.2, voted):
                return
            d.deliver(heartbeats)  # a leader may ignore candidates, until an answer deposes it
    raise NotReached("voter")


def let_win(d: Director, request: Message, rival: Message) -> None:
    """Let a candidate have its vote, and wait until the voter has answered its first append."""
    d.isolate(rival.sender)
    get_vote(d, [request])
    d.linger(1, d.watch(of_kind(AppendReply, request.dest)))


def campaign_of(d: Director, request: Message) -> list[Message]:
    """Return a candidate's requests of one term to all nodes."""
    own = filter(of_kind(VoteRequest, request.sender), d.cluster.sent)
    return [
        one for one in own if d.dialect.is_real_vote(one.raft) and term_of(one) == term_of(request)
    ]
