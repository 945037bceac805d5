"""One node, and three, as real processes without a supervisor: start, serve, refuse, stop."""

import json
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.bare_nodes import BareNodes, bare_nodes
from tests.cluster.harness import read_events, wait_until
from zraft import clock
from zraft.machine.kv.commands import encode_put
from zraft.protocol import wire
from zraft.protocol.client import Code, Consistency, Request
from zraft.protocol.node import ControlDone, ControlFailure, Stop, Trace, Whoami, WhoamiReply
from zraft.storage.directory import lock_holder
from zraft.system import processes

pytestmark = pytest.mark.cluster


def ended(run_pid: int) -> bool:
    """Tell whether a process is gone or only its exit status is left."""
    stat = processes.read_stat(run_pid)
    return stat is None or stat.ended


# ------------------------------------------------------------------------------- start and serve


@pytest.mark.slow
def test_a_single_node_leads_and_keeps_its_data_over_a_restart() -> None:
    """A cluster of one serves at once; after SIGTERM and after kill -9 every write is there."""
    with bare_nodes(1) as nodes:
        first = nodes.start("n1")
        assert first.ready["incarnation"] == 1
        assert first.ready["pid"] == first.pid
        assert set(first.ready["endpoints"]) == {"peer", "client", "ctl", "bulk"}
        nodes.leader()
        assert nodes.put("n1", b"a", b"1").code == Code.OK
        assert nodes.get("n1", b"a") == b"1"
        assert nodes.get("n1", b"b") is None
        first.send(signal.SIGTERM)
        assert first.end() == 0

        second = nodes.start("n1")
        assert second.ready["incarnation"] == 2
        nodes.leader()
        assert nodes.get("n1", b"a") == b"1"
        assert nodes.put("n1", b"a", b"2").code == Code.OK
        second.kill()

        assert nodes.start("n1").ready["incarnation"] == 3
        nodes.leader()
        assert nodes.get("n1", b"a") == b"2"


@pytest.mark.slow
def test_messages_are_traced_as_long_as_requested() -> None:
    """It ends by itself, by the node's own clock. A follower's lines say when its timer ends."""
    with bare_nodes(3, {"logging": {"trace": "off"}}) as nodes:
        nodes.start_all()
        nodes.leader()
        name = nodes.follower()
        file = nodes.directory / name / "trace.jsonl"
        assert isinstance(nodes.ask(name, Trace("full", 60_001)), ControlFailure)
        assert not file.exists()
        assert isinstance(nodes.ask(name, Trace("full", 1000)), ControlDone)

        def has_ended() -> int | None:
            size_bytes = file.stat().st_size if file.exists() else 0
            clock.pause(500)  # ten heartbeats
            return size_bytes if size_bytes and file.stat().st_size == size_bytes else None

        wait_until("it ends", has_ended, timeout_ms=20_000)
        told = [json.loads(line) for line in file.read_text().splitlines()]
        heartbeat = next(line for line in told if line["event"] == "rpc.received")
        assert (heartbeat["kind"], heartbeat["count"]) == ("AppendEntries", 0)
        assert heartbeat["first"] == heartbeat["last"] + 1
        assert 0 < heartbeat["due_ms"] <= 300


@pytest.mark.slow
def test_any_node_takes_any_request(steady: BareNodes) -> None:
    """A follower forwards writes and reads to the leader; a stale read it answers itself."""
    leader = steady.leader()
    for number, name in enumerate(steady.names):
        key = f"k{number}".encode()
        reply = steady.put(name, key, b"v")
        assert reply.code == Code.OK, reply
        assert reply.member_id == dict(steady.members)[leader]
        for reader in steady.names:
            assert steady.get(reader, key) == b"v"
            wait_until(
                "the write is applied everywhere",
                lambda name=reader, key=key: (  # type: ignore[misc]  # bound as defaults
                    steady.get(name, key, Consistency.STALE)
                ),
                timeout_ms=5_000,
            )


