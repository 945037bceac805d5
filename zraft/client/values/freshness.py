"""Notes that the running code has had an answer from a cluster, through any client.

After a lock, a job or any other answer, it may know of commits that it has not read yet.
"""

from contextvars import ContextVar


class Listener:
    """Counts the answers that the threads and tasks of its context get.

    A flag would not do: one task may get a lock while another's request is under way.
    """

    answers = 0
    outer: Listener | None = None
    """That of the work around this one, which hears the same."""


current_listener: ContextVar[Listener | None] = ContextVar("zraft_listener", default=None)


def note_answer() -> None:
    """Count an answer, or a failure, for the listeners of this context."""
    listener = current_listener.get()
    while listener is not None:
        listener.answers += 1
        listener = listener.outer
