"""Real nodes and what is done to them: hostile bytes, faults on purpose, stalls and signals."""

import json
import os
import resource
import signal
import socket
from pathlib import Path

import msgpack
import pytest

from tests.cluster.bare_nodes import BareNodes
from tests.cluster.harness import wait_until
from zraft import clock
from zraft.protocol import wire
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.node import (
    Block,
    Campaign,
    ControlDone,
    ControlFailure,
    Heal,
    Isolate,
    NodeStatus,
    StepDown,
    Whoami,
)

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def pause(ms: int) -> None:
    """Let time pass that is itself the subject of a test."""
    clock.pause(ms)


# ------------------------------------------------------------------------------- hostile input


def deep_json() -> bytes:
    """JSON that is 5,000 arrays deep."""
    return b'{"type":"isolate","peers":' + b"[" * 5_000 + b"]" * 5_000 + b"}"


def deep_msgpack() -> bytes:
    """MessagePack that is 500 arrays deep."""
    return b"\x91" * 500 + b"\xc0"


def test_garbage_at_every_socket_raises_counters_and_nothing_else(shared_steady: BareNodes) -> None:
    """Junk, wrong shapes, other clusters, deep nesting, oversize: no term and no pid changes."""
    leader = shared_steady.leader()
    before = {name: shared_steady.status(name) for name in shared_steady.names}
    own = shared_steady.cluster_id.to_bytes(8, "big")
    frames = [
        b"",
        b"\xff" * 64,
        deep_msgpack(),
        deep_json(),
        msgpack.packb([1, 32, own]),
        msgpack.packb([1, 32, own, [[1, 0, 0, 0, 5000, 0, 0]]]),
        msgpack.packb([1, 32, own, [[1, 0, 0, 0, 5000, 0, 0, "text"]]]),
        msgpack.packb([99, 32, own, []]),
        msgpack.packb([1, 77, own, []]),
        wire.encode_requests(b"othercl8", []),
        os.urandom(4096),
    ]
    for kind in ("client", "peer", "ctl"):
        with shared_steady.dealer(f"{leader}.{kind}") as dealer:
            for frame in frames:
                dealer.send(frame)
            dealer.send_multipart([b"two", b"parts"])
            count = rejects(before[leader], kind) + len(frames) + 1
            wait_for_rejects(shared_steady, leader, kind, count)
        with shared_steady.dealer(f"{leader}.{kind}") as dealer:
            dealer.send(bytes(5 << 20))  # beyond every socket's limit: only cuts the connection
            with socket.socket(socket.AF_UNIX) as plain:
                plain.connect(f"{shared_steady.sockets}/{leader}.{kind}")
                plain.sendall(b"GET / HTTP/1.1\r\n\r\n" + os.urandom(512))
            shared_steady.ask(leader, Whoami())
    after = {name: shared_steady.status(name) for name in shared_steady.names}
    for name in shared_steady.names:
        assert (after[name].pid, after[name].term) == (before[name].pid, before[name].term)
    assert after[leader].role == "leader"
    assert shared_steady.put(leader, b"a", b"1").code == Code.OK
    garbage = [e for e in shared_steady.events(leader) if e["event"] == "peer.garbage"]
    assert {event["socket"] for event in garbage} == {"client", "peer", "ctl"}


def rejects(status: NodeStatus, kind: str) -> int:
    """Return how many frames a node has dropped on a socket."""
    return sum(n for key, n in status.counters.items() if key.startswith(f"{kind}.dropped"))


def wait_for_rejects(nodes: BareNodes, name: str, kind: str, count: int) -> None:
    """Wait until so many frames were dropped on a socket of a node."""

    def dropped() -> bool | None:
        return rejects(nodes.status(name), kind) >= count or None

    wait_until(f"{count} frames dropped on the {kind} socket", dropped, timeout_ms=10_000)


