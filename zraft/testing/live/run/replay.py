"""What decides the faults of a `zraft run`, saved in its directory for `--replay`.

The command is not saved, because its arguments may hold credentials.
"""

from pathlib import Path

import msgspec

from zraft._version import __version__
from zraft.advice import suggest
from zraft.errors import ControlError
from zraft.faults.calls.injections import Injection
from zraft.testing.live.directory import read_document
from zraft.text import printable

REPLAY = "replay.json"


class Replay(msgspec.Struct, frozen=True, kw_only=True, tag_field="schema", tag="zraft.replay/1"):
    """The parameters of a run. `version` is that of the zraft that ran it.

    After shrinking, `only` has the strikes that are left. If the run `is_of_search`, `only` has
    a place of `--exhaustive`; without one, the run lists all places.
    """

    seed: int
    kinds: list[str]
    nodes: int
    etcd: bool
    version: str = __version__
    only: list[Injection] | None = None
    is_of_search: bool = False

    def save(self, directory: Path) -> None:
        """Write them into a run directory."""
        (directory / REPLAY).write_bytes(msgspec.json.encode(self) + b"\n")


def read_replay(given: Path) -> Replay:
    """Return the parameters of an earlier run, given its directory or their file.

    Raises:
        ControlError: the directory has none, or they cannot be read.
    """
    path = given if given.is_file() else given / REPLAY
    if not path.is_file():
        raise ControlError(
            f"--replay: {printable(str(given))} is not a run that can be replayed",
            why=f'it has no {REPLAY}, which "zraft run" writes'
            if given.is_dir()
            else "there is no such directory or file",
            try_=suggest("run --replay runs/NAME -- COMMAND"),
        )
    return read_document(path, Replay, "the plan")
