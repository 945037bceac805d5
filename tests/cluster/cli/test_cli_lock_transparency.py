"""A command under `zraft lock` gets the descriptors, signals and terminal of one without it."""

import os
import pty
import re
import select
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.cluster.cli.test_cli_locks import PROGRAM, line, wait_until_gone
from tests.cluster.recipe_fixtures import (  # noqa: F401
    PATIENCE_S,
    client,
    cluster,
    eventually,
    shared,
)
from zraft import clock
from zraft.system.processes import read_stat

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]

TELL_SIGNALS = """
import os, signal
wanted = signal.valid_signals()
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("pid", os.getpid(), flush=True)
while (number := signal.sigwait(wanted)) != signal.SIGTERM:
    print("got", number, flush=True)
"""


@pytest.fixture
def environ(cluster):
    path = f"{Path(PROGRAM).parent}:{os.environ['PATH']}"
    return {**os.environ, "ZRAFT_CLUSTER": cluster.name, "PATH": path}


def bash(environ, script, **options):
    return subprocess.run(
        ["bash", "-c", script],
        env=environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=PATIENCE_S,
        check=False,
        start_new_session=True,
        **options,
    )


@contextmanager
def started(environ, *arguments):
    """Run zraft without a terminal, as cron and systemd do."""
    with subprocess.Popen(
        [PROGRAM, *arguments],
        env=environ,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


# What the command inherits


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    "script",
    [
        "exec 7</dev/null 9>/dev/null; WRAP ls /proc/self/fd",
        "WRAP sh -c 'for n in 0 1 2; do [ -e /dev/fd/$n ] || echo $n >&5; done' 5>&1 <&- >&- 2>&-",
        "trap '' HUP INT TERM USR1; WRAP grep ^Sig[BI] /proc/self/status",
        "env --block-signal=TERM,USR2 --ignore-signal=CHLD WRAP grep ^Sig[BI] /proc/self/status",
        r"WRAP printf '<%s>' $'\xe9\n' '' -- --json --help '*' '$HOME'",
        r"unset ${!LC_*} LANG; X=$'\xff' WRAP env | grep -av '^_=\|^ZRAFT_LOCK_' | sort",
        "umask 027; ulimit -Sn 123; WRAP sh -c 'umask; ulimit -Sn'",
        "WRAP yes | head -1; echo ${PIPESTATUS[0]}",
        "env --ignore-signal=CHLD WRAP sh -c 'exit 9'; echo $?",
        "echo 'echo $0 $1' >plain; chmod +x plain; WRAP ./plain word",
    ],
)
def test_same_output_with_and_without_the_lock(environ, tmp_path, script):
    plain = bash(environ, script.replace("WRAP", ""), cwd=tmp_path)
    wrapped = bash(environ, script.replace("WRAP", "zraft lock same --"), cwd=tmp_path)
    assert plain.stdout
    assert wrapped.stdout == plain.stdout, wrapped.stderr


def test_name_and_owner_may_be_any_bytes_and_never_steer_the_terminal(environ):
    inner = "printenv ZRAFT_LOCK_KEY; zraft lock $N --timeout 10ms -- true"
    done = bash(
        environ, rf"export N=$'\xe9\e'; zraft lock $N --owner $'\e]0;\xff' -- sh -c '{inner}'"
    )
    assert done.stdout.startswith(b"zraft/lock/\xe9\x1b/")
    assert done.returncode == 5
    assert b"taken by \\x1b]0;" in done.stderr
    assert b"\x1b" not in done.stderr


@pytest.mark.thorough
def test_command_runs_although_zraft_cannot_say_that_it_waits(environ, client):
    reader, writer = os.pipe()
    os.close(reader)
    with client.lock("mute"):
        waiter = subprocess.Popen(
            [PROGRAM, "lock", "mute", "--", "sh", "-c", "exit 9"], env=environ, stderr=writer
        )
        os.close(writer)
        eventually("it waits", lambda: client.kv.count("zraft/lock/mute/") == 2 or None)
    assert waiter.wait(PATIENCE_S) == 9


# Signals


def test_each_signal_is_passed_on_once_also_if_it_was_sent_to_the_group(environ):
    with started(environ, "lock", "signals", "--", sys.executable, "-c", TELL_SIGNALS) as holder:
        line(holder)
        for name in "HUP INT QUIT USR1 USR2 ALRM PIPE WINCH TSTP CONT ABRT RTMIN".split():
            number = getattr(signal, f"SIG{name}")
            os.killpg(holder.pid, number)
            assert line(holder) == f"got {number:d}"
        holder.terminate()
        assert holder.communicate(timeout=PATIENCE_S) == ("", "")
        assert holder.returncode == 0


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT])
def test_signal_ends_a_waiter_and_takes_it_out_of_the_line(environ, client, number):
    with client.lock("ended"), started(environ, "lock", "ended", "--", "true") as waiter:
        assert "waiting for" in waiter.stderr.readline()
        waiter.send_signal(number)
        assert waiter.wait(PATIENCE_S) == 128 + number
        assert client.kv.count("zraft/lock/ended/") == 1


