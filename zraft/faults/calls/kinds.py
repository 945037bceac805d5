"""The kinds of faults that strike calls: their texts and their limits."""

from typing import Final

from zraft.errors import ControlError
from zraft.protocol.node import CALL_FAULTS, CallSelector, FaultKind, FaultSpec
from zraft.text import printable

LATE_MS = 2_000
PLANNED_LATE_MS = 1_000  # at most, in the plan of a run
OUTAGE_MS = 8_000  # etcd gives up on a request after 7 s, and etcdctl after 5 s
MAX_DELAY_MS = 3_600_000

KEY_WRITES = ("put", "delete", "txn", "cas", "incr", "command")
WITHOUT_REVISION = ("grant", "keepalive", "compact")  # writes that change no key
CALLS = (
    *KEY_WRITES,
    *("range", "get", "query", "compact"),
    *("grant", "revoke", "keepalive", "timetolive", "leases"),
    *("lock", "unlock", "campaign", "proclaim", "resign", "leader"),
)
"""The names by which a fault can choose calls."""

COUNTED: Final[dict[FaultKind, str]] = {
    "lose-reply": "lost",
    "lose-request": "lost",
    "late-reply": "delayed",
    "expire": "ended",
    "compact-watch": "compacted",
    "cut-watch": "cut",
    "outage": "begun",
}
WATCH_FAULTS: frozenset[FaultKind] = frozenset({"compact-watch", "cut-watch"})
TIMED_FAULTS: frozenset[FaultKind] = frozenset({"late-reply", "outage"})


def key_text(key: bytes) -> str:
    """Return a key for people, cut to 200 characters."""
    return key[:800].decode(errors="backslashreplace")[:200]


def call_names(calls: CallSelector) -> list[str]:
    """Return the calls that a fault has chosen by name: `revoke,delete`."""
    return [name.strip() for name in calls.call.split(",")] if calls.call else []


def subject(fault: FaultSpec) -> str:
    """Return what a fault counts: `writes on "balance"`, `events under "jobs/"`."""
    calls = fault.calls
    assert calls is not None, "it is a fault of calls"
    if calls.lease:
        noun = f"lease {calls.lease}"
    elif fault.kind in WATCH_FAULTS:
        noun = "events"
    elif fault.kind == "expire":
        noun = "holders"
    elif calls.call:
        noun = f"{' and '.join(call_names(calls))} calls"
    else:
        noun = "calls" if fault.kind == "outage" else "writes"
    if not calls.key:
        return noun
    return f'{noun} {"under" if calls.prefix else "on"} "{printable(key_text(calls.key))}"'


def parameters(fault: FaultSpec) -> str:
    """Return which of them it strikes, and for how long: `number 3`, `numbers 1 to 2, 500ms`."""
    calls = fault.calls
    assert calls is not None, "it is a fault of calls"
    if calls.seed is not None:
        return f"seed {calls.seed}"
    if calls.lease:
        return "at once"
    which = {0: f"from number {calls.nth} on", 1: f"number {calls.nth}"}.get(
        calls.times, f"numbers {calls.nth} to {calls.nth + calls.times - 1}"
    )
    return f"{which}, {fault.delay_ms}ms" if fault.kind in TIMED_FAULTS else which


def describe(fault: FaultSpec) -> str:
    """Return a fault in one line: `lose-reply writes on "balance", number 3`."""
    return f"{fault.kind} {subject(fault)}, {parameters(fault)}"


def check_call_fault(fault: FaultSpec) -> None:
    """Raise ControlError unless this is a valid fault of calls."""
    calls = fault.calls
    if fault.kind not in CALL_FAULTS or calls is None or fault.links or fault.nodes:
        raise ControlError(
            f"{fault.kind} is not a valid fault of calls",
            why=f"those have no nodes or links, and their kinds are {', '.join(CALL_FAULTS)}",
        )
    if calls.nth < 1:
        raise ControlError(f"there is no call number {calls.nth}", why="the next call is number 1")
    if calls.times < 0:
        raise ControlError(
            f"a fault cannot strike {calls.times} times", try_="1 or more; 0 means until healed"
        )
    if unknown := [name for name in call_names(calls) if name not in CALLS]:
        raise ControlError(
            f'there is no call "{printable(unknown[0])}"', why=f"the calls are {', '.join(CALLS)}"
        )
    if fault.kind in TIMED_FAULTS and not 1 <= fault.delay_ms <= MAX_DELAY_MS:
        raise ControlError(f"{fault.delay_ms} ms is impossible", why="the rule is: 1 ms to 1 hour")
