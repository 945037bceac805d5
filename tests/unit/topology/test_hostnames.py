"""Names of hosts: what is one, where it leads, and what stays when nobody answers."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import msgspec
import pytest

from tests.cluster.harness import wait_until
from tests.support.cluster_files import tcp_cluster_file
from tests.support.server_bench import ServerBench
from zraft import clock
from zraft.client.engine.nodes import Member
from zraft.client.net.discovery import DiscoveredCluster, Discovery
from zraft.core.model import MemberInfo
from zraft.node.discovery.address_book import RESOLVE_MS, AddressBook
from zraft.node.discovery.member_table import to_known
from zraft.testing.sim.env.discovery import SimLanes
from zraft.topology import resolver as lookups
from zraft.topology.addresses import KNOWN_FILE, KnownMember, KnownMembers
from zraft.topology.hostnames import NAMES_FILE, is_hostname, read_cached_ips, update_cached_ips
from zraft.topology.keys import new_key_pair, write_key_pair
from zraft.topology.paths import MemberRecord, render_cluster_file
from zraft.topology.resolver import fresh_ips, look_up
from zraft.transport.bulk import BulkSockets
from zraft.transport.peers import PeerSockets
from zraft.transport.tcp import is_unresolved

CLUSTER = tcp_cluster_file(
    members=[MemberRecord("n1", f"{1:016x}")],
    host="h1.test",
    key="ab" * 32,
)


class Resolver:
    """Answers like `socket.getaddrinfo`; whoever asks for a silent name waits for the end."""

    def __init__(self) -> None:
        self.numbers: dict[str, list[str]] = {}
        self.silent = {"silent.test"}
        self.asked: list[str] = []
        self.is_over = False

    def __call__(self, host: str, _port: None, *, type: int) -> list[tuple[object, ...]]:
        self.asked.append(host)
        while host in self.silent and not self.is_over:
            clock.pause(5)
        if host not in self.numbers:
            raise socket.gaierror(socket.EAI_NONAME, "not known")
        return [(socket.AF_INET, type, 6, "", (number, 0)) for number in self.numbers[host]]


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Iterator[Resolver]:
    """Return the resolver of this machine, without any network."""
    made = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", made)
    yield made
    made.is_over = True


@pytest.mark.parametrize("host", ["db1", "DB-1.example.net", "zraft-0.zraft", "a_b", "1und1.de"])
def test_these_are_names(host: str) -> None:
    """Containers have an underline in theirs."""
    assert is_hostname(host)


@pytest.mark.parametrize(
    "host",
    ["", "*", "10.0.0.1", "10.0.0.300", "fd00::1", "a b", "-a", "a..b", ".", "a/b", "x" * 64],
)
def test_these_are_none(host: str) -> None:
    """Nobody would find them; a number with a typing error is no name either."""
    assert not is_hostname(host)


def test_a_silent_name_holds_up_nobody(resolver: Resolver) -> None:
    """Who waits gets the other answers in time."""
    resolver.numbers = {"a.test": ["10.0.0.1", "10.0.0.1", "fd00::1"]}
    found = look_up(["silent.test", "a.test", "gone.test", "10.0.0.9"], 200)
    assert found == {
        "silent.test": [],
        "a.test": ["10.0.0.1", "fd00::1"],
        "gone.test": [],
        "10.0.0.9": ["10.0.0.9"],
    }
    assert "10.0.0.9" not in resolver.asked


def test_the_last_number_stays(tmp_path: Path) -> None:
    """Without an answer, and while it is one of several, in whatever order they come."""
    assert update_cached_ips(tmp_path, {"a.test": ["10.0.0.1"]}) == {"a.test": "10.0.0.1"}
    update_cached_ips(tmp_path, {"a.test": [], "b.test": []})
    update_cached_ips(tmp_path, {"a.test": ["10.0.0.2", "10.0.0.1"]})
    assert read_cached_ips(tmp_path) == {"a.test": "10.0.0.1"}
    update_cached_ips(tmp_path, {"a.test": ["10.0.0.2"]})
    assert read_cached_ips(tmp_path) == {"a.test": "10.0.0.2"}
    assert os.listdir(tmp_path) == [NAMES_FILE]


@pytest.mark.parametrize(
    "text", ["", "[]", "{", '{"a.test": 7}', '{"a.test": "other.test"}', "\xff"]
)
def test_a_damaged_file_has_no_numbers(text: str, tmp_path: Path) -> None:
    """It is a cache: nothing in it may stop a node, or reach a socket as a name."""
    (tmp_path / NAMES_FILE).write_text(text, "latin-1")
    assert read_cached_ips(tmp_path) == {}


def test_commands_ask_only_where_nobody_else_does(resolver: Resolver, tmp_path: Path) -> None:
    """A helper renews the file; without one, a command does."""
    resolver.numbers = {"a.test": ["10.0.0.1"]}
    assert fresh_ips(tmp_path, []) == {}
    for _ in range(2):
        assert fresh_ips(tmp_path, ["a.test"]) == {"a.test": "10.0.0.1"}
    assert resolver.asked == ["a.test"]
    resolver.numbers = {"a.test": ["10.0.0.2"]}
    old_ns = clock.wall_time_ns() - lookups.FRESH_NS
    os.utime(tmp_path / NAMES_FILE, ns=(old_ns, old_ns))
    assert fresh_ips(tmp_path, ["a.test"]) == {"a.test": "10.0.0.2"}


def test_a_cache_that_another_process_fills_meanwhile_hides_no_name(
    resolver, tmp_path, monkeypatch
):
    """Several clients start together on a new machine."""
    resolver.numbers = {"a.test": ["10.0.0.1"]}

    def read_too_early(directory):
        ips = read_cached_ips(directory)
        update_cached_ips(directory, resolver.numbers)
        return ips

    monkeypatch.setattr(lookups, "read_cached_ips", read_too_early)
    assert fresh_ips(tmp_path, ["a.test"]) == {"a.test": "10.0.0.1"}


def test_the_real_threads_of_a_lookup_import_nothing(tmp_path):
    """Under gevent, threads that meet at a module's lock can hang the program."""
    program = """if True:
        import pathlib, sys
        import zraft.client.net.tracking  # as does each client that knows other hosts
        from zraft.topology.resolver import begin_lookup
        before = {*sys.modules}
        begin_lookup(pathlib.Path(sys.argv[1]), ["localhost"], lambda run: run())
        print(sorted({*sys.modules} - before))
    """
    printed = subprocess.check_output([sys.executable, "-c", program, tmp_path], text=True)
    assert (printed, [*read_cached_ips(tmp_path)]) == ("[]\n", ["localhost"])


