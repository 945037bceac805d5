"""The state machine of one node process: desired state, actual state, and the effects needed.

It owns no process, clock, file or socket. Events (`on_ready`, `on_exit`, `on_timer` …) and commands
(`start`, `stop`, `kill`, `pause`, `resume`) come in, effects come out. The supervisor writes
`record()` to disk, then executes the effects: *desired state is durable before anything acts on
it*. If the supervisor dies between the two, the next one continues.

                 start                ready                 SIGSTOP seen
        down ───────────▶ starting ──────────▶ running ◀──────────────▶ paused
          ▲  ▲               │  ▲ due             │                        │
     exit │  └── stop ── backoff ◀── crash ───────┤       stop, kill       │
          └───────────────────────────── stopping ◀────────────────────────┘
                          fatal ◀── non-retryable exit code, or too many crashes

    foreign: a process that is not our node holds the directory's lock; it is never touched.

Times are `now_ms` of `zraft.clock`, randomness is injected.
"""

import signal
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

import msgspec

from zraft.cluster.health.failures import timeout_text
from zraft.cluster.health.memory import OUT_OF_MEMORY
from zraft.errors import EXIT_DATA, HOPELESS_EXITS
from zraft.protocol.node import POWER_CUT
from zraft.protocol.supervisor import ALIVE, Desired, LastExit, NodeRecord, ProcessState
from zraft.system.signals import POWER_SIGNAL

NOT_RUNNING: frozenset[ProcessState] = frozenset({"down", "fatal", "foreign"})
START_TIMEOUT = "supervisor.start_timeout_s"
STOP_TIMEOUT = "supervisor.stop_timeout_s"
_EXPONENT_LIMIT = 30  # 2**30 times the shortest delay is beyond every longest one
_JITTER = 0.2
BUSY_STOP_TIMEOUTS = 20
"""For how many stop timeouts a node may compute without taking a step: it may never end."""
HOUR_MS = 3_600_000
FOREIGN_POLL_MS = 1_000


class RandomSource(Protocol):
    """The part of `random.Random` that is used."""

    def random(self) -> float:
        """Return a float in [0, 1)."""
        ...


class Policy(NamedTuple):
    """Timeouts and restart policy: the `supervisor` section of the configuration, in ms."""

    backoff_min_ms: int = 100
    backoff_max_ms: int = 10_000
    crash_limit: int = 5
    crash_window_ms: int = 60_000
    healthy_after_ms: int = 30_000
    start_timeout_ms: int = 10_000
    stop_timeout_ms: int = 3_000


class RecentCrashes(deque[int]):
    """When a process has crashed, for the operator. The restart policy forgets them sooner."""

    def within_hour(self, now_ms: int) -> int:
        """Forget the older ones, and return how many are left."""
        while self and now_ms - self[0] > HOUR_MS:
            self.popleft()
        return len(self)


# ---------------------------------------------------------------------------------------- effects


class Spawn(NamedTuple):
    """Start a process, unless the lock of its directory is held."""


class AskToStop(NamedTuple):
    """Drain the node's etcd gateway, then send `stop` to the node's control socket."""


class SendSignal(NamedTuple):
    """Send a signal through the process's descriptor."""

    number: int


class RecheckLock(NamedTuple):
    """Check again which process holds the lock that a foreign process held."""


class BackedOff(NamedTuple):
    """For the event log: the node crashed and will be restarted after `delay_ms`."""

    crashes: int
    delay_ms: int


class TimedOut(NamedTuple):
    """For the event log: the node is killed, because it made no progress for `timeout_ms`."""

    setting: str
    timeout_ms: int


class GivenUp(NamedTuple):
    """For the event log: the node will not be restarted."""

    reason: str
    exit_code: int | None


Effect = Spawn | AskToStop | SendSignal | RecheckLock | BackedOff | TimedOut | GivenUp


