"""Requests that take more than one turn of the loop: what they wait for, and their replies.

A request sets the desired state once, when it arrives. The loop then polls it every turn; it never
blocks. If the client disconnects, the desired state remains and the reply is dropped.
"""

import os
import signal
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

from zraft import clock
from zraft.advice import Text, suggest
from zraft.cluster.checks.gateways import gateway_failure
from zraft.errors import EXIT_CONFIG, EXIT_LOCKED, ConfigError, ControlError
from zraft.protocol.node import ControlFailure, PowerLoss
from zraft.protocol.supervisor import (
    ALIVE,
    Act,
    ActionResult,
    ActReply,
    DownReply,
    SupervisorReply,
    Up,
    UpReply,
)
from zraft.storage.settled import erase_verified_digest
from zraft.system.signals import POWER_SIGNAL
from zraft_supervisor.children import Child, signal_name
from zraft_supervisor.fleet import Fleet, SupervisedNode
from zraft_supervisor.process import NOT_RUNNING, SendSignal

KILL_SIGNALS = ("KILL", "TERM", "INT", "QUIT", "ABRT", "SEGV", "BUS", "FPE", "ILL", "HUP")
MAX_FOR_MS = 24 * 3600 * 1000


class Pending(Protocol):
    """A request in progress. It is answered by `deadline_ms` at the latest."""

    deadline_ms: int

    def poll(self) -> SupervisorReply | None:
        """Return the reply, or None if the request is still waiting."""
        ...


def not_running(node: SupervisedNode) -> ControlFailure:
    """Return the failure for an action that needs a running process."""
    return ControlFailure(
        "not_running",
        f"{node.name} is not running ({node.process.state})",
        exit_code=3,
    ).with_advice(suggest("node start", node.name))


def foreign(fleet: Fleet, node: SupervisedNode) -> ControlFailure:
    """Return the failure for an action on a directory that a foreign process has locked."""
    return ControlFailure(
        "storage.locked",
        f"the directory of {node.name} is in use by a process that is not ours",
        why=fleet.why_failed(node),
        exit_code=EXIT_LOCKED,
    ).with_advice(f"stop process {node.process.pid}, then " + suggest("node start", node.name))


def python_is_gone(node: SupervisedNode) -> ControlFailure:
    """Return the failure for an action that would have to start a node without its Python."""
    return ControlFailure(
        ConfigError.code,
        f"{node.name} could not start, because {sys.executable} is gone; it was left as it is",
        why="the Python environment of its supervisor was moved or deleted",
        exit_code=EXIT_CONFIG,
    ).with_advice(
        suggest(
            "cluster up",
            on="its host",
            note="moves the nodes to the environment of that command",
        ),
        "if a service runs them: point it to the new environment, and reload it",
    )


def accept_replay(nodes: Iterable[SupervisedNode]) -> None:
    """Erase the recorded results of those nodes that have no process. Raises StorageError."""
    for node in nodes:
        if node.process.state not in {*ALIVE, "foreign"}:
            erase_verified_digest(node.directory)


@dataclass(slots=True)
class _Target:
    """One node's part of an `Act`: its previous process, and the test for completion."""

    node: SupervisedNode
    before: Child | None
    done: Callable[[_Target], ActionResult | None]
    result: ActionResult | None = None


