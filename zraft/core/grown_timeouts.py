"""Grown timeouts: election timeouts that are longer than the settings say, for as long as needed.

The caller knows why a healthy member may be silent for long, and says for how long. The core then
stretches both election timeouts by the same factor, so that their spread still prevents split
votes. The caller may name a lower maximum if it knows that votes are quick. Stickiness,
CheckQuorum, transfers and reads all use the stretched timeouts.

No safety property depends on them, and members need not agree on them. Lease promises keep the
length that the settings state, and a peer-down hint still starts an election at once.
"""

from zraft.core import roles
from zraft.core.state import RaftState


def stretch(st: RaftState, shortest_ms: int, longest_ms: int = 0) -> None:
    """Tolerate at least this much silence; 0 returns to the timeouts of the settings.

    A `longest_ms` above `shortest_ms` is the longest timeout, unless that of the settings is more.
    """
    settings = st.settings
    if not settings.pre_vote:
        return  # a member with a shorter timeout would raise the term, and depose the leader anyway
    min_ms = max(settings.election_min_ms, shortest_ms)
    max_ms = settings.election_max_ms * min_ms // settings.election_min_ms
    if longest_ms > shortest_ms:
        max_ms = min(max_ms, max(settings.election_max_ms, longest_ms))
    if (min_ms, max_ms) == (st.election_min_ms, st.election_max_ms):
        return
    grows = min_ms > st.election_min_ms
    st.election_min_ms = min_ms
    st.election_max_ms = max_ms
    latest_ms = st.now_ms + st.election_max_ms
    leadership = st.leadership
    if leadership is not None:
        leadership.check_quorum_ms = min(leadership.check_quorum_ms, latest_ms)
    elif grows or st.election_deadline_ms > latest_ms:
        roles.reset_election_timer(st)
