"""Progress reports during long operations: reading the log, verifying and loading a snapshot.

While such work lasts, the node answers late or not at all. So it writes its progress to
`progress.json`, where the supervisor and commands find it, and to the readiness pipe during a
start. A state machine may compute for long without reading a chunk; then the file stays as it is,
and readers see from the process's CPU time that the work continues (`cluster/ownership`).
"""

from collections.abc import Callable, Iterator
from pathlib import Path

from zraft import clock
from zraft.core.model import SnapshotMeta
from zraft.events.spec import EventReporter
from zraft.node.process_files import ReadyPipe, remove_progress_file, write_progress_file
from zraft.storage.base import Identity
from zraft.storage.files import OS_FILES, Files
from zraft.storage.snapshots.format import Chunk
from zraft.storage.snapshots.store import SnapshotStore

REPORT_EVERY_MS = 250  # well below the shortest `supervisor.start_timeout_s`


class LoadProgress:
    """The progress reports of one process."""

    def __init__(
        self, directory: Path, ready_pipe: ReadyPipe, locate: Callable[[Path], Path] = Path
    ) -> None:
        """Reports go to `directory` and, during start-up, to `ready_pipe`."""
        self.is_shown = False
        """Whether the file exists."""
        self.on_step: Callable[[], None] | None = None
        """Runs before each step of the work; it may raise to abandon it."""
        self._directory = directory
        self._locate = locate
        self._ready_pipe = ready_pipe
        self._steps = 0
        self._due_ms = clock.now_ms() + REPORT_EVERY_MS  # short work is never reported

    def report(self, text: str, *, may_block: bool = False) -> None:
        """Count a step and report periodically; immediately if the next step `may_block`."""
        if self.on_step is not None:
            self.on_step()
        self._steps += 1
        now_ms = clock.now_ms()
        if now_ms >= self._due_ms or may_block:
            self._due_ms = now_ms + REPORT_EVERY_MS
            self.is_shown = True
            write_progress_file(self._locate(self._directory), text, self._steps)
        self._ready_pipe.progress(text)

    def clear(self) -> None:
        """Remove the progress file, including one that a killed process left behind."""
        self.is_shown = False
        remove_progress_file(self._locate(self._directory))


class ReportingStore(SnapshotStore):
    """A snapshot store that reports how much of a snapshot the state machine has read."""

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        *,
        files: Files = OS_FILES,
        report: EventReporter,
        progress: LoadProgress,
        locate: Callable[[Path], Path] = Path,
    ) -> None:
        """Take the arguments of `SnapshotStore`, and where to report."""
        super().__init__(
            directory,
            identity,
            files=files,
            report=report,
            on_checked=lambda: progress.report("checking its snapshot"),
            locate=locate,
        )
        self._progress = progress

    def read(self, meta: SnapshotMeta) -> Iterator[Chunk]:
        """Yield the chunks, as `SnapshotStore.read` does."""
        read_bytes = 0
        self._progress.report("loading its snapshot", may_block=True)
        for section, chunk in super().read(meta):
            read_bytes += len(chunk)
            self._progress.report(f"loading its snapshot, {100 * read_bytes // meta.size_bytes} %")
            yield section, chunk
