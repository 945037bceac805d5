"""Keeps a node's verified digest and its vote on disk (`zraft.storage.settled`).

Both are written before a reply or a report tells of them, so they survive the process. They are
synced every few seconds, like the end mark, so no write waits for that.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from zraft.core.state import RaftState
from zraft.errors import StorageError
from zraft.events.spec import EventReporter
from zraft.machine.build import Build
from zraft.storage.settled import NO_VERIFIED_DIGEST, VerifiedDigest, VerifiedDigestFile

SYNC_EVERY_MS = 5_000


class Recorder:
    """Decides when the file is written.

    What a quorum relies on must be written, or the node stops. After any other failure the verified
    digest stays true, and only lags.
    """

    def __init__(
        self,
        file: VerifiedDigestFile,
        build: Build,
        boot_id: str,
        st: RaftState,
        report: EventReporter,
    ) -> None:
        """Take over what the file has, as far as it is about this log."""
        self.verified = file.verified
        """The newest verified digest, even if writing it has failed."""
        self.common_build = Build(file.build) if file.build else None
        """The build that the members last had in common, if this member has recorded one."""
        self._file = file
        self._own_build = build
        self._report = report
        self.sync_due_ms = st.now_ms + SYNC_EVERY_MS
        self._has_failed = False
        if file.is_damaged:
            self._report("record.damaged", path=str(file.path))
        index, term, _ = self.verified
        if index > st.log.compacted.index and st.log.term(index) != term:
            self.verified = NO_VERIFIED_DIGEST  # a rescue has truncated or replaced the log
        if file.unrecorded_index is None:  # the file was erased, or is of a release without votes
            file.unrecorded_index = st.log.last_index
        self.unrecorded_index = file.unrecorded_index
        """Up to this entry, a client may have got a result of which this node has no record."""
        if file.boot_id not in ("", boot_id):  # the host went down under the last process
            file.lost_index = st.log.last_index
        self.lost_index, file.boot_id = file.lost_index, boot_id
        """Up to this entry, a power cut may have taken the record of such a result."""
        self._replace()

    @property
    def vote(self) -> VerifiedDigest:
        """The last vote, with the term in which it was cast."""
        return self._file.vote

    @property
    def unchecked_index(self) -> int:
        """The last entry that a durable machine has stored before it was settled, or 0."""
        return self._file.unchecked_index

    def note_unchecked(self, index: int) -> None:
        """Call this before such a commit, so that no later process takes it for settled."""
        self._file.unchecked_index = index
        self._replace()

    @property
    def refused(self) -> range:
        """The entries whose commands this member refuses while its code is ahead."""
        return self._file.refused

    def note_refused(self, indices: range) -> None:
        """Call this before they are applied, so that a replay refuses them too."""
        self._file.refused = indices
        self._replace()

    def write(self, verified: VerifiedDigest) -> None:
        """Record a later entry, which a quorum has recorded already."""
        self.verified = verified
        if not self._has_failed:
            try:
                self._file.write(verified)
            except StorageError as error:
                self._fail(error)

    def write_decision(self, verified: VerifiedDigest) -> None:
        """Record what this leader has counted a quorum for. That is its own vote; StorageError."""
        self._file.write(verified)
        self.verified = verified

    def write_vote(self, vote: VerifiedDigest) -> None:
        """Record a vote; StorageError."""
        self._file.vote = vote
        self._file.write(self.verified)

    def write_promise(self, vote: VerifiedDigest) -> None:
        """Record a vote that no replay could repeat, and so sync it; StorageError."""
        self.write_vote(vote)
        self._file.sync()

    def drop_vote(self) -> None:
        """Forget a vote that is not about this log."""
        self._file.vote = NO_VERIFIED_DIGEST
        self._replace()

    def adopt_build(self) -> None:
        """Record that the members have this node's build in common."""
        if self.common_build != self._own_build:
            self.common_build = self._own_build
            self._replace()

    def sync_regularly(self, now_ms: int) -> None:
        """Make the verified digest durable, and plan the next time."""
        self.sync_due_ms = now_ms + SYNC_EVERY_MS
        if self._has_failed:
            self._replace()
        else:
            with self._tolerating_failure():
                self._file.sync()

    def on_stop(self) -> None:
        """Make the file durable, and say that no power cut can take anything from it."""
        self._file.boot_id = ""
        self._replace()

    def erase(self) -> None:
        """Forget the verified digest, because this node's state has turned out to be wrong."""
        self.verified = NO_VERIFIED_DIGEST
        with self._tolerating_failure():
            self._file.erase()

    def _replace(self) -> None:
        self._has_failed = False
        with self._tolerating_failure():
            self._file.replace(self.verified, (self.common_build or self._own_build).parts)

    @contextmanager
    def _tolerating_failure(self) -> Iterator[None]:
        try:
            yield
        except StorageError as error:
            self._fail(error)

    def _fail(self, error: StorageError) -> None:
        self._has_failed = True
        self._report("record.failed", error=error.what, why=error.why)
