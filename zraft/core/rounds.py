"""Heartbeat rounds, which confirm that a quorum still followed the leader (thesis §6.4).

Every append carries the number of its round, and responses echo it. If a quorum answered a round,
no other leader had been elected when the round *began*. Rounds start at 0 in each term, so only a
response to an append of the current term may count.
"""

from zraft.core.quorum import reached_by_quorum
from zraft.core.state import Leadership, RaftState


def next_round(st: RaftState, leadership: Leadership) -> None:
    """Start a round; with leases, record when. Everything sent from now on carries its number."""
    leadership.round += 1
    if st.settings.lease:
        begun, confirmed = leadership.lease_rounds, confirmed_round(st, leadership)
        while len(begun) > 1 and begun[1][0] <= confirmed:
            del begun[0]
        begun.append((leadership.round, st.now_ms))


def confirmed_round(st: RaftState, leadership: Leadership) -> int:
    """Return the last round that a quorum answered."""
    rounds = {peer: progress.acked_round for peer, progress in leadership.progress.items()}
    rounds[st.me] = leadership.round
    return reached_by_quorum(rounds, st.configuration)


def began_ms(leadership: Leadership, round_: int) -> int | None:
    """Return when a round began, or an earlier one if that was not recorded, or None."""
    found = None
    for number, began in leadership.lease_rounds:
        if number > round_:
            break
        found = began
    return found
