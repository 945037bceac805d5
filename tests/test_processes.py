"""The tests find every process that they have started, so that none is left behind."""

import contextlib
import os
import subprocess

import pytest

from tests.cluster.machines import machines
from tests.conftest import processes_left
from tests.support.processes import with_variable

pytestmark = pytest.mark.needs("linux")


@contextlib.contextmanager
def running(command, environ):
    with subprocess.Popen(["/bin/sh", "-c", command], env=environ) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def test_a_process_is_found_during_an_exec(tmp_path):
    again = 'exec /bin/sh -c "$AGAIN"'
    with running(again, {"AGAIN": again, "MARK": str(tmp_path)}) as pid:
        assert [with_variable("MARK", tmp_path) for _ in range(30)] == [[pid]] * 30


def test_the_search_ends_at_a_process_without_variables_and_at_a_zombie(tmp_path):
    marked = {"MARK": str(tmp_path)}
    with subprocess.Popen(["/bin/cat"], env={}, stdin=subprocess.PIPE), running("", marked) as pid:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert with_variable("MARK", tmp_path) == []


def test_a_process_of_another_host_belongs_to_the_run():
    with (
        machines(1) as (host,),
        subprocess.Popen(["/bin/cat"], env=host.environ, stdin=subprocess.PIPE) as process,
    ):
        assert process.pid in processes_left()
