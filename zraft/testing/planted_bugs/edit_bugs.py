"""Planted bugs around changes of a user's class. `catalog` names them."""

from collections.abc import Iterator, Sequence
from typing import NoReturn

from zraft.machine.holds import Hold
from zraft.node.server.user_code.databases.checkpoints import Checkpointer
from zraft.node.server.user_code.holds import Holds
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.storage.settled import VerifiedDigest

_on_entries = Checkpointer.on_entries
_hold = Holds.hold
_settle_calls = ResultVerifier._settle_calls


def record_in_memory(self: Recorder, verified: VerifiedDigest) -> None:
    """Bug: keep the record only for as long as the process lives."""
    self.verified = verified


def vote_in_memory(self: Recorder, vote: VerifiedDigest) -> None:
    """Bug: do not write the vote to its file."""
    self._file.vote = vote


def settle_by_own_vote(self: ResultVerifier, now_ms: int) -> None:
    """Bug: count a leader that has only proposed a digest, and has not recorded it."""
    _settle_calls(self, now_ms)
    index, _, digest = self._recorder.vote
    if self._history.at(index) == digest:
        self._settle(index)


def has_old_build(self: ResultVerifier) -> bool:
    """Bug: let the edited code win a tie."""
    return not self.has_new_build


def commit_at_once(self: Checkpointer, size_bytes: int) -> None:
    """Bug: store the rows of entries without waiting until they are settled."""
    self._durables.commit()
    _on_entries(self, size_bytes)


def save_nothing(*_arguments: object) -> Iterator[int]:
    """Bug: leave the commands since the last snapshot to the next start."""
    return iter(())


def knows_only_applied_holds(self: Holds) -> bool:
    """Bug: overlook a hold that a new leader has inherited, and not applied yet."""
    return self._replica.hold is not None or self._awaits_entry


def is_over_for_the_leader(self: Holds, hold: Hold, _now_ms: int) -> bool:
    """Bug: release as soon as the leader itself has a new build."""
    return self._build_of(self._raft.state.me) not in hold.old_builds


def hold_for_any_code(self: Holds, _builds: Sequence[int] = (), *, now_ms: int) -> int:
    """Bug: leave it to the leader to guess which build is wanted."""
    return _hold(self, now_ms=now_ms)


def stop_at_once(_self: object, error: Exception, *_arguments: object, **_: object) -> NoReturn:
    """Bug: stop for a result that a snapshot could bring."""
    raise error
