"""Keys and new hosts, as the leader takes them: what it refuses, and what can be repeated."""

from typing import Any, cast

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.model import ChangeKind, MemberChange, MemberId, MemberInfo, Settings
from zraft.errors import ControlError, MembershipRefused, NotLeader
from zraft.machine.levels import WITH_KEYS
from zraft.node.admin.join import LOST_MS, OWNER, ControlCaller, JoinHandler, free_name
from zraft.node.admin.keys import TICK_MS, KeyHandler
from zraft.node.admin.members import MemberHandler
from zraft.node.discovery.address_book import AddressBook
from zraft.protocol.node import ChangeHostKey, ChangeKeys, Join, JoinReply, NewKey
from zraft.topology.keys import Role

LAPTOP, INVITATION, HOST, OTHER = (letter * 64 for letter in "abcd")
GUEST = ControlCaller(bytes.fromhex(INVITATION), Role.JOIN)


class FakeBook:
    """Names for refusals."""

    def name_of(self, member: MemberId) -> str:
        """Return n1 for 1."""
        return f"n{member}"


class Bench(ServerBench):
    """Running servers with what answers these requests on each node."""

    def __init__(self, nodes: int = 1, level: int = WITH_KEYS) -> None:
        super().__init__(nodes, settings=Settings(level=level))
        self.down |= {8, 9}  # whoever joins has no process here
        self.keys: dict[MemberId, KeyHandler] = {}
        self.members: dict[MemberId, MemberHandler] = {}
        self.joining: dict[MemberId, JoinHandler] = {}
        for member, server in self.servers.items():
            keys = KeyHandler(
                server.raft, server.replica, lambda key: "n1" if key[0] == 0xEE else ""
            )
            members = MemberHandler(server.raft, server.replica, cast("AddressBook", FakeBook()))
            self.keys[member], self.members[member] = keys, members
            self.joining[member] = JoinHandler(server.raft, members, keys)
        self.run_for(1_000)

    def change(self, *add: NewKey, revoke: tuple[str, ...] = ()) -> None:
        """Change keys, and wait until that is applied."""
        request = ChangeKeys(add=[*add], revoke=[*revoke])
        self.keys[self.leader()].change(request, self.now_ms)
        self.run_for(100)

    def join(self, member: int = 9, asker: ControlCaller = GUEST, **fields: Any) -> JoinReply:
        """Join; `passes` refusals are waited for, as a command would."""
        request = request_of(member, **fields)
        for _ in range(5):
            try:
                return self.joining[self.leader()].join(request, asker, self.now_ms)
            except MembershipRefused as refused:
                if not refused.passes:
                    raise
            self.run_for(100)
        raise AssertionError("it never passed")


def request_of(member: int, **fields: Any) -> Join:
    """Return what a new host asks."""
    return Join(
        member_id=f"{member:016x}",
        **{"address": f"10.0.0.{member}:21000/0", "key": HOST} | fields,
    )


def invitation(uses: int = 0, for_ms: int = 0) -> NewKey:
    return NewKey(key=INVITATION, role="join", label="", uses=uses, for_ms=for_ms)


def test_a_new_host_stands_in_the_log_with_its_address_and_key() -> None:
    """Under the first free name; asked again, the answer is the same."""
    bench = Bench()
    bench.change(invitation(uses=1))
    reply = bench.join()
    assert reply.name == "n2", "n1 is taken, although the log does not have that name yet"
    assert bench.join() == reply
    configuration = bench.servers[1].raft.configuration
    assert configuration.members == (MemberInfo(9, "n2", "10.0.0.9:21000/0", bytes.fromhex(HOST)),)
    assert configuration.joining == (9,)


def test_an_invitation_is_counted_by_host() -> None:
    """The second host is one too many, and gets into no configuration."""
    bench = Bench()
    bench.change(invitation(uses=1))
    bench.join()
    bench.run_for(100)
    with pytest.raises(ControlError, match="as often as it may be"):
        bench.join(8, key=OTHER)
    assert 8 not in bench.servers[1].raft.configuration.everybody
    grant = bench.servers[1].replica.keys.find(GUEST.key)
    assert grant is not None
    assert grant.used_by == (bytes.fromhex(HOST),)


