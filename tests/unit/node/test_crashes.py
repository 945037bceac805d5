"""After which exceptions a node may be restarted."""

from functools import partial
from types import FunctionType

import pytest
import zmq

from zraft.errors import ConfigError, DecodeError, StorageError
from zraft.node.crashes import may_restart_after
from zraft.node.loop import Loop

TURN = f"zraft.node.process {Loop.__module__} zraft.node.server.iteration"
INNER_TURN = f"{TURN} zraft.machine.replica shop zraft.machine.inner_iterations {Loop.__module__}"


def raised(error, modules):
    """Return the exception after it has passed through a frame of each module."""

    def call():
        raise error

    def frame(inner):
        inner()

    for module in reversed(modules.split()):
        call = partial(FunctionType(frame.__code__, {"__name__": module}), call)
    with pytest.raises(type(error)):
        call()
    return error


@pytest.mark.parametrize("kind", [zmq.ZMQError, KeyError, OSError])
@pytest.mark.parametrize(
    ("modules", "expected"),
    [
        (f"{TURN} zraft.transport.peers", True),
        (f"{INNER_TURN} zraft.transport.peers", True),
        (f"{TURN} zraft.core.raft", False),
        (f"{TURN} zraft.storage.wal zraft.system.files", False),
        (f"{TURN} zraft.machine.replica shop", False),
        (f"{INNER_TURN} zraft.core.raft", False),
        ("zraft.node.process zraft.transport.peers", False),
    ],
)
def test_the_frames_since_the_nearest_turn_decide(kind, modules, expected):
    assert may_restart_after(raised(kind(1), modules)) == expected


@pytest.mark.parametrize("kind", [AssertionError, MemoryError, ConfigError, StorageError])
def test_some_exceptions_are_left_to_their_exit_codes(kind):
    assert not may_restart_after(raised(kind("what"), TURN))


@pytest.mark.parametrize(
    ("earlier", "expected"), [(AssertionError, False), (ConfigError, False), (DecodeError, True)]
)
def test_a_bug_in_a_clean_up_hides_no_fatal_error(earlier, expected):
    error = raised(KeyError(), TURN)
    error.__context__ = earlier("what")
    assert may_restart_after(error) == expected
