"""The files of a user's durable machine, which writes past the simulated disk to a real one."""

import shutil

from zraft.core.model import Random
from zraft.faults.sqlite_files import databases_in, tear
from zraft.machine.durable.directories import TemporaryDirectories
lazy from zraft.machine.durable.runners import DurableRunners


class RealFiles:
    """A temporary directory that shares the fate of a simulated disk."""

    def __init__(self) -> None:
        self._temporary = TemporaryDirectories()
        self.root = self._temporary.root
        self.runners: DurableRunners | None = None
        """Those of the process that has the files open."""

    def copy(self) -> RealFiles:
        """Return the files as a kill would leave them now."""
        other = RealFiles()
        shutil.copytree(self.root, other.root, dirs_exist_ok=True)
        return other

    def killed(self) -> RealFiles:
        """Close the files, and return them as they were before: a crash tidies nothing up."""
        image = self.copy()
        if self.runners is not None:
            self.runners.close()
        return image

    def lose(self, random: Random) -> None:
        """Tear the files of each `Database`. What another machine has synced is not known."""
        for path in databases_in(self.root):
            tear(path, random)
