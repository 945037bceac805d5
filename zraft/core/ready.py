"""`Ready`: the contract between the core and the process that runs it.

The process calls `raft.ready()` until it returns None. For each Ready it takes these steps, in this
order (in a node, `Server._process` takes the first eight, and `Server.send_commits` the last):

1. Send `messages`. They may leave before the disk write because they promise nothing that is not
   durable yet: the term that they carry already is. The followers' disks then work in parallel with
   the leader's (thesis §10.2.1).
2. If `must_persist`: write `hard_state`, `snapshot` and `entries`, then sync **once**. If that
   fails, the process stops without retrying or sending anything more. The file of `snapshot` is
   already complete and durable; from here on the log starts after it.
3. Send `messages_after_persist`: vote requests and all responses.
4. Report `notices`.
5. Call `raft.advance(ready)`. **Only now do the node's own vote and match index count.** Otherwise
   a single voter could lead a term that it has not persisted. Call nothing else on the core between
   `ready()` and `advance()`; the core asserts this. The next steps call the core, so they follow.
6. Load `restore` into the state machine before applying anything else, and drop the unapplied rest
   of an earlier batch, which the snapshot covers. Apply `committed` in order, now or in later
   iterations. Report both with `raft.on_applied(index)`. The core hands out the next batch only
   after that, so a node with much to restore or apply still answers votes and heartbeats in
   between.
7. Store the `chunks` that peers sent, and start sending a snapshot to each of `send_snapshots`.
   Read the entries of `fetches` from the disk, now or in later iterations, for `raft.on_fetched`.
8. Answer `reads` once the applied index has reached theirs. Retry or fail `aborted_reads`.
   Proposals of term `aborted_term` are undecided until an entry with their index is committed: with
   the same term they succeeded, with another term they failed.
9. Send `messages_after_replies`, the commit notifications, after the replies to clients: no client
   waits for them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.core.messages import InstallSnapshot, Message
from zraft.core.model import Entries, Fetch, HardState, MemberId, SnapshotMeta
from zraft.core.notices import Notice


class ReadState(NamedTuple):
    """A confirmed read: answer it once `applied_index >= index` (ReadIndex, thesis §6.4)."""

    read_id: int
    index: int  # type: ignore[assignment]  # a field, not tuple.index


@dataclass(slots=True)
class Ready:
    """A batch of work from the core. The module docstring gives the order of its steps."""

    messages: list[Message] = field(default_factory=list)
    hard_state: HardState | None = None
    entries: Entries | None = None
    """To persist. Replaces everything from `entries.first_index` on, which truncates the log."""
    snapshot: SnapshotMeta | None = None
    """To persist: the log starts after it; entries that follow it in this log are kept."""
    messages_after_persist: list[Message] = field(default_factory=list)
    messages_after_replies: list[Message] = field(default_factory=list)
    """To send last: commit notifications and TimeoutNow."""
    restore: SnapshotMeta | None = None
    """To load into the state machine before `committed`: the snapshot that was received."""
    committed: Entries | None = None
    """To apply: not empty, starts right after the previous batch, within the configured limits."""
    aborted_term: int | None = None
    reads: list[ReadState] = field(default_factory=list)
    aborted_reads: list[int] = field(default_factory=list)
    chunks: list[InstallSnapshot] = field(default_factory=list)
    """Chunks of a snapshot that this node needs; see `Raft.on_snapshot_received`."""
    send_snapshots: list[MemberId] = field(default_factory=list)
    """Peers that need a snapshot, because the entries that they lack are compacted."""
    notices: list[Notice] = field(default_factory=list)
    fetches: Sequence[Fetch] = ()
    """Entries to read from the disk; only with `Settings.window_bytes`."""

    @property
    def must_persist(self) -> bool:
        """Whether something must be on disk before `messages_after_persist` may leave."""
        return self.hard_state is not None or self.entries is not None or self.snapshot is not None
