"""A host that waits for a cluster, while the others and the name server are silent."""

import select
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from zraft import clock
from zraft.cluster.connect.supervisors.record import RunningSupervisor
from zraft.cluster.provision import forming
from zraft.cluster.provision.hosts_file import new_entries
from zraft.cluster.provision.join_listener import JoinListener
from zraft.protocol.supervisor import Hello
from zraft.topology.addresses import tcp_endpoint
from zraft.topology.keys import new_key_pair
from zraft.topology.resolver import ThreadedResolver

HOST = "127.0.0.1"
LONG_MS = 20_000


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """Listen like a paused host: calls get through, and nobody answers."""
    with socket.create_server((HOST, 0)) as listener:
        yield listener


def is_called(listener: socket.socket) -> bool:
    """Return whether a connection waits."""
    return bool(select.select([listener], [], [], 0)[0])


@pytest.mark.slow
def test_a_request_leaves_no_socket_open(silent: socket.socket, port: int) -> None:
    """A host asks every second for as long as it waits, and libzmq allows 1,023 sockets."""
    keys = new_key_pair()
    other = tcp_endpoint(HOST, silent.getsockname()[1], keys.public.hex())
    with JoinListener(HOST, port, keys, []) as door:
        for _ in range(1_100):
            assert door.ask({other: Hello("")}, keys, timeout_ms=2) == {}


def test_a_supervisor_gets_the_port_in_the_middle_of_a_request(
    silent: socket.socket, port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The supervisor of `cluster up` waits only a second for it."""

    def supervisor_after_the_call(directory: Path) -> RunningSupervisor | None:
        if not is_called(silent):
            return None
        (directory / "cluster.toml").touch()
        return RunningSupervisor(1, "")

    monkeypatch.setattr(
        ThreadedResolver, "begin", lambda _lookups, _names: None
    )  # no answer ever comes
    monkeypatch.setattr(forming, "find_supervisor", supervisor_after_the_call)
    monkeypatch.setattr(forming, "ASK_EVERY_MS", LONG_MS)
    hosts = new_entries([f"{HOST}:{port}", f"{HOST}:{silent.getsockname()[1]}", "third.test"])
    spec = forming.HostSpec(link=tmp_path / "t", address=HOST)
    waiting = forming.Forming(spec, hosts, {"ZRAFT_HOME": str(tmp_path)}, pytest.fail, pytest.fail)
    began_ms = clock.now_ms()
    waiting._wait_to_join()
    assert clock.now_ms() - began_ms < LONG_MS
