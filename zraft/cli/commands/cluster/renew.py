"""`zraft cluster renew`: update an outdated access file, or the member list of a host."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from zraft.advice import suggest
from zraft.cli.commands.cluster.group import app
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.errors import ControlError
from zraft.inputs.files import read_text
from zraft.inputs.text import printable

if TYPE_CHECKING:
    from zraft.cluster.connect.credentials import AccessFile

TIMEOUT_MS = 5_000


@command(
    app,
    "cluster renew",
    examples=[
        "zraft cluster renew zh1:10.0.0.1:21000/0:Jq3… -C prod",
        "zraft cluster renew zh1:10.0.0.1:21000/0:Jq3… --file prod.zraft",
    ],
)
def renew(
    run: CommandContext,
    code: Annotated[
        list[str], typer.Argument(metavar="CODE", help="The code from zraft host code.")
    ],
    file: Annotated[
        Path | None,
        typer.Option(
            "--file", metavar="FILE", help="Rewrite this access file, not the installed one."
        ),
    ] = None,
    restored: Annotated[
        bool,
        typer.Option("--restored", help="Switch to a cluster that was restored from a backup."),
    ] = False,
) -> int:
    """Learn the hosts' current keys and addresses, if all that this machine knows are outdated.

    It works for an access file, and for a host that was off for long. The machine keeps its own
    key. It trusts the host that the code names, so take the code from a source that you trust.
    """
    from zraft.cluster.connect.credentials import render_access_file
    from zraft.cluster.connect.view import ClusterView
    from zraft.cluster.provision import renew as renewing
    from zraft.storage.files import OS_FILES, DiskStep, replace_file

    run.may_be_outdated = False  # it is, and the errors here say why it stays so
    parsed, timeout_ms = renewing.HostCode.parse(" ".join(code)), run.timeout_ms(TIMEOUT_MS)
    with run.out.working("renewing"):
        if file is None:
            cluster = ClusterView(run.directory, run.cluster_file(), run.environ)
            known = renewing.renew(
                cluster, parsed, run.environ, restored=restored, timeout_ms=timeout_ms
            )
            before, after, members = cluster.file.cluster_id, known.cluster_id, known.members
        else:
            old = _read_access_file(file)
            new = renewing.renew_access(old, parsed, restored=restored, timeout_ms=timeout_ms)
            with DiskStep("write", file):
                replace_file(OS_FILES, file.resolve(), render_access_file(new).encode())
            after, members = new.cluster_id, new.members
            before = after if old.lacks_id else old.cluster_id
    document = {
        "schema": "zraft.cluster.renew/1",
        "ok": True,
        "cluster_id": after,
        "switched": after != before,
        "members": {member.name: member.address for member in members},
    }

    def human() -> None:
        places = [f"{member.name} on {member.host}" for member in members]
        run.out.line(f"renewed {file or run.cluster}: {join_and(places)}")
        if after != before:
            run.out.line("This is a new cluster: restart the programs that used the old one.")

    run.out.result(document, human)
    return EXIT_OK


def _read_access_file(file: Path) -> AccessFile:
    from zraft.cluster.connect.credentials import parse_access_file
    from zraft.cluster.connect.pasted import LIMIT_BYTES

    if not file.is_file():
        raise ControlError(
            f"--file: {printable(str(file))} is not a file",
            why="the access file is rewritten in place",
            try_="without --file, it renews the one that "
            + suggest("cluster use")
            + " has installed",
        )
    text = read_text(str(file), what="the access file", limit_bytes=LIMIT_BYTES)
    return parse_access_file(text, str(file))