def test_acknowledged_writes_survive_kill_9_of_everything(shared_three: BareNodes) -> None:
    """What was acknowledged is on the disks of a majority before it is acknowledged."""
    for number in range(20):
        reply = shared_three.put(shared_three.names[number % 3], b"k%d" % number, b"v%d" % number)
        assert reply.code == Code.OK
    for run in shared_three.runs.values():
        run.kill()
    shared_three.start_all()
    shared_three.leader()
    for number in range(20):
        assert shared_three.get(shared_three.names[number % 3], b"k%d" % number) == b"v%d" % number


@pytest.mark.slow
def test_a_request_for_any_cluster_is_answered(shared_one: BareNodes) -> None:
    """A client that does not know the cluster's id says eight zero bytes, and learns the id."""
    reply = shared_one.request("n1", encode_put(b"a", b"1"), Consistency.WRITE, cluster=bytes(8))
    assert reply.code == Code.OK


@pytest.mark.slow
def test_whoami_says_who_holds_the_socket(shared_one: BareNodes) -> None:
    """Identity and pid come from the process itself."""
    who = shared_one.ask("n1", Whoami())
    assert isinstance(who, WhoamiReply)
    assert (who.name, who.cluster, who.incarnation) == ("n1", "c", 1)
    assert who.pid == shared_one.runs["n1"].pid
    assert who.cluster_id == f"{shared_one.cluster_id:016x}"
    assert who.member_id == f"{shared_one.members[0].member_id:016x}"


@pytest.mark.slow
def test_node_json_names_the_process(shared_one: BareNodes) -> None:
    """pid, start ticks and boot id in node.json are those of the process that holds the lock."""
    node_dir = shared_one.directory / "n1"
    note = json.loads((node_dir / "node.json").read_bytes())
    stat = processes.read_stat(shared_one.runs["n1"].pid)
    assert stat is not None
    assert note["pid"] == lock_holder(node_dir / "lock") == shared_one.runs["n1"].pid
    assert note["start_ticks"] == stat.start_ticks
    assert note["boot_id"] == processes.boot_id()
    assert note["incarnation"] == 1


# -------------------------------------------------------------------------------------- the end


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("how", ["SIGTERM", "SIGINT", "control"])
def test_a_stop_is_orderly(one: BareNodes, how: str) -> None:
    """Asked by signal or by control socket, a node exits 0, says why, and leaves no socket."""
    assert one.put("n1", b"a", b"1").code == Code.OK
    run = one.runs["n1"]
    if how == "control":
        assert isinstance(one.ask("n1", Stop()), ControlDone)
    else:
        run.send(signal.Signals[how])
    assert run.end() == 0
    assert one.exit_note("n1") == {"pid": run.pid, "code": 0, "reason": how}
    assert not (one.directory / "n1" / "node.json").exists()
    assert list(one.sockets.iterdir()) == []
    events = [event["event"] for event in read_events(one.directory / "n1")]
    assert events[-1] == "node.stopped"
    assert one.err("n1") == ""


@pytest.mark.slow
def test_a_leader_that_stops_is_replaced_at_once(shared_three: BareNodes) -> None:
    """The others need no election timeout: its endpoint refuses them."""
    leader = shared_three.leader()
    shared_three.runs[leader].send(signal.SIGTERM)
    assert shared_three.runs[leader].end() == 0
    others = [name for name in shared_three.names if name != leader]
    shared_three.leader(others)
    reply = shared_three.put(others[0], b"a", b"1")
    assert reply.code == Code.OK


@pytest.mark.slow
def test_sigterm_works_although_it_was_blocked_when_the_node_was_started() -> None:
    """The mask of blocked signals is inherited; a node's first act is to clear it."""
    blocker = (
        "import os, signal, sys\n"
        "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGINT])\n"
        "signal.signal(signal.SIGHUP, signal.SIG_IGN)\n"
        "os.execv(sys.executable, [sys.executable, '-m', 'zraft.node', *sys.argv[1:]])"
    )
    with bare_nodes(1) as nodes:
        run = nodes.start("n1", command=(sys.executable, "-c", blocker))
        assert run.ready, nodes.err("n1")
        run.send(signal.SIGTERM)
        assert run.end() == 0


