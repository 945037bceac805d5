"""`zraft version`: what is installed, for bug reports."""

import platform
from typing import Any

import typer
lazy import msgpack
lazy import zmq

from zraft._version import __version__
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
lazy from zraft.protocol.client import PROTOCOL_VERSION
lazy from zraft.protocol.node import CONTROL_VERSION

app = typer.Typer(add_completion=False, rich_markup_mode=None)


def version_document() -> dict[str, Any]:
    """Return the versions of zraft and of what it uses."""
    return document_of(
        "zraft.version/1",
        zraft=__version__,
        python=platform.python_version(),
        pyzmq=zmq.__version__,
        libzmq=zmq.zmq_version(),
        msgpack=".".join(map(str, msgpack.version)),
        protocol=PROTOCOL_VERSION,
        control=CONTROL_VERSION,
    )


@command(app, "version", examples=["zraft version --json"])
def version(run: CommandContext) -> None:
    """Print the versions of zraft, its libraries, Python and the protocol."""
    document = version_document()

    def human() -> None:
        run.out.line(f"zraft {document['zraft']}")
        for name in ("python", "pyzmq", "libzmq", "msgpack", "protocol", "control"):
            run.out.line(f"  {name:<9}{document[name]}")

    run.out.result(document, human)
