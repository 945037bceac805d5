"""`zraft backup restore app.sqlite --object app:Shop`: a cluster from an ordinary SQLite file."""

from __future__ import annotations

from pathlib import Path

from zraft.advice import suggest
from zraft.cli.commands.backup.restore import RestoreFlags, restore_backup
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext
from zraft.errors import ControlError


def import_database(
    run: CommandContext, path: Path, flags: RestoreFlags, *, confirmed: bool
) -> None:
    """Convert the file to a temporary backup, and restore that."""
    from zraft.cluster.backup.sources import check_sqlite
    from zraft.cluster.backup.sqlite_source import imported_source, plan_import

    assert flags.object is not None, "it is an import"
    check_sqlite(path)
    if flags.with_settings or flags.with_users or flags.skip_hash_check:
        raise ControlError(
            "--with-settings, --with-users and --skip-hash-check are not for an SQLite file",
            try_="the same command without them",
        )
    plan = plan_import(path, flags.object, run.directory, directory=flags.dir, nodes=flags.nodes)
    if not confirmed:
        what = f'Create cluster "{run.cluster}" from {path}'
        confirm(
            run,
            what,
            flag="--yes",
            again=suggest("backup restore", path).with_flags(*flags.words()),
        )
    with imported_source(plan, run.out) as source:
        restore_backup(run, source.backup.path, flags, confirmed=True, source=source)
