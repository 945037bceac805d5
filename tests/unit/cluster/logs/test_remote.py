"""Log files of another host: the same lines as there, whatever is rotated, silent or in between."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from zraft import clock
from zraft.cluster.logs.files import tails_of
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.remote import WAIT_MS, RemoteLogs
from zraft.protocol.supervisor import FilesReply, ReadFiles
from zraft_supervisor.files import read_files

HOUR_NS = 3_600_000_000_000


class Host:
    """Another host, whose clocks may be wrong and which may fall silent."""

    def __init__(self, directory: Path) -> None:
        self.name = "10.0.0.2"
        self.directory = directory
        self.silent = False
        self.ahead_ns = 0
        self.questions = 0
        self._reply: FilesReply | None = None

    def begin(self, request: ReadFiles) -> None:
        """Answer at once."""
        self.questions += 1
        reply = read_files(self.directory, request)
        self._reply = msgspec.structs.replace(
            reply,
            mono_ns=reply.mono_ns + self.ahead_ns,
            wall_ns=reply.wall_ns + self.ahead_ns,
            boot_ns=reply.boot_ns + self.ahead_ns,
        )

    def take(self, _wait_ms: int) -> FilesReply | None:
        """Return the answer, if this host speaks."""
        return None if self.silent else self._reply


@pytest.fixture
def host(tmp_path: Path) -> Host:
    """Return a host with the node n2."""
    (tmp_path / "n2").mkdir()
    (tmp_path / "supervisor").mkdir()
    (tmp_path / "n2" / "member.json").write_text("{}")
    return Host(tmp_path)


def write(host: Host, *seqs: int, stream: str = "n2/log.jsonl", pad: int = 0) -> None:
    """Append lines that are written now, by the clocks of the host."""
    mono_ns = clock.monotonic_ns() + host.ahead_ns
    with (host.directory / stream).open("a") as file:
        for seq in seqs:
            line = {"ts": "2999", "node": "n2", "seq": seq, "mono_ns": mono_ns, "pad": "x" * pad}
            file.write(json.dumps(line) + "\n")


def seqs(lines: list[Line]) -> list[int]:
    """Return the numbers of lines."""
    return [line.position[0] for line in lines]


def logs(host: Host, told: list[Any] | None = None) -> RemoteLogs:
    """Return a reader of all its files."""
    news = [] if told is None else told
    return RemoteLogs(host, None, lambda name, silent: news.append((name, silent)))


def test_the_tail_comes_first_then_what_is_new(host: Host) -> None:
    """Each line once."""
    write(host, 1, 2)
    reader = logs(host)
    assert seqs(tails_of(reader.streams(), 1 << 20, traces=True)[0]) == [1, 2]
    assert reader.read_new() == []
    write(host, 3)
    assert seqs(reader.read_new()) == [3]


def test_a_tail_longer_than_an_answer_is_read_in_pieces(host: Host) -> None:
    """And one that is cut off says where."""
    write(host, *range(200), pad=1000)
    found, cut = tails_of(logs(host).streams(), 1 << 20, traces=True)
    assert (seqs(found), cut) == ([*range(200)], [])
    found, cut = tails_of(logs(host).streams(), 10_000, traces=True)
    assert seqs(found) == [*range(200 - len(found), 200)]
    assert cut == found[:1]


def test_rotation_loses_nothing(host: Host) -> None:
    """The rest of the old file, then the new one; a later tail begins in the old one."""
    write(host, 1)
    reader = logs(host)
    tails_of(reader.streams(), 1 << 20, traces=True)
    write(host, 2)
    log = host.directory / "n2" / "log.jsonl"
    log.rename(log.with_name("log.jsonl.1"))
    write(host, 3)
    assert seqs([*reader.read_new(), *reader.read_new(), *reader.read_new()]) == [2, 3]
    assert seqs(tails_of(logs(host).streams(), 1 << 20, traces=True)[0]) == [1, 2, 3]


def test_much_at_once_does_not_keep_another_file_waiting(host: Host) -> None:
    """All of it comes, with as many questions as it takes, in one call."""
    reader = logs(host)
    tails_of(reader.streams(), 1 << 20, traces=True)
    write(host, *range(300), stream="n2/trace.jsonl", pad=1000)
    write(host, 1000)
    found = [*reader.read_new(), *reader.read_new()]
    assert sorted(seqs(found)) == [*range(300), 1000]


def test_times_are_ours(host: Host) -> None:
    """Whatever the clocks there show, lines stand where they belong among those of this host."""
    host.ahead_ns = HOUR_NS
    write(host, 1)
    before_ns = clock.monotonic_ns()
    (line,) = tails_of(logs(host).streams(), 1 << 20, traces=True)[0]
    assert abs(line.mono_ns - before_ns) < 1_000_000_000
    assert not line.old


def test_a_silent_host_is_announced_once_and_resumed(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It holds nobody up, and no line is lost."""
    told: list[Any] = []
    reader = logs(host, told)
    tails_of(reader.streams(), 1 << 20, traces=True)
    host.silent = True
    write(host, 1)
    now = clock.monotonic_ns
    for later_ms in (0, 100, WAIT_MS + 200, 2 * WAIT_MS + 300, 3 * WAIT_MS + 400):
        monkeypatch.setattr(clock, "monotonic_ns", lambda late=later_ms: now() + late * 1_000_000)
        assert reader.read_new() == []
    assert told == [("10.0.0.2", True)]
    host.silent = False
    assert seqs([*reader.read_new(), *reader.read_new()]) == [1]
    assert told == [("10.0.0.2", True), ("10.0.0.2", False)]


def test_the_log_of_a_gateway_is_read_too(host: Host) -> None:
    """It lies below the supervisor's directory, beside files that are no logs."""
    (host.directory / "supervisor/etcd-n2").mkdir()
    write(host, 1, stream="supervisor/etcd-n2/log.jsonl")
    write(host, 2, stream="supervisor/etcd-n2/lock")
    reader = logs(host)
    assert seqs(tails_of(reader.streams(), 1 << 20, traces=True)[0]) == [1]
    write(host, 3, stream="supervisor/etcd-n2/log.jsonl")
    assert seqs(reader.read_new()) == [3]