def test_command_that_ignores_sigterm_ends_when_zraft_is_killed(environ):
    wrapped = "zraft lock deaf -- sh -c 'echo $$; kill -9 $PPID; exec sleep 600'"
    wait_until_gone(int(bash(environ, f"trap '' TERM; {wrapped}").stdout))


@pytest.mark.thorough
def test_elect_starts_its_command_again_after_a_deleted_key_and_an_outage(environ, cluster, client):
    command = ["sh", "-c", "echo $$ $ZRAFT_LOCK_KEY; exec sleep 600"]
    with started(environ, "elect", "again", "--ttl", "2s", "--", *command) as candidate:
        pid, key = line(candidate).split()
        client.kv.delete(key)
        wait_until_gone(int(pid))
        pid, _ = line(candidate).split()
        cluster.kill("n1")
        wait_until_gone(int(pid))
        cluster.restart("n1")
        assert line(candidate)
        candidate.terminate()
        assert candidate.wait(PATIENCE_S) == 128 + signal.SIGTERM


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("noun", ["lock", "elect"])
@pytest.mark.parametrize(("mode", "code"), [(None, 2), (0o644, 2), (0o755, 126)])
def test_exit_code_for_a_command_that_cannot_run(environ, tmp_path, noun, mode, code):
    """As in 0.4.3: a usage error if that shows before the wait, and 126 afterwards."""
    script = tmp_path / "script"
    if mode is not None:
        script.write_text("#!/no/such/interpreter\n")
        script.chmod(mode)
    with started(environ, noun, "cannot", "--", str(script)) as holder:
        assert holder.wait(PATIENCE_S) == code


def test_command_that_is_removed_during_the_wait_gives_126(environ, client, tmp_path):
    script = tmp_path / "script"
    script.touch(0o755)
    with ExitStack() as held:
        held.enter_context(client.lock("removed"))
        with started(environ, "lock", "removed", "--", str(script)) as waiter:
            assert "waiting for" in waiter.stderr.readline()
            script.unlink()
            held.close()
            assert waiter.wait(PATIENCE_S) == 126


@pytest.mark.thorough
def test_elect_that_was_told_to_end_does_not_run_again(environ, client):
    script = "trap 'echo ending' TERM; echo $ZRAFT_LOCK_KEY; while :; do sleep 0.1; done"
    with started(environ, "elect", "ending", "--", "sh", "-c", script) as candidate:
        key = line(candidate)
        candidate.terminate()
        assert line(candidate) == "ending"
        client.kv.delete(key)
        assert candidate.wait(PATIENCE_S) == 7


@pytest.mark.thorough
def test_waiting_commands_outlast_an_outage(environ, cluster, client):
    with (
        client.lock("long", ttl=600),
        client.election("long", ttl=600, owner="first"),
        started(environ, "lock", "long", "--", "true") as plain,
        started(environ, "lock", "long", "--keep-waiting", "--", "true") as patient,
        started(environ, "elect", "long", "--follow") as follower,
    ):
        assert line(follower) == "first"
        for waiter in (plain, patient):
            assert "waiting for" in waiter.stderr.readline()
        cluster.kill("n1")
        try:
            assert plain.wait(PATIENCE_S) in {3, 6}
            for waiter in (patient, follower):
                assert "still waiting" in waiter.stderr.readline()
        finally:
            cluster.restart("n1")
        for item in client.kv.scan("zraft/election/long/") + client.kv.scan("zraft/lock/long/")[:1]:
            client.kv.put(item.key, "second", lease=item.lease)
        assert line(follower) == "second"
        assert patient.poll() is None


# Terminals


class Terminal:
    """An interactive bash, as a person sees it."""

    def __init__(self, descriptor):
        self._descriptor = descriptor
        self._unread = ""

    def type(self, text):
        os.write(self._descriptor, text.encode())

    def expect(self, pattern):
        """Read up to the next match, and return it."""
        while (found := re.search(pattern, self._unread)) is None:
            assert select.select([self._descriptor], [], [], PATIENCE_S)[0], self._unread
            self._unread += os.read(self._descriptor, 4096).decode(errors="replace")
        self._unread = self._unread[found.end() :]
        return found

    def exit_code(self):
        """Wait for the prompt, and return the exit code that it shows."""
        return int(self.expect(r"<(\d+)>")[1])


