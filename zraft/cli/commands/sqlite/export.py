"""`zraft sqlite export`: write a database of a cluster or of a backup to a file."""

import os
from pathlib import Path
from typing import Any

from zraft.advice import Advice, suggest
from zraft.cli.commands.backup.continuous import TransferReporter
from zraft.cli.commands.sqlite.verbs import (
    File,
    Name,
    app,
    commit_fields,
    commit_text,
    need_apsw,
    opened,
    path_of,
)
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
from zraft.cli.parameters import option, switch
from zraft.cli.shared.before import Before, parse_time
from zraft.errors import ControlError, NotFound
from zraft.inputs.times import format_time
from zraft.inputs.units import format_ms, rounded_size
from zraft.system.interrupts import exit_on_signals
from zraft.text import is_url
lazy from zraft.cluster.backup.continuous.destinations import FETCH_TIMEOUT_MS, open_destination
lazy from zraft.sqlite.admin.catalog import exists
lazy from zraft.sqlite.admin.exporting import (
    check_target,
    export_file,
    export_from_backup,
    export_from_copy,
)
lazy from zraft.sqlite.admin.past import Period
lazy from zraft.sqlite.store.layout import NAME_RULE, is_name

_Outcome = tuple[dict[str, Any], list[str]]
"""The fields of the JSON, and the lines that follow the first of the text."""


@command(
    app,
    "sqlite export",
    examples=[
        "zraft sqlite export shop copy.sqlite3",
        "zraft sqlite export shop good.db --before 14:05",
        "zraft sqlite export shop good.db --from s3://backups/prod --before 1d",
        "zraft sqlite export shop staging.db --from latest.zbak",
    ],
)
def export(
    run: CommandContext,
    name: Name,
    file: File,
    yes: bool = switch("Overwrite a file without asking."),
    before: Before = None,
    source: str | None = option(
        "SOURCE", "Read a continuous copy or a backup file, and no cluster.", names="--from"
    ),
    chain: str | None = option("NAME", "Use this chain of the continuous copy."),
) -> None:
    """Write a database to an SQLite file, as it is at one moment. Writers can go on.

    With --before, that is an earlier moment from the store's history, which by default lasts for
    at most an hour. For earlier ones, add --from with the destination of `backup follow`.
    """
    need_apsw()
    path, before_us = path_of(file), None if before is None else parse_time("--before", before)
    # The exact time, because a duration means a later one when the command is repeated.
    exact = None if before_us is None else format_time(before_us)
    again = suggest("sqlite export", name, file, from_=source, chain=chain, before=exact)
    if source is not None:
        _check_source(source, name, path, selects=not (before is None and chain is None))
        if check_target(path) and not yes:
            yes = _agrees(run, file, again)
        fields, lines = _from_backup(run, name, path, source, before_us, chain, may_replace=yes)
    elif chain is not None:
        raise ControlError("--chain needs --from", try_="name the destination of backup follow")
    else:
        with opened(run, name) as database:
            if check_target(path) and not yes and (before or exists(database)):
                yes = _agrees(run, file, again)
            with exit_on_signals():
                size, period = export_file(
                    database, path, TransferReporter(run.out), may_replace=yes, before_us=before_us
                )
        fields, lines = _describe(period) if period else ({}, [])
        fields = {"size_bytes": size, **fields}
    first = f'OK  exported "{name}" to {file} ({rounded_size(fields["size_bytes"])})'
    document = document_of("zraft.sqlite.export/1", name=name, file=file, **fields)
    run.out.result(document, lambda: run.out.lines([first, *lines]))


def _agrees(run: CommandContext, file: str, again: Advice) -> bool:
    confirm(run, f"Overwrite {file}", flag="--yes", again=again)
    return True


def _describe(period: Period) -> _Outcome:
    last, first = period.last_commit, period.next_commit
    fields = {"last_commit": commit_fields(last), "next_commit": commit_fields(first)}
    lines = [f"last commit in the file: {commit_text(last)}"]
    if period.is_dropped:
        lines.append("then a drop, whose time is unknown: the file has the last state before it")
    lines.append(f"first commit left out:   {commit_text(first)}")
    if not (first or period.is_dropped):
        lines.append(
            "so this is the present state; to undo its last commit, give that commit's time"
        )
    return {**fields, "dropped": period.is_dropped}, lines


def _is_destination(source: str) -> bool:
    return is_url(source) or os.path.isdir(source)  # noqa: PTH112  # Path's raises on EACCES


def _check_source(source: str, name: str, path: Path, *, selects: bool) -> None:
    """Refuse what would fail only after a long download, be ignored, or destroy the backup."""
    if not is_name(name):
        raise ControlError(f'"{name:.200}" cannot name a database', try_=NAME_RULE)
    if _is_destination(source):
        return
    if not os.path.lexists(source):
        raise NotFound(
            f'there is no file or folder "{source}"',
            try_="--from takes a backup file, or the folder or s3:// URL that backup follow got",
        )
    if selects:
        raise ControlError(
            f"--before and --chain need a continuous copy, and {source} is a file",
            why="a backup file has the state of one moment",
            try_="leave them out, or give --from the destination of backup follow",
        )
    if os.path.realpath(source) == os.path.realpath(path):
        raise ControlError(f"the export would overwrite the backup {source}", try_="another FILE")


def _from_backup(
    run: CommandContext,
    name: str,
    path: Path,
    source: str,
    before_us: int | None,
    chain: str | None,
    *,
    may_replace: bool,
) -> _Outcome:
    report, fetched, gaps = TransferReporter(run.out), None, []
    with exit_on_signals():
        if _is_destination(source):
            destination = open_destination(
                source,
                timeout_ms=run.timeout_ms(FETCH_TIMEOUT_MS),
                on_retry=lambda text: None if run.out.machine else run.out.warning(text),
            )
            found, fetched = export_from_copy(
                destination,
                name,
                path,
                report,
                may_replace=may_replace,
                before_us=before_us,
                chain=chain,
            )
        else:
            backup = Path(source).absolute()
            found = export_from_backup(backup, name, path, report, may_replace=may_replace)
    if fetched and before_us is not None:
        gap = format_ms(max(0, before_us - parse_time("--before", fetched.time)) // 1000)
        gaps = [f"it may lack the commits of the last {gap} before the time of --before"]
    cluster, last = found.backup.origin.cluster, found.last_commit
    moment = f" as of {fetched.time} ({format_ms(max(0, fetched.age_ms))} ago)" if fetched else ""
    fields = {
        "size_bytes": found.head.size,
        "cluster": cluster,
        "time": fetched and fetched.time,
        "last_commit": commit_fields(last),
    }
    return fields, [
        f"from a backup of cluster {cluster}{moment}",
        *gaps,
        *([f"last commit in the file: {commit_text(last)}"] if last else []),
    ]
