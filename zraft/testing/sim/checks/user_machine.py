"""Checks of a user's state machine, for which the simulator has no model.

Three extra replicas apply each committed entry, so that a failure can be traced to its cause:

    exception        the first replica raised an unintended exception
    nondeterminism   the second replica, or at the end another process, reached a different state
    snapshot         the third replica, which is regularly restored from snapshots, diverged
    divergence       a node reached a different state

Run as a program, this module is that other process: it applies the log on its stdin.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import redirect_stdout
from typing import TYPE_CHECKING

from msgspec import msgpack

from zraft.config import Machine
from zraft.core.model import EntryType
from zraft.errors import ZraftError
from zraft.machine.apply import OnError, describe_error
from zraft.machine.base import Ctx
from zraft.machine.failures import SuspectRefusal
from zraft.machine.load import load_machine
from zraft.machine.object_settings import load_objects
from zraft.machine.objects.calls import describe_call
from zraft.machine.replica import Replica
from zraft.machine.sections import Section
from zraft.protocol.client import Reply
from zraft.protocol.entries import Entry, decode_entry, pack
from zraft.testing.sim.checks.history import HistoryChecks, SimOperation
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.reads import ReadChecks
    from zraft.testing.sim.scene import Scene

RESTORE_EVERY = 7  # entries
HASH_SEEDS = ("1", "2")


class UserMachineChecks(HistoryChecks):
    """A `HistoryChecks` for a user's machine: it compares replicas instead of using a model."""

    def __init__(self, scene: Scene, reads: ReadChecks) -> None:
        super().__init__(scene, reads)
        self._names = scene.plan.machine, scene.plan.objects
        self._errors: list[BaseException] = []
        self._first = _new_replica(*self._names, lambda _, error: self._errors.append(error))
        self._twin = _new_replica(*self._names)
        self._restored = _new_replica(*self._names)
        self._log: list[bytes] = []
        self._digests: list[int] = []

    def on_committed(self, index: int, entry: Entry) -> None:
        """Apply the next entry three times; Violation unless all agree."""
        first = self._first
        payload = pack(entry._replace(user=0))
        self._log.append(payload)
        before = first.applied, first.digest()
        frozen = first.snapshot() if index % RESTORE_EVERY == 0 else None
        first.apply(index, payload)
        self._digests.append(first.digest())
        self._check_errors(entry.body)
        self._twin.apply(index, payload)
        if self._twin.digest() != self._digests[-1]:
            raise Violation(
                f"nondeterminism: {self._entry(index)} did different things on two equal replicas."
                " Does it use a clock, random numbers or a global variable?"
            )
        if frozen is not None:  # read only after a later command, as on a real node
            self._restore(frozen, *before)
        self._restored.apply(index, payload)
        if self._restored.digest() != self._digests[-1]:
            raise Violation(
                f"snapshot: {self._entry(index)} did something else after a restore."
                " Does the snapshot lack part of the state, or its order?"
            )

    def _restore(self, frozen: Iterator[Section], applied: Ctx, digest: int) -> None:
        if applied.index % 2:  # a restart; otherwise the snapshot replaces a state
            self._restored.close()
            self._restored = _new_replica(*self._names)
        try:
            self._restored.restore(applied, (section for section in frozen if section[1]))
        except ZraftError as error:
            raise Violation(f"snapshot: {error.what}: {error.why}") from error
        if self._restored.digest() != digest:
            raise Violation(
                f"snapshot: the state restored at index {applied.index} is not the one saved."
                " Does snapshot() freeze all of it, and restore() replace all of it?"
            )

    def invoke(self, operation: SimOperation) -> None:
        """Record an invocation. Run a query locally too, to detect its exceptions."""
        self.operations.append(operation)
        if operation.kind == "query":
            self._first.query(operation.body)
            self._check_errors(operation.body)

    def on_ok(self, operation: SimOperation, reply: Reply) -> None:
        """Record a success. Results are part of the digests, which `on_applied` compares."""
        operation.status, operation.index = "ok", reply.index

    def on_applied(self, member_id: int, index: int, digest: int) -> None:
        """Compare a node's state with that of the replicas here."""
        if index and digest != self._digests[index - 1]:
            raise Violation(
                f"divergence: node {member_id} has another state after {self._entry(index)}."
                " Does a command depend on when or where it runs?"
            )

    def finish(self) -> None:
        """Apply the log in other processes, where sets have another order and time has passed."""
        others = [self._digests_elsewhere(hash_seed) for hash_seed in HASH_SEEDS]
        for one, other in (others, (others[0], self._digests)):  # the repeatable pair first
            for index, (ours, theirs) in enumerate(zip(one, other, strict=True), 1):
                if ours != theirs:
                    raise Violation(
                        f"nondeterminism: {self._entry(index)} did something else in another"
                        " process. Does it iterate over a set, or use hash(), a clock or a pid?"
                    )

    def close(self) -> None:
        """Close the files of durable machines."""
        for replica in (self._first, self._twin, self._restored):
            replica.close()

    def _digests_elsewhere(self, hash_seed: str) -> list[int]:
        done = subprocess.run(
            [sys.executable, "-P", "-m", __name__, *self._names],
            input=pack(self._log),
            env={
                **os.environ,
                "PYTHONHASHSEED": hash_seed,
                "PYTHONPATH": os.pathsep.join(sys.path),
            },
            capture_output=True,
            check=False,
        )
        if done.returncode:
            last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise Violation(f"exception: another process could not apply the log: {last_line}")
        return [int(word) for word in done.stdout.split()]

    def _check_errors(self, body: bytes) -> None:
        self._errors[:] = [error for error in self._errors if type(error) is not SuspectRefusal]
        if self._errors:
            raise Violation(f"exception: {_shown(body)} raised {describe_error(self._errors[0])}")

    def _entry(self, index: int) -> str:
        entry = decode_entry(self._log[index - 1])
        what = _shown(entry.body) if entry.type == EntryType.COMMAND else "the entry"
        return f"{what} at index {index}"


def _new_replica(machine: str, objects: str, on_error: OnError | None = None) -> Replica:
    return Replica(load_machine(machine), on_error, load_objects(Machine(objects=objects)))


def _shown(body: bytes) -> str:
    return describe_call(body) or f"{body!r:.200}"


def _apply_stdin(machine: str, objects: str) -> None:
    out = sys.stdout
    with redirect_stdout(sys.stderr):  # the machine may print
        replica = _new_replica(machine, objects)
        for index, payload in enumerate(msgpack.decode(sys.stdin.buffer.read()), 1):
            replica.apply(index, payload)
            out.write(f"{replica.digest()}\n")


if __name__ == "__main__":
    _apply_stdin(*sys.argv[1:])