@pytest.mark.slow
def test_sighup_reopens_the_logs(one: BareNodes) -> None:
    """After a log file was moved away, SIGHUP makes the node write to a new one."""
    log = one.directory / "n1" / "log.jsonl"
    wait_until("the log is there", lambda: log.exists() or None, timeout_ms=5_000)
    log.rename(log.with_name("moved"))
    one.runs["n1"].send(signal.SIGHUP)
    one.ask("n1", Whoami())
    one.runs["n1"].send(signal.SIGTERM)
    assert one.runs["n1"].end() == 0
    assert read_events(one.directory / "n1")[-1]["event"] == "node.stopped"


@pytest.mark.slow
def test_a_parent_that_does_not_listen_is_ignored() -> None:
    """EPIPE on the readiness pipe means nothing to a node."""
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    with bare_nodes(1) as nodes:
        process = subprocess.Popen(
            [
                *(sys.executable, "-m", "zraft.node", "--dir", str(nodes.directory / "n1")),
                *("--ready-fd", str(write_fd)),
            ],
            pass_fds=[write_fd],
        )
        os.close(write_fd)
        try:
            nodes.leader()
            process.terminate()
            assert process.wait(20) == 0
        finally:
            process.kill()
            process.wait()


@pytest.mark.slow
@pytest.mark.portable
def test_a_node_needs_no_thread_to_watch_its_parent() -> None:
    without_threads = (
        "import runpy, threading\n"
        "del threading.Thread.start\n"
        "runpy.run_module('zraft.node', run_name='__main__')"
    )
    command, arguments = (sys.executable, "-c", without_threads), ["--parent", str(os.getpid())]
    with bare_nodes(1) as nodes:
        assert nodes.start("n1", command=command, arguments=arguments).ready


@pytest.mark.slow
@pytest.mark.portable
def test_a_node_ends_with_its_parent_when_told_so() -> None:
    """--parent: the node gets SIGTERM when the parent dies, whatever kills it."""
    spawner = (
        "import os, subprocess, sys\n"
        "command = [sys.executable, '-m', 'zraft.node', *sys.argv[1:]]\n"
        "fd = sys.argv[sys.argv.index('--ready-fd') + 1]\n"
        "subprocess.Popen([*command, '--parent', str(os.getpid())], pass_fds=[int(fd)])\n"
        "os.close(int(fd))\n"
        "sys.stdin = open('/dev/zero')\n"
        "import select; select.poll().poll()"
    )
    with bare_nodes(1) as nodes:
        run = nodes.start("n1", command=(sys.executable, "-c", spawner))
        pid = run.ready["pid"]
        assert pid != run.pid
        nodes.leader()
        run.kill()
        wait_until("the node has ended", lambda: ended(pid) or None, timeout_ms=10_000)
        assert nodes.exit_note("n1") == {"pid": pid, "code": 0, "reason": "SIGTERM"}


@pytest.mark.slow
@pytest.mark.portable
def test_a_node_ends_with_its_parent_while_the_import_of_a_class_hangs() -> None:
    hanging = (
        "import os, select, sys\n"
        "from zraft.node import __main__, setup\n"
        "def hang(*_):\n"
        "    ready_fd = int(sys.argv[sys.argv.index('--ready-fd') + 1])\n"
        "    os.write(ready_fd, b'{\"pid\": %d}\\n' % os.getpid())\n"
        "    os.close(ready_fd)\n"
        "    select.select([], [], [], 60)\n"
        "    os._exit(1)\n"
        "setup.load_machine = hang\n"
        "sys.argv += ['--parent', str(os.getpid())]\n"
        "if not os.fork():\n"
        "    __main__.main()\n"
        "os.close(int(sys.argv[sys.argv.index('--ready-fd') + 1]))\n"
        "os.wait()"
    )
    with bare_nodes(1) as nodes:
        run = nodes.start("n1", command=(sys.executable, "-c", hanging))
        pid = run.ready["pid"]
        run.kill()
        wait_until("the node has ended", lambda: ended(pid) or None, timeout_ms=30_000)


