"""The part of `Cluster.faults` that affects the calls of programs, through either API.

    cluster.faults.lose_reply(key="balance", nth=3)
    cluster.faults.expire(lock)
    cluster.faults.compact_watch(prefix="jobs/")

A fault counts the calls that match it from now on, whichever node of a host they reach.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

import msgspec

from zraft.errors import ControlError
from zraft.faults.calls.kinds import LATE_MS, OUTAGE_MS, PLANNED_LATE_MS
from zraft.protocol.node import CALL_FAULTS, CallSelector, FaultKind
lazy from zraft.cluster.faults.expiry import find_lease, revoke
lazy from zraft.cluster.faults.views import FaultView

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

Key = str | bytes


class EventOptions(TypedDict, total=False):
    """Which of the matching calls or events a fault affects, and how long it lasts.

    `prefix` stands instead of a key. The fault fires `times` times (0: until healed), from the
    `nth` on; both are 1 by default. With a `seed` instead of `nth`, it fires at random
    until it is healed. `for_ms` and `owner` mean what they do in `Faults.put`.
    """

    prefix: Key | None
    nth: int | None
    times: int | None
    seed: int | None
    for_ms: int | None
    owner: str


class CallOptions(EventOptions, total=False):
    """`call` is "put", "txn", "range", "keepalive", …; by default, a fault counts all writes."""

    call: str | None


class CallFaults(ABC):
    """The faults of calls. Each method raises ControlError for an impossible argument (exit 2)."""

    _cluster: Cluster

    def lose_reply(self, key: Key | None = None, **options: Unpack[CallOptions]) -> FaultView:
        """Apply a write, and tell its client that it timed out. Only applied writes count."""
        return self._on_calls("lose-reply", key, 0, **options)

    def lose_request(self, key: Key | None = None, **options: Unpack[CallOptions]) -> FaultView:
        """Drop a write. Its client gets the same error as for a lost reply."""
        return self._on_calls("lose-request", key, 0, **options)

    def late_reply(
        self, key: Key | None = None, *, delay_ms: int = LATE_MS, **options: Unpack[CallOptions]
    ) -> FaultView:
        """Apply a write, and answer `delay_ms` later. Only applied writes count."""
        return self._on_calls("late-reply", key, delay_ms, **options)

    def outage(
        self,
        key: Key | None = None,
        *,
        duration_ms: int = OUTAGE_MS,
        **options: Unpack[CallOptions],
    ) -> FaultView:
        """Serve no call for `duration_ms`, from a call on. Reads count too."""
        return self._on_calls("outage", key, duration_ms, **options)

    def cut_watch(self, key: Key | None = None, **options: Unpack[EventOptions]) -> FaultView:
        """End a watch's stream instead of sending it an event."""
        return self._on_calls("cut-watch", key, 0, **options)

    def compact_watch(self, key: Key | None = None, **options: Unpack[EventOptions]) -> FaultView:
        """Hold an event back from a watch, and compact the store's history past that event."""
        return self._on_calls("compact-watch", key, 0, **options)

    def expire(self, target: object = None, **options: Unpack[EventOptions]) -> FaultView:
        """End a lease early, and so delete its keys.

        `target` is a lock, election or lease of a client, the id of a lease, a key, or the name of
        a lock or election. Its lease has ended when this returns.

        With `nth`, `times` or `seed`, the fault waits for later holders of the key or lock instead.
        It ends the lease before the holder learns that it has the lock, so that it has a rival.

        Raises:
            NotFound: there is no such lease, or the key or lock has none (exit 4).
        """
        if any(options.get(name) is not None for name in ("nth", "times", "seed")):
            if not isinstance(target, str | bytes | None):
                raise ControlError(
                    "a later holder cannot be chosen by a lease",
                    try_="name the key or the lock, or leave out nth, times and seed",
                )
            return self._on_calls("expire", target, 0, **options)
        prefix = options.pop("prefix", None)
        if (target is None) == (prefix is None):
            raise ControlError(
                "expire needs one lease", try_="give either a lock, a lease, a key or a prefix"
            )
        if isinstance(target, str) or prefix is not None:
            target = _as_bytes(target if prefix is None else prefix)
        key, lease = find_lease(self._cluster, target, is_prefix=prefix is not None)
        for_ms, owner = options.get("for_ms"), options.get("owner", "script")
        calls = CallSelector(key=key, lease=lease)
        view = self._inject("expire", calls=calls, for_ms=for_ms, owner=owner)
        revoke(self._cluster, view)
        return msgspec.structs.replace(view, hits=1)

    def plan_calls(
        self, kinds: Sequence[FaultKind], seed: int, *, owner: str = "script"
    ) -> list[FaultView]:
        """Inject one fault of each kind, which affects the calls that the seed chooses."""
        if unknown := [kind for kind in kinds if kind not in CALL_FAULTS]:
            raise ControlError(
                f'"{unknown[0]}" is not a fault of calls', why=f"those are {', '.join(CALL_FAULTS)}"
            )
        calls = CallSelector(times=0, seed=seed, is_alone=len({*kinds}) == 1)
        delays_ms = {"late-reply": PLANNED_LATE_MS, "outage": OUTAGE_MS}
        return [
            self._inject(kind, calls=calls, delay_ms=delays_ms.get(kind, 0), owner=owner)
            for kind in dict.fromkeys(kinds)
        ]

    def _on_calls(
        self,
        kind: FaultKind,
        key: Key | None,
        delay_ms: int,
        *,
        prefix: Key | None = None,
        call: str | None = None,
        nth: int | None = None,
        times: int | None = None,
        seed: int | None = None,
        for_ms: int | None = None,
        owner: str = "script",
    ) -> FaultView:
        if key is not None and prefix is not None:
            raise ControlError("a fault takes a key or a prefix, not both")
        if key is not None and not _as_bytes(key):
            raise ControlError("an empty key is not a key", try_="leave it out, to match any key")
        if nth is not None and seed is not None:
            raise ControlError("a fault takes a number of a call or a seed, not both")
        calls = CallSelector(
            key=_as_bytes(key or prefix or b""),
            prefix=prefix is not None,
            call=call or "",
            nth=1 if nth is None else nth,
            times=int(seed is None) if times is None else times,
            seed=seed,
            is_alone=True,
        )
        return self._inject(kind, calls=calls, delay_ms=delay_ms, for_ms=for_ms, owner=owner)

    @abstractmethod
    def _inject(self, kind: FaultKind, *, owner: str, **fields: Any) -> FaultView:
        """Check a fault with these fields of `PutFault`, and send it to the supervisors."""


def _as_bytes(key: object) -> bytes:
    if isinstance(key, str):
        return key.encode(errors="surrogateescape")
    if isinstance(key, bytes):
        return key
    raise ControlError(f"a key is text or bytes, not {type(key).__name__}")
