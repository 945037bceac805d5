"""A node's answer to `zraft sql`: one statement, under the rules of every query of the class."""

import sqlite3

import msgspec

from zraft.inputs.units import format_size
from zraft.machine.base import CommandError, Ctx
from zraft.machine.database.connection import words_of
from zraft.machine.database.tables import Tables
from zraft.machine.levels import WITH_HOLDS
from zraft.machine.objects import shell
from zraft.machine.objects.addressed import NOT_A_CALL, SQL_HEAD
from zraft.machine.objects.exact_views import CallAborted
from zraft.machine.objects.values import MISFITS
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.protocol.wire import MAX_RESULT_BYTES

WITH_SQL = WITH_HOLDS
"""Below this level, a member of an older version could forward a read without checking its key."""

_READS = frozenset({"SELECT", "WITH", "VALUES", "EXPLAIN", "PRAGMA"})
_OTHERS = frozenset(
    "INSERT REPLACE UPDATE DELETE CREATE ALTER DROP REINDEX ANALYZE VACUUM ATTACH DETACH"
    " BEGIN COMMIT END ROLLBACK SAVEPOINT RELEASE".split()
)
_ONLY_READS = "zraft sql only reads"
_HOW_TO_WRITE = "to change rows, call a command of the class; to change tables, add a migration"
_ROOM_BYTES = MAX_RESULT_BYTES - 16  # for the heads of the answer's arrays

_decode_request = msgspec.msgpack.Decoder(shell.Sql).decode
_encode = msgspec.msgpack.Encoder().encode


def answer_sql(tables: Tables, ctx: Ctx, request: bytes, *, kind: type, level: int) -> bytes:
    """Answer a request that begins with `SQL_HEAD`. `Tables.end_call` must follow."""
    try:
        asked = _decode_request(request.removeprefix(SQL_HEAD))
    except MISFITS:
        raise CommandError(NOT_A_CALL) from None
    if asked.kind != kind.__name__:
        return _encode(shell.other_class(asked.kind, kind))
    if level < WITH_SQL:
        what = f"zraft sql needs level {WITH_SQL}, and the cluster has level {level}"
        return _encode(shell.Mistake(what, "not all members run zraft 0.8.0 or newer"))
    # The rules refuse these too. But SQLite does not ask them about each kind of statement.
    verb = "".join(words_of(asked.statement)[:1])
    if verb in _OTHERS:
        return _encode(shell.Mistake(f"{verb} is refused", _ONLY_READS, (_HOW_TO_WRITE,)))
    if verb not in _READS:
        why = "one begins with SELECT, WITH, VALUES, EXPLAIN or PRAGMA"
        return _encode(shell.Mistake("this is not a statement", why))
    tables.begin_query(ctx)
    try:
        return _encode(_select(tables, asked.statement))
    except CallAborted as refusal:
        return _encode(shell.Mistake("the statement is refused", f"it {refusal}"))
    except (sqlite3.Error, ValueError) as error:  # older Pythons raise the latter for a NUL
        return _encode(shell.Mistake("the statement failed", f"{error!s:.1000}"))


def _select(tables: Tables, statement: str) -> shell.Selected | shell.Mistake:
    cursor = tables.connection.execute(statement)
    columns = [column[0] for column in cursor.description or ()]
    size_bytes = len(_encode(columns))
    rows: list[tuple[object, ...]] = []
    for row in map(tuple, cursor):
        size_bytes += len(_encode(row))
        if size_bytes > _ROOM_BYTES:
            return shell.Mistake(
                "the result is too large",
                f"only {len(rows):,} rows fit into the {format_size(MAX_FRAME_BYTES)} of a reply",
                (
                    "select fewer rows or columns, as with LIMIT",
                    "zraft backup verify FILE --extract DIR    gives you all tables as a file",
                ),
            )
        rows.append(row)
    return shell.Selected(columns, rows)
