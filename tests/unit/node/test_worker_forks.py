"""The worker passes on the answer of a query's process, whenever that process ends."""

import os
import signal
import socket

from msgspec.msgpack import decode

from zraft.machine.database.file_pins import Answer
from zraft.node.worker import forks
from zraft.node.worker.channel import Channel, Outcome
from zraft.protocol.client import Code


def test_an_answer_that_comes_with_the_end_of_its_process_is_not_lost(monkeypatch):
    def query():
        gate.recv(1)
        return Outcome(Answer(Code.OK, b"rows"))

    def let_it_answer_and_end(pid):
        opener.send(b"!")
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        return False

    monkeypatch.setattr(forks, "POLL_MS", 1)
    monkeypatch.setattr(forks, "_is_running", let_it_answer_and_end)
    monkeypatch.setattr(forks, "_read_offsets", dict)  # those files are pytest's
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    (gate, opener), (node, worker) = socket.socketpair(), socket.socketpair()
    with gate, opener, node, worker:
        forks.Forks(Channel(worker, is_blocking=True)).run(query)
        outcome = decode(Channel(node, is_blocking=True).receive(), type=Outcome)
    assert outcome.answer == Answer(Code.OK, b"rows")
