"""A user's command starts as a shell would start it."""

import signal

from tests.cluster.harness import wait_until
from zraft.system.child import Child


def test_a_command_gets_its_variables_and_reports_its_exit_code():
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    child = Child(["sh", "-c", 'exit "$CODE"'], {b"CODE": b"7"}, mask)
    try:
        assert wait_until("the command ends", child.poll, timeout_ms=30_000) == 7
    finally:
        child.close()
