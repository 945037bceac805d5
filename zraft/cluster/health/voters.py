"""Fault tolerance as text: how many voters may fail or be stopped, and which host must not."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from zraft.cluster.health.conditions import leader_status
from zraft.cluster.health.quorum import Electorate, Statuses, assess_quorum, in_contact, minority
from zraft.text import join_and, plural

ALONE = "no other host answers: they are down, are cut off, hang, or refuse this machine's key"
_NUMBERS = ("none", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")
_ORDINALS = ("", "", "", "third", "", "fifth", "", "seventh", "", "ninth")


def may_fail(voters: int, failed: Sequence[str] = ()) -> str:
    """Return how many voters may fail: `3 voters: one may fail`."""
    if failed:
        spare = max(0, minority(range(voters)) - len(failed))
        verb = "takes" if len(failed) == 1 else "take"
        return f"{voters} voters, but {join_and(failed)} {verb} no part: {spare_text(spare)}"
    if voters == 1:
        return "1 voter: it must not fail; join two more machines"
    if voters == 2:
        return "2 voters: both are needed until a third joins"
    spare = minority(range(voters))
    more = ""
    if voters % 2 == 0 and voters + 1 < len(_ORDINALS):
        more = f" (a {_ORDINALS[voters + 1]} would make it {_NUMBERS[spare + 1]})"
    number = _NUMBERS[spare] if spare < len(_NUMBERS) else spare
    return f"{plural(voters, 'voter')}: {number} may fail{more}"


def spare_text(spare: int) -> str:
    """Return how many more voters may fail, given those that have failed or are stuck."""
    return f"{spare} more may fail" if spare else "no more may fail"


def weak_spot(voters: Sequence[str], hosts: Mapping[str, str]) -> str:
    """Describe the single point of failure, if there is one; otherwise return an empty text.

    `hosts` is empty for a cluster that is meant to be on one machine.
    """
    if not voters or not all(hosts.get(voter) for voter in voters):
        return ""
    if len(voters) <= 2 and len({hosts[voter] for voter in voters}) == len(voters):
        return may_fail(len(voters))
    for host, count in Counter(hosts[voter] for voter in voters).items():
        if count > minority(voters):
            there = join_and([voter for voter in voters if hosts[voter] == host])
            verb = "is" if count == 1 else "are"
            return f"{there} {verb} on {host}: without this machine there is no quorum"
    return ""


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
