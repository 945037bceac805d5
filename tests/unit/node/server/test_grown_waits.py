"""What waits for an election timeout outside the core also waits for a grown one."""

from contextlib import closing

import pytest
import zmq

from tests.support.server_bench import ServerBench
from tests.support.sim_worlds import make_world, roles, run
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Code
from zraft.transport.lanes import OutgoingLane
from zraft.transport.poller import Poller


def test_a_request_is_parked_for_two_grown_elections():
    bench = ServerBench(3)
    bench.down = {2, 3}
    bench.servers[1].raft.stretch_election_timeout(1500, now_ms=0)
    write = bench.request(1, encode_put(b"k", b"v"), deadline_ms=60_000)
    bench.run_for(5900)
    assert not bench.answers[write]
    bench.run_for(200)
    assert bench.only_answer(write).code == Code.UNAVAILABLE


@pytest.mark.slow
@pytest.mark.parametrize(("patience_ms", "still_waits"), [(0, False), (2400, True)])
def test_a_node_that_starts_waits_longer_for_watermarks(patience_ms, still_waits):
    world = make_world(guarded=True)
    _, starting, silent = roles(world)
    silent.pause()
    starting.crash(power=False)
    run(world, 1)
    while starting.server is None:
        run(world, 5)
    starting.raft.stretch_election_timeout(patience_ms, now_ms=starting.now_ms())
    run(world, 1500)
    assert starting.server.guard.is_starting == still_waits
    run(world, 2000)
    assert not starting.server.guard.is_starting


def test_a_lane_waits_longer_before_it_is_replaced():
    ids = {"me": 1, "peer": 2, "incarnation": 1}
    with (
        zmq.Context() as context,
        closing(
            OutgoingLane(context, Poller(0), endpoint="inproc://absent", now_ms=0, **ids)
        ) as lane,
    ):
        usual_ms = lane.renewal_deadline_ms()
        lane.extra_timeout_ms = 9000
        assert lane.renewal_deadline_ms() == usual_ms + 9000
