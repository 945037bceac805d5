"""What the part for the user's code needs from outside, beyond the kernel's `Environment`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, Protocol

from zraft.machine.durable.directories import Directories
from zraft.machine.snapshot_checks import RunCheck, run_here
from zraft.node.server.user_code.verification.verifier import VerificationPorts

if TYPE_CHECKING:
    from zraft.machine.database.file_pins import Answer, Attempt, Job
    from zraft.machine.database.scans import Scanner


class WorkerPort(Protocol):
    """The process that runs long queries. No method waits."""

    attempt: Attempt
    """Runs a query in the node, and interrupts it if it is a long one."""

    @property
    def is_idle(self) -> bool:
        """Whether `begin` may be called."""
        ...

    @property
    def is_missing(self) -> bool:
        """Whether there is no worker, not even one that is about to be ready."""
        ...

    def check_variables(self) -> None:
        """Go missing if a job might see other variables of the user's modules than the node has."""
        ...

    def begin(self, job: Job) -> None:
        """Start a job. It gets one answer, even if the worker dies, unless it is cancelled."""
        ...

    def cancel(self) -> None:
        """Give up the job, if it has no answer yet."""
        ...

    def receive(self) -> Answer | None:
        """Return the job's answer if it has come. Call this in each full iteration."""
        ...


class InnerIterationPort(NamedTuple):
    """The node's loop, as a long call of the user's code sees it."""

    run_iteration: Callable[[], None]
    """Runs one inner iteration, which must call `Iteration.run`."""
    clock_ns: Callable[[], int]
    """Times the call."""


class UserCodePorts(NamedTuple):
    """A node passes all that applies to its classes. A test may leave the optional ones out."""

    verification: VerificationPorts
    directories: Directories | None = None
    """For the files of durable machines. Without it, they get temporary ones."""
    inner_iterations: InnerIterationPort | None = None
    """Without it, a long call blocks the node."""
    worker: WorkerPort | None = None
    """Without it, no query is interrupted."""
    scanner: Scanner | None = None
    """Checks the copy of a database. Without it, that takes one long step."""
    spare_bytes: Callable[[], int] = lambda: sys.maxsize
    """Returns the free space beyond the disk's reserve."""
    run_check: RunCheck = run_here
    """Runs the check of a low-level machine's snapshot."""
