"""Simulated worlds in which rights change under snapshots and restarts, and their planted bugs."""

import pytest

from tests.support.sim_worlds import MS, busy_with, find_bug, reach
from zraft.testing.sim.marks import required

WORLD = busy_with(
    "kill",
    "back-alone",
    world="users-alone,window",
    clients=0,
    fault_gap_us=400 * MS,
    timeout_ms=500,
)
TIME_S = 4
BUGS = {
    "merged-rights-outlive-a-change": "against its rights|another state",
    "user-ids-return-after-a-snapshot": "against its rights|another state",
    "watch-outlives-its-right": "serves a watch",
    "anonymous-write-overtakes-enable": "serves a write of user 1",
    "restarted-node-trusts-old-rights": "by a right that its log ends",
    "released-change-of-users-is-missed": "by a right that its log ends",
    "shared-watch-overtakes-a-revocation": "hides from a subscription",
}
"""What the simulator says of each."""


@pytest.mark.slow
def test_a_few_worlds_reach_every_situation():
    reach(required("users"), WORLD, time_s=TIME_S)


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_the_planted_bug_is_found(bug):
    find_bug(bug, WORLD, BUGS[bug], time_s=TIME_S)