@pytest.fixture
def terminal(environ) -> Iterator[Terminal]:
    pid, descriptor = pty.fork()
    if not pid:
        shell = ["bash", "--norc", "--noediting", "-ib"]
        os.execvpe("bash", shell, {**environ, "PS1": "<$?>", "HISTFILE": ""})
    terminal = Terminal(descriptor)
    terminal.exit_code()
    yield terminal
    os.close(descriptor)
    os.waitpid(pid, 0)


def test_command_and_the_rest_of_its_pipeline_share_the_terminal(terminal):
    ask = "read word </dev/tty; echo $word-$0"
    terminal.type(f"echo | zraft lock tty -- sh -c '{ask}' inner\none\n")
    terminal.expect("one-inner")
    assert terminal.exit_code() == 0
    terminal.type(f"zraft lock tty -- yes | sh -c 'read y; {ask}' outer\ntwo\n")
    terminal.expect("two-outer")
    assert terminal.exit_code() == 0


def test_ctrl_c_arrives_once(terminal, tmp_path):
    (tmp_path / "tell.py").write_text(TELL_SIGNALS)
    terminal.type(f"zraft lock once -- {shlex.join([sys.executable, str(tmp_path / 'tell.py')])}\n")
    pid = int(terminal.expect(r"pid (\d+)\s")[1])
    parent = os.getpgid(pid)
    os.kill(parent, signal.SIGSTOP)  # so that a second SIGINT would not merge with the first
    terminal.expect("Stopped")
    terminal.type("fg\n")
    terminal.expect(f"got {signal.SIGCONT:d}")
    terminal.type("\x03")
    terminal.expect(f"got {signal.SIGINT:d}\\s")
    os.kill(parent, signal.SIGUSR1)
    assert f"got {signal.SIGINT:d}\r" not in terminal.expect(f"(?s).*got {signal.SIGUSR1:d}")[0]
    os.kill(parent, signal.SIGTERM)
    assert terminal.exit_code() == 0


def test_ctrl_c_ends_the_script_that_called_zraft(terminal, client):
    terminal.type("bash -c 'zraft lock loop -- sed s/^/got-/; exit 3'\nword\n")
    terminal.expect("got-word")
    terminal.type("\x03")
    assert terminal.exit_code() == 130
    assert client.lock("loop").holder() is None


def test_lost_lock_kills_the_commands_orphans_but_not_its_pipeline(terminal, client):
    script = "(trap '' TERM; sleep 600 & echo orphan $! $ZRAFT_LOCK_KEY); sleep 600"
    terminal.type(f"zraft lock orphans -- sh -c {shlex.quote(script)} | (cat; exit 9)\n")
    orphan, key = terminal.expect(r"orphan (\d+) (\S+)\s").groups()
    client.kv.delete(key)
    assert terminal.exit_code() == 9
    wait_until_gone(int(orphan))


def suspend(terminal, name, ttl):
    """Start a command that echoes, and press Ctrl-Z; return its process and its key."""
    script = "echo pid $$ $ZRAFT_LOCK_KEY; exec sed s/^/got-/"
    terminal.type(f"zraft lock {name} --ttl {ttl} -- sh -c '{script}'\n")
    pid, key = terminal.expect(r"pid (\d+) (\S+)\s").groups()
    terminal.type("\x1a")
    assert terminal.exit_code() == 128 + signal.SIGTSTP
    assert read_stat(int(pid)).stopped
    return int(pid), key


@pytest.mark.thorough
def test_suspended_command_keeps_its_lock_for_longer_than_the_ttl(terminal, client):
    _, key = suspend(terminal, "suspended", "3s")
    clock.pause(4500)
    assert client.lock("suspended").holder().key == key.encode()
    terminal.type("fg\nword\n")
    terminal.expect("got-word")
    clock.pause(4500)
    terminal.type("\x04")
    assert terminal.exit_code() == 0
    assert client.lock("suspended").holder() is None


def test_suspended_command_is_killed_before_it_could_continue_without_its_lock(terminal, client):
    pid, key = suspend(terminal, "taken", "1m")
    client.kv.delete(key)
    wait_until_gone(pid)
    terminal.type("fg\n")
    assert terminal.exit_code() == 7


def test_background_job_stops_to_read_and_continues_in_the_foreground(terminal):
    terminal.type("zraft lock job -- sed 's/^/got-/;q' &\n")
    terminal.expect("Stopped")
    terminal.type("fg\nword\n")
    terminal.expect("got-word")
    assert terminal.exit_code() == 0
