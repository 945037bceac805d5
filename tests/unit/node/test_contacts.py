"""When a node reports a silent member and a lost quorum, and when it must not."""

from types import SimpleNamespace

from zraft.node.contacts import Contacts


class Node:
    """Member 1 of three, which has just heard of both others."""

    def __init__(self, leader):
        self.members = [1, 2, 3]
        self.state = SimpleNamespace(
            me=1,
            leader_id=leader,
            leadership=object() if leader == 1 else None,
            settings=SimpleNamespace(election_max_ms=300),
            configurations=SimpleNamespace(newest=SimpleNamespace(everybody=self.members)),
        )
        self.now_ms, self.frames, self.told = 0, {2: 0, 3: 0}, []
        self.contacts = Contacts(self.state, self.frames.get, self.report, 0)
        self.run(1, 2, 3)

    def report(self, event, **fields):
        self.told.append((event, *fields.values()))

    def run(self, seconds, *heard):
        self.told = []
        for _ in range(seconds):
            self.now_ms += 1000
            self.frames.update(dict.fromkeys(heard, self.now_ms))
            self.contacts.on_iteration(self.now_ms)
        return self.told


def test_a_leader_tells_once_of_a_silence_and_of_its_length():
    node = Node(leader=1)
    assert node.run(99, 2) == [("peer.silent", 3, 5, False)]
    assert node.run(9, 2, 3) == [("peer.back", 3, 100, False)]


def test_followers_may_be_quiet_between_two_readings_of_their_clocks():
    node = Node(leader=2)
    assert node.run(10, 2) + node.run(1, 2, 3) == []


def test_a_node_does_not_blame_others_for_its_own_stall():
    node = Node(leader=1)
    node.now_ms += 60_000
    assert node.run(1) + node.run(1, 2, 3) == []


def test_a_removed_member_neither_misses_nor_is_missed():
    for removed in (1, 3):
        node = Node(leader=2)
        node.members.remove(removed)
        assert node.run(30, 2) == []


def test_a_failover_is_no_lost_quorum_and_an_outage_is():
    node = Node(leader=2)
    outage = [("quorum.lost", 5, False), ("quorum.regained", 3, 60, False)]
    for seconds, events in ((3, []), (59, outage)):
        node.state.leader_id = 0
        told = node.run(seconds, 2, 3)
        node.state.leader_id = 3
        assert told + node.run(2, 2, 3) == events


def test_a_node_that_starts_in_an_outage_says_so():
    assert Node(leader=0).run(30, 2, 3) == [("quorum.lost", 12, True)]


def test_the_last_heartbeats_of_an_old_leader_end_no_outage():
    node = Node(leader=0)
    node.run(30, 2, 3)
    for leader in (3, 0, 3, 0):
        node.state.leader_id = leader
        assert node.run(1, 2, 3) == []