class PendingAct:
    """An `Act` request: applied to all its nodes immediately, answered when all are done."""

    def __init__(self, fleet: Fleet, act: Act) -> None:
        """Apply the action. ControlError: an unknown node or signal, or an invalid option."""
        self.deadline_ms = clock.now_ms() + act.timeout_ms
        self._fleet = fleet
        self._act = act
        self._number = check_act(act, [*fleet.nodes])
        if act.accept_replay and act.action == "start":
            accept_replay(fleet.nodes[name] for name in act.names)
        self._targets = [self._begin(fleet.nodes[name]) for name in act.names]

    def poll(self) -> ActReply | None:
        """Return the reply once every node has a result."""
        if self._act.extends and self._fleet.is_loading(self._act.names):
            self.deadline_ms = clock.now_ms() + self._act.timeout_ms
        late = clock.now_ms() >= self.deadline_ms
        for target in self._targets:
            if target.result is None:
                target.result = target.done(target) or (self._timed_out(target) if late else None)
        results = [target.result for target in self._targets if target.result is not None]
        return ActReply(results) if len(results) == len(self._targets) else None

    def _begin(self, node: SupervisedNode) -> _Target:
        begin = {
            "kill": self._kill,
            "stop": self._stop,
            "start": self._start,
            "restart": self._restart,
            "pause": self._pause,
            "resume": self._resume,
        }[self._act.action]
        before = node.child
        if node.process.state == "foreign":
            if self._act.action in {"start", "restart"}:
                self._fleet.do(node, node.process.start())  # as soon as the lock is free
            outcome: _Outcome = self._result(node, failure=foreign(self._fleet, node))
        elif self._needs_start(node) and not os.access(sys.executable, os.X_OK):
            outcome = self._result(node, failure=python_is_gone(node))
        else:
            outcome = begin(node)
        if isinstance(outcome, ActionResult):
            return _Target(node, before, self._ended, outcome)
        return _Target(node, before, outcome)

    def _needs_start(self, node: SupervisedNode) -> bool:
        action = self._act.action
        if action in {"kill", "stop"}:
            return self._act.for_ms is not None
        return action == "restart" or (action == "start" and node.process.state not in ALIVE)

    # Each of these sets the desired state, and returns a result or a test for completion.

    def _kill(self, node: SupervisedNode) -> _Outcome:
        process = node.process
        running, wanted = process.state in ALIVE, process.desired
        if running or wanted != "down" or process.state == "fatal":
            now_ms = clock.now_ms()
            effects = process.kill(now_ms, number=self._number, until_ms=self._until_ms())
            self._fleet.do(node, effects)
            if running:
                return self._ended
            return self._result(node, changed=True, message="had no process; stays down now")
        return self._result(node, failure=not_running(node))

    def _stop(self, node: SupervisedNode) -> _Outcome:
        process = node.process
        changed = process.desired != "down" or process.state in ALIVE
        running = process.state in ALIVE
        self._fleet.do(node, process.stop(clock.now_ms(), until_ms=self._until_ms()))
        if running:
            return self._ended
        return self._result(node, changed=changed, message="had no process")

    def _start(self, node: SupervisedNode) -> _Outcome:
        process = node.process
        if node.is_frozen or (process.desired == "paused" and process.state in ALIVE):
            return self._result(node, message="paused; resume it to continue")
        was_running = process.state in {"running", "starting"}
        self._fleet.do(node, process.start())
        self._fleet.gateways.retry(node.name)
        is_whole = process.state == "running" and not self._fleet.gateways.is_starting(node.name)
        if was_running and is_whole:
            return self._result(node, pid=process.pid, message="already running")
        return self._started

    def _restart(self, node: SupervisedNode) -> _Outcome:
        self._fleet.do(node, node.process.cycle(clock.now_ms()))
        return self._restarted

    def _pause(self, node: SupervisedNode) -> _Outcome:
        process = node.process
        if process.state not in {"running", "paused"}:
            return self._result(node, failure=not_running(node))
        was_paused = process.state == "paused"
        self._fleet.do(node, process.pause(until_ms=self._until_ms()))
        if was_paused:
            return self._result(node, pid=process.pid, message="already paused")
        return self._paused

    def _resume(self, node: SupervisedNode) -> _Outcome:
        process = node.process
        if process.state not in ALIVE:
            return self._result(node, failure=not_running(node))
        if node.is_frozen:
            self._fleet.do(node, [SendSignal(signal.SIGCONT)])
            return self._signalled
        was_paused = process.desired == "paused"
        self._fleet.do(node, process.resume(clock.now_ms()))
        if not was_paused:
            return self._result(node, pid=process.pid, message="was not paused")
        return self._signalled

    # Tests for completion: each returns the result, or None while the action is in progress.

    def _ended(self, target: _Target) -> ActionResult | None:
        child = target.before
        if child is None:  # it was being started in the same turn
            gone = target.node.process.state not in ALIVE
            return self._result(target.node, changed=True) if gone else None
        if child.ended_mono_ns is None:
            return None
        last = target.node.process.last_exit
        return self._result(
            target.node,
            changed=True,
            child=child,
            exit_code=last.code if last is not None else None,
            power_loss=last.power_loss if last is not None else None,
        )

    def _signalled(self, target: _Target) -> ActionResult | None:
        child = target.before
        if child is None or child.signal_number != signal.SIGCONT:
            return None
        return self._result(target.node, changed=True, child=child)

    def _paused(self, target: _Target) -> ActionResult | None:
        if target.node.process.state == "paused":
            return self._result(target.node, changed=True, child=target.before)
        if target.node.child is not target.before:
            return self._result(target.node, failure=not_running(target.node))
        return None

    def _restarted(self, target: _Target) -> ActionResult | None:
        if target.before is not None and target.before.ended_mono_ns is None:
            return None
        return self._started(target)

    def _started(self, target: _Target) -> ActionResult | None:
        process = target.node.process
        match process.state:
            case "running" if self._fleet.gateways.is_starting(process.name):
                return None
            case "running" | "paused":
                return self._result(
                    target.node,
                    changed=True,
                    pid=process.pid,
                    child=target.node.child,
                    incarnation=process.incarnation,
                    failure=gateway_failure(process.name, self._fleet.gateways.row(process.name)),
                )
            case "foreign":
                return self._result(target.node, failure=foreign(self._fleet, target.node))
            case "backoff" | "fatal" | "down":
                return self._result(target.node, failure=self._start_failure(target.node))
            case _:
                return None

    def _start_failure(self, node: SupervisedNode) -> ControlFailure:
        last = node.process.last_exit
        code = last.code if last is not None and last.code else 1
        return ControlFailure(
            "supervisor",
            f"{node.name} did not start: {self._fleet.why_failed(node)}",
            why=last.stderr_tail if last is not None else "",
            exit_code=code,
        ).with_advice(*self._heal_disk(node), suggest("logs tail", node.name))

    def _heal_disk(self, node: SupervisedNode) -> list[Text]:
        return [suggest("fault heal", fault_id) for fault_id in self._fleet.slow_disk(node.name)]

    def _timed_out(self, target: _Target) -> ActionResult:
        failure = ControlFailure(
            "supervisor.timeout",
            f"{self._act.action} of {target.node.name} was not done in {self._act.timeout_ms} ms",
            why=f"the node is {target.node.process.state}; the request remains in effect",
            exit_code=1,
        ).with_advice(*self._heal_disk(target.node), suggest("node list"))
        return self._result(target.node, child=target.before, failure=failure)

    def _until_ms(self) -> int | None:
        return None if self._act.for_ms is None else clock.now_ms() + self._act.for_ms

    def _result(
        self,
        node: SupervisedNode,
        *,
        changed: bool = False,
        child: Child | None = None,
        pid: int | None = None,
        incarnation: int | None = None,
        exit_code: int | None = None,
        message: str = "",
        failure: ControlFailure | None = None,
        power_loss: PowerLoss | None = None,
    ) -> ActionResult:
        number = child.signal_number if child is not None else None
        return ActionResult(
            name=node.name,
            action=self._act.action,
            changed=changed,
            pid=pid if child is None else child.pid,
            signal=None if number is None else signal_name(number),
            mono_ns=None if child is None else child.signalled_mono_ns,
            ended_mono_ns=None if child is None else child.ended_mono_ns,
            incarnation=incarnation,
            exit_code=exit_code,
            message=message,
            failure=failure,
            power_loss=power_loss,
            lost="" if child is None else node.loss_warning(),
        )


