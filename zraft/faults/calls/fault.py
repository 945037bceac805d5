"""One fault of calls: which calls it counts, and when it is due."""

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from pathlib import Path

from zraft import clock
from zraft.faults.calls.call import LeasedKey, ProgramCall
from zraft.faults.calls.counters import Counters
from zraft.faults.calls.injections import (
    RECIPES,
    RUN_OWNER,
    Injection,
    InjectionPoint,
    counts_places,
    note_injection,
    note_place,
    read_restriction,
    subject_of,
)
from zraft.faults.calls.kinds import call_names
from zraft.faults.calls.plan import Series, strikes
from zraft.protocol.node import FaultRule, FaultStatus


class CallFault:
    """A rule, with the counters that all processes share for it."""

    def __init__(
        self, directory: Path, rule: FaultRule, in_force: Callable[[], list[FaultRule]]
    ) -> None:
        assert rule.calls is not None, "it is a fault of calls"
        self.rule = rule
        self.calls = rule.calls
        self.seed = rule.calls.seed
        self.counters = Counters(directory, rule)
        self._in_force = in_force
        self._directory = directory
        self._is_of_run = rule.by == RUN_OWNER and self.seed is not None

    @cached_property
    def is_of_search(self) -> bool:
        """Whether it counts the places of an exhaustive search, instead of following its seed."""
        return self._is_of_run and counts_places(self._directory)

    def is_healed(self) -> bool:
        """Return whether the fault has ended, as it may while a call waits."""
        return all(rule.id != self.rule.id for rule in self._in_force())

    def claim(self, strike: Injection) -> bool:
        """Count a hit; return False if the fault is healed or used up."""
        is_claimed = not self.is_healed() and self.counters.claim()
        if is_claimed and self._is_of_run:
            note_injection(self._directory, strike)
        return is_claimed

    def status(self) -> FaultStatus:
        """Return the fault as a node reports it."""
        rule = self.rule
        left_ms = None if rule.until_ms is None else max(0, rule.until_ms - clock.host_now_ms())
        return FaultStatus(rule.kind, [], self.counters.hits, left_ms, rule.id, rule)

    def count_keys(self, keys: Iterable[bytes]) -> int:
        """Return how many of these keys the fault is about."""
        wanted, is_prefix = self.calls.key, self.calls.prefix or not self.calls.key
        return sum(key.startswith(wanted) if is_prefix else key == wanted for key in keys)

    def matches(self, call: ProgramCall) -> bool:
        """Return whether a call counts. By default only writes do, and no renewals."""
        if self.calls.key and not self.count_keys(call.keys):
            return False
        if self.calls.call:
            return call.name in call_names(self.calls)
        if self.rule.kind == "outage" and self.seed is None:
            return True
        return call.is_write and call.name != "keepalive"

    def due_at(
        self, series: Series, key: bytes, count: int = 1, call: str = ""
    ) -> Injection | None:
        """Count calls or events, which are about `key`; return the strike that is due."""
        kind = self.rule.kind
        if not count or self.counters.is_spent or self.is_healed():
            return None
        if self.seed is None:
            number = self.counters.add("calls", count)
            return Injection(kind, number) if number >= self.calls.nth else None
        subject = nth = 0
        if self._is_of_run:
            subject = subject_of(key, call)
            nth = self.counters.add(f"{series}.{subject}", count)
            if (only := read_restriction(self._directory)) is not None:
                place = kind, series, subject
                here = (one for one in only if (one.kind, one.series, one.subject) == place)
                return next((one for one in here if nth - count < one.nth <= nth), None)
        number = self.counters.add(series, count)
        chosen = strikes(self.seed, kind, series, is_alone=self.calls.is_alone)
        if not chosen.any_between(number - count, number):
            return None
        return Injection(kind, number, series, self.counters.add(f"{series}.turns"), subject, nth)

    def due_at_place(
        self,
        series: Series,
        subject: int,
        call: ProgramCall,
        keys: Sequence[bytes],
        holder: LeasedKey | None = None,
    ) -> Injection | None:
        """Count a place of a search; return its strike if that is due, and list it if none is."""
        nth = self.counters.add(f"{series}.{subject}")
        strike = Injection(self.rule.kind, nth, series, turn=1, subject=subject, nth=nth)
        if only := read_restriction(self._directory):
            return strike if strike in only else None
        key, lease = holder or (b"", call.lease)
        note_place(
            self._directory, InjectionPoint(strike, call.name, [*keys], call.method, key, lease)
        )
        return None

    def due_at_events(self, call: ProgramCall, *, has_puts: bool) -> Injection | None:
        """Count the events of a delivery; return the strike that is due.

        A seed spares deliveries without a put: those wake the waiters for a lock. A search spares
        only the events of zraft's own recipes, which depend on timing and never reach the program.
        """
        if self.is_of_search:
            keys = [key for key in call.keys if call.api == "etcd" or not key.startswith(RECIPES)]
            due = [self.due_at_place("events", subject_of(key), call, [key]) for key in keys]
            return next(filter(None, due), None)
        if self.seed is not None and not has_puts:
            return None
        return self.due_at("events", call.key, self.count_keys(call.keys))

    def strikes_at(self, call: ProgramCall) -> int:
        """Count a call if it matches; return its number if the fault strikes it, or else 0.

        A seeded fault spares a call at which a lease was ended: an error would hide the effect.
        """
        if not self.matches(call):
            return 0
        series: Series = "writes" if call.writes_plain_keys else "leases"
        if self.rule.kind == "outage":
            series = "calls"
        name = call.method or call.name
        if self.is_of_search:
            strike = self.due_at_place(series, subject_of(call.key, name), call, call.keys)
        else:
            strike = self.due_at(series, call.key, call=name)
        if self.seed is not None and call.fault is not None and call.fault.kind == "expire":
            return 0
        return strike.number if strike and self.claim(strike) else 0
