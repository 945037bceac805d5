"""Nodes on several hosts: they join through the log, and find each other when things have moved."""

import pytest

from tests.cluster.bare_hosts import WAIT_MS, BareHost, BareHosts, bare_hosts
from tests.cluster.harness import wait_until
from zraft import clock
from zraft.protocol.node import (
    Accepted,
    ChangeKeys,
    ChangeMembers,
    ChangeSpec,
    ControlFailure,
    GetStatus,
    NewKey,
    NodeStatus,
    TransferLeadership,
)
from zraft.topology.keys import new_key_pair, write_key_pair

pytestmark = pytest.mark.cluster


def guest(hosts: BareHosts, *, uses: int) -> BareHost:
    """Return a host that is none: it has nothing but the key of an invitation."""
    keys = new_key_pair()
    found = BareHost(hosts.base / "guest", hosts.hosts[0].file, keys)
    found.directory.mkdir(parents=True)
    write_key_pair(found.directory, keys)
    invitation = NewKey(key=keys.public.hex(), role="join", label="", uses=uses, for_ms=60_000)
    reply = hosts.leader().ask(ChangeKeys(add=[invitation]))
    assert isinstance(reply, Accepted), reply
    return found


def test_hosts_join_with_an_invitation_as_often_as_it_may_be_used() -> None:
    """Each gets a name and a vote; the key of the invitation can do nothing else."""
    with bare_hosts() as hosts:
        asker = guest(hosts, uses=2)
        assert hosts.join(hosts.make(), asker) == "n2"
        assert hosts.join(hosts.make(), asker) == "n3"
        hosts.wait_for_voters("n1", "n2", "n3")
        with pytest.raises(AssertionError, match="as often as it may be"):
            hosts.join(hosts.make(), asker)
        hosts.hosts.pop().kill()
        refused = asker.ask(GetStatus(), of=hosts.hosts[0])
        assert isinstance(refused, ControlFailure)
        assert "its role is join" in refused.why
        for host in hosts.hosts:
            for other in hosts.hosts:
                hosts.wait_for_address(other, at=host)


@pytest.mark.thorough
def test_a_member_that_slept_through_joins_finds_a_leader_that_it_never_knew() -> None:
    """It knows neither the address nor the key of the new one; those it knows tell it."""
    with bare_hosts() as hosts:
        for _ in range(2):
            hosts.join(hosts.make())
        hosts.wait_for_voters("n1", "n2", "n3")
        sleeper = hosts.hosts[1]
        sleeper.kill()
        for _ in range(2):
            hosts.join(hosts.make())
        hosts.wait_for_voters("n1", "n2", "n3", "n4", "n5")
        if (leader := hosts.leader()).name != "n5":
            assert isinstance(leader.ask(TransferLeadership(to="n5")), Accepted)
        wait_until("n5 leads", lambda: hosts.leader().name == "n5" or None, timeout_ms=WAIT_MS)
        assert "n5" not in hosts.addresses(sleeper)
        sleeper.start()
        wait_until(
            "it follows", lambda: sleeper.status().leader == "n5" or None, timeout_ms=WAIT_MS
        )
        hosts.wait_for_voters("n1", "n2", "n3", "n4", "n5")
        assert "n5" in hosts.addresses(sleeper)


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("slept", [False, True])
def test_a_member_that_is_removed_hears_of_it_and_its_key_is_refused(slept: bool) -> None:
    """By all who are left. If it slept, they call it back when it calls."""
    with bare_hosts() as hosts:
        for _ in range(2):
            hosts.join(hosts.make())
        hosts.wait_for_voters("n1", "n2", "n3")
        leader = hosts.leader()
        gone = next(host for host in hosts.hosts if host is not leader)
        assert isinstance(gone.ask(GetStatus(), of=leader), NodeStatus)
        if slept:
            gone.kill()
        change = ChangeMembers(changes=[ChangeSpec(kind="remove", name=gone.name)])
        assert isinstance(leader.ask(change), Accepted)
        if slept:
            hosts.wait_for_voters(*[host.name for host in hosts.hosts if host is not gone])
            clock.pause(2_000)  # until nobody has a connection to it any more
            gone.start()
        wait_until("it knows", lambda: gone.status().removed or None, timeout_ms=WAIT_MS)
        for host in hosts.hosts:
            if host is not gone:
                assert gone.ask(GetStatus(), of=host, timeout_ms=500) is None


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_a_member_at_a_new_address_follows_again_and_the_log_has_it() -> None:
    """Its host got another number while it was down."""
    with bare_hosts() as hosts:
        for _ in range(2):
            hosts.join(hosts.make())
        hosts.wait_for_voters("n1", "n2", "n3")
        moved = next(host for host in hosts.hosts if host is not hosts.leader())
        moved.kill()
        moved.write(host="127.0.0.77")
        moved.start()
        wait_until("it follows", lambda: moved.status().leader, timeout_ms=WAIT_MS)
        for host in hosts.hosts:
            hosts.wait_for_address(moved, at=host)
