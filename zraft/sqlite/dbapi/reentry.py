"""Lets a program's callback use the connection whose call is running it."""

from collections.abc import Callable


class ReentryGuard:
    """Is open while the layer runs a function, an adapter or an iterator of the program.

    SQLite is then between two steps of its work, just as when `sqlite3` runs such code. What that
    code returns must be converted or dropped before the door shuts, because any object of the
    program may have a `__del__` that uses the connection.

    SQLite keeps the functions, and so the guard. If it led to the handle, only the collector could
    free a forgotten connection, and its write lock.
    """

    def __init__(self) -> None:
        self.is_open = False
        self.groups: set[object] = set()
        """The aggregates that have not ended. After an error, APSW drops them without a call."""

    def run[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Call a function with the door open."""
        was_open = self.is_open
        try:
            self.is_open = True
            return function(*arguments)
        finally:
            self.is_open = was_open
