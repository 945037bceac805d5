"""The fault `expire`: ends the lease of a lock's holder where that is most likely to show a bug.

A lock is recognized by what all recipes share: a key with a lease, alone or first in a wait queue.
A client *becomes the holder* with the call that puts that key, that first reads it at the head of
its queue, or that finds no waiter before it. The lease then ends at one of three moments:

    at the grant    The reply waits until the next holder has its own, so both start together.
    in the block    Some milliseconds later. That finds programs that check the lock once more.
    at a write      The write waits until the next holder has written, and so overwrites that.

The first two also find bugs where the lock protects something outside the store. While a write
waits, the next holder is spared: without its lease, it might not write.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from zraft import clock
from zraft.errors import ZraftError
from zraft.faults.calls.call import LeasedKey, ProgramCall
from zraft.faults.calls.fault import CallFault
from zraft.faults.calls.host import ASK_MS, Host, wait_until
from zraft.faults.calls.injections import RECIPES, Injection, subject_of
from zraft.faults.calls.plan import draw_ms
from zraft.faults.calls.store import Store, lock_prefixes, queue_prefix

RIVAL_MS = 1_000  # how long a call waits for the next holder
SHORT_RIVAL_MS = 500  # in a search, for zraft's client: it asks again after 1 s, and would escape
POLL_MS = 2  # a block may last only a few milliseconds
IN_THE_BLOCK_MS = 5, 300
AT_THE_GRANT = "had its reply delayed"


class EarlyExpiry:
    """Follows the holders of locks. If the store does not answer, a strike is left out."""

    def __init__(
        self,
        host: Host,
        begin: Callable[[ProgramCall], None],
        finish: Callable[[ProgramCall], None],
    ) -> None:
        """`begin` and `finish` record a strike that touches no call."""
        self._host = host
        self._store = Store(host.ask)
        self._begin = begin
        self._finish = finish

    async def before(self, fault: CallFault, call: ProgramCall) -> None:
        """Strike at a write that a holder is likely to have sent."""
        written = fault.counters.value("written")
        with suppress(ZraftError):
            if (due := await self._due_at_write(fault, call)) is None:
                return
            strike, holder = due
            if _claim(fault, strike):
                with _sparing(fault):
                    await self._end(fault, call, holder, "was delayed", ("written", written))

    async def _due_at_write(
        self, fault: CallFault, call: ProgramCall
    ) -> tuple[Injection, LeasedKey] | None:
        """Count a write under a lock; return the strike that is due, and the lock's holder."""
        if fault.is_of_search:
            for last in _last_holders(fault):
                if _protects(last, call) and (holder := await self._store.current_holder(last)):
                    subject = subject_of(holder.key)
                    if strike := fault.due_at_place("writes", subject, call, call.keys, holder):
                        return strike, holder
        elif (latest := _holder_if_protected(fault, call)) is not None:
            strike = fault.due_at("writes", latest.key)
            if strike and (holder := await self._store.current_holder(latest)):
                return strike, holder
        return None

    async def after(self, fault: CallFault, call: ProgramCall) -> None:
        """Strike at a call that has made its client a holder."""
        if call.applied and _holder_if_protected(fault, call) is not None:
            fault.counters.add("written")
        with suppress(ZraftError):
            if (holder := await self._new_holder(fault, call)) is None:
                return
            _note_holder(fault, holder)
            granted = fault.counters.add("granted")
            if fault.is_of_search:
                subject = subject_of(holder.key)
                strike = fault.due_at_place("holders", subject, call, [holder.key], holder)
            else:
                strike = fault.due_at("holders", holder.key)
            if strike is None:
                return
            if fault.seed is not None and strike.turn % 3 == 0:
                delay_ms = draw_ms(fault.seed, strike.number, *IN_THE_BLOCK_MS)
                self._host.spawn(self._end_later(fault, strike, call, holder, delay_ms))
            elif _claim(fault, strike):
                await self._end(fault, call, holder, AT_THE_GRANT, ("granted", granted))

    async def _new_holder(self, fault: CallFault, call: ProgramCall) -> LeasedKey | None:
        holder = call.leased
        if call.is_first:
            holder = await self._store.holder(call.keys[0], is_prefix=True)
        if holder is None or not _is_about(fault, holder.key):
            return None
        if queue_prefix(holder) is None:
            return holder if call.is_write else None
        may_be_new = _learns_of_its_turn if fault.is_of_search else _is_news
        if not may_be_new(fault, call, holder):
            return None
        return holder if await self._store.current_holder(holder) == holder else None

    async def _end_later(
        self,
        fault: CallFault,
        strike: Injection,
        call: ProgramCall,
        holder: LeasedKey,
        delay_ms: int,
    ) -> None:
        began_ms = clock.host_now_ms()
        await self._host.sleep(delay_ms)
        with suppress(ZraftError):
            if await self._store.current_holder(holder) == holder and _claim(fault, strike):
                revision = await self._store.revoke(holder.lease)
                ending = ProgramCall(
                    api=call.api,
                    client=call.client,
                    name="lease",
                    keys=[holder.key],
                    lease=holder.lease,
                    outcome="ok",
                    revision=revision,
                    ended=holder,
                )
                self._begin(ending)
                when = f"{clock.host_now_ms() - began_ms} ms after the key was acquired"
                ending.touch(fault.rule, f"was ended at revision {revision}, {when}")
                self._finish(ending)

    async def _end(
        self,
        fault: CallFault,
        call: ProgramCall,
        holder: LeasedKey,
        held: str,
        rival: tuple[str, int],
    ) -> None:
        """End a lease, and hold the call until the counter `rival` has passed its value."""
        (counter, value), began_ms = rival, clock.host_now_ms()

        def is_over() -> bool:
            return fault.counters.value(counter) > value or fault.is_healed()

        most_ms = SHORT_RIVAL_MS if fault.is_of_search and call.api == "zraft" else RIVAL_MS
        revision = await self._store.revoke(holder.lease)
        call.ended = holder
        try:
            await wait_until(self._host, is_over, most_ms, poll_ms=POLL_MS)
        finally:  # also if its client leaves meanwhile
            ended = f"meanwhile the lease of the lock's holder was ended at revision {revision}"
            call.touch(fault.rule, f"{held} by {clock.host_now_ms() - began_ms} ms, and {ended}")


