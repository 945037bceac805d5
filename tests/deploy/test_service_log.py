"""What `host run` writes to stderr, and that no reader can hold it up."""

import contextlib
import json
import os
import socket
import subprocess

import pytest

from tests.cluster.harness import read_events, wait_until
from tests.cluster.machines import PROGRAM, machines
from tests.deploy.playing import WAIT_MS, platform
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.logs.service import QUEUE_BYTES, READ_BYTES, LineQueue, ServiceLog
from zraft.errors import ConfigError
from zraft.events.writer import Telemetry
from zraft.topology.addresses import FIRST_PORT


@contextlib.contextmanager
def ends_of(make):
    reader, writer = make()
    os.set_blocking(reader, False)
    try:
        yield reader, writer
    finally:
        os.close(reader)
        os.close(writer)


def journal():
    return [end.detach() for end in socket.socketpair()]


def read_all(log, reader):
    data = b""
    with contextlib.suppress(BlockingIOError):
        while True:
            log.copy()
            data += os.read(reader, QUEUE_BYTES)
    return [json.loads(line) for line in data.splitlines()]


@pytest.mark.parametrize("make", [os.pipe, journal])
def test_a_reader_that_stalls_gets_the_newest_lines_whole(tmp_path, make):
    with ends_of(make) as (reader, fd), contextlib.closing(ServiceLog(tmp_path, fd=fd)) as log:
        for _ in range(200):
            log.emit("host.waiting", text="x" * 5000)
        log.fail(ConfigError("no \udcff here"))
        assert os.get_blocking(fd), "other processes share it"
        *waiting, failed, skipped = read_all(log, reader)
    assert 100 < len(waiting) < 200
    assert (failed["exit_code"], skipped["event"]) == (78, "host.lines_skipped")


@pytest.mark.needs("linux")
def test_a_terminal_that_stalls_blocks_nothing():
    with ends_of(os.openpty) as (_, fd), contextlib.closing(LineQueue(fd)) as queue:
        assert not all(queue.put(b"x" * 5000) for _ in range(300))


def test_a_reader_that_is_gone_raises_nothing():
    reader, fd = os.pipe()
    with contextlib.closing(LineQueue(fd)) as queue:
        os.close(reader)
        os.close(fd)
        queue.put(b"x")
        assert not queue.flush()


def test_main_events_are_copied_once(tmp_path):
    directory = tmp_path / "n1"
    directory.mkdir()

    def write(reason, **options):
        with contextlib.closing(Telemetry(directory, node="n1", cluster="c", **options)) as node:
            node.emit("supervisor.stopped", reason=reason)

    write("of an earlier run", wall_time_ns=lambda: 0)
    write("first")
    with ends_of(os.pipe) as (reader, fd), contextlib.closing(ServiceLog(tmp_path, fd=fd)) as log:
        log.copy()
        write("before a rotation", rotate_bytes=1)
        write("after it")
        reasons = [line["reason"] for line in read_all(log, reader)]
        assert reasons == ["first", "before a rotation", "after it"]

        (directory / "err").write_text(f"{'x' * 2000}\n" * (READ_BYTES // 1000) + "last words\n")
        *_, last, skipped = read_all(log, reader)
        assert (last["msg"], skipped["event"]) == ("last words", "host.lines_skipped")

        directory.rename(tmp_path / "n1.removed-1")
        assert read_all(log, reader) == []


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_service_tells_of_starts_elections_exits_and_its_own_failure():
    with platform(1) as site:
        site.start(0)
        site.zraft(0, "cluster up")
        site.zraft(0, "node stop n1")
        events = site.events(0)
        wanted = ["host.waiting", "process.spawned", "leader.changed", "process.exited"]
        assert [*dict.fromkeys(one["event"] for one in events if one["event"] in wanted)] == wanted
        assert "role.changed" not in {one["event"] for one in events}
        (host,) = site.hosts
        in_files = read_events(host.home / "default" / "n1")
        copied = [one for one in events if one["node"] == "n1"]
        assert copied == [one for one in in_files if one in copied]

        site.stop(0)
        host.in_process = False
        with socket.create_server((host.address, FIRST_PORT)):
            failed = json.loads(host.zraft("host", "run", "-q", expect=75))
        assert str(FIRST_PORT) in failed["msg"]
        assert failed["error"] in (host.home / "default" / "supervisor" / "err").read_text()
        failed = json.loads(host.zraft("host", "run", "--hosts", "x", "--http", "?", expect=2))
        assert failed["event"] == "host.failed"


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.parametrize("redirection", ["", "2>&-"])
def test_a_full_or_closed_stderr_stops_neither_start_nor_work_nor_exit(redirection):
    with machines(1, in_process=True) as (host,), ends_of(os.pipe) as (_, fd):
        os.set_blocking(fd, False)
        os.write(fd, bytes(4 << 20))
        os.set_blocking(fd, True)
        words = ["sh", "-c", f'exec "$0" host run {redirection}', PROGRAM]
        with subprocess.Popen(words, env=host.environ, stderr=fd) as service:
            try:
                directory = host.home / "default"
                wait_until("it serves", lambda: find_supervisor(directory), timeout_ms=WAIT_MS)
                host.zraft("cluster", "up", "-n", "1")
                host.zraft("cluster", "down", "--purge", "--yes")
                assert service.wait(WAIT_MS / 1000) == 0
            finally:
                service.kill()


def test_a_traceback_names_its_cluster_like_any_other_line(tmp_path):
    path = tmp_path / "n1" / "err"
    path.parent.mkdir()
    path.touch()
    with ends_of(os.pipe) as (reader, fd), contextlib.closing(ServiceLog(tmp_path, fd=fd)) as log:
        log.copy()
        path.write_text("Traceback\n")
        (line,) = read_all(log, reader)
    assert (line["cluster"], line["node"], line["msg"]) == (tmp_path.name, "n1", "Traceback")
