"""The key layout of a work queue. Below `zraft/queue/NAME/` are these keys:

    job/SLOT        a job's value; its version counts the attempts
    claim/SLOT      hides that job; attached to the lease of a worker, or to that of a delay
    claim/!search   some job has moved to another slot without an error
    last-error/ID   why the job's last attempt has failed, and where it backs off
    waiting/LEASE   the place of an idle worker
    unique/NAME     the id of the job that was put with this name; it expires
    unique/\\xffID    that name, by the job's id; it expires with it
    periodic/NAME   the record of a schedule (`schedule_records`); it expires

A slot has one of three forms, so the order of the keys is that of the queue:

    7fffffff-000000000000002a-5e0c…                   priority, revision, a random number
    g81a2b3c4d5e6-7fffffff-000000000000002a-5e0c…     delayed: the due time comes first
    g81a2b3c4d5e6.3.ID                                backing off: due time, attempts, the job's id

The first two are also the job's id. If the highest bit of the due time is set, as here, the job is
*timed*: it is due when the cluster's time has reached that of its slot. A periodic job has the
second form, with revision 0 and a hash of its schedule and period.

A delayed job that an earlier release has stored also has a *delay claim*, whose lease lasts as long
as the delay, and is never renewed. Before 0.9.0 the bit was clear: the time is then the producer's,
and only the delay claim decides when the job is due.
"""

import hashlib
import re
import secrets
from functools import lru_cache

from zraft import clock
from zraft.client.recipes.wait_queue import recipe_prefix

MAX_PRIORITY = (1 << 31) - 1
DELAYED = b"g"  # sorts behind every priority
TIMED = b"g8"  # the first slot whose time is the cluster's
DELAY_CLAIM = b"delayed"  # the value of a delay claim; `zraft.faults.calls.store` knows it too
DEFERRED = b"deferred"  # the value of a claim that hides a job, as until the end of a deploy
DEAD_SUFFIX = ".dead"
ALL_QUEUES = b"zraft/queue/"
SHORT_ID_DIGITS = 12

_TIMED_BIT = 1 << 47
_NO_REVISION = b"0" * 16
_INDEXED = "0000"  # begins the random number of a job whose `id=`, if any, is in `names`
_CARRIER = b"!"  # sorts before every slot

_RETRY = re.compile(rb"g[0-9a-f]{12}\.([0-9]{1,18})\.(.+)", re.DOTALL)
_ID = re.compile(rb"(?:g[0-9a-f]{12}-)?([0-9a-f]{8})-([0-9a-f]{16})-[0-9a-f]{16}")
_DUE = re.compile(rb"g([0-9a-f]{12})")