@contextmanager
def _sparing(fault: CallFault) -> Iterator[None]:
    """Keep all processes from striking. The note has an end, because this one may be killed."""
    fault.counters.write_note("spares", b"%d" % (clock.host_now_ms() + ASK_MS + RIVAL_MS))
    try:
        yield
    finally:
        fault.counters.write_note("spares", b"")


def _claim(fault: CallFault, strike: Injection) -> bool:
    is_spared = clock.host_now_ms() < int(fault.counters.read_note("spares") or 0)
    return not is_spared and fault.claim(strike)


def _is_about(fault: CallFault, key: bytes) -> bool:
    """Return whether the fault names this key, or the lock that the key stands in line for."""
    if fault.calls.lease:  # that one has ended already
        return False
    return bool(fault.count_keys([key])) or key.startswith(tuple(lock_prefixes(fault.calls.key)))


def _is_news(fault: CallFault, call: ProgramCall, head: LeasedKey) -> bool:
    """Return whether a call has put this key of a wait queue, or is the first to read it."""
    return call.is_write or head != _last_holder(fault)


def _learns_of_its_turn(fault: CallFault, call: ProgramCall, head: LeasedKey) -> bool:
    """Return whether a reply may tell its client that it leads a wait queue.

    zraft's client reads the queue after its put. If its lease has ended before that, it just lines
    up again. So only its own read counts.
    """
    is_job = call.name == "txn"  # a transaction claims it, and no read follows
    if call.api == "etcd" or not head.key.startswith(RECIPES) or is_job:
        return call.is_write or head not in _last_holders(fault)
    waiter = f"waiter.{head.lease}"
    if call.is_write:
        fault.counters.write_note(waiter, call.client.encode())
        return False
    if fault.counters.read_note(waiter) != call.client.encode():
        return False
    fault.counters.remove_note(waiter)
    return True


def _note_holder(fault: CallFault, holder: LeasedKey) -> None:
    """Remember the last holder. A search remembers that of each lock, because locks may nest."""
    note = b"%d %s" % (holder.lease, holder.key)
    fault.counters.write_note("holder", note)
    if fault.is_of_search:
        fault.counters.write_note(f"holder-of.{subject_of(holder.key)}.note", note)


def _last_holder(fault: CallFault) -> LeasedKey | None:
    return _parse_holder(fault.counters.read_note("holder"))


def _last_holders(fault: CallFault) -> list[LeasedKey]:
    """Return the last holder of each lock, in a search."""
    return [*filter(None, map(_parse_holder, fault.counters.read_notes("holder-of.*.note")))]


def _parse_holder(note: bytes) -> LeasedKey | None:
    lease, _, key = note.partition(b" ")
    return LeasedKey(key, int(lease)) if key else None


def _holder_if_protected(fault: CallFault, call: ProgramCall) -> LeasedKey | None:
    """Return the last holder, if a seeded fault counts this call as a write under its lock."""
    if fault.seed is None or not call.writes_plain_keys or (last := _last_holder(fault)) is None:
        return None
    return last if _protects(last, call) else None


def _protects(holder: LeasedKey, call: ProgramCall) -> bool:
    """Return whether a call writes data, and does not release this holder's lock."""
    prefix, key = queue_prefix(holder), call.key
    is_release = key == holder.key or (prefix is not None and key.startswith(prefix))
    return call.writes_plain_keys and not is_release