def test_a_node_whose_parent_is_gone_already_does_not_start() -> None:
    """The parent may die before the node asked the kernel to tell it: it looks afterwards."""
    with bare_nodes(1) as nodes:
        run = nodes.start("n1", arguments=["--parent", "1"])
        assert run.ready == {}
        assert run.end() == 0
        assert not (nodes.directory / "n1" / "boot.json").exists()


@pytest.mark.slow
def test_a_broken_invariant_ends_the_node_with_70() -> None:
    """An assert that fails is a defect: the traceback goes to stderr and to the log."""
    planted = (
        "import sys\n"
        "from zraft.node import __main__\n"
        "from zraft.node.loop import Loop\n"
        "def turn(self):\n"
        "    assert self.iterations > 0, 'planted'\n"
        "Loop.iterate = turn\n"
        "sys.exit(__main__.main())"
    )
    with bare_nodes(1) as nodes:
        run = nodes.start("n1", command=(sys.executable, "-c", planted))
        assert run.end() == 70
        assert "AssertionError: planted" in nodes.err("n1")
        failed = read_events(nodes.directory / "n1")[-1]
        assert (failed["event"], failed["exit_code"]) == ("node.failed", 70)
        assert "in turn" in failed["why"]
        note = nodes.exit_note("n1")
        assert note is not None
        assert (note["code"], note["reason"]) == (70, "AssertionError")
        assert not (nodes.directory / "n1" / "node.json").exists()


# -------------------------------------------------------------------------------------- refusals


@pytest.mark.slow
def test_a_second_start_is_refused_and_names_the_first(one: BareNodes) -> None:
    """Exit 75 with the pid; the running node and its files are not disturbed."""
    before = one.status("n1")
    second = one.spawn("n1")
    assert second.end() == 75
    assert second.ready == {}
    assert f"process {one.runs['n1'].pid}" in one.err("n1")
    assert "try: " in one.err("n1")
    after = one.status("n1")
    assert (after.pid, after.term, after.incarnation) == (before.pid, before.term, 1)
    assert one.put("n1", b"a", b"1").code == Code.OK
    assert {event["pid"] for event in read_events(one.directory / "n1")} == {before.pid}
    assert one.exit_note("n1") is None


@pytest.mark.slow
def test_a_paused_node_still_holds_its_directory(one: BareNodes) -> None:
    """SIGSTOP frees no lock: a second start is refused and names the paused process."""
    run = one.runs["n1"]
    run.send(signal.SIGSTOP)
    assert one.spawn("n1").end() == 75
    assert f"process {run.pid}" in one.err("n1")
    run.send(signal.SIGCONT)
    assert one.put("n1", b"a", b"1").code == Code.OK


def test_python_without_asserts_is_refused() -> None:
    """Invariants are asserts; under -O a node would run past a broken one."""
    with bare_nodes(1) as nodes:
        run = nodes.start("n1", command=(sys.executable, "-O", "-m", "zraft.node"))
        assert run.end() == 78
        assert "python -O" in nodes.err("n1")
        assert "why: " in nodes.err("n1")


