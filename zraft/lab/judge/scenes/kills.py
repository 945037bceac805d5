"""The scenes in which nodes are killed, and must have stored what they have said."""

from zraft.lab.judge.dialect import VoteReply, VoteRequest
from zraft.lab.judge.director import Director
from zraft.lab.judge.scenes.common import of_kind, term_of
from zraft.lab.judge.scenes.votes import campaign_of, get_vote, let_win, rivals


def restarts(d: Director) -> None:
    """A follower restarts and shows what it has kept. Then all nodes restart."""
    leader, (follower, other) = d.begin()
    d.isolate(leader)  # a first term could be kept by chance
    d.elect([follower, other])
    d.heal()
    d.write(d.names)
    leader = d.leader
    follower, other = d.others(leader)
    d.isolate(other)
    d.write([leader, follower])
    d.isolate(follower)
    d.restart(follower)
    d.linger(3, d.watch(of_kind(VoteRequest, follower)))
    d.heal()
    d.write(d.names)
    d.restart(*d.names)
    d.audit(d.names)


def vote_and_restart(d: Director) -> None:
    """A node votes, restarts, and is asked by another candidate of the same term."""
    first, second = rivals(d)
    voter = first.dest
    d.cluster.programs[voter].pause_at_output()
    get_vote(d, [first])
    d.isolate(voter)
    d.restart(voter)
    d.tell("second_asks", node=second.sender, term=term_of(second))
    d.deliver([second])
    d.linger(1, d.watch(of_kind(VoteReply, voter)))


def win_and_restart(d: Director) -> None:
    """A candidate wins, restarts, and is asked by another candidate of the same term."""
    first, second = rivals(d)
    let_win(d, first, second)
    d.isolate(first.sender)
    d.restart(first.sender)
    d.tell("second_asks", node=second.sender, term=term_of(second))
    d.deliver(campaign_of(d, second))
    d.linger(1, d.watch(of_kind(VoteReply, first.sender)))


def acknowledge_and_restart(d: Director) -> None:
    """A follower is killed at the instant of an acknowledgement, and then shows its log."""
    leader, (follower, _) = d.begin()
    d.spread_commit()
    logs, before = d.cluster.logs, {*d.cluster.logs.entries.known}

    def has_acknowledged() -> bool:
        new = logs.entries.known.keys() - before
        return any(
            one.sender == follower
            for entry in new
            for one in logs.acknowledgements(entry, entry.term)
        )

    d.cluster.programs[follower].pause_at_output()
    d.offer(leader)
    d.linger(3, has_acknowledged)
    d.isolate(follower)
    d.restart(follower)
    d.linger(3, d.watch(of_kind(VoteRequest, follower)))


def confirm_and_restart(d: Director) -> None:
    """A leader is killed as it confirms a write. Then its own copy is the only one in reach."""
    leader, (follower, other) = d.begin()
    d.isolate(other)
    d.cluster.programs[leader].pause_at_output()
    d.await_answers(3, d.offer(leader))
    d.isolate(follower)
    d.restart(leader)
    d.audit([leader, other])
