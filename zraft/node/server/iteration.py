"""One iteration of a node's event loop, and graceful shutdown. The simulator runs both too.

A *full* iteration has these steps, in this order:

    1  stall guard   `notice_stall`: report a late wake-up before any deadline is checked
    2  operators     the caller handles admin requests: a stop, an election, a fault
    3  peers         part of the inbox; peers whose process is gone
    4  clients       part of their requests, through group commit; replies to forwarded requests
    5  bulk          a few chunks of a snapshot, which are never urgent
    6  timers        heartbeats whenever due; the rest once the inbox is empty (the core decides)
    7  flush         persist, send, apply for a few milliseconds; then the replies leave, and last
                     the commit notifications, for which no client waits

*The clock is read after each input is taken*, because the process may stall just before. With an
older time, a follower's promise would end before its leader's lease, and an expired lease could
look valid. Either would serve stale reads.

Timers run after the inbox. When a process was paused, its deadlines have passed, *and* the
heartbeats that would have reset them are waiting to be read. The thread that reads the sockets was
paused too, so the inbox may still look empty; the grace of the stall guard covers that.

Most iterations bring one message or request, or send a heartbeat. A steady node runs these as
*quick* iterations (ADR 21): steps 1, 3 and 4, a leader's timers in the core, and step 7 without the
upkeep. Each one ends by finding the next deadline, and any other than those gets a full iteration
on time. Upkeep that has no deadline gets one at intervals, which are shorter the more happens.

During a long call of the user's code, *inner* iterations run inside step 7 of another iteration
(`zraft.node.server.user_code.inner_iterations`). They are full iterations without step 5, whose
flush applies nothing.

Nothing here blocks, and all sockets, files and clocks are injected.
"""

from collections.abc import Callable

from zraft.core.state import FAR_MS
from zraft.node.server.ports import ClientPort
from zraft.node.server.server import Server
from zraft.transport.base import Bulk, Peers

INBOX_FRAMES = 512  # from peers, per iteration; then clients, timers and the disk get their turn
BULK_FRAMES = 4  # chunks per iteration, each up to 256 KiB that must be written
BUSY_INPUTS = 32  # messages, requests and entries since the last full iteration
BUSY_MS = 20  # between two full iterations, with that many
ACTIVE_MS = 100  # between two full iterations, until the log has stood still for `SETTLE_MS`
SETTLE_MS = 500  # the upkeep of an entry takes several steps: watermarks are shared, then saved
IDLE_MS = 450  # between two full iterations otherwise
SLACK_MS = 50  # each of these intervals may wait this long for an iteration that runs anyway
MIN_STALL_MS = 20
HAND_OVER_TIMEOUT_MS = 1000
DRAIN_TIMEOUT_MS = 500
STOP_QUIET_MS = 20  # without a request before the sockets close: then none is in flight
INNER_ITERATION_MS = 20


