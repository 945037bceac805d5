"""Crashes a simulated process within an iteration, after a number of disk or send steps."""

import errno
import os
from dataclasses import dataclass
from pathlib import Path

from zraft.testing.sim.env.disk import Stopped


@dataclass(slots=True, eq=False)
class CrashTrigger:
    """A countdown of I/O steps. At zero, the process crashes or its disk fails."""

    steps: int = 0  # 0: it is disarmed
    power: bool = False
    """Whether the process ends by a power cut."""
    error: bool = False
    """Whether the disk fails instead; the process then runs until it handles the error."""
    at_sync: bool = False

    def arm(
        self, steps: int, *, power: bool = False, error: bool = False, at_sync: bool = False
    ) -> None:
        """Arm the trigger: crash the process, or fail the disk, after this many steps.

        With `at_sync`, only the sync of a written batch counts as a step. That is when a power cut
        can tear the batch.
        """
        self.steps, self.power, self.error = steps, power, error
        self.at_sync = at_sync

    def disarm(self) -> None:
        """Disarm the trigger."""
        self.steps = 0
        self.error = False

    def count_step(self, *, at_disk: Path | None = None) -> None:
        """Count one step: a disk operation on the path `at_disk`, or else a send.

        Raises:
            Stopped: the process ends here.
            OSError: the disk fails here.
        """
        self.steps -= 1
        if self.steps > 0:
            return
        if self.error:
            if at_disk is None:
                self.steps = 1  # the next step of the disk fails
                return
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(at_disk))
        raise Stopped
