"""Between hosts, a learner gets its vote only after it has answered for a while."""

from tests.unit.core.test_thrift import Timed
from zraft.core.model import ChangeKind


def test_the_time_before_its_first_answer_does_not_count():
    cluster = Timed(4, voters=(1, 2, 3), steady_ms=200)
    leader = cluster.raft(1)
    leader.stretch_election_timeout(2500, now_ms=cluster.now_ms)  # as around a long entry
    cluster.paused = {4}
    cluster.change(1, (ChangeKind.ADD, 4))
    cluster.wait(300)
    cluster.paused = set()
    cluster.wait(199)
    assert leader.configuration.voters == (1, 2, 3)
    cluster.wait(150)
    assert leader.configuration.voters == (1, 2, 3, 4)
