"""SQLite databases in a zraft cluster, with the interface of `sqlite3`.

dbapi           the interface of `sqlite3` over APSW
file_controls   how the DB-API layer tells the VFS what a statement is going to do
"""

try:
    import apsw  # noqa: F401
except ModuleNotFoundError as error:
    if error.name != "apsw":
        raise
    raise ModuleNotFoundError(
        "zraft.sqlite needs the library APSW. Install zraft with its extra `sqlite`,"
        " or run: pip install apsw",
        name="apsw",
    ) from None