def inner_iteration_ms(heartbeat_ms: int) -> int:
    """Return the interval between two inner iterations."""
    return max(1, min(INNER_ITERATION_MS, heartbeat_ms // 2))


class CallAbandoned(BaseException):
    """A graceful stop has given up on a long call. The log still has its entry."""


class Iteration:
    """Feeds a `Server` its input and flushes it, one iteration at a time. `now_ms` is the clock."""

    def __init__(
        self,
        server: Server,
        *,
        peers: Peers,
        bulk: Bulk,
        clients: ClientPort,
        now_ms: Callable[[], int],
        heartbeat_ms: int,
        stall_grace: bool = True,
        inbox_frames: int = INBOX_FRAMES,
    ) -> None:
        """The ports are the server's own. `inbox_frames` limits the peer messages per iteration."""
        self.inputs = 0
        """How many messages and requests have arrived so far."""
        self.has_stopped = False
        """Whether a graceful stop is complete: only the sockets are left to close."""
        self.quick_until_ms = 0
        """An iteration that starts earlier may be quick; 0 unless the node is steady."""
        self.inner_iteration_ms = inner_iteration_ms(heartbeat_ms)
        self._wake_ms = 0  # of a steady node, even if nothing arrives
        self._leader_timer_ms = FAR_MS  # the core's next deadline, if this node leads
        self._caller_ms = 0  # the caller's next deadline
        self._full_ms = 0  # when the last full iteration ended
        self._interval_ms = IDLE_MS  # from then to the next one
        self._busy_count = 0  # the inputs and entries at which that becomes `BUSY_MS`
        self._position = self._moved_ms = 0  # of the log, and when it last changed
        self._server = server
        self._group_commit = server.group_commit
        self._peers = peers
        self._bulk = bulk
        self._clients = clients
        self._now_ms = now_ms
        self._stall_ms = max(MIN_STALL_MS, heartbeat_ms // 2)
        self._stall_grace = stall_grace
        self._inbox_frames = inbox_frames
        self._stop: GracefulStop | None = None
        self._ended_ms = 0  # when the last iteration of a stop ended

    def use_clients(self, clients: ClientPort) -> None:
        """Take requests from another port from now on, and let it send the replies."""
        self._clients = clients

    def notice_stall(self, late_ms: int) -> bool:
        """Tell the server if this process woke up late enough to matter; return whether it did.

        The delay is how much longer than planned the wait took, plus the length of the previous
        iteration.
        """
        if late_ms <= self._stall_ms:
            return False
        self.quick_until_ms = 0
        self._server.on_stall(late_ms, now_ms=self._now_ms(), grace=self._stall_grace)
        return True

    def run(self) -> bool:
        """Run a full or an inner iteration; return True if another should follow without waiting.

        Raises:
            CallAbandoned: a graceful stop has ended in the middle of a long call.
        """
        interrupted = self._server.user_code if self._server.replica.is_mid_call else None
        is_inner = interrupted is not None
        if interrupted is not None:
            interrupted.begin_inner_iteration(self._server, self._now_ms())
        self.quick_until_ms = 0
        now_ms = self._take_messages(self._now_ms())
        for down in self._peers.downs():
            # The member's next process may have been heard since, and may even hold a lease.
            if down.incarnation >= self._peers.incarnation(down.peer):
                self._server.on_peer_down(down, now_ms=now_ms)
        inbox_empty = self._peers.inbox_empty
        self._take_requests(now_ms)
        self._take_forwarded()
        if not is_inner:  # the last chunk would replace the state
            self._take_chunks()
        now_ms = self._now_ms()
        self._peers.on_timer(now_ms)
        self._bulk.on_timer(now_ms)
        self._server.on_timer(now_ms=now_ms, inbox_empty=inbox_empty)
        more = self._server.flush(now_ms=now_ms)
        if self._stop is not None:
            # A call that ends within the stop's timeout need not run again at the next start.
            if self._stop.is_over(self._now_ms(), polled_ms=-1 if is_inner else self._ended_ms):
                self._end()
            self._ended_ms = self._now_ms()
        self._clients.flush_replies()
        self._server.send_commits()
        if interrupted is not None and self.has_stopped:
            interrupted.on_call_abandoned()
            raise CallAbandoned
        return more

    def allow_quick_iterations(self, now_ms: int, *, until_ms: int) -> None:
        """Let quick iterations follow the last full iteration, if this node is steady.

        `until_ms` is the first deadline of the caller. Do not call this if that iteration left
        work.
        """
        if self._stop is None and self._server.allow_quick_iterations():
            self._full_ms, self._caller_ms = now_ms, until_ms
            self._interval_ms = ACTIVE_MS if now_ms - self._moved_ms < SETTLE_MS else IDLE_MS
            self._busy_count = self.inputs + self._server.steady.position + BUSY_INPUTS
            self._plan(now_ms)

    def run_quickly(self, now_ms: int, *, has_messages: bool, has_requests: bool) -> None:
        """Run a quick iteration. It must be before `quick_until_ms`, with no other input due."""
        server = self._server
        is_timer_due = now_ms >= self._leader_timer_ms  # by the time that the stall guard has seen
        if has_messages:
            now_ms = self._take_messages(now_ms)
        if has_requests or self._group_commit.waiting:
            now_ms = self._take_requests(now_ms)
        if is_timer_due:
            inbox_empty = not has_messages or self._peers.inbox_empty
            server.raft.on_timer(now_ms=now_ms, inbox_empty=inbox_empty)
        server.flush_quickly(now_ms=now_ms)
        self._clients.flush_replies()
        server.send_commits()
        self._plan(now_ms)

    def _plan(self, now_ms: int) -> None:
        """Find out until when iterations may be quick, and when to wake if nothing arrives."""
        server = self._server
        position = server.steady.position
        if position != self._position:
            self._position, self._moved_ms, self._interval_ms = position, now_ms, ACTIVE_MS
        is_busy = self.inputs + position >= self._busy_count
        upkeep_ms = self._full_ms + (BUSY_MS if is_busy else self._interval_ms)
        due_ms, core_ms = server.full_iteration_due_ms(now_ms), server.raft.next_deadline_ms()
        if server.raft.state.leadership is None:  # an election needs a full iteration
            self._leader_timer_ms, due_ms = FAR_MS, min(due_ms, core_ms)
        else:
            self._leader_timer_ms = core_ms
        self.quick_until_ms = min(due_ms, self._caller_ms, upkeep_ms)
        self._wake_ms = min(due_ms, self._caller_ms, upkeep_ms + SLACK_MS, core_ms)

    def next_deadline_ms(self) -> int:
        """Return when the next iteration is due even if nothing arrives."""
        if self.quick_until_ms:
            deadline_ms = self._wake_ms
        else:
            deadline_ms = self._server.next_deadline_ms()
            if self._stop is not None:
                deadline_ms = min(deadline_ms, self._stop.deadline_ms)
        if self._group_commit.waiting:
            return min(deadline_ms, self._group_commit.due_ms)
        return deadline_ms

    def _take_messages(self, now_ms: int) -> int:
        """Handle the peers' messages; return the time, which is read again if there are any."""
        messages = self._peers.receive(self._inbox_frames)
        if messages:
            now_ms = self._now_ms()  # after receiving, or a promise could end before its lease
            for message in messages:
                self._server.on_message(message, now_ms=now_ms)
            self.inputs += len(messages)
        return now_ms

    def _take_requests(self, now_ms: int) -> int:
        """Handle the clients' requests; return the time, which is read again if there are any."""
        batches, group = self._clients.receive(), self._group_commit
        if group.is_slow or group.waiting:
            may_wait = self._stop is None and not self._server.replica.is_mid_call
            batches = group.take(batches, now_ms, may_wait=may_wait)
        if batches:
            now_ms = self._now_ms()  # after receiving, or an expired lease could look valid
            self._server.on_frames(batches, now_ms=now_ms)
            for batch in batches:
                self.inputs += len(batch.requests)
            if self._stop is not None:
                self._stop.on_requests(now_ms)
            if group.is_slow:
                self._clients.flush_replies()  # to reads, which need not wait for a sync
        return now_ms

    def _take_forwarded(self) -> None:
        """Handle the answers to forwarded requests."""
        server = self._server
        forwarded = self._clients.receive_forwarded()
        if forwarded:
            now_ms = self._now_ms()
            for leader, replies, lost in forwarded:
                if replies:
                    server.on_forward_replies(leader, replies, now_ms=now_ms)
                if lost:
                    server.on_forward_lost(leader, now_ms=now_ms)

    def _take_chunks(self) -> None:
        """Handle a few chunks; the rest follows in the next iteration, which starts immediately."""
        chunks = self._bulk.receive(BULK_FRAMES)
        if chunks:
            now_ms = self._now_ms()
            for chunk in chunks:
                self._server.on_message(chunk, now_ms=now_ms)
            self.inputs += len(chunks)

    # Graceful shutdown

    def stop(self) -> None:
        """Start a graceful stop. A second call skips the remaining waits."""
        self.quick_until_ms = 0
        if self._stop is None:
            self._stop = GracefulStop(self._server, self._now_ms())
        else:
            self._stop.hurry()

    def _end(self) -> None:
        """Step down and answer every waiting client."""
        self._server.finish_stop(now_ms=self._now_ms())
        self._server.flush(now_ms=self._now_ms())
        self.has_stopped = True


class GracefulStop:
    """A graceful stop in progress. Requests and messages are still handled, as before.

    transfers    once a joint configuration has ended; writes      a second at most
                 wait for the next leader
    refuses      new requests, until none has come for 20 ms and   half a second at most
                 everything in the log or forwarded is decided

    If a request is still in a socket when it closes, its outcome is unknown. So clients get time to
    learn where to go. The sockets close only after all this, because a process whose peer socket is
    gone counts as dead and must not lead any more.
    """

    def __init__(self, server: Server, now_ms: int) -> None:
        """Start a leadership transfer, if this node leads and another node can take over."""
        self._server = server
        self._refuses = False
        self._hurries = False
        self._quiet_ms = 0  # when it will have been quiet for long enough
        self._timeout_at_ms = now_ms + HAND_OVER_TIMEOUT_MS
        self.deadline_ms = self._timeout_at_ms
        """When to call `is_over` again, even if nothing arrives."""
        self._hand_over(now_ms)

    def _hand_over(self, now_ms: int) -> None:
        st = self._server.raft.state
        # A successor would need a majority of the old voters, which may need this node.
        self._awaits_joint = bool(st.leadership) and st.configuration.is_joint
        if not self._awaits_joint and self._server.transfer(now_ms=now_ms) is not None:
            self._refuse_requests(now_ms)

    def _refuse_requests(self, now_ms: int) -> None:
        self._refuses = True
        self._server.prepare_stop()
        self._timeout_at_ms = now_ms + DRAIN_TIMEOUT_MS
        self.on_requests(now_ms)

    def on_requests(self, now_ms: int) -> None:
        """Restart the quiet period, because clients are still sending."""
        self._quiet_ms = now_ms + STOP_QUIET_MS

    def hurry(self) -> None:
        """Skip the remaining waits."""
        self._hurries = True

    def is_over(self, now_ms: int, *, polled_ms: int) -> bool:
        """Go to the next step if it is time; return whether the node may end now.

        This iteration has read everything that arrived by `polled_ms`. On a busy machine that
        can be long ago, and requests may have come since: the quiet period counts only up to then.
        """
        server = self._server
        timed_out = self._hurries or now_ms >= self._timeout_at_ms
        if self._awaits_joint and not self._refuses:
            self._hand_over(now_ms)
        if not self._refuses:
            if (self._awaits_joint or server.handing_over) and not timed_out:
                return False
            self._refuse_requests(now_ms)
            timed_out = self._hurries
        is_quiet = polled_ms >= self._quiet_ms
        self.deadline_ms = self._timeout_at_ms
        if not is_quiet:
            self.deadline_ms = min(self._quiet_ms, self._timeout_at_ms)
        return timed_out or (is_quiet and server.drained)
