"""The scenes about clients' requests on a calm network."""

from typing import Any

from zraft.lab.judge.clients import NO_KEY, OTHER_VALUE, Call
from zraft.lab.judge.dialect import VoteRequest
from zraft.lab.judge.director import Director
from zraft.lab.judge.faults import Stalled, fault
from zraft.lab.judge.scenes.common import of_kind

BURST = 8


def replication(d: Director) -> None:
    """Each kind of request at the leader, then at the followers, then many at a time."""
    d.elect(d.names)
    d.spread_commit()
    d.tell("lone_write")
    for _ in range(2):
        expect_answers(d, d.offer(d.leader))
    d.tell("requests")
    key, read = 0, {"type": "read", "key": 0}  # Maelstrom's keys and values start at 0
    _demand_error(d, read, NO_KEY)
    _demand_error(d, {"type": "cas", "key": key, "from": 0, "to": 4}, NO_KEY)
    for value in (0, 2, 0):
        d.demand(d.names, {"type": "write", "key": key, "value": value})
        d.demand(d.names, read)
    for old, new in ((0, 2), (2, 2), (2, 0), (0, 1)):
        d.demand(d.names, {"type": "cas", "key": key, "from": old, "to": new})
        d.demand(d.names, read)
    for wrong in (0, 3):
        _demand_error(d, {"type": "cas", "key": key, "from": wrong, "to": 3}, OTHER_VALUE)
        d.demand(d.names, read)
    for follower in d.others(d.leader):
        d.tell("at_follower", node=follower)
        d.await_answers(1, d.offer(follower, key))
        d.write(d.names, key)
        d.await_answers(1, d.ask(follower, key))
    d.tell("burst")
    expect_answers(d, *(d.offer(d.leader) for _ in range(BURST)))
    d.audit(d.names)


def single_node(d: Director) -> None:
    """A node that is its own majority gets no replies to count."""
    d.write(d.names)
    d.tell("lone_write")
    expect_answers(d, d.offer(d.leader))
    d.audit(d.names)


def expect_answers(d: Director, *writes: Call) -> None:
    """Demand an answer to each of these writes that the leader of a calm cluster carries out."""
    cluster, first = d.cluster, writes[0].request
    leader, began_ms, stood = first.dest, first.at_ms, d.watch(of_kind(VoteRequest))
    limit_ms = d.pace.answer_ms + len(writes) * d.pace.timeout_ms  # each may take a heartbeat
    cluster.run(limit_ms, lambda: all(one.reply for one in writes))
    write = next((one for one in writes if one.reply is None), None)
    is_replaced = any(one.position > first.position for one in cluster.elections.leaders.values())
    if write is None or stood() or is_replaced or d.leader != leader or not d.dialect.shows_leader:
        return
    stall = d.stall("requests.kept_waiting", d.names, began_ms, write.request, node=leader)
    read = d.demand(d.names, {"type": "read", "key": write.body["key"]})
    logged = {known.write for known in cluster.logs.entries.known.values()}
    is_committed = (write.body["key"], write.value) in logged and not stood()
    if is_committed or read.output == write.value:  # otherwise it has dropped the write, as it may
        raise Stalled(stall.fault.showing([write.reply, read.request, read.reply]))


def _demand_error(d: Director, body: dict[str, Any], code: int) -> None:
    """Demand the answer to a request that must end with an error."""
    try:
        d.demand(d.names, body)
    except Stalled:
        if all(call.status != "ok" for call in d.cluster.clients.calls.values()):
            raise
        call = d.cluster.call(d.leader, body)
        d.await_answers(3, call)
        if call.status != "ok":
            d.write(d.names)  # if this succeeds, replication is not to blame
            way = "missing" if code == NO_KEY else "mismatch"
            found = fault(
                f"answer.{way}",
                call.request,
                call.reply,
                node=call.request.dest,
                asked=body["type"],
            )
            raise Stalled(found) from None
