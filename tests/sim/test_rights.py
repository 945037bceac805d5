"""Simulated worlds in which rights change under snapshots and restarts, and their planted bugs."""

import pytest

from tests.support.sim_worlds import MS, busy_with, find_bug, reach
from zraft.testing.sim.marks import required

CALM = {"clients": 0, "timeout_ms": 500, "aims_at_leader": 0.0}
KILLS = busy_with("kill", world="users-alone", fault_gap_us=250 * MS, **CALM)
BACK_ALONE = busy_with(
    "back-alone",
    world="users-alone,window",
    fault_gap_us=700 * MS,
    fault_us=1000 * MS,
    window_bytes=0,
    **CALM,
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
    reach(required("users"), KILLS, time_s=TIME_S)


@pytest.mark.thorough
@pytest.mark.parametrize("bug", BUGS)
def test_the_planted_bug_is_found(bug):
    world = BACK_ALONE if "its log ends" in BUGS[bug] else KILLS
    find_bug(bug, world, BUGS[bug], time_s=TIME_S)