@pytest.mark.slow
@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(
    ("damage", "code", "words"),
    [
        ("no cluster file", 78, "cluster.toml"),
        ("unknown key", 78, "settings"),
        ("contradiction", 78, "heartbeat_ms"),
        ("unknown node", 78, "has no node"),
        ("open socket directory", 78, "is open to others"),
        ("no place for the socket directory", 78, "cannot be used"),
        ("tcp without keys", 78, "has no keys yet"),
        ("lost key", 78, "host.key cannot be read"),
        ("wiped", 65, "was wiped"),
        ("foreign", 65, "belongs to"),
        ("no log", 65, "lost its votes"),
        ("corrupt", 65, "byte offset"),
    ],
)
def test_a_node_refuses_what_is_not_in_order(damage: str, code: int, words: str) -> None:
    """Each refusal has the exit code that says whether a restart can help, and says why."""
    with bare_nodes(2) as nodes:
        harm(nodes, damage)
        name = "n7" if damage == "unknown node" else "n1"
        run = nodes.start(name)
        assert run.end() == code, nodes.err(name)
        assert run.ready == {}
        assert words in nodes.err(name), nodes.err(name)
        assert "why: " in nodes.err(name)


def harm(nodes: BareNodes, damage: str) -> None:
    """Do one thing to a cluster that must not be started then."""
    cluster_file, node_dir = nodes.directory / "cluster.toml", nodes.directory / "n1"
    text = cluster_file.read_text()
    match damage:
        case "no cluster file":
            cluster_file.unlink()
        case "unknown key":
            cluster_file.write_text(text + "[settings.timing]\nelection_ms = 1\n")
        case "contradiction":
            cluster_file.write_text(text + "[settings.timing]\nheartbeat_ms = 100\n")
        case "tcp without keys":
            cluster_file.write_text(text.replace('"ipc"', '"tcp"'))
        case "lost key":
            keyed = f'"tcp"\nhost = "127.0.0.1"\nkey = "{64 * "a"}"'
            cluster_file.write_text(text.replace('"ipc"', keyed))
        case "unknown node":
            node_dir.rename(nodes.directory / "n7")
        case "open socket directory":
            nodes.sockets.chmod(0o755)
        case "no place for the socket directory":
            cluster_file.write_text(text.replace(str(nodes.sockets), str(cluster_file / "a/b")))
        case "wiped":
            node_dir.rename(nodes.base / "away")
            node_dir.mkdir()
        case "foreign":
            node_dir.rename(nodes.base / "away")
            (nodes.directory / "n2").rename(node_dir)
        case "no log":
            (node_dir / "wal").rename(nodes.base / "away")
        case "corrupt":
            segment = next((node_dir / "wal").iterdir())
            data = bytearray(segment.read_bytes())
            data[40] ^= 1
            segment.write_bytes(data)
        case _:
            raise AssertionError(damage)


@pytest.mark.slow
@pytest.mark.needs("linux")
def test_a_disk_that_refuses_ends_the_node_with_74(one: BareNodes) -> None:
    """A write to the log that fails is not retried: the node stops, and says why."""
    run = one.runs["n1"]
    limit_bytes = 64 << 10  # files can't grow past it: like a full disk
    resource.prlimit(run.pid, resource.RLIMIT_FSIZE, (limit_bytes, limit_bytes))
    with one.dealer("n1.client") as dealer:
        own = one.cluster_id.to_bytes(8, "big")
        for number in range(8):
            body = encode_put(b"big%d" % number, bytes(16 << 10))
            request = Request(number, 0, 0, 0, 5_000, Consistency.WRITE, 0, body)
            dealer.send(wire.encode_requests(own, [request]))
        assert run.end() == 74
    note = one.exit_note("n1")
    assert note is not None
    assert (note["code"], note["reason"]) == (74, "storage")
    assert "cannot" in one.err("n1")
    failed = read_events(one.directory / "n1")[-1]
    assert (failed["event"], failed["exit_code"]) == ("node.failed", 74)


@pytest.mark.slow
@pytest.mark.needs("linux")
def test_the_exit_code_says_the_reason_even_when_nothing_can_be_written() -> None:
    """stderr may be a file on a full disk; the code is then all that tells why."""
    with bare_nodes(1) as nodes, Path("/dev/full").open("w") as full:
        ended = subprocess.run(
            [sys.executable, "-m", "zraft.node", "--dir", str(nodes.base / "none")],
            stderr=full,
            timeout=30,
            check=False,
        )
        assert ended.returncode == 78
