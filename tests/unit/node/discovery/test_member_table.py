"""What a node makes of all that it hears about where the members are."""

from zraft.core.model import Configuration, MemberInfo
from zraft.node.discovery.member_table import MemberTable, from_known, to_known
from zraft.topology.addresses import KnownMembers

A, B, C, D = (bytes([letter]) * 32 for letter in b"abcd")
N1 = MemberInfo(1, "n1", "10.0.0.1:21000/0", A)
N2 = MemberInfo(2, "n2", "10.0.0.2:21000/0", B)
N3 = MemberInfo(3, "n3", "10.0.0.3:21000/0", C)
N4 = MemberInfo(4, "n4", "10.0.0.4:21000/0", D)
MOVED = "10.0.9.9:21000/0"


def listed(index: int, *members: MemberInfo) -> Configuration:
    """Return a configuration in which all of `members` vote."""
    return Configuration(tuple(m.member_id for m in members), index, members=members)


def base(*members: MemberInfo) -> Configuration:
    """Return the configuration of a birth: names alone."""
    return listed(0, *[MemberInfo(m.member_id, m.name) for m in members])


def test_at_bootstrap_the_leader_puts_into_the_log_what_the_hosts_know() -> None:
    """This host's nodes from its cluster file, the others from `known.json`."""
    known = KnownMembers(cluster_id="", index=0, members=to_known([N1, N2]))
    where = MemberTable([N1], known)
    where.follow(base(N1, N2), base(N1, N2))
    assert where.members == {1: N1, 2: N2}
    assert where.corrections() == [N1, N2]
    where.follow(listed(5, N1, N2), base(N1, N2))
    assert where.corrections() == []


def test_a_node_that_missed_joins_learns_the_newest_list_and_then_follows_its_log() -> None:
    """With a key that it knows now, the new leader can reach it."""
    where = MemberTable([N3])
    where.follow(listed(5, N1, N2, N3), listed(5, N1, N2, N3))
    assert not where.learn(listed(5, N1, N4))
    assert where.learn(listed(9, N2, N3, N4))
    assert {*where.members} == {2, 3, 4}
    assert where.host_keys == {B, C, D}
    assert where.index == 9
    assert where.list_members() == listed(9, N2, N3, N4)
    where.follow(listed(12, N3, N4), listed(9, N2, N3, N4))
    assert {*where.members} == {2, 3, 4}, "the removal of 2 may be rolled back"
    where.follow(listed(12, N3, N4), listed(12, N3, N4))
    assert where.host_keys == {C, D}


def test_a_member_that_moved_is_right_until_the_log_says_something_new() -> None:
    """Its word replaces the address that the log had, and no later one."""
    where = MemberTable([N1])
    log = listed(5, N1, N2)
    where.follow(log, log)
    assert where.move(2, MOVED)
    assert not where.move(2, MOVED)
    moved = N2._replace(address=MOVED)
    assert where.members[2] == moved
    assert where.corrections() == [moved]
    assert where.list_members().members == (N1, moved)
    log = listed(7, N1, moved)
    where.follow(log, log)
    assert where.corrections() == []
    log = listed(9, N1, N2)
    where.follow(log, log)
    assert where.members[2] == N2


def test_a_member_that_moved_is_found_after_a_restart() -> None:
    """The log may have a later entry that still has the address from before."""
    where = MemberTable([N1])
    log = listed(5, N1, N2)
    where.follow(log, log)
    where.move(2, MOVED)
    known = KnownMembers(cluster_id="", index=5, members=where.known_members())
    where = MemberTable([N1], known)
    moved = N2._replace(address=MOVED)
    assert where.members[2] == moved
    log = listed(7, N1, N2)
    where.follow(log, log)
    assert where.members[2] == moved
    assert where.corrections() == [moved]


def test_gossip_sets_no_address_of_a_non_member_or_of_this_host() -> None:
    """A stranger is no member, and this host knows better."""
    where = MemberTable([N1])
    where.follow(listed(5, N1, N2), listed(5, N1, N2))
    assert not where.move(9, MOVED)
    assert not where.move(1, MOVED)


def test_a_host_that_moved_while_it_was_down_corrects_the_log() -> None:
    """Its cluster file has the new address."""
    moved = N1._replace(address=MOVED)
    where = MemberTable([moved])
    where.follow(listed(5, N1, N2), listed(5, N1, N2))
    assert where.corrections() == [moved]
    where.set_local([N1])
    assert where.corrections() == []


def test_a_name_is_for_the_log_to_say() -> None:
    """A host may have wanted another one, which was taken."""
    where = MemberTable([N1._replace(name="wanted")])
    assert where.members[1].name == "wanted"
    where.follow(listed(5, N1, N2), listed(5, N1, N2))
    assert where.members[1] == N1
    assert where.corrections() == []


def test_known_members_come_back_as_they_were() -> None:
    """The file has them in the order of their ids."""
    known = KnownMembers(cluster_id="", index=7, members=to_known([N2, N1]))
    assert from_known(known) == listed(7, N1, N2)
    assert from_known(None).members == ()
