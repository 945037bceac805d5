"""Opens and checks an SQLite file on this machine."""

from pathlib import Path

import apsw

PROGRESS_STEPS = 10_000
OF_THE_PAGES = "*** in database"  # so begins a finding of `quick_check` that is not about rows


def heed_signals(db: apsw.Connection) -> apsw.Connection:
    """Let Python handle Ctrl-C during a connection's long statements."""
    db.set_progress_handler(lambda: False, PROGRESS_STEPS)
    return db


def open_unchanging(path: Path) -> apsw.Connection:
    """Open a file for reading, without locks."""
    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    return heed_signals(apsw.Connection(f"{path.as_uri()}?immutable=1", flags))


def quick_check(db: apsw.Connection) -> list[str]:
    """Return SQLite's findings. We lack the application's collations, functions and extensions."""
    db.pragma("ignore_check_constraints", True)
    try:
        return _findings(db, "PRAGMA quick_check")
    except apsw.SQLError:
        tables = db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
    findings = []
    for (table,) in [("sqlite_master",), *tables]:
        name = str(table).replace("'", "''")
        try:
            findings += _findings(db, f"PRAGMA quick_check('{name}')")
        except apsw.SQLError as error:
            findings.append(f"the table {table!s} was skipped ({error})")
    return findings


def _findings(db: apsw.Connection, pragma: str) -> list[str]:
    return [str(text) for (text,) in db.execute(pragma) if text != "ok"]