@pytest.mark.parametrize("how", ["unknown", "revoked", "over"])
def test_without_a_valid_invitation_nobody_joins(how: str) -> None:
    """By the leader's log time, although no entry came since."""
    bench = Bench()
    if how != "unknown":
        bench.change(invitation(for_ms=5_000))
    if how == "revoked":
        bench.change(revoke=(INVITATION,))
    if how == "over":
        bench.run_for(5_000)
    with pytest.raises(ControlError, match="unknown, revoked or over"):
        bench.join()


def test_a_host_that_cannot_run_the_level_is_refused() -> None:
    """0.4.3 names no level. Its node would stop at once, and stay in the configuration."""
    bench = Bench(level=5)
    bench.change(invitation(uses=1))
    last = bench.servers[1].raft.last_id
    with pytest.raises(MembershipRefused, match="too old") as refused:
        bench.join()
    assert "0.5.0" in str(refused.value.try_)
    assert bench.servers[1].raft.last_id == last
    assert bench.join(level=5).name == "n2"
    older = Bench(level=4)
    older.change(invitation())
    assert older.join().name == "n2"


def test_below_level_3_nothing_is_written() -> None:
    """An older program among the members could not read it."""
    bench = Bench(level=2)
    last = bench.servers[1].raft.last_id
    add = MemberChange(ChangeKind.ADD, MemberInfo(9, "n9", "10.0.0.9:21000/0", GUEST.key))
    for ask in (
        lambda: bench.change(invitation()),
        lambda: bench.joining[1].join(request_of(9), OWNER, bench.now_ms),
        lambda: bench.members[1].begin([add], bench.now_ms),
    ):
        with pytest.raises(MembershipRefused, match="level 2") as refused:
            ask()
        assert refused.value.passes
    assert bench.servers[1].raft.last_id == last


def test_only_the_leader_takes_them() -> None:
    """The others say so, and the one who asked goes there."""
    bench = Bench(3)
    follower = bench.follower()
    with pytest.raises(NotLeader):
        bench.keys[follower].change(ChangeKeys(revoke=[LAPTOP]), bench.now_ms)


def test_a_change_of_keys_waits_for_the_one_before() -> None:
    """Its refusals are known only then."""
    bench = Bench()
    keys = bench.keys[1]
    keys.change(ChangeKeys(add=[invitation()]), bench.now_ms)
    with pytest.raises(MembershipRefused, match="another change") as refused:
        keys.change(ChangeKeys(revoke=[INVITATION]), bench.now_ms)
    assert refused.value.passes


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (ChangeKeys(), "empty"),
        (ChangeKeys(revoke=["ab"]), "not a key"),
        (ChangeKeys(revoke=["ee" * 32]), "the key of n1's host"),
        (ChangeKeys(add=[NewKey(key=LAPTOP, role="host", label="")]), "a key has the role"),
        (ChangeKeys(add=[NewKey(key=LAPTOP, role="client", label="x" * 65)]), "not a change"),
    ],
)
def test_an_impossible_change_of_keys_is_refused_before_the_log(
    request_: ChangeKeys, text: str
) -> None:
    """With the words that the log would have."""
    bench = Bench()
    last = bench.servers[1].raft.last_id
    with pytest.raises(ControlError, match=text):
        bench.keys[1].change(request_, bench.now_ms)
    assert bench.servers[1].raft.last_id == last


def test_an_address_has_one_member_unless_it_is_replaced() -> None:
    """A machine that lost its data comes back under its old name, with a new id."""
    bench = Bench()
    bench.join(asker=OWNER, name="a")
    bench.run_for(100)
    with pytest.raises(MembershipRefused, match="a is at") as refused:
        bench.join(8, asker=OWNER, address="10.0.0.9:21000/0")
    assert "--replace a" in refused.value.try_[0]
    reply = bench.join(8, asker=OWNER, address="10.0.0.9:21000/0", replace="a")
    assert reply.name == "a"
    assert bench.servers[1].raft.configuration.everybody == (1, 8)