class QueueKeys:
    """The prefixes of one queue's keys."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.claims = prefix + b"claim/"
        self.must_search = self.claims + _CARRIER + b"search"  # workers skip it like a carrier
        self.jobs = prefix + b"job/"
        # These sort behind the jobs, so one watch covers claims and jobs and nothing else.
        self.errors = prefix + b"last-error/"
        self.periodic = prefix + b"periodic/"
        self.unique = prefix + b"unique/"
        self.names = self.unique + b"\xff"  # with the same rights; no name in UTF-8 begins so
        self.waiting = prefix + b"waiting/"

    @classmethod
    def of(cls, name: str) -> QueueKeys:
        """Return the keys of the queue with this name."""
        return cls(recipe_prefix("queue", name))


def claim_of(job_key: bytes) -> tuple[bytes, bytes]:
    """Return the key of the claim on a job, and the slot of both."""
    *prefix, _, slot = job_key.split(b"/", 4)  # the name of a queue has no slash
    return b"/".join([*prefix, b"claim", slot]), slot


def wall_time_ms() -> int:
    """Return this host's time of day in milliseconds, for a cluster that tells none."""
    return max(0, clock.wall_time_ns() // 1_000_000)


def carrier_of(key: bytes) -> bytes:
    """Return a new temporary key of the same kind, and so with the same rights."""
    *prefix, _ = key.split(b"/", 4)
    return b"/".join([*prefix, _CARRIER + secrets.token_hex(8).encode()])


def is_carrier(slot: bytes) -> bool:
    """Return whether what follows `claim/` is from `carrier_of`."""
    return slot.startswith(_CARRIER)


def timed(time_ms: int) -> int:
    """Return a due time for a slot, marked as the cluster's."""
    return _TIMED_BIT | time_ms


def first_slot_after(time_ms: int) -> bytes:
    """Return the end of the range of timed slots that are due at this time."""
    return b"%s%012x" % (DELAYED, timed(time_ms + 1))


def due_ms_of(slot: bytes) -> int | None:
    """Return the time of day in a slot; None if it has none."""
    due = _DUE.match(slot)
    return None if due is None else int(due[1], 16) & ~_TIMED_BIT


def new_slot(priority: int, revision: int, due_ms: int | None = None) -> bytes:
    """Return the slot of a new job. `due_ms` is a time of day; None: the job is not delayed."""
    random = _INDEXED + secrets.token_hex(6)
    slot = f"{MAX_PRIORITY - priority:08x}-{revision:016x}-{random}".encode()
    return slot if due_ms is None else b"%s%012x-%s" % (DELAYED, due_ms, slot)


def periodic_slot(priority: int, schedule_key: bytes, due_ms: int) -> bytes:
    """Return the slot of a period's job, which is the same if a restore repeats the period."""
    name = hashlib.sha256(b"%d %s" % (due_ms & ~_TIMED_BIT, schedule_key)).hexdigest()[:16].encode()
    return b"%s%012x-%08x-%s-%s" % (DELAYED, due_ms, MAX_PRIORITY - priority, _NO_REVISION, name)


def retry_slot(job_id: bytes, attempts: int, due_ms: int) -> bytes:
    """Return the slot in which a job backs off after so many attempts."""
    return b"%s%012x.%d.%s" % (DELAYED, due_ms, attempts, job_id)


def origin_of(slot: bytes) -> tuple[bytes, int]:
    """Return the id of the job in a slot, and how many attempts it had in earlier slots."""
    retry = _RETRY.fullmatch(slot)
    return (slot, 0) if retry is None else (retry[2], int(retry[1]))


@lru_cache(maxsize=1024)  # each search sorts much the same jobs
def standing_of(slot: bytes, created: int = 1) -> tuple[bytes, bytes]:
    """Return what sorts jobs by priority, the highest first, and then by age, the oldest first.

    A periodic job's slot has no revision, so its age comes from the one that `created` its key.
    """
    job_id, _ = origin_of(slot)
    found = _ID.match(job_id)
    if found is None:
        return job_id, b""
    return found[1], b"%016x" % (created - 1) if found[2] == _NO_REVISION else found[2]


def priority_of(slot: bytes) -> int:
    """Return the priority with which a job was put."""
    found = _ID.match(origin_of(slot)[0])
    return 0 if found is None else MAX_PRIORITY - int(found[1], 16)


def is_job_id(text: bytes) -> bool:
    """Return whether a text has the form of the ids that `put` returns."""
    return _ID.fullmatch(text) is not None


def is_indexed(job_id: bytes) -> bool:
    """Return whether a job has no `id=` unless `QueueKeys.names` says so.

    Releases up to 0.15.0 have stored jobs without that key. Periodic jobs have no `id=`.
    """
    found = _ID.fullmatch(job_id)
    has_mark = job_id[-16:].startswith(_INDEXED.encode())
    return found is not None and (has_mark or found[2] == _NO_REVISION)


def short_id(job_id: str) -> str:
    """Return the end of a job's id, which is random; all of an id that another program has made."""
    return job_id[-SHORT_ID_DIGITS:] if is_job_id(job_id.encode(errors="replace")) else job_id


def is_short_id(text: str) -> bool:
    """Return whether a text has the form of a shortened id."""
    return len(text) == SHORT_ID_DIGITS and not text.strip("0123456789abcdef")


def id_text(job_id: bytes) -> str:
    """Return the id of a job as programs see it."""
    return job_id.decode(errors="surrogateescape")
