"""However many connections arrive, nodes and supervisors keep descriptors for their work."""

import contextlib
import os
import resource
import socket

import pytest

import zraft
from tests.cluster.harness import NAME, live_cluster, wait_until
from tests.cluster.supervised import home
from tests.support.pidfds import ADD_PIDFD_CALLS
from zraft.cluster.control import Cluster, UpSpec
from zraft.protocol.node import Block, TakeSnapshot
from zraft.transport.listeners import DescriptorBudget
from zraft.transport.probe import tcp_address

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]

LIMIT = 256


def limits(directory, soft, hard):
    """Return variables under which every Python process starts with these limits."""
    (directory / "sitecustomize.py").write_text(
        f"import resource\nresource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))\n"
    )
    return {"PYTHONPATH": os.pathsep.join([str(directory), os.environ.get("PYTHONPATH", "")])}


@pytest.fixture
def held():
    """What a test keeps open; this process may open as much as its hard limit allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.ExitStack() as stack:
        yield stack
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def connect_often(held, endpoint, count):
    """Open connections that never speak, without waiting for any."""
    is_ipc = endpoint.startswith("ipc://")
    for _ in range(count):
        one = held.enter_context(socket.socket(socket.AF_UNIX if is_ipc else socket.AF_INET))
        one.setblocking(False)
        one.connect_ex(endpoint.removeprefix("ipc://") if is_ipc else tcp_address(endpoint))


def open_files(pid):
    return len(os.listdir(f"/proc/{pid}/fd"))


def test_nodes_and_supervisor_raise_their_soft_limit(tmp_path):
    with live_cluster(1, environ=limits(tmp_path, LIMIT, 2048)) as live:
        for pid in (live.status("n1").pid, live.cluster.supervisor().pid):
            assert resource.prlimit(pid, resource.RLIMIT_NOFILE) == (2048, 2048)


@pytest.mark.thorough
@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_a_burst_on_every_socket_leaves_room_for_files(tmp_path, held, transport):
    """It arrives while the loop stands still, so closing connections could not keep up."""
    with live_cluster(1, transport=transport, environ=limits(tmp_path, LIMIT, LIMIT)) as live:
        file, pid = live.cluster.file, live.status("n1").pid
        supervisor = live.cluster.supervisor().pid
        endpoints = [file.endpoint("n1", kind) for kind in ("client", "peer", "bulk", "ctl")]
        endpoints.append(file.supervisor_endpoint())
        if transport == "tcp":
            endpoints += [
                file.address("n1").endpoint("ctl", ""),
                f"tcp://{file.host}:{file.base_port}",
            ]
        with zraft.Client(NAME, environ=live.environ) as client:
            client.kv.put("before", "1")
            live.cluster.ask("n1", Block(500))
            for _ in range(10):
                for endpoint in endpoints:
                    connect_often(held, endpoint, LIMIT // 4)
            wait_until(
                "it is full",
                lambda: live.events("n1", "connections.full") or None,
                timeout_ms=10_000,
            )
            client.kv.put("during", "2")
            live.cluster.ask("n1", TakeSnapshot())
            wait_until(
                "a snapshot", lambda: live.status("n1").snapshot_index or None, timeout_ms=10_000
            )
            assert max(open_files(pid), open_files(supervisor)) < LIMIT - 16
        held.close()
        with zraft.Client(NAME, environ=live.environ) as client:
            assert client.kv.get("during") == b"2"
        assert (live.status("n1").pid, live.cluster.supervisor().pid) == (pid, supervisor)


@pytest.mark.thorough
@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_one_client_too_many_is_told_why_and_the_others_go_on(tmp_path, held, transport):
    with live_cluster(1, transport=transport, environ=limits(tmp_path, LIMIT, LIMIT)) as live:
        clients = []
        for _ in range(DescriptorBudget(LIMIT).clients.regular):
            clients.append(held.enter_context(zraft.Client(NAME, environ=live.environ)))
            clients[-1].noop()
        late = held.enter_context(zraft.Client(NAME, environ=live.environ, timeout=1))
        with pytest.raises(zraft.Unavailable, match="too many clients"):
            late.kv.put("late", "1")
        assert clients[0].kv.get("late") is None
        clients.pop().close()
        late.kv.put("late", "2", timeout=10)
        held.close()


@pytest.mark.thorough
def test_a_restarted_follower_forwards_to_a_leader_that_is_full(tmp_path, held):
    settings = {"timing": {"election_min_ms": 2000, "election_max_ms": 3000}}
    with live_cluster(3, settings=settings, environ=limits(tmp_path, LIMIT, LIMIT)) as live:
        leader = live.leader()
        follower = next(name for name in live.names if name != leader)
        live.cluster.act("stop", [follower])
        endpoint = live.cluster.file.endpoint(leader, "client")
        for _ in range(DescriptorBudget(LIMIT).clients.regular - 1):  # the other follower has one
            held.enter_context(zraft.Client(endpoint)).noop()
        live.cluster.act("start", [follower])
        with zraft.Client(live.cluster.file.endpoint(follower, "client"), timeout=10) as client:
            client.kv.put("forwarded", "1")
        assert live.leader() == leader
        held.close()


@pytest.mark.thorough
def test_a_full_node_survives_bytes_that_look_like_an_old_protocol(tmp_path, held):
    """libzmq takes them for ZMTP 1.0, whose messages do not say which connection they came on."""
    with live_cluster(1, environ=limits(tmp_path, LIMIT, LIMIT)) as live:
        endpoint, pid = live.cluster.file.endpoint("n1", "client"), live.status("n1").pid
        for _ in range(DescriptorBudget(LIMIT).clients.regular):
            held.enter_context(zraft.Client(endpoint)).noop()
        stranger = held.enter_context(socket.socket(socket.AF_UNIX))
        stranger.settimeout(10)
        stranger.connect(endpoint.removeprefix("ipc://"))
        stranger.sendall(b"\x01\x00\x02\x00a")
        while stranger.recv(100):  # until the node hangs up
            pass
        assert live.status("n1").pid == pid
        held.close()


@pytest.mark.thorough
def test_a_python_without_ctypes_serves_under_a_low_limit(tmp_path):
    environ = limits(tmp_path, LIMIT, LIMIT)
    with (tmp_path / "sitecustomize.py").open("a") as file:  # no build lacks both
        file.write(f"{ADD_PIDFD_CALLS}\nimport sys\nsys.modules['ctypes'] = None\n")
    with home() as place:
        cluster = Cluster.up(UpSpec(name=NAME, nodes=1), place.environ | environ)
        assert cluster.leader == "n1"