@dataclass(slots=True)
class Process:
    """The state machine of one node process. Commands and events return the effects to execute."""

    name: str
    policy: Policy
    random: RandomSource
    desired: Desired = "down"
    halted: bool = False
    until_ms: int | None = None
    restart: bool = True
    state: ProcessState = "down"
    pid: int | None = None
    incarnation: int | None = None
    restarts: int = 0
    attempts: int = 0
    crashes_ms: list[int] = field(default_factory=list)
    recent_crashes: RecentCrashes = field(default_factory=RecentCrashes)
    fatal: str = ""
    last_exit: LastExit | None = None
    _deadline_ms: int | None = None  # what it means depends on the state
    _stop_stage: int = 0  # stopping: 0 asked, 1 SIGTERM sent, 2 SIGKILL sent
    _pausing: bool = False  # SIGSTOP sent, not yet seen to have worked
    _last_step_ms: int = 0  # stopping: its start, or the node's last progress
    _timeout: str = ""  # the setting for which the process was killed

    @classmethod
    def from_record(
        cls, name: str, policy: Policy, random: RandomSource, record: NodeRecord
    ) -> Process:
        """Restore an earlier supervisor's record. An event then reports whether the node runs."""
        return cls(
            name=name,
            policy=policy,
            random=random,
            desired=record.desired,
            halted=record.halted,
            until_ms=record.until_ms,
            restart=record.restart,
            restarts=record.restarts,
            attempts=record.attempts,
            crashes_ms=list(record.crashes_ms),
            fatal=record.fatal,
            last_exit=record.last_exit,
        )

    def record(self) -> NodeRecord:
        """Return what must be on disk before the effects of the last call are executed."""
        return NodeRecord(
            desired=self.desired,
            halted=self.halted,
            until_ms=self.until_ms,
            restart=self.restart,
            restarts=self.restarts,
            attempts=self.attempts,
            crashes_ms=list(self.crashes_ms),
            fatal=self.fatal,
            last_exit=self.last_exit,
        )

    @property
    def pausing(self) -> bool:
        """Whether SIGSTOP was sent and has not yet been seen to take effect."""
        return self._pausing

    def next_deadline_ms(self) -> int | None:
        """Return when `on_timer` has something to do, None when never."""
        times = [time for time in (self._deadline_ms, self.until_ms) if time is not None]
        return min(times, default=None)

    # -------------------------------------------------------------------------------- commands

    def start(self) -> list[Effect]:
        """Set the desired state to up. Reset the crash history and any timed kill or stop.

        A paused process stays paused until `resume`.
        """
        if self.desired == "paused":
            return []
        self.desired, self.until_ms, self.halted = "up", None, False
        self._forget_crashes()
        return self._spawn() if self.state in {"down", "backoff", "fatal"} else []

    def stop(self, now_ms: int, *, until_ms: int | None = None) -> list[Effect]:
        """Stop the process gracefully, and keep it down (until `until_ms`)."""
        self._want_down(until_ms)
        return self._begin_stop(now_ms)

    def halt(self, now_ms: int, *, by_force: bool) -> list[Effect]:
        """Stop the process as part of stopping the whole host."""
        halted = self.halted or self.desired != "down"
        effects = self.kill(now_ms) if by_force else self.stop(now_ms)
        self.halted = halted
        return effects

    def kill(
        self, now_ms: int, *, number: int = signal.SIGKILL, until_ms: int | None = None
    ) -> list[Effect]:
        """Kill the process with a signal, and keep it down (until `until_ms`)."""
        self._want_down(until_ms)
        if self.state not in ALIVE:
            return self._mark_down()
        effects: list[Effect] = [SendSignal(number)]
        if number != signal.SIGKILL and self.state == "paused":
            effects.append(SendSignal(signal.SIGCONT))  # no other signal reaches a stopped process
        self._enter_stopping(now_ms, stage=2 if number == signal.SIGKILL else 1)
        return effects

    def cycle(self, now_ms: int) -> list[Effect]:
        """Restart the process gracefully, or start it if it is not running."""
        if self.state not in ALIVE:
            return self.start()
        self.desired, self.until_ms = "up", None
        self._forget_crashes()
        return self._begin_stop(now_ms)

    def suspend_restarts(self, reason: str) -> list[Effect]:
        """Do not restart a process that has crashed, until `start`."""
        assert self.state in {"backoff", "fatal"}, f"a process that is {self.state} did not crash"
        return self._give_up(reason, None if self.last_exit is None else self.last_exit.code)

    def pause(self, *, until_ms: int | None = None) -> list[Effect]:
        """Pause the process (until `until_ms`). It must be running or paused."""
        assert self.state in {"running", "paused"}, f"pause of a process that is {self.state}"
        self.desired, self.until_ms = "paused", until_ms
        if self.state == "paused":
            return []
        self._pausing = True
        return [SendSignal(signal.SIGSTOP)]

    def resume(self, now_ms: int) -> list[Effect]:
        """Resume a paused process."""
        if self.desired != "paused":
            return []
        self.desired, self.until_ms = "up", None
        self._pausing = False
        if self.state not in {"paused", "running"}:
            return []
        self._become_running(now_ms)
        return [SendSignal(signal.SIGCONT)]

    # ---------------------------------------------------------------------------------- events

    def on_spawned(self, pid: int, now_ms: int) -> list[Effect]:
        """A process was started; it has `start_timeout_ms` to make progress."""
        self.pid, self.incarnation, self._timeout = pid, None, ""
        if self.state != "stopping":  # "stopping": a stop arrived in the same turn
            self.state = "starting"
            self._deadline_ms = now_ms + self.policy.start_timeout_ms
        return []

    def on_progress(self, now_ms: int) -> list[Effect]:
        """The node has loaded or saved more of its data: extend the deadline."""
        self._last_step_ms = now_ms
        return self.on_busy(now_ms)

    def on_busy(self, now_ms: int) -> list[Effect]:
        """The node has used the CPU: extend the deadline, but that of a stop not without end."""
        if self._deadline_ms is None:  # it has been killed
            return []
        stop_timeout_ms = self.policy.stop_timeout_ms
        is_endless = now_ms - self._last_step_ms >= BUSY_STOP_TIMEOUTS * stop_timeout_ms
        if self.state == "starting":
            self._deadline_ms = now_ms + self.policy.start_timeout_ms
        elif self.state == "stopping" and not is_endless:
            self._deadline_ms = now_ms + stop_timeout_ms
        return []

    def on_ready(self, incarnation: int | None, now_ms: int) -> list[Effect]:
        """The node reported readiness."""
        if self.last_exit is not None and not self.last_exit.expected:
            self.last_exit = msgspec.structs.replace(self.last_exit, is_superseded=True)
        self.incarnation = incarnation
        if self.state == "starting":
            self._become_running(now_ms)
        return []

    def on_stopped(self) -> list[Effect]:
        """SIGSTOP has taken effect."""
        if self._pausing and self.state == "running":
            self._pausing = False
            self.state, self._deadline_ms = "paused", None
        return []

    def on_exit(self, last: LastExit, now_ms: int) -> list[Effect]:
        """The process has exited."""
        wanted = self.state == "stopping"
        reason = last.reason
        if self._timeout == START_TIMEOUT:
            reason = f"not ready within {self.policy.start_timeout_ms} ms"
        elif wanted and last.code == 0:
            reason = "stopped"
        elif wanted and last.signal == POWER_SIGNAL.name:
            reason = POWER_CUT  # its writes were not tracked, so it could not say so itself
        elif wanted and last.code is None and self._stop_stage == 2:
            reason = "killed"  # the signal of an adopted process is unknown: it is not our child
        elif not reason and last.out_of_memory:
            reason = OUT_OF_MEMORY
        elif not reason:
            reason = "stopped" if wanted else "crashed"
        self.last_exit = msgspec.structs.replace(
            last, expected=wanted, reason=reason, timeout=self._timeout
        )
        self.pid, self._pausing, self._timeout = None, False, ""
        if wanted:
            return self._spawn() if self.desired == "up" else self._mark_down()
        if self.desired == "paused":  # it exited while paused, which ends the pause
            self.desired, self.until_ms = "up", None
        return self._after_crash(last.code, now_ms)

    def on_spawn_failed(self, reason: str, now_ms: int) -> list[Effect]:
        """The operating system refused to start a process."""
        self.last_exit = LastExit(pid=0, reason=reason)
        return self._after_crash(None, now_ms)

    def on_adopted(
        self, pid: int, incarnation: int | None, now_ms: int, *, stopped: bool
    ) -> list[Effect]:
        """A process of an earlier supervisor was adopted: bring it to the desired state."""
        self.pid, self.incarnation, self.fatal = pid, incarnation, ""
        self._become_running(now_ms)
        if stopped:
            self.state, self._deadline_ms = "paused", None
        if self.desired == "down":
            return self._begin_stop(now_ms)
        if self.desired == "up" or (self.until_ms is not None and self.until_ms <= now_ms):
            self.desired, self.until_ms = "up", None
            if stopped:
                self._become_running(now_ms)
                return [SendSignal(signal.SIGCONT)]
            return []
        return [] if stopped else self.pause(until_ms=self.until_ms)

    def on_absent(self) -> list[Effect]:
        """The directory is not locked: the process of an earlier supervisor has exited."""
        was_foreign = self.state == "foreign"
        self.state, self.pid, self._deadline_ms = "down", None, None
        if self.desired == "down":
            return []
        if self.fatal:
            self.state = "fatal"
            return []
        if not self.restart and not was_foreign:
            self._want_down(None)
            return []
        self.desired, self.until_ms = "up", None
        self.restarts += 0 if was_foreign else 1
        return self._spawn()

    def on_missing(self, noted: LastExit | None, now_ms: int) -> list[Effect]:
        """The node did not run when this supervisor started. `noted` is from its `exit.json`.

        A node that has diverged, for example, stays down even if no supervisor saw it exit.
        """
        if noted is None or noted.code not in HOPELESS_EXITS:
            return self.on_absent()
        was_seen = self.last_exit is not None and self.last_exit.pid == noted.pid
        return self.on_absent() if was_seen else self.on_exit(noted, now_ms)

    def on_foreign(self, pid: int, now_ms: int) -> list[Effect]:
        """A process that is not our node holds the lock of its directory."""
        self.state, self.pid, self.incarnation = "foreign", pid, None
        self._deadline_ms = now_ms + FOREIGN_POLL_MS
        return []

    def on_timer(self, now_ms: int) -> list[Effect]:
        """Handle due timers: end a timed action, restart, escalate a stop, or abort a start."""
        effects: list[Effect] = []
        if self.until_ms is not None and self.until_ms <= now_ms:
            effects += self._undo(now_ms)
        if self._deadline_ms is None or self._deadline_ms > now_ms:
            return effects
        match self.state:
            case "starting":
                effects += self._time_out(START_TIMEOUT, self.policy.start_timeout_ms)
            case "running":  # healthy for long enough to reset the crash history
                self._deadline_ms = None
                self.attempts, self.crashes_ms = 0, []
            case "stopping":
                effects += self._escalate(now_ms)
            case "backoff":
                self.restarts += 1
                effects += self._spawn()
            case "foreign":
                self._deadline_ms = now_ms + FOREIGN_POLL_MS
                effects.append(RecheckLock())
            case _:
                self._deadline_ms = None
        return effects

    # ------------------------------------------------------------------------------- internal

    def _forget_crashes(self) -> None:
        self.fatal, self.attempts, self.restarts, self.crashes_ms = "", 0, 0, []
        self.recent_crashes.clear()

    def _want_down(self, until_ms: int | None) -> None:
        self.desired, self.until_ms, self.halted = "down", until_ms, False
        self.fatal, self.attempts, self.crashes_ms = "", 0, []

    def _undo(self, now_ms: int) -> list[Effect]:
        if self.desired == "paused":
            return self.resume(now_ms)
        return self.start()

    def _spawn(self) -> list[Effect]:
        # "starting" from here on: the supervisor reports on_spawned, on_spawn_failed, on_adopted
        # or on_foreign in the same turn.
        self.state, self._deadline_ms = "starting", None
        return [Spawn()]

    def _mark_down(self) -> list[Effect]:
        if self.state != "foreign":
            self.state, self._deadline_ms = "down", None
        return []

    def _become_running(self, now_ms: int) -> None:
        self.state = "running"
        has_crashed = bool(self.attempts or self.crashes_ms)
        self._deadline_ms = now_ms + self.policy.healthy_after_ms if has_crashed else None

    def _begin_stop(self, now_ms: int) -> list[Effect]:
        match self.state:
            case "running":
                suspended = self._pausing
            case "paused":
                suspended = True
            case "starting":  # its control socket may not be there yet
                self._enter_stopping(now_ms, stage=1)
                return [SendSignal(signal.SIGTERM)]
            case "stopping":
                return []
            case _:
                return self._mark_down()
        if suspended:  # SIGTERM is pending when it resumes, so it does nothing but exit
            self._enter_stopping(now_ms, stage=1)
            return [SendSignal(signal.SIGTERM), SendSignal(signal.SIGCONT)]
        self._enter_stopping(now_ms, stage=0)
        return [AskToStop()]

    def _enter_stopping(self, now_ms: int, *, stage: int) -> None:
        self.state, self._stop_stage, self._pausing = "stopping", stage, False
        self._last_step_ms = now_ms
        self._deadline_ms = now_ms + self.policy.stop_timeout_ms if stage < 2 else None

    def _escalate(self, now_ms: int) -> list[Effect]:
        self._stop_stage += 1
        if self._stop_stage == 1:
            self._deadline_ms = now_ms + self.policy.stop_timeout_ms
            return [SendSignal(signal.SIGTERM)]
        kill = self._time_out(STOP_TIMEOUT, self.policy.stop_timeout_ms)
        return [SendSignal(signal.SIGCONT), *kill]

    def _time_out(self, setting: str, timeout_ms: int) -> list[Effect]:
        self._deadline_ms, self._timeout = None, setting
        return [TimedOut(setting, timeout_ms), SendSignal(signal.SIGKILL)]

    def _after_crash(self, code: int | None, now_ms: int) -> list[Effect]:
        if self.desired == "down":
            return self._mark_down()
        if code in HOPELESS_EXITS and not (self.last_exit and self.last_exit.may_restart):
            data = "its data is unusable; a restart will not help"
            hint = data if code == EXIT_DATA else "a restart will not help"
            return self._give_up(f"exit code {code}: {hint}", code)
        if not self.restart:
            self._want_down(None)
            return self._mark_down()
        window_start_ms = now_ms - self.policy.crash_window_ms
        self.crashes_ms = [time for time in self.crashes_ms if time > window_start_ms]
        self.crashes_ms.append(now_ms)
        self.recent_crashes.append(now_ms)
        self.attempts += 1
        if len(self.crashes_ms) >= self.policy.crash_limit:
            seconds = self.policy.crash_window_ms // 1000
            reason = f"{len(self.crashes_ms)} crashes within {seconds} s"
            if self.last_exit is not None and self.last_exit.timeout:
                reason += f"; the last time, {timeout_text(self.last_exit)}"
            return self._give_up(reason, code)
        delay_ms = self._delay_ms()
        self.state, self._deadline_ms = "backoff", now_ms + delay_ms
        return [BackedOff(len(self.crashes_ms), delay_ms)]

    def _give_up(self, reason: str, code: int | None) -> list[Effect]:
        if self.last_exit is not None and self.last_exit.out_of_memory:
            reason = OUT_OF_MEMORY
        self.state, self._deadline_ms, self.fatal = "fatal", None, reason
        return [GivenUp(reason, code)]

    def _delay_ms(self) -> int:
        exponent = min(self.attempts - 1, _EXPONENT_LIMIT)
        base_ms = min(self.policy.backoff_max_ms, self.policy.backoff_min_ms * 2**exponent)
        return int(base_ms * (1 + _JITTER * (2 * self.random.random() - 1)))