def test_an_invalid_session_request_is_refused(shared_steady: BareNodes) -> None:
    """Where a number belongs stands an array: an answer, from leader and follower, no dead node."""
    leader, follower = shared_steady.leader(), shared_steady.follower()
    before = {name: shared_steady.status(name).pid for name in shared_steady.names}
    values: list[object] = [[[1]], [{}], [1.0], [True], [], 7]
    bodies = [msgpack.packb(value) for value in values]
    for name in (leader, follower):
        for body in bodies:
            reply = shared_steady.request(name, body, Consistency.WRITE, flags=Flag.SESSION)
            assert reply.code == Code.INVALID, (name, body, reply)
    assert {name: shared_steady.status(name).pid for name in shared_steady.names} == before


def test_an_invalid_control_request_gets_an_answer(one: BareNodes) -> None:
    """Whoever asks nonsense is told so, in the form of every refusal."""
    for body in (b"", b"{", b'{"type":"explode"}', b'{"type":"block","ms":"x"}', deep_json()):
        reply = json.loads(one.ask_bytes("n1", body))
        assert (reply["type"], reply["code"]) == ("error", "usage")
    for request in (Block(0), Block(10_001), Isolate(["n9"]), Isolate([], 0), Campaign()):
        reply = one.ask("n1", request)
        assert isinstance(reply, ControlFailure), (request, reply)
        assert reply.exit_code == 2


# ---------------------------------------------------------------------------- control and faults


@pytest.mark.thorough
def test_an_election_can_be_forced_and_leadership_given_up_by_hand(shared_three: BareNodes) -> None:
    """`campaign` ends the term: those who hear the leader refuse the one that stands, but its term
    makes the leader step down, and somebody leads a later one. `step-down` ends one, too."""

    def leader_after(term: int) -> str | None:
        leader = shared_three.leader()
        return leader if shared_three.status(leader).term > term else None

    follower = shared_three.follower()
    term = shared_three.status(follower).term
    assert isinstance(shared_three.ask(follower, Campaign()), ControlDone)
    leader = wait_until("a later term", lambda: leader_after(term), timeout_ms=10_000)
    term = shared_three.status(leader).term
    assert isinstance(shared_three.ask(leader, StepDown()), ControlDone)
    wait_until("a later term", lambda: leader_after(term), timeout_ms=10_000)
    other = shared_three.follower()
    assert isinstance(shared_three.ask(other, StepDown()), ControlFailure)


def test_isolation_is_shown_ends_and_heals(shared_three: BareNodes) -> None:
    """`isolate` drops all to and from the named peers until it is healed or its time is up."""
    follower = shared_three.follower()
    assert isinstance(shared_three.ask(follower, Isolate([], 60_000)), ControlDone)
    wait_until(
        "a message is dropped",
        lambda: shared_three.status(follower).faults[0].hits or None,
        timeout_ms=10_000,
    )
    (fault,) = shared_three.status(follower).faults
    assert fault.kind == "isolate"
    assert fault.left_ms is not None
    assert 0 < fault.left_ms < 60_000
    assert isinstance(shared_three.ask(follower, Heal()), ControlDone)
    assert shared_three.status(follower).faults == []
    assert isinstance(shared_three.ask(follower, Isolate(["n1", "n2", "n3"], 50)), ControlDone)
    wait_until(
        "the fault ends by itself",
        lambda: shared_three.status(follower).faults == [] or None,
        timeout_ms=5_000,
    )
    shared_three.leader()
    events = [e["event"] for e in shared_three.events(follower)]
    assert events.count("fault.injected") == events.count("fault.cleared") == 2


# ----------------------------------------------------------------------------------------- time


def test_a_blocked_follower_does_not_start_an_election(shared_steady: BareNodes) -> None:
    """Three stalls, longer than any election timeout: the term stays."""
    follower = shared_steady.follower()
    term = shared_steady.status(follower).term
    stalls = shared_steady.status(follower).counters["loop.stalls"]
    for _ in range(3):
        assert isinstance(shared_steady.ask(follower, Block(2_100)), ControlDone)
        shared_steady.ask(follower, Whoami())  # answered once it runs again
        pause(100)
    assert {shared_steady.status(name).term for name in shared_steady.names} == {term}
    assert shared_steady.status(follower).counters["loop.stalls"] >= stalls + 3
    assert "loop.stalled" in [e["event"] for e in shared_steady.events(follower)]


