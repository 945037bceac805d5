"""The end of a supervisor may overtake its last answer."""

import subprocess
import sys
from pathlib import Path

import pytest

from zraft.errors import StorageError
from zraft.protocol.supervisor import Down
from zraft.transport import control
from zraft.transport.control import ControlSockets, RunningSupervisor, SupervisorGone

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ANSWERS = """
import sys, msgspec, zmq
from zraft.errors import StorageError
from zraft.protocol.node import ControlFailure
with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
    router.bind(sys.argv[1])
    assert router.poll(30_000)
    asker, _ = router.recv_multipart()
    router.send_multipart([asker, msgspec.json.encode(ControlFailure.of(StorageError("no room")))])
"""


def test_an_answer_counts_that_comes_after_the_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One process has ended, and another one answers for it. Without an answer, it is gone."""
    endpoint = f"ipc://{tmp_path}/s"
    with subprocess.Popen(["true"]) as ended, ControlSockets(tmp_path) as sockets:
        running = RunningSupervisor(ended.pid, endpoint)
        with pytest.raises(SupervisorGone):
            sockets.ask_supervisor(running, Down(), timeout_ms=60_000)
        monkeypatch.setattr(control, "LAST_ANSWER_MS", 60_000)  # the other one has to start first
        with (
            subprocess.Popen([sys.executable, "-c", ANSWERS, endpoint]),
            pytest.raises(StorageError, match="no room"),
        ):
            sockets.ask_supervisor(running, Down(), timeout_ms=60_000)