_Outcome = ActionResult | Callable[[_Target], ActionResult | None]


def check_act(act: Act, names: list[str]) -> int:
    """Validate an `Act` and return the signal that `kill` sends. Raises ControlError."""
    for name in act.names:
        if name not in names:
            raise ControlError(
                f'no node "{name}"',
                why=f"the nodes are {', '.join(names)}",
                try_=suggest("node list"),
            )
    if act.for_ms is not None:
        if act.action not in {"kill", "stop", "pause"}:
            raise ControlError(f"{act.action} cannot be undone after a time")
        if not 1 <= act.for_ms <= MAX_FOR_MS:
            raise ControlError(f"{act.for_ms} ms is impossible", why="the rule is: 1 ms to 1 day")
    if act.power_cut:
        if act.action != "kill" or act.signal is not None:
            raise ControlError("a power cut is a kill, and takes no signal")
        return POWER_SIGNAL
    if act.signal is None:
        return signal.SIGKILL
    if act.action != "kill":
        raise ControlError(f"{act.action} takes no signal", try_=suggest("node kill --signal TERM"))
    short = act.signal.upper().removeprefix("SIG")
    if short not in KILL_SIGNALS:
        raise ControlError(
            f"signal {act.signal} does not kill",
            why=f"these do: {' '.join(KILL_SIGNALS)}",
            try_=suggest("node pause") + ", " + suggest("node resume"),
        )
    return signal.Signals[f"SIG{short}"]


