"""Two errors of the VFS that tell the DB-API layer more than they tell SQLite.

APSW raises the very exception that a VFS has raised, so its class arrives unchanged.
"""

import sys

import apsw


class FailedCommit(apsw.IOError):
    """Stands in for whatever has ended a commit, so that SQLite sees a plain I/O error.

    After another code, SQLite would go on showing the commit's rows while a cursor is open. And it
    would repeat the code of an unknown outcome for later reads.
    """

    def __init__(self, original: BaseException) -> None:
        super().__init__(str(original))
        self.original = original


class Aftermath(apsw.IOError):
    """A call is refused because an earlier one has failed.

    SQLite may make both calls in one step, for example to roll back. APSW then raises the later
    exception, with the earlier one as its context. That would turn Ctrl-C into an error of SQL.
    """

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.handled = sys.exception()
        """What the program was handling when it made this step. It has seen that already."""


def first_of_step(error: BaseException) -> BaseException:
    """Return the exception that the caller of one step of SQLite has to see."""
    while isinstance(error, Aftermath):
        earlier = error.__context__
        if earlier is None or earlier is error.handled:
            break
        error = earlier
    return error.original if isinstance(error, FailedCommit) else error
