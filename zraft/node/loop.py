"""A node's event loop: it polls and runs iterations. No Python threads, no locks, exact deadlines.

    wait          until something arrives, or exactly until the next deadline
    stall guard   measure the lateness of the wake-up and the length of the last iteration
    listeners     opened and closed connections; deleted socket files
    operators     signals, then the control socket, then the authorization of tcp connections
    iteration     peers, clients, timers and flush: see `zraft.node.server.iteration`
    housekeeping  background work and telemetry

That is a full iteration. While a steady node gets nothing but messages and requests, it runs quick
iterations in between, which consist of the wait, the stall guard, `Iteration.run_quickly` and the
telemetry. During a long call of a database, it runs inner iterations, which are full iterations
without the wait.

An idle leader batches heartbeat responses. It leaves its inbox unread for a few milliseconds after
its heartbeats, and then handles all responses in one iteration. Any other input ends that wait at
once.

The loop owns no Raft state. It ends by returning the reason, or with an exception that its caller
turns into an exit code.
"""

import signal
from contextlib import suppress

import zmq

from zraft import clock
from zraft.core.model import NOBODY
from zraft.core.state import FAR_MS
from zraft.events.histogram import LIMITS_MS, DurationHistogram
from zraft.events.writer import Telemetry
from zraft.node.admin.control import Control
from zraft.node.clients import ClientSockets
from zraft.node.housekeeping import Housekeeping
from zraft.node.server.iteration import CallAbandoned, Iteration
from zraft.node.server.server import Server
from zraft.system.signals import REOPEN_SIGNAL, STOP_SIGNALS, Signals
from zraft.transport.bulk import BulkSockets
from zraft.transport.gate import ZapHandler
from zraft.transport.listeners import Listeners
from zraft.transport.peers import PeerSockets
from zraft.transport.poller import Pollable, Polled, Poller
lazy from zraft.node.intercepting import InterceptedClients

GATHER_MS = 4
LINES_SLACK_MS = 100  # diagnostics wait this long for an iteration that runs anyway
MAX_WAIT_MS = 1000
STALL_REPORT_MS = 1000
_NOTABLE_NS = LIMITS_MS[0] * 1_000_000  # a shorter delay is neither a long iteration nor a stall