def test_an_invitation_does_not_put_out_a_member_that_answers() -> None:
    """Otherwise a lost join code could take the cluster apart."""
    bench = Bench()
    bench.change(invitation())
    bench.join(name="a")
    with pytest.raises(MembershipRefused, match="a is up"):
        bench.join(8, key=OTHER, replace="a")
    bench.run_for(1_000)
    with pytest.raises(MembershipRefused, match="may be restarting") as refused:
        bench.joining[1].join(request_of(8, key=OTHER, replace="a"), GUEST, bench.now_ms)
    assert refused.value.passes
    bench.run_for(LOST_MS)
    assert bench.join(8, key=OTHER, replace="a").name == "a"


def test_a_host_gets_another_key_and_only_it_may_ask() -> None:
    """All its members have it; asked again, the answer is the same."""
    bench = Bench()
    bench.join(asker=OWNER)
    bench.run_for(100)
    request = ChangeHostKey(old=HOST, new=OTHER)
    ask = bench.joining[1].change_host_key
    with pytest.raises(ControlError, match="only a host itself"):
        ask(request, ControlCaller(bytes.fromhex(LAPTOP), Role.HOST), bench.now_ms)
    with pytest.raises(ControlError, match="only a host itself"):  # or it became that host
        ask(request, ControlCaller(bytes.fromhex(OTHER), Role.ADMIN), bench.now_ms)
    begun = ask(request, ControlCaller(bytes.fromhex(HOST), Role.HOST), bench.now_ms)
    bench.run_for(100)
    (member,) = bench.servers[1].raft.configuration.members
    assert member.key == bytes.fromhex(OTHER)
    again = ask(request, ControlCaller(bytes.fromhex(OTHER), Role.HOST), bench.now_ms)
    assert again.index == begun.index
    with pytest.raises(ControlError, match="no member has this key"):
        ask(ChangeHostKey(old=LAPTOP, new=INVITATION), OWNER, bench.now_ms)


def hosts_bench(nodes: int) -> tuple[Bench, list[MemberId]]:
    """Return voters that each have a host and a key, and the followers among them."""
    bench = Bench(nodes)
    infos = [MemberInfo(n, f"n{n}", f"10.0.0.{n}:21000/0", bytes([n]) * 32) for n in bench.servers]
    steps = [MemberChange(ChangeKind.UPDATE, info) for info in infos]
    bench.members[bench.leader()].begin(steps, bench.now_ms)
    bench.run_for(200)
    return bench, [member for member in bench.servers if member != bench.leader()]


def rekey(bench: Bench, member: MemberId) -> None:
    request = ChangeHostKey(old=f"{member:02x}" * 32, new=f"{member:x}f" * 32)
    bench.joining[bench.leader()].change_host_key(request, OWNER, bench.now_ms)


def replace(bench: Bench, member: MemberId) -> None:
    bench.joining[bench.leader()].join(request_of(9, replace=f"n{member}"), OWNER, bench.now_ms)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "nodes", "down", "is_taken"),
    [
        (rekey, 2, 0, True),
        (rekey, 3, 1, False),
        (rekey, 4, 1, True),
        (rekey, 5, 1, True),
        (rekey, 5, 2, False),
        (replace, 3, 0, True),
        (replace, 3, 1, False),
        (replace, 5, 1, True),
        (replace, 5, 2, False),
    ],
)
def test_a_change_is_refused_only_if_it_could_not_be_finished(change, nodes, down, is_taken):
    """At first the refusal passes, because the others may be restarting."""
    bench, (member, *others) = hosts_bench(nodes)
    bench.down |= {*others[:down]}
    bench.run_for(1_000)
    raft = bench.servers[bench.leader()].raft
    before = raft.configuration
    if is_taken:
        change(bench, member)
    else:
        for passes in (True, False):
            with pytest.raises(MembershipRefused, match="there would be no quorum") as refused:
                change(bench, member)
            assert refused.value.passes == passes
            assert f"n{others[0]}" in refused.value.why
            bench.run_for(LOST_MS)
    assert (raft.configuration != before) == is_taken


