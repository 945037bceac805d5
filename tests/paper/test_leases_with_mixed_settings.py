"""Leases between nodes whose settings differ: a lease lasts no longer than what was promised."""

import pytest

from tests.support.one_core import SingleCore
from zraft.core.messages import AppendEntriesResponse
from zraft.core.model import Role, Settings

SHORT = Settings(lease=True)
LONG = Settings(lease=True, election_min_ms=1000, election_max_ms=2000)
OFF = Settings()
NOW_MS = 5000


def lease_ms(leader: Settings, *followers: Settings | None) -> int:
    """Return the lease after real followers have answered the first round. None: it is silent."""
    solo = SingleCore(1 + len(followers), settings=leader)
    solo.now_ms = NOW_MS
    sent = solo.become_leader()
    for peer, settings in zip(solo.peers, followers, strict=True):
        if settings is not None:
            follower = SingleCore(1 + len(followers), me=peer, settings=settings)
            (response,) = follower.step(solo.appends(sent, peer)[0])
            solo.step(response)
    assert solo.raft.commit_index == 1
    return solo.raft.lease_left_ms(NOW_MS)


@pytest.mark.parametrize(
    ("leader", "follower", "expected_ms"),
    [
        (LONG, LONG, 900),
        (LONG, SHORT, 135),
        (SHORT, LONG, 135),
        (LONG, LONG._replace(lease_drift_percent=40), 600),
        (LONG._replace(lease_drift_percent=40), SHORT, 90),
        (LONG, OFF, 0),
        (OFF, LONG, 0),
    ],
)
def test_the_shorter_timeout_and_the_larger_drift_count(leader, follower, expected_ms) -> None:
    """Whichever of the two nodes has them; and both need leases on."""
    assert lease_ms(leader, follower, None) == expected_ms


def test_the_lease_lasts_while_a_quorum_is_bound() -> None:
    """One follower with other settings does not shorten it, if the others are enough."""
    assert lease_ms(LONG, OFF, LONG) == 900
    assert lease_ms(LONG, LONG, SHORT, OFF, None) == 135
    assert lease_ms(LONG, LONG, OFF, OFF, OFF) == 0


def test_a_follower_of_an_older_version_confirms_reads_but_supports_no_lease() -> None:
    """Its response ends before the promise, and its timeout may be any."""
    solo = SingleCore(settings=LONG)
    solo.now_ms = NOW_MS
    solo.become_leader()
    read_id = solo.raft.read(now_ms=NOW_MS)
    heartbeat = solo.appends(solo.flush(), 2)[-1]
    solo.step(AppendEntriesResponse(2, 1, 1, True, 1, 0, 0, heartbeat.round))
    assert [read.read_id for read in solo.reads] == [read_id]
    assert solo.raft.lease_read(now_ms=NOW_MS) is None


@pytest.mark.parametrize("settings", [SHORT, OFF, OFF._replace(check_quorum=False, pre_vote=False)])
def test_a_promise_outlives_a_restart_with_other_settings(settings) -> None:
    """The node neither votes nor stands, although its new timeout passes several times."""
    voter = SingleCore(me=3, settings=LONG)
    assert voter.append(1, term=1, terms=[1]).promise_ms == 1000
    voter.restart(settings)
    while voter.now_ms < 999:
        assert voter.wait(1) == []
    assert not voter.raft.campaign(now_ms=999)
    assert not voter.ask_vote(2, vote_term=2, last=(1, 1)).granted
    voter.now_ms = 1000
    assert voter.ask_vote(2, vote_term=2, last=(1, 1), pre_vote=True).granted
    voter.time_out()
    assert voter.raft.role is not Role.FOLLOWER