class PendingUp:
    """An `Up` request: answered when every node is ready or has failed permanently."""

    def __init__(self, fleet: Fleet, up: Up, *, created: bool, warnings: list[str]) -> None:
        """Request the start of every node."""
        self.deadline_ms = clock.now_ms() + up.timeout_ms
        self._fleet = fleet
        self._up = up
        self._created = created
        self._warnings = warnings
        self._before = {node.name for node in fleet if node.process.state in ALIVE}
        if up.accept_replay:
            accept_replay(fleet)
        for node in fleet:
            if up.restart is not None:
                node.process.restart = up.restart
            elif node.process.state not in ALIVE:
                node.process.restart = fleet.restarts
            fleet.do(node, node.process.start())
            fleet.gateways.retry(node.name)

    def poll(self) -> SupervisorReply | None:
        """Return the reply once every node is at rest, or on timeout."""
        if self._up.extends and self._fleet.is_loading(self._fleet.nodes):
            self.deadline_ms = clock.now_ms() + self._up.timeout_ms
        at_rest = NOT_RUNNING | {"running", "paused"}
        late = clock.now_ms() >= self.deadline_ms
        waits = any(
            node.process.state not in at_rest or self._fleet.gateways.is_starting(node.name)
            for node in self._fleet
        )
        if waits and not late:
            return None
        running = [node.name for node in self._fleet if node.process.state in ALIVE]
        paused = [node.name for node in self._fleet if node.process.state == "paused"]
        return UpReply(
            created=self._created,
            started=[name for name in running if name not in self._before],
            already_running=[name for name in running if name in self._before],
            left_paused=paused,
            rows=self._fleet.rows(),
            warnings=self._warnings,
        )


class PendingDown:
    """A `Down` request: answered when no node is running, after which the supervisor exits."""

    def __init__(self, fleet: Fleet, *, now: bool) -> None:
        """Request the stop of every node."""
        self.deadline_ms = 2**62  # no timeout is needed: a stop escalates to SIGKILL
        self._fleet = fleet
        self._children = {node.name: node.child for node in fleet if node.child is not None}
        self.stop_nodes(now=now)

    def stop_nodes(self, *, now: bool) -> None:
        """Request the stop again; with SIGKILL if `now`."""
        now_ms = clock.now_ms()
        for node in self._fleet:
            self._fleet.do(node, node.process.halt(now_ms, by_force=now))

    def poll(self) -> DownReply | None:
        """Return the reply once no node is running."""
        if self._fleet.alive():
            return None
        killed = [name for name, child in self._children.items() if child.killed]
        lost = {node.name: text for node in self._fleet if (text := node.loss_warning())}
        for name in lost.keys() - self._children:
            lost[name] += ", unless that was undone since its stop"
        return DownReply(
            stopped=[name for name in self._children if name not in killed],
            killed=killed,
            foreign=[node.name for node in self._fleet if node.process.state == "foreign"],
            lost=lost,
        )
