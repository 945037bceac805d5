"""The client's side of a session: request ids, and the results that are still needed.

The session itself is replicated (`zraft.machine.sessions`); its first write opens it. A write keeps
its request id across all attempts, so the client can always retry it: it is applied once.

`ack_below` tells the cluster which results it may drop: everything below the first sequence that
has not ended, or whose outcome is unknown. Until the session expires, you can repeat or resolve
such a write by its request id. Once this client has learned the outcome that way, it does not need
the result any more.

A write that times out or is cancelled is *given up*, but a copy of it may still be on its way. Each
attempt carries the count of such writes, and the cluster refuses an attempt with a lower count than
it has seen. The count goes on in the session's successor.

A session that was idle for half its time to live is not used again: the next write opens a new one.
Only the log decides whether a session has expired; the client's clock only provides a safety
margin.

A *managed* session is one that the library opens, for proxies and recipes. The program never sees
it, so its expiry must not fail a write: the client replaces it and sends the write again, unless an
earlier attempt may have been applied. It is also replaced after an unknown outcome, because from
then on it would keep every result. It serves until its successor is open: on a slow cluster, a
write that had to wait for two commits would end as unknown too, and so would each one after it.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from zraft.protocol.request_ids import NO_WRITE_ID, WriteId

MAX_UNKNOWN = 1000
"""How many unknown outcomes can still be resolved; the results of older ones are released."""


@dataclass(slots=True, eq=False, weakref_slot=True)
class ClientSession:
    """The client's side of a session. `session_id` is 0 until it is open."""

    session_id: int = 0
    ttl_ms: int = 0
    used_ms: int = 0  # when the last answer came
    next_sequence: int = 1
    wanted: dict[int, None] = field(default_factory=dict)  # sequences of wanted results, in order
    unknown: dict[int, None] = field(default_factory=dict)  # those of them with unknown outcomes
    is_managed: bool = False
    released_below: int = 1  # no earlier sequence is wanted
    last_result: WriteId = NO_WRITE_ID  # the write that has got its result last
    last_result_ms: int = 0
    given_up: int = 0
    last_id: int = 0  # of the session that was opened last, also after it has ended
    process: object = None  # that has used it

    def move_to(self, process: object) -> None:
        """Note which process uses the session. A fork opens its own."""
        if self.process not in {None, process}:
            self.close()
            self.given_up = self.last_id = 0  # or its count would outdate the parent's writes
        self.process = process

    def is_open(self, now_ms: int) -> bool:
        """Return whether a new write may use this session."""
        if not self.session_id:
            return False
        if now_ms - self.used_ms > self.ttl_ms // 2 and (
            not self.wanted or (self.is_managed and self.unknown)
        ):
            self.close()
        return self.session_id != 0

    def open(self, session_id: int, ttl_ms: int, now_ms: int) -> None:
        """Record that the cluster has opened the session."""
        self.close()
        self.ttl_ms, self.used_ms, self.session_id = ttl_ms, now_ms, session_id
        self.last_id = session_id

    def close(self) -> None:
        """Reset the local state: the next write opens a new session."""
        self.session_id, self.next_sequence, self.released_below = 0, 1, 1
        self.wanted.clear()
        self.unknown.clear()

    def end(self) -> WriteId | None:
        """Reset the local state; return the id for a close request, None if none should be sent.

        A session that is not open needs no closing. One with pending writes or unknown outcomes
        stays open, so that they can be resolved until it expires.
        """
        if not self.session_id or self.wanted:
            return None
        name = self.session_id, 0
        self.close()
        return name

    def expire(self, session_id: int) -> None:
        """Record that the cluster reported a session as expired."""
        if session_id == self.session_id:
            self.close()

    def next_name(self) -> WriteId:
        """Return the request id for a new write."""
        sequence = self.next_sequence
        self.next_sequence += 1
        self.wanted[sequence] = None
        return self.session_id, sequence

    def ack_below(self) -> int:
        """Return the first sequence whose result is still wanted."""
        # Not the first key of `wanted`: a dict finds that by skipping every deleted one before it.
        while self.released_below not in self.wanted and self.released_below < self.next_sequence:
            self.released_below += 1
        return self.released_below

    def settle(self, name: WriteId, now_ms: int, *, known: bool) -> None:
        """Record the end of a write. One with an unknown outcome can still be resolved."""
        session_id, sequence = name
        if not known:
            self.given_up += 1
        if session_id != self.session_id or sequence not in self.wanted:
            return
        if known:
            self.used_ms = now_ms
            del self.wanted[sequence]
            return
        self.unknown[sequence] = None
        if len(self.unknown) > MAX_UNKNOWN:
            oldest = next(iter(self.unknown))
            del self.unknown[oldest], self.wanted[oldest]

    def abandon(self, name: WriteId) -> None:
        """Release the result of a cancelled write."""
        if name[0] == self.session_id:
            self.wanted.pop(name[1], None)

    def abandon_all_but(self, names: Collection[WriteId]) -> None:
        """Release the results of writes that are neither pending nor of unknown outcome."""
        self.given_up += 1  # the interrupt may have struck before a write was counted
        for sequence in [*self.wanted]:
            if sequence not in self.unknown and (self.session_id, sequence) not in names:
                del self.wanted[sequence]

    def learn(self, name: WriteId, now_ms: int) -> None:
        """Record that a write's outcome became known, by resolving or repeating the write."""
        session_id, sequence = name
        if session_id == self.session_id and sequence in self.unknown:
            self.used_ms = now_ms
            del self.unknown[sequence], self.wanted[sequence]
