"""Admission control: limits on pending work, beyond which a node replies BUSY.

    requests of the node, and of one session   counted while they wait
    bytes that a leader has proposed           counted until they are applied

Refusing a request costs one reply and retains nothing, so overload cannot grow memory. A BUSY reply
suggests a retry delay: as long as the oldest write has been waiting, because by then the current
backlog should be done. Lease renewals have a reserve, because writers that are being slowed keep a
node at its limits, and would cost other clients their locks.
"""

from typing import NamedTuple

from zraft.errors import DecodeError
from zraft.machine.objects.addressed import SQL_HEAD
from zraft.machine.rights.refusals import DENIED, NO_ADMIN
from zraft.machine.session_ops import decode_op
from zraft.node.server.ports import Limits
from zraft.node.server.requests.tickets import BODY, SEQUENCE, Ticket
from zraft.protocol.client import Code, Consistency, Flag, Request
from zraft.protocol.wire import MAX_LARGE_REQUEST_BYTES, MAX_REQUEST_BYTES

LEASES_OFF = "lease reads are off in this cluster (reads.lease): they trust the nodes' clocks"
ONLY_READS = "the key of this client may only read (its role is reader)"
NO_SQL = f"{DENIED} has an access key without the role admin, which SQL needs"
MIN_DELAY_MS = 10
MAX_DELAY_MS = 1000
RENEWAL_FACTOR = 2  # of the node's limits, for a lease renewal

_SESSION = int(Flag.SESSION)
_FORBIDDEN = int(Flag.FORBIDDEN)
_WRITE, _LEASE, _STALE = int(Consistency.WRITE), int(Consistency.LEASE), int(Consistency.STALE)


def is_sql(request: Request) -> bool:
    """Return whether a request may be a statement of `zraft sql`."""
    return request.consistency != _WRITE and SQL_HEAD in request.body


class AdmissionRefusal(NamedTuple):
    """Why a request is not admitted. The request had no effect."""

    code: Code
    why: str
    delay_ms: int = 0


class Admission:
    """Counts pending requests and refuses those that exceed a limit."""

    def __init__(self, limits: Limits, *, has_store: bool = False) -> None:
        """`has_store`: the machine is the built-in store, which takes larger requests."""
        self._limits = limits
        # Cluster files hold the setting's former maximum, and older nodes refuse a higher value.
        is_large = has_store and limits.max_request_bytes == MAX_REQUEST_BYTES
        self._max_bytes = MAX_LARGE_REQUEST_BYTES if is_large else limits.max_request_bytes
        self._of_session: dict[int, int] = {}
        self.stopping = False
        self.takes_stale_reads = True  # even while it is stopping
        self.waiting = 0
        """The number of admitted requests that have no reply yet."""

    def enter(self, ticket: Ticket) -> None:
        """Count requests that start to wait."""
        count, session = len(ticket.requests), ticket.request.session
        self.waiting += count
        if session:
            self._of_session[session] = self._of_session.get(session, 0) + count

    def leave(self, ticket: Ticket) -> None:
        """Count requests that no longer wait."""
        count, session = len(ticket.requests), ticket.request.session
        self.waiting -= count
        if session:
            left = self._of_session[session] - count
            if left:
                self._of_session[session] = left
            else:
                del self._of_session[session]

    def is_uniform(self, ticket: Ticket) -> bool:
        """Return whether each request of a batch is admitted if its first one is."""
        requests, session, limits = ticket.requests, ticket.request.session, self._limits
        if self.waiting + len(requests) > limits.max_waiting_requests:
            return False
        if max(map(len, map(BODY, requests))) > min(self._max_bytes, MAX_REQUEST_BYTES):
            return False
        return not session or (
            self._of_session.get(session, 0) + len(requests) <= limits.max_session_requests
            and all(map(SEQUENCE, requests))
        )

    def refusal(
        self, request: Request, *, uncommitted_bytes: int, waited_ms: int, is_renewal: bool = False
    ) -> AdmissionRefusal | None:
        """Return why a request is refused, or None to admit it.

        Args:
            uncommitted_bytes: what this node has proposed as the leader and not applied yet.
            waited_ms: how long the oldest write has been waiting.
            is_renewal: the request only renews a lease.
        """
        limits = self._limits
        if request.flags & _FORBIDDEN:
            if request.flags & Flag.USERS:
                return AdmissionRefusal(Code.INVALID, NO_ADMIN)
            if is_sql(request):
                return AdmissionRefusal(Code.INVALID, NO_SQL)
            return AdmissionRefusal(Code.UNSUPPORTED, ONLY_READS)
        if len(request.body) > self._max_bytes:
            why = f"a request has at most {self._max_bytes} bytes"
            return AdmissionRefusal(Code.TOO_LARGE, why)
        if request.session or request.flags & _SESSION:
            why = _session_error(request)
            if why:
                return AdmissionRefusal(Code.INVALID, why)
        if (
            request.consistency == _STALE
            and not request.max_staleness_ms
            and self.takes_stale_reads
        ):
            return None
        if request.consistency > _STALE:
            why = f"this node does not know the consistency {request.consistency}"
            return AdmissionRefusal(Code.UNSUPPORTED, why)
        if request.consistency == _LEASE and not limits.lease_reads:
            return AdmissionRefusal(Code.UNSUPPORTED, LEASES_OFF)
        if self.stopping:
            return AdmissionRefusal(Code.NOT_LEADER, "the node is stopping")
        full, factor = "", RENEWAL_FACTOR if is_renewal else 1
        most_bytes = factor * limits.max_uncommitted_bytes
        if self.waiting >= factor * limits.max_waiting_requests:
            full = f"{self.waiting} requests wait"
        elif uncommitted_bytes >= most_bytes and request.consistency == _WRITE:
            full = f"{uncommitted_bytes} bytes are proposed and not applied"
        elif request.session:
            of_session = self._of_session.get(request.session, 0)
            if of_session >= limits.max_session_requests:
                full = f"{of_session} requests of this session wait"
        if full:
            return AdmissionRefusal(
                Code.BUSY, full, min(MAX_DELAY_MS, max(MIN_DELAY_MS, waited_ms))
            )
        return None


def _session_error(request: Request) -> str:
    """Return what is wrong with how a request uses sessions, or ""."""
    if request.consistency != _WRITE:
        return "a session is for writes"
    if not request.flags & _SESSION:
        return "" if request.sequence else "sequences count from 1"
    try:
        decode_op(request.body)
    except DecodeError as error:
        return error.what
    return ""