def test_endpoints_without_a_number_are_told_apart() -> None:
    """Nobody connects to them."""
    assert is_unresolved("tcp://a.test:21000/" + "ab" * 32)
    assert not is_unresolved("tcp://[fd00::1]:21000/" + "ab" * 32)
    assert not is_unresolved("ipc:///run/a.test")


@pytest.mark.needs("linux")
def test_a_client_follows_names(resolver: Resolver, tmp_path: Path) -> None:
    """It asks nobody that could keep it waiting: the next connection is soon enough."""
    key = "ab" * 32
    member = KnownMember("n2", f"{2:016x}", "h2.test:21000/0", key)
    known = KnownMembers(cluster_id=CLUSTER.cluster_id, index=1, members=[member])
    keys = new_key_pair()
    write_key_pair(tmp_path, keys)
    file = msgspec.structs.replace(CLUSTER, key=keys.public.hex())
    (tmp_path / "cluster.toml").write_text(render_cluster_file(file))
    (tmp_path / KNOWN_FILE).write_bytes(msgspec.json.encode(known))
    before = [Member(2, "n2", "where it was")]
    discovery = Discovery(DiscoveredCluster(before, file.cluster_bytes, keys, tmp_path, file))
    resolver.numbers = {"h2.test": ["127.0.0.2"]}
    assert discovery.refresh().members[-1].endpoint == "where it was"
    discovery.renew_addresses()
    wait_until("it is looked up", lambda: read_cached_ips(tmp_path) or None, timeout_ms=5_000)
    assert discovery.refresh().members[-1].endpoint == f"tcp://127.0.0.2:21002/{key}"
    discovery.close()


def test_lanes_follow_names(tmp_path: Path) -> None:
    """A member whose name leads elsewhere is reached there; without any answer, all stays."""
    members = [MemberInfo(n, f"n{n}", f"h{n}.test:21000/0", bytes([n]) * 32) for n in (1, 2)]
    numbers: dict[str, str] = {}
    known = KnownMembers(cluster_id=CLUSTER.cluster_id, index=1, members=to_known(members))
    book = AddressBook(tmp_path, CLUSTER, {}, 1, known, read_numbers=lambda: numbers)
    lanes = SimLanes()
    book.attach(ServerBench(1).servers[1].raft, cast(PeerSockets, lanes), cast(BulkSockets, lanes))
    seen = []
    for turn, news in enumerate(({}, {"h2.test": "10.0.0.2"}, {"h2.test": "10.0.0.9"}, {})):
        numbers = news
        book.on_iteration(turn * RESOLVE_MS)
        seen.append(lanes.endpoints.get(2, "").partition(":21003")[0])
    assert seen == ["", "tcp://10.0.0.2", "tcp://10.0.0.9", "tcp://10.0.0.9"]
