"""What `zraft.system` promises on every system. CI runs this with and without Linux's calls."""

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from zraft.client.net.polling import Poller
from zraft.client.net.threads import start_thread
from zraft.config import Config
from zraft.node.setup import raft_settings
from zraft.system import IS_LINUX, processes
from zraft.system.locks import lock_holder, take_flock
from zraft.system.peers import PeerProcesses

pytestmark = pytest.mark.portable

HUNG_MS = 120_000


@contextmanager
def running(program, *words):
    """Yield a Python process, and the first line that it prints. It then waits."""
    command = [sys.executable, "-uc", f"import os, sys\n{program}\ninput()", *map(str, words)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        try:
            yield child, child.stdout.readline()
        finally:
            child.kill()


def is_readable(fd, within_ms):
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(within_ms))


def test_a_process_is_watched_through_a_pause_to_its_end():
    program = "from zraft.system.processes import read_stat; print(read_stat(os.getpid())[1])"
    with running(program, "a word") as (child, start):
        assert processes.read_stat(child.pid).start_ticks == int(start)
        assert processes.read_command(child.pid)[-1] == "a word"
        assert (child.pid, os.getpid(), os.getpgrp()) in processes.parents_and_groups()
        pidfd = processes.open_pidfd(child.pid)
        processes.signal_pidfd(pidfd, signal.SIGSTOP)
        os.waitpid(child.pid, os.WUNTRACED)
        assert processes.read_stat(child.pid).stopped
        assert not is_readable(pidfd, 50)
        processes.signal_pidfd(pidfd, signal.SIGKILL)
        assert is_readable(pidfd, HUNG_MS)
        assert processes.read_stat(child.pid).ended
    assert processes.read_stat(child.pid) is None
    with pytest.raises(ProcessLookupError):
        processes.signal_pidfd(pidfd, signal.SIGKILL)
    os.close(pidfd)
    with pytest.raises(ProcessLookupError):
        processes.open_pidfd(child.pid)


HELPER = """
import subprocess
subprocess.Popen([sys.executable, "-uc", '''
import os, time, zraft.system.signals
zraft.system.signals.end_with_parent(os.getppid())
print(os.getpid())
time.sleep(600)'''])
"""
COMMAND = """
from zraft.system.child import Child
child = Child(["sleep", "600"], {}, [])
print(child.pid)
"""


@pytest.mark.parametrize("program", [HELPER, COMMAND], ids=["helper", "command"])
def test_a_child_ends_when_its_parent_is_killed(program):
    with running(program) as (_, pid):
        pidfd = processes.open_pidfd(int(pid))
        assert not is_readable(pidfd, 200)
    assert is_readable(pidfd, HUNG_MS)
    os.close(pidfd)


def test_a_lock_has_a_holder_until_it_is_closed_and_its_copy_has_none(tmp_path):
    (tmp_path / "a").mkdir()
    path = tmp_path / "a/lock"
    with path.open("w") as first, path.open() as second:
        assert lock_holder(path) is None
        take_flock(first.fileno(), path)
        with pytest.raises(BlockingIOError):
            take_flock(second.fileno(), path)
        assert lock_holder(path) == os.getpid()
        assert lock_holder(shutil.copytree(path.parent, tmp_path / "b") / "lock") is None
    assert lock_holder(path) is None


def test_the_process_behind_a_connection_is_found():
    program = "import socket; s = socket.create_connection(('127.0.0.1', sys.argv[1])); print()"
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        running(program, server.getsockname()[1]) as (child, _),
        server.accept()[0] as accepted,
    ):
        assert processes.has_sockets(child.pid, 1)
        assert not processes.has_sockets(child.pid, 2)
        assert PeerProcesses().pid_of(accepted.getpeername(), accepted.getsockname()) == child.pid


def test_the_user_behind_a_connection_is_known_only_while_its_socket_is_open():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        server.accept()[0] as accepted,
    ):
        ends = accepted.getpeername(), accepted.getsockname()
        assert PeerProcesses().uid_of(*ends) == os.geteuid()
        client.close()
        assert PeerProcesses().uid_of(*ends) is None
        assert PeerProcesses().uid_of(ends[1], ("127.0.0.1", 1)) is None, "only a listener is there"


def test_a_wait_ends_when_another_thread_adds_a_readable_descriptor():
    poller, (ours, theirs) = Poller(), socket.socketpair()
    with ours, theirs:
        theirs.send(b".")
        poller.wait(1)

        def add():
            assert not is_readable(theirs, 50)  # the wait has usually begun by then
            poller.register(ours.fileno())

        join = start_thread("add", add)
        assert poller.wait(HUNG_MS)
        join()
        assert ours.fileno() in poller.wait(0)
    poller.close()


def test_only_on_linux_does_a_refused_connection_end_a_lease():
    assert raft_settings(Config(), "ipc").hint_ends_promise is IS_LINUX
