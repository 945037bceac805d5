"""Decides whether a node may be restarted after an unexpected exception.

For the data, such a restart equals one after kill -9. So a bug in the node's I/O need not cost the
cluster a member. But a node whose log or state is in doubt stays down, because it could spread the
damage. Only the node has the traceback, so it writes the verdict into `exit.json`. Without that
verdict, as on a full disk, the supervisor leaves the node down.
"""

import contextlib
import os
import traceback
from types import FrameType

from zraft.errors import HOPELESS_EXITS, ZraftError

CRASH_LOG_VARIABLE = "TEST_ZRAFT_CRASH_LOG"
_LOOP = "zraft.node.loop"
_KEEPERS_OF_STATE = ("zraft.core.", "zraft.storage.", "zraft.machine.")


def may_restart_after(error: BaseException) -> bool:
    """Return whether this is a bug in the running loop that casts no doubt on the log or state."""
    frames = _frames_since_iteration(error)
    if isinstance(error, ZraftError) or _LOOP not in map(_module_of, frames):
        return False  # outside the loop, the node was starting, or saving its last snapshot
    # A bug in a clean-up must not hide why that ran, so earlier exceptions count too.
    while not _casts_doubt(error):
        earlier = error.__context__
        if earlier is None:
            return True
        if earlier.__traceback__ is not None and earlier.__traceback__.tb_frame not in frames:
            return True  # the call that an inner iteration has interrupted was handling it
        error = earlier
        frames += _frames_since_iteration(error)
    return False


def _casts_doubt(error: BaseException) -> bool:
    if isinstance(error, AssertionError | MemoryError):
        return True
    if isinstance(error, ZraftError):
        return error.exit_code in HOPELESS_EXITS
    # Any other exception in those packages is an invariant without an assert.
    modules = map(_module_of, _frames_since_iteration(error))
    return any(module.startswith(_KEEPERS_OF_STATE) for module in modules)


def _frames_since_iteration(error: BaseException) -> list[FrameType]:
    """Leave out the frames before the nearest iteration: inner ones run beneath `machine`."""
    frames: list[FrameType] = []
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if _module_of(frame) == _LOOP:
            frames.clear()
        frames.append(frame)
    return frames


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def tell_tests(error: BaseException) -> None:
    """Report a crash to zraft's own tests, from which the restart would otherwise hide it."""
    if path := os.environ.get(CRASH_LOG_VARIABLE):
        with contextlib.suppress(OSError), open(path, "a", encoding="utf-8") as file:
            traceback.print_exception(error, file=file)