@pytest.mark.parametrize("change", [rekey, replace])
def test_one_set_of_voters_is_enough_because_no_change_begins_during_a_joint_one(change):
    bench, (member, leaving, *_) = hosts_bench(5)
    removal = MemberChange(ChangeKind.REMOVE, MemberInfo(leaving, ""))
    bench.members[bench.leader()].begin([removal], bench.now_ms)
    raft = bench.servers[bench.leader()].raft
    assert raft.configuration.is_joint
    while raft.configuration.index > raft.commit_index:
        with pytest.raises(MembershipRefused) as refused:
            change(bench, member)
        assert refused.value.passes
        bench.step()
    bench.settle()
    change(bench, member)


def test_a_learner_can_confirm_a_key_but_cannot_stand_in_for_a_replaced_voter():
    bench, (member, absent, learner) = hosts_bench(4)
    demotion = MemberChange(ChangeKind.DEMOTE, MemberInfo(learner, ""))
    bench.members[bench.leader()].begin([demotion], bench.now_ms)
    bench.settle()
    bench.down.add(absent)
    bench.run_for(400)
    with pytest.raises(MembershipRefused, match="no quorum"):
        replace(bench, member)
    rekey(bench, member)
    raft = bench.servers[bench.leader()].raft
    changed = raft.configuration
    bench.cut = {member}  # until it has restarted
    bench.run_for(1_000)
    bench.cut = set()
    bench.run_for(1_000)
    assert raft.configuration == changed
    assert raft.commit_index >= changed.index


def test_hosts_change_their_keys_in_turn() -> None:
    """The first is cut off until it restarts, although the leader heard it a moment ago."""
    bench, (first, second) = hosts_bench(3)
    rekey(bench, first)
    bench.cut = {first}
    bench.run_for(20)
    with pytest.raises(MembershipRefused, match="no quorum"):
        rekey(bench, second)
    bench.cut = set()
    bench.run_for(200)
    rekey(bench, second)


def test_log_time_goes_on_in_the_log_while_a_key_waits_for_its_end() -> None:
    """A new leader starts from there, so that an hour does not begin again."""
    bench = Bench()
    bench.change(invitation(for_ms=3 * TICK_MS))
    last = bench.servers[1].raft.last_id.index
    for _ in range(50):
        bench.run_for(1_000)
        bench.keys[1].on_iteration(bench.now_ms)
    assert bench.servers[1].raft.last_id.index == last + 3
    assert bench.servers[1].replica.keys.is_revoked(GUEST.key)


@pytest.mark.slow
def test_a_lost_tick_does_not_delay_those_of_the_next_leadership() -> None:
    """The next leader counts on from the last entry that it has, so log time comes round again."""
    bench = Bench(3)
    old = bench.leader()
    bench.change(invitation(for_ms=TICK_MS))
    bench.run_for(TICK_MS)
    bench.cut = {old}
    bench.keys[old].on_iteration(bench.now_ms)
    bench.run_for(1_000)
    bench.cut = set()
    bench.run_for(500)
    assert bench.servers[bench.leader()].transfer(old, now_ms=bench.now_ms) is None
    bench.run_for(TICK_MS + 100)
    bench.keys[old].on_iteration(bench.now_ms)
    bench.run_for(100)
    assert bench.servers[old].replica.keys.is_revoked(GUEST.key)


def test_a_free_name_is_the_wanted_one_or_the_first() -> None:
    """Gaps are filled."""
    assert free_name("a", ["n1"]) == "a"
    assert free_name("a", ["a", "n2"]) == "n1"
    assert free_name("", ["n1", "n3"]) == "n2"
