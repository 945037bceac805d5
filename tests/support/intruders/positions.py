"""Stops a call at a position: a line within one method of the API, and one of the VFS."""

import sys
from contextlib import contextmanager
from inspect import CO_GENERATOR


class _Place:
    """Follows a call through the files below `sources`, until `is_due` says yes."""

    def __init__(self, sources, is_due, intrude):
        self.sources, self.is_due, self.intrude = sources, is_due, intrude
        self.within = [(None, "")]
        self.is_over = False

    def follow(self, frame, event, *, may_stop=True):
        code = frame.f_code
        if self.is_over or not code.co_filename.startswith(self.sources):
            return False
        if event == "call" and (name := _method(frame)):
            self.within.append((frame, name))
        if may_stop and self.is_due((self.within[-1][1], code.co_qualname, frame.f_lineno, event)):
            self.is_over = True
            self.within.clear()
            sys.settrace(None)
            sys.setprofile(None)
            self.intrude()
        elif event == "return" and self.within[-1][0] is frame:
            self.within.pop()
        return True


def _method(frame):
    owner, _, name = frame.f_code.co_qualname.rpartition(".")
    if (owner, name) == ("File", "read"):  # SQLite calls it directly
        return "VFS.read"
    if (owner, name) == ("Calls", "run"):
        function = frame.f_locals["function"]
        return "VFS." + getattr(function, "func", function).__name__.lstrip("_")
    is_public = not name.startswith("_") or name.startswith("__")
    return f"{owner}.{name}" if owner in {"Connection", "Cursor"} and is_public else None


@contextmanager
def at_lines(sources, is_due, intrude):
    """The collector can run in any line."""
    place, before = _Place(sources, is_due, intrude), sys.gettrace()

    def trace(frame, event, _argument):
        return trace if place.follow(frame, event) else None

    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(before)


@contextmanager
def at_signals(sources, is_due, intrude):
    """A handler's exception comes at the start of a function, or after a call of C."""
    place = _Place(sources, is_due, intrude)

    def profile(frame, event, _function):
        # A generator also gets a "call" when it is freed, where no signal can strike.
        is_start = event == "call" and not frame.f_code.co_flags & CO_GENERATOR
        place.follow(frame, event, may_stop=is_start or event == "c_return")

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)
