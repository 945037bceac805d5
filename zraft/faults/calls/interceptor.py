"""What each fault does to a call. Gateways and nodes share this, and differ only in their `Host`.

    begin ──▶ before ──▶ the call is served ──▶ after ──▶ finish
              outage                            lose-reply, late-reply
              lose-request                      expire, at the grant
              expire, at a write

A delivery of events passes `on_events` instead of `before` and `after`.
"""

from contextlib import suppress
from pathlib import Path

from zraft import clock
from zraft.errors import ZraftError
from zraft.faults.calls.armed import Armed, calls_dir, read_armed
from zraft.faults.calls.call import Api, FellBehind, Lost, ProgramCall
from zraft.faults.calls.counters import Counters
from zraft.faults.calls.fault import CallFault
from zraft.faults.calls.host import Host, wait_until
from zraft.faults.calls.injections import Injection
from zraft.faults.calls.leases import EarlyExpiry
from zraft.faults.calls.plan import draw_ms
from zraft.faults.calls.records import RecordWriter
from zraft.faults.calls.store import Store
from zraft.protocol.node import FaultKind, FaultRule

POLL_MS = 50  # while a call is held, for the end of its fault
LATE_RANGE = 20  # the longest delay of a seeded late reply, divided by the shortest
BEHIND_MS = 200  # for which a watch falls behind before a compaction, so that it misses more