def test_a_paused_follower_does_not_start_an_election(shared_steady: BareNodes) -> None:
    """SIGSTOP stops the I/O thread, too: nothing is in the inbox yet when the deadline is seen."""
    follower = shared_steady.follower()
    term = shared_steady.status(follower).term
    for _ in range(3):
        shared_steady.runs[follower].send(signal.SIGSTOP)
        pause(2_100)
        shared_steady.runs[follower].send(signal.SIGCONT)
        shared_steady.ask(follower, Whoami())
        pause(100)
    assert {shared_steady.status(name).term for name in shared_steady.names} == {term}


@pytest.mark.thorough
def test_signals_do_not_disturb_the_timers(shared_steady: BareNodes) -> None:
    """20 signals a second: heartbeats keep their pace, nobody starts an election, nobody dies."""
    leader = shared_steady.leader()
    before = shared_steady.status(leader)
    start_ms = clock.now_ms()
    for number in range(40):
        for run in shared_steady.runs.values():
            run.send(signal.SIGUSR1 if number % 2 else signal.SIGHUP)
        pause(50)
    elapsed_ms = clock.now_ms() - start_ms
    after = shared_steady.status(leader)
    assert after.term == before.term
    assert after.role == "leader"
    sent = after.counters["peer.sent"] - before.counters["peer.sent"]
    expected = 2 * elapsed_ms // 50  # one heartbeat to each of two peers
    assert sent >= expected * 0.7, f"{sent} heartbeats, {expected} expected"


def cpu_s(pid: int) -> float:
    """Return the processor time of all threads of a process, in seconds."""
    return sum(
        int(Path(f"/proc/{pid}/task/{task}/schedstat").read_text().split()[0]) / 1e9
        for task in os.listdir(f"/proc/{pid}/task")
    )


def resident_bytes(pid: int) -> int:
    """Return the memory of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_idle_nodes_cost_little(shared_three: BareNodes) -> None:
    """Exact deadlines instead of ticks: an idle node wakes for heartbeats and for nothing else."""
    pause(500)
    pids = {name: run.pid for name, run in shared_three.runs.items()}
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    turns = {name: shared_three.status(name).counters["loop.turns"] for name in shared_three.names}
    start_ms = clock.now_ms()
    pause(3_000)
    elapsed_s = (clock.now_ms() - start_ms) / 1000
    used = {name: (cpu_s(pid) - before[name]) / elapsed_s for name, pid in pids.items()}
    assert max(used.values()) < 0.10, used
    woke = {
        name: (shared_three.status(name).counters["loop.turns"] - turns[name]) / elapsed_s
        for name in shared_three.names
    }
    assert max(woke.values()) < 120, woke


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_requests_leave_nothing_behind(steady: BareNodes) -> None:
    """Descriptors are the same and memory hardly more after many clients came, wrote and went."""

    def load(count: int) -> None:
        for number in range(count):
            reply = steady.put(steady.names[number % 3], b"same key", b"v")
            assert reply.code == Code.OK

    load(100)
    pids = [run.pid for run in steady.runs.values()]
    descriptors = [len(os.listdir(f"/proc/{pid}/fd")) for pid in pids]
    memory = [resident_bytes(pid) for pid in pids]
    load(300)
    wait_until(
        "closed clients' descriptors are closed",
        lambda: [len(os.listdir(f"/proc/{pid}/fd")) for pid in pids] <= descriptors or None,
        timeout_ms=5_000,
    )
    grown = [resident_bytes(pid) - old for pid, old in zip(pids, memory, strict=True)]
    assert max(grown) < 8 << 20, grown
