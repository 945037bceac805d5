"""What the faults of a run did, in the terms of the program: its locks, jobs, methods and keys.

Which fault caused a failure is not known here; `zraft run --shrink` finds that out. Findings are
ordered by what they let a program get wrong without noticing.
"""

import re
from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple
from urllib.parse import unquote

from zraft.faults.calls.call import LeasedKey
from zraft.faults.calls.leases import AT_THE_GRANT
from zraft.faults.calls.records import CallRecord
from zraft.faults.calls.store import queue_prefix
from zraft.testing.live.faults.nemesis import PAUSE_PROGRAM
from zraft.testing.live.run.calls import KeptCalls, Touched

_RECIPE = re.compile(r"zraft/(\w+)/([^/]*)/(?:(?:job|claim)/(.+))?")
_WHILE = {"election": "leading", "queue": "working on it", "key": "holding it"}


class Weight(IntEnum):
    """What a program saw of a fault."""

    ABSORBED = 0  # nothing: zraft's client repeated the call
    DELAY = 1
    ERROR = 2
    HAZARD = 3  # a lost lock, missed events, or a write that was applied twice


class Finding(NamedTuple):
    """One effect of a fault. Those of one `topic` differ only in their details."""

    weight: Weight
    mono_ns: int
    text: str
    kind: str
    topic: str
    number: int = 0  # of the call
    similar: int = 0  # how many others it stands for


class Subject(NamedTuple):
    """What a key belongs to: a recipe, a method, or just a "key"."""

    kind: str
    name: str
    job: str = ""

    def __str__(self) -> str:
        if not self.name or self.kind == "method":
            return self.name
        if self.kind == "key":
            return f'"{self.name}"'
        title = f'the {self.kind} "{self.name}"'
        return f"job …{self.job[-8:]} of {title}" if self.job else title

    @property
    def topic(self) -> str:
        """The same for all jobs of a queue, and for names that differ by a number."""
        return f"{self.kind} " + re.sub(r"\w*\d\w*", "", self.name)


def subject_of_key(key: str, lease: int = 0) -> Subject:
    """Return what a key belongs to. An election of etcd looks like a lock."""
    if found := _RECIPE.match(key):
        return Subject(found[1].replace("_", " "), unquote(found[2]), found[3] or "")
    if lease and (prefix := queue_prefix(LeasedKey(key.encode(), lease))) and prefix.endswith(b"/"):
        return Subject("lock", prefix[:-1].decode())
    return Subject("key", key)


class Narrator:
    """Puts the calls of one run into words."""

    def __init__(self, kept: KeptCalls) -> None:
        self._kept = kept
        self._leased = {one.lease: one.key for one in reversed(kept.calls) if one.lease and one.key}

    def subject(self, call: CallRecord) -> Subject:
        """Return what a call is about. A lease belongs to its first key."""
        if call.method:
            return Subject("method", f"{call.key}.{call.method}()".removeprefix("."))
        return subject_of_key(call.key or self._leased.get(call.lease, ""), call.lease)

    def findings(self) -> list[Finding]:
        """Return one for each touched call and each pause."""
        pauses = [
            Finding(Weight.DELAY, pause.began_ns, pause.what, pause.kind, pause.kind)
            for pause in self._kept.pauses
            if pause.kind == PAUSE_PROGRAM
        ]
        return [*map(self._finding, self._kept.touched()), *pauses]

    def _finding(self, touched: Touched) -> Finding:
        call = touched.call
        subject, weight = self.subject(call), self._weight(touched)
        if call.ended is None:
            text = f"{call.client}: {_action(call, subject)} {touched.facts()}"
            topic = "outage" if call.fault == "outage" else f"{weight} {call.fault} {subject.topic}"
        else:
            lost = subject_of_key(call.ended.key, call.ended.lease)
            held = f"{lost} while {_WHILE.get(lost.kind, 'inside it')}" if lost.name else "a lock"
            if weight is Weight.ABSORBED:
                held = f"its place in line for {lost}"
            text = f"{call.ended.client or 'a client'} lost {held}: its lease {_ending(call)}"
            topic = lost.topic
        return Finding(weight, call.mono_ns, text, call.fault, topic, call.number)

    def _weight(self, touched: Touched) -> Weight:
        call, again = touched.call, touched.again
        is_recipe = call.api == "zraft" and (
            self.subject(call).kind not in {"key", "method"}
            or call.call in {"grant", "revoke", "keepalive"}
        )
        if is_recipe and call.call == "put" and AT_THE_GRANT in call.effect:
            return Weight.ABSORBED  # a waiter reads the queue next, and lines up again
        if call.ended is not None or call.fault == "expire":
            return Weight.HAZARD
        if call.fault == "compact-watch":
            return Weight.ABSORBED if is_recipe else Weight.HAZARD
        if call.outcome in {"ok", "failed"}:
            return Weight.DELAY
        if call.fault == "outage":  # it may outlast the client's timeout
            return Weight.ERROR
        is_resumed = call.api == "zraft" and call.fault == "cut-watch"
        if is_resumed or (again is not None if call.write_id else is_recipe):
            return Weight.ABSORBED
        return Weight.HAZARD if call.applied and again and again.applied else Weight.ERROR


def _action(call: CallRecord, subject: Subject) -> str:
    if subject.kind == "method" or not subject.name:
        return subject.name or call.call
    if not call.key:
        return f"{call.call} of the lease for {subject}"
    is_event = call.call == "watch" and call.revision  # its key is not that of the watch
    return f"{'watch with an event' if is_event else call.call} on {subject}"


def _ending(call: CallRecord) -> str:
    if call.call == "lease":
        return call.effect
    if AT_THE_GRANT in call.effect:
        return "was ended just as it began"
    return f"was ended while a write of {call.client} was held up for {call.took_ms} ms"


def ranked(findings: Iterable[Finding]) -> list[Finding]:
    """Return the newest finding of each topic, the weightiest first: tests end soon after harm."""
    topics: dict[str, list[Finding]] = {}
    for finding in sorted(findings, reverse=True):
        topics.setdefault(finding.topic, []).append(finding)
    return [first._replace(similar=len(others)) for first, *others in topics.values()]
