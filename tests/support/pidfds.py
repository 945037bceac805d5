"""Adds the calls for pidfds to a Python that lacks them, such as that of conda-forge."""

ADD_PIDFD_CALLS = """
import os as _os, signal as _signal

if not hasattr(_os, "pidfd_open"):
    import ctypes as _ctypes

    _syscall = _ctypes.CDLL(None, use_errno=True).syscall

    def _call(*words):
        if (result := _syscall(*map(_ctypes.c_long, words))) < 0:
            raise OSError(_ctypes.get_errno(), _os.strerror(_ctypes.get_errno()))
        return result

    _os.pidfd_open = lambda pid, flags=0: _call(434, pid, flags)
    _signal.pidfd_send_signal = lambda pidfd, number: _call(424, pidfd, number, 0, 0)
"""
"""Source to run at the start of a process."""
