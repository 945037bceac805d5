"""Whether stopping nodes would stop the cluster's writes, and what must come back first."""

from collections.abc import Collection

from zraft.cluster.health.conditions import leader_status
from zraft.cluster.health.quorum import Electorate, Statuses, assess_quorum, in_contact
from zraft.text import join_and


def stop_warning(names: Collection[str], statuses: Statuses, *, in_turn: bool = False) -> str:
    """Return a warning if the cluster takes writes, but would not without these nodes.

    With `in_turn`, they stand for all nodes, which restart one after the other.
    """
    leader = leader_status(statuses)
    if leader is None or assess_quorum(statuses, leader).verdict != "ok":
        return ""
    electorate, working = Electorate.of(leader, statuses), in_contact(leader, statuses)
    stopped = [name for name in electorate.voting(names) if name in working]
    left = working - {*stopped}
    after = {name: status if name in left else None for name, status in statuses.items()}
    if not stopped or assess_quorum(after, None).verdict != "lost":
        return ""
    harm = f"writes stop while {join_and(stopped)} {'is' if len(stopped) == 1 else 'are'} down"
    missing = [one for one in electorate.voting(statuses) if one not in {*working, *names}]
    if electorate.is_quorum(left):
        return f"first repair the links between {join_and(sorted(left))}, or {harm}"
    if electorate.is_quorum([*left, *missing]):
        harm = "writes stop while the others restart" if in_turn else harm
        return f"first bring back {join_and(missing)}, or {harm}"
    return harm