class Interceptor:
    """Applies the faults in force to the calls that one process serves, and records them."""

    def __init__(self, supervisor_dir: Path, node: str, api: Api, host: Host) -> None:
        self._supervisor_dir = supervisor_dir
        self._directory = calls_dir(supervisor_dir)
        self._host = host
        self._store = Store(host.ask)
        self._expiry = EarlyExpiry(host, self.begin, self.finish)
        self._records = RecordWriter(self._directory, node, api)
        self._armed = Armed()

    def reread(self) -> bool:
        """Read what is in force; return whether calls have to pass this object."""
        self._armed = read_armed(self._supervisor_dir)
        return self._armed.is_on

    def faults(self) -> list[CallFault]:
        """Return the faults in force."""
        return [CallFault(self._directory, rule, self._rules) for rule in self._rules()]

    def _rules(self) -> list[FaultRule]:
        return self._armed.rules()

    def begin(self, call: ProgramCall) -> None:
        """Note the arrival of a call."""
        call.stamp()
        if self._armed.records_calls:
            call.number = self._records.next_number()

    def finish(self, call: ProgramCall) -> None:
        """Record a call, however it has ended."""
        if call.number:
            self._records.write(call)

    async def before(self, call: ProgramCall, timeout_ms: int) -> None:
        """Return when a request may be served. It waits for the end of an outage for so long.

        Raises:
            Lost: it must not be served.
        """
        faults = self.faults()
        call.applied = False if call.is_write else None
        for fault in _of_kind(faults, "outage"):
            if fault.seed is None and not is_out(fault.counters) and fault.strikes_at(call):
                _begin_outage(fault)
        await self.wait_out(call, timeout_ms)
        for fault in _of_kind(faults, "lose-request"):
            if fault.strikes_at(call):
                call.touch(fault.rule, "was lost before it reached the store")
                raise Lost
        for fault in _of_kind(faults, "expire"):
            await self._expiry.before(fault, call)
        call.applied = None

    async def after(self, call: ProgramCall) -> None:
        """Return when the answer that `call` describes may be sent.

        Raises:
            Lost: it must not be sent.
        """
        faults = self.faults()
        for fault in _of_kind(faults, "expire"):
            await self._expiry.after(fault, call)
        if call.is_write and not call.applied:
            return
        for fault in _of_kind(faults, "outage"):
            if fault.seed is not None and fault.strikes_at(call):
                _begin_outage(fault)
        # Both count before either acts, so that neither moves the other to a later call.
        lost = [fault for fault in _of_kind(faults, "lose-reply") if fault.strikes_at(call)]
        late = [(fault, fault.strikes_at(call)) for fault in _of_kind(faults, "late-reply")]
        for fault, number in late:
            if number:
                await self._delay(fault, number, call)
        for fault in lost:
            call.touch_reply(fault.rule, "lost")
            raise Lost

    async def on_events(self, call: ProgramCall, first_revision: int, *, has_puts: bool) -> None:
        """Return when events may be sent to a watch. `call.keys` has the key of each.

        Raises:
            Lost: the watch must end without them.
            FellBehind: they are compacted.
        """
        await self.wait_out(call, None)
        faults = self.faults()
        due = [
            (fault, strike)
            for fault in _of_kind(faults, "compact-watch") + _of_kind(faults, "cut-watch")
            if (strike := fault.due_at_events(call, has_puts=has_puts))
        ]
        missed = f"before the events from revision {first_revision} on were sent"
        for fault, strike in due:
            if fault.rule.kind == "compact-watch":
                if oldest := await self._compact(fault, strike, first_revision):
                    call.touch(fault.rule, f"was ended by a compaction at {oldest}, {missed}")
                    raise FellBehind(oldest)
            elif fault.claim(strike):
                call.touch(fault.rule, f"was cut {missed}")
                raise Lost

    async def wait_out(self, call: ProgramCall, timeout_ms: int | None) -> None:
        """Wait for the end of an outage; Lost if it outlasts `timeout_ms`."""
        if (fault := self._outage()) is None:
            return
        earlier = call.effect
        call.touch(fault.rule, "met an outage")  # if its client leaves meanwhile
        most_ms = 1 << 62 if timeout_ms is None else timeout_ms
        waited_ms = await wait_until(
            self._host, lambda: self._outage() is None, most_ms, poll_ms=POLL_MS
        )
        if self._outage() is not None and timeout_ms is not None:
            raise Lost
        call.effect = earlier
        call.touch(fault.rule, f"waited {waited_ms} ms for the end of an outage")

    def _outage(self) -> CallFault | None:
        outages = _of_kind(self.faults(), "outage")
        return next((fault for fault in outages if is_out(fault.counters)), None)

    async def _delay(self, fault: CallFault, number: int, call: ProgramCall) -> None:
        rule, seed = fault.rule, fault.seed
        delay_ms = rule.delay_ms if seed is None else draw_ms(seed, number, *_bounds_ms(rule))
        began_ms = clock.host_now_ms()
        try:
            await wait_until(self._host, fault.is_healed, delay_ms, poll_ms=POLL_MS)
        finally:  # also if its client leaves meanwhile
            call.touch_reply(rule, f"delayed by {clock.host_now_ms() - began_ms} ms")

    async def _compact(self, fault: CallFault, strike: Injection, first_revision: int) -> int:
        """Compact past a revision; return the oldest one that is left, or 0 if that failed.

        A compaction keeps the newest revision. So if no later write has come, the store skips one,
        as if another client had written.
        """
        await self._host.sleep(BEHIND_MS)
        with suppress(ZraftError):
            revision = await self._store.revision()
            if revision <= first_revision and not fault.is_healed():
                revision = first_revision + 1
                await self._store.skip_to(revision)
            if fault.claim(strike):
                await self._store.compact(revision)
                return revision
        return 0


def _of_kind(faults: list[CallFault], kind: FaultKind) -> list[CallFault]:
    return [fault for fault in faults if fault.rule.kind == kind]


def _bounds_ms(rule: FaultRule) -> tuple[int, int]:
    return max(1, rule.delay_ms // LATE_RANGE), rule.delay_ms


def is_out(counters: Counters) -> bool:
    """Return whether the outage with these counters is under way."""
    return clock.host_now_ms() < int(counters.read_note("ends") or 0)


def _begin_outage(fault: CallFault) -> None:
    fault.counters.write_note("ends", b"%d" % (clock.host_now_ms() + fault.rule.delay_ms))