class Loop:
    """A node's poll loop. There is one per process, and `NodeProcess` owns all of its parts."""

    def __init__(
        self,
        iteration: Iteration,
        *,
        poller: Poller,
        server: Server,
        peers: PeerSockets,
        bulk: BulkSockets,
        clients: ClientSockets,
        control: Control,
        signals: Signals,
        telemetry: Telemetry,
        housekeeping: Housekeeping,
        zap: ZapHandler | None = None,
        listeners: Listeners | None = None,
    ) -> None:
        """Register the signals' descriptor; the other sockets are registered by their owners.

        `zap` is None with ipc.
        """
        self.iterations = 0
        self.stalls = 0
        self.worst_late_ms = 0
        self._iteration = iteration
        self._poller = poller
        self._server = server
        self._peers = peers
        self._bulk = bulk
        self._clients = clients
        self._intercepted: InterceptedClients | None = None
        self._control = control
        self._signals = signals
        self._telemetry = telemetry
        self._housekeeping = housekeeping
        self._zap = zap
        self._listeners = listeners
        self._iteration_lengths = DurationHistogram("loop.turns")
        self._silences = DurationHistogram("leader.silences")
        self._full_iterations = 0
        self._leader_changes = 0
        self._unplanned_changes = 0
        self._extra_timeout_ms = 0
        self._led_term = 0  # the last one in which this node knew a leader
        self._contact_ms: int | None = None  # when the current leader was last heard
        self._woke_ns = clock.now_ns()
        self._is_busy = False  # the last iteration left work to do
        self._was_quick = False  # the last iteration
        self._was_timer = False  # the last iteration was a quick one without input
        self._sockets_ms = FAR_MS  # the deadline that the frames of a quick iteration may move
        self._stop_reason = ""
        self._stall_report_ms = 0
        poller.register(signals, zmq.POLLIN)

    def counters(self) -> dict[str, int]:
        """Return the counters for `status`."""
        return {
            "loop.turns": self.iterations,
            "loop.full_turns": self._full_iterations,
            "loop.stalls": self.stalls,
            "loop.worst_late_ms": self.worst_late_ms,
            **self._iteration_lengths.counters(),
            **self._silences.counters(),
            "leader.changes": self._leader_changes,
            "leader.unplanned_changes": self._unplanned_changes,
        }

    def intercept(self, clients: InterceptedClients | None) -> None:
        """Let the clients' calls pass the faults and the record; with None, no longer."""
        self._iteration.use_clients(clients or self._clients)
        self._intercepted = clients

    def run(self) -> str:
        """Run turns until a requested stop is complete; return the reason for the stop."""
        with suppress(CallAbandoned):
            while not self._iteration.has_stopped:
                self.iterate()
        return self._stop_reason

    def iterate(self) -> None:
        """Wait, and run one iteration: a quick one if that will do."""
        ready = self._wait()
        self.iterations += 1
        now_ms = self._woke_ns // 1_000_000
        client_sockets = (self._clients.router in ready) + (self._clients.local_router in ready)
        has_messages, has_requests = self._peers.inbox in ready, client_sockets > 0
        self._was_quick = (
            now_ms < self._iteration.quick_until_ms
            and now_ms < self._sockets_ms
            and len(ready) == has_messages + client_sockets
        )
        self._was_timer = self._was_quick and not ready  # a full iteration may time a round trip
        if not self._was_quick:
            self._run_full_iteration(ready)
            return
        self._iteration.run_quickly(now_ms, has_messages=has_messages, has_requests=has_requests)
        if has_messages:
            self._after_messages()
        if has_requests and self._clients.has_lost:
            self._sockets_ms = now_ms
        for chore in self._housekeeping.prompt_chores:
            chore()
        if not (ready and self._telemetry.is_muted):  # a muted trace adds no lines
            self._telemetry.flush(now_ms)

    def run_inner_iteration(self) -> None:
        """Run one iteration in the middle of a long call of the user's code, without waiting."""
        self.iterations += 1
        ready = self._poller.poll(0)
        last_ns, self._woke_ns = self._woke_ns, clock.now_ns()
        late_ns = self._woke_ns - last_ns - self._iteration.inner_iteration_ms * 1_000_000
        if late_ns > _NOTABLE_NS:
            self._note_delay(late_ns, 0)
        self._run_full_iteration(ready, is_inner=True)

    def _run_full_iteration(self, ready: dict[Pollable, int], *, is_inner: bool = False) -> None:
        self._telemetry.mute_if_over_limit()
        if self._listeners is not None:
            self._listeners.run(ready, self._woke_ns // 1_000_000)
        self._run_operators(ready)
        if self._zap is not None and self._zap.socket in ready:
            self._zap.answer()
        for pollable in [*ready]:  # a probe that ends leaves `ready`
            self._peers.on_ready(pollable)
            self._bulk.on_ready(pollable)
        self._clients.on_ready(ready)
        self._is_busy = self._iteration.run()
        if self._iteration.has_stopped:
            return
        self._after_messages()
        self._full_iterations += 1
        self._note_leader()
        self._pass_on_grown_timeout()
        now_ms = clock.now_ms()
        self._clients.expect_leader(self._server.raft.leader_id, now_ms)
        self._housekeeping.on_iteration(now_ms, is_busy=self._is_busy, is_inner=is_inner)
        self._telemetry.flush(now_ms)

    def _after_messages(self) -> None:
        """Tell the poller if messages were left; measure the gaps in the leader's contacts."""
        self._sockets_ms = self._peers.inbox_deadline_ms()
        if not self._peers.is_drained:
            self._poller.used(self._peers.inbox)
        last_ms = self._contact_ms
        contact_ms = self._contact_ms = self._server.raft.state.leader_contact_ms
        if last_ms is not None and contact_ms is not None:
            self._silences.add(contact_ms - last_ms)

    def _note_leader(self) -> None:
        """Count new leaders: each term has one at most. The first after a start is no change."""
        raft = self._server.raft
        if raft.term != self._led_term and raft.leader_id != NOBODY:
            self._leader_changes += self._led_term != 0
            if self._led_term and raft.term != self._server.handover_term:
                # A learner is asked for no vote, so it does not hear of a handover.
                self._unplanned_changes += raft.state.me in raft.state.configuration.electorate
            self._led_term = raft.term

    def _pass_on_grown_timeout(self) -> None:
        """Let the lanes wait as much longer for a slow peer as the core does."""
        st = self._server.raft.state
        extra_timeout_ms = st.election_min_ms - st.settings.election_min_ms
        if extra_timeout_ms or self._extra_timeout_ms:  # also for the lanes of new members
            self._extra_timeout_ms = extra_timeout_ms
            self._peers.extend_timeouts(extra_timeout_ms)

    # Waiting, and noticing delays

    def _wait(self) -> dict[Pollable, int]:
        start_ns = clock.now_ns()
        now_ms = start_ns // 1_000_000
        wake_ms = self._iteration.next_deadline_ms() if self._was_quick else self._plan(now_ms)
        lines_ms = self._telemetry.next_deadline_ms()
        if lines_ms is not None and lines_ms + LINES_SLACK_MS < wake_ms:
            wake_ms = lines_ms + LINES_SLACK_MS
        # `now_ms` is rounded down, so the wait is rounded up, which avoids spinning.
        timeout_ms = left_ms = max(0, min(wake_ms, self._sockets_ms) - now_ms)
        if self._was_timer and timeout_ms > GATHER_MS and self._is_idle_leader():
            self._poller.wait_without(self._peers.inbox, GATHER_MS)
            left_ms = max(0, now_ms + timeout_ms - clock.now_ms())
        ready = self._poller.wait(left_ms) if self._was_quick else self._poller.poll(left_ms)
        last_ns, self._woke_ns = self._woke_ns, clock.now_ns()
        if self._woke_ns - last_ns > _NOTABLE_NS:
            self._telemetry.is_muted = False  # the next full iteration may be far away
            overshoot_ms = (self._woke_ns - start_ns) // 1_000_000 - timeout_ms
            if overshoot_ms > LIMITS_MS[0] or start_ns - last_ns > _NOTABLE_NS:
                self._note_delay(start_ns - last_ns, max(0, overshoot_ms))
        return ready

    def _note_delay(self, iteration_ns: int, overshoot_ms: int) -> None:
        """Count the last iteration if it was long, and run the stall guard."""
        self._iteration_lengths.add(iteration_ns / 1e6)
        iteration_ms = iteration_ns // 1_000_000
        if self._iteration.notice_stall(overshoot_ms + iteration_ms):
            self._report_stall(overshoot_ms + iteration_ms, iteration_ms)

    def _is_idle_leader(self) -> bool:
        """Return whether this steady leader has no request or entry that waits for its peers."""
        st = self._server.raft.state
        return (
            st.leadership is not None
            and self._iteration.quick_until_ms > 0
            and self._housekeeping.idle
            and st.commit_index == st.log.last_index
            and not self._server.routing.waiting
        )

    def _plan(self, now_ms: int) -> int:
        """After a full iteration, allow quick ones if possible; return when to wake by itself."""
        if self._is_busy or self._clients.has_lost:
            return now_ms
        deadline_ms = now_ms + MAX_WAIT_MS
        for part in (self._peers, self._bulk, self._housekeeping, self._intercepted):
            part_ms = None if part is None else part.next_deadline_ms()
            if part_ms is not None and part_ms < deadline_ms:
                deadline_ms = part_ms
        # Faults delay frames and calls by any time, and only full iterations deliver those.
        has_faults = self._peers.links.active or self._intercepted is not None
        if not has_faults and not self._housekeeping.is_behind:
            self._iteration.allow_quick_iterations(now_ms, until_ms=deadline_ms)
        return min(deadline_ms, self._iteration.next_deadline_ms())

    def _report_stall(self, late_ms: int, iteration_ms: int) -> None:
        """Count a stall; write a line about it at most once per second."""
        now_ms = self._woke_ns // 1_000_000
        self.stalls += 1
        self.worst_late_ms = max(self.worst_late_ms, late_ms)
        if now_ms >= self._stall_report_ms:
            self._stall_report_ms = now_ms + STALL_REPORT_MS
            self._telemetry.emit("loop.stalled", late_ms=late_ms, turn_ms=iteration_ms)

    # Operators

    def _run_operators(self, ready: Polled) -> None:
        taken = self._signals.take() if self._signals in ready else set()
        if REOPEN_SIGNAL in taken:
            self._telemetry.reopen()
        if stops := STOP_SIGNALS & taken:
            self._stop(signal.Signals(min(stops)).name)
        control = self._control
        control.run(ready)
        if control.stop_asked:
            control.stop_asked = False
            self._stop("control")
        if control.block_ms:
            block_ms, control.block_ms = control.block_ms, 0
            clock.pause(block_ms)  # an operator asked for a stall

    def _stop(self, reason: str) -> None:
        """Start a graceful stop; a second request skips the remaining waits."""
        if not self._stop_reason:
            self._stop_reason = reason
            self._telemetry.emit("node.stopping", reason=reason)
        self._iteration.stop()
