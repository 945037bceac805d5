"""Runs one seed: a safety phase under faults, then a healed quorum that must make progress.

    safety     faults and load; every invariant after every step
    progress   a quorum, or everything, is healed; a leader within ten election timeouts, then a
               write through every healed node, and all logs equal
    rest       no requests: for twenty timeouts no term increases
    history    the clients' answers go to the checkers
    store      due leases expire, an emptied store takes writes, followers hold no more than leaders

Members that are not healed in the second phase stay as they are: cut off, paused, down.
A world with `Plan.restores` has phases of its own: see `zraft.testing.sim.faults.restores`.
One with `Plan.progress` checks only its clients' progress and history after the faults.
"""

import gc
import platform
import shlex
import traceback
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from msgspec import field

from zraft import clock
from zraft._version import __version__
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import MemberId, Role
from zraft.errors import ConfigError, ZraftError
from zraft.machine.kv.commands import encode_put
from zraft.machine.levels import WITH_BULK, WITH_HISTORY, WITH_KEY_TTL
from zraft.node.server.members.timeouts import (
    AFTER_ENTRY_MS,
    LONG_ENTRY_TIMEOUTS_MS,
    Delay,
    grown_timeout_for,
)
from zraft.node.server.snapshots.transfers import SnapshotTransfer
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request
from zraft.protocol.results import Result
from zraft.testing.rng import RandomStream
from zraft.testing.sim.checks.edits import LimitReached
from zraft.testing.sim.checks.linearizability import check_linearizable, check_store_history
from zraft.testing.sim.checks.store import StoreChecks
from zraft.testing.sim.checks.user_machine import UserMachineChecks
from zraft.testing.sim.clients import progress
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.faults.operators import is_stable
from zraft.testing.sim.faults.restores import Restores
from zraft.testing.sim.features import OF_ANY_MACHINE
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.plan import Plan, draw_plan
from zraft.testing.sim.trace import STEPS_KEPT, Violation
from zraft.testing.sim.world import World

BUG_ERRORS = (AssertionError, ArithmeticError, LookupError, TypeError, ValueError, AttributeError)
"""The exceptions that indicate a bug in production code; `Violation` is an AssertionError."""

LEADER_TIMEOUTS = 10
REST_TIMEOUTS = 20
PROBE_DEADLINE_MS = 5000
GROWN_TIMEOUT_MS = 10_000  # the documented bound of the shortest election timeout
SLACK = 1.15  # clocks drift

DISCOVERY_US = 3_000_000
"""How long a node needs to find its peers at new addresses; it retries once a second."""
BULK_DELETE_CHANCE = 0.1  # writing its keys is slow
WATCHERS_US = 15_000_000
"""How long a watcher may need to fail over from several unresponsive nodes in turn."""
CALM_US = 3_000_000
"""How long a user's machine runs before the faults: some worlds commit very little under them."""
SYNCS_PER_COMMIT = 6
"""A write may wait for a sync in progress and for other files, at the leader and a follower."""
EDIT_US = 5_000_000
"""How long the last edit may take for each node, which may be restarted thrice, or replaced."""
RESENT = 6
"""How often a chunk of a snapshot may be sent until it arrives in order."""


class Outcome(Result, tag="zraft.sim.run/1"):
    """The outcome of a seed."""

    seed: int
    time_s: float
    features: list[str] = field(default_factory=list)
    trace_hash: str = ""
    events: int = 0
    simulated_ms: int = 0
    elapsed_ms: int = 0
    operations: int = 0
    statuses: dict[str, int] = field(default_factory=dict)
    faults: dict[str, int] = field(default_factory=dict)
    marks: dict[str, int] = field(default_factory=dict)
    undecided_keys: int = 0  # keys on which the checker gave up
    violations: list[str] = field(default_factory=list)
    phase: str = "safety"
    trace: list[str] = field(default_factory=list)  # the last steps, as text
    flags: str = ""  # extra flags for `replay`
    machine: str = ""  # a user's state machine, if any
    world: str = ""  # as it was named; empty: the seed drew it

    not_in_json = ("phase", "trace", "flags", "machine", "world")

    @property
    def replay(self) -> str:
        """Return the command that runs this seed again."""
        python = ".".join(platform.python_version_tuple()[:2])
        return f"zraft sim replay {self.arguments}  # zraft {__version__}, Python {python}"

    @property
    def arguments(self) -> str:
        """The command-line arguments that identify this run."""
        world = f" --world {shlex.quote(self.world)}" if self.world else ""
        return f"{self.seed} --time {self.time_s:g}s{world}{self.flags}"


class Simulation:
    """One run of one seed."""

    def __init__(
        self,
        plan: Plan,
        *,
        time_s: float,
        steps: int = STEPS_KEPT,
        trace: bool = False,
        listener: Listener | None = None,
    ) -> None:
        """Create the world; nothing happens yet. `trace`: also show the last steps of good runs."""
        self._wants_trace = trace
        self.plan = plan
        self.outcome = Outcome(
            plan.seed, time_s, [*plan.features], machine="" if plan.edits else plan.machine
        )
        self.world = World(plan, steps=steps, listener=listener)
        self._scene = self.world.scene
        self._scheduler = self.world.scheduler
        self._answers: dict[MemberId, Reply] = {}

    def run(self) -> Outcome:
        """Run all phases and return the outcome."""
        outcome, world = self.outcome, self.world
        started_ms = clock.monotonic_ms()
        collected = gc.isenabled()
        frames: list[str] = []
        gc.disable()  # nothing of a world becomes garbage before its end
        try:
            self._phases()
        except LimitReached:
            pass
        except ConfigError:  # the user's machine cannot be simulated; not a violation
            raise
        except (*BUG_ERRORS, RecursionError, ZraftError) as error:
            outcome.violations.append(f"{outcome.phase}: {type(error).__name__}: {error}")
            if not isinstance(error, Violation):
                frames = _frames(error)
        finally:
            self._close_files()
            if collected:
                gc.enable()
        outcome.ok = not outcome.violations
        outcome.elapsed_ms = clock.monotonic_ms() - started_ms
        outcome.trace_hash = self._scene.trace.hexdigest()
        if outcome.violations or self._wants_trace:
            outcome.trace = self._scene.trace.lines() + frames
        outcome.events = self._scheduler.events
        outcome.simulated_ms = self._scheduler.now_us // 1000
        outcome.operations = len(world.history.operations)
        outcome.statuses = dict(Counter(one.status for one in world.history.operations))
        outcome.faults = dict(self.world.nemesis.hits)
        if world.operators.begun:
            outcome.faults["change"] = world.operators.begun
        if world.edits is not None:
            outcome.faults["edit"] = world.edits.count
        outcome.marks = dict(self._scene.marks.counts)
        return outcome

    def _close_files(self) -> None:
        """Close the real files of a user's durable machine, without waiting for a collection."""
        if isinstance(self.world.history, UserMachineChecks):
            self.world.history.close()
        if self.plan.machine:
            for node in self.world.nodes.values():
                if node.server is not None:
                    node.server.replica.close()

    def _phases(self) -> None:
        world, outcome = self.world, self.outcome
        world.start()
        if self.plan.restores:
            restores = Restores(world)
            restores.run(int(outcome.time_s * 1_000_000))
            outcome.phase = "progress"
            restores.check_progress()
            return
        if self.plan.progress:
            self._progress_phases()
            return
        if self.plan.users and not self.plan.clients:
            self._await_users()
        if self.plan.long_entries and not self.plan.edits:
            self._await_class()
        calm_us = CALM_US if self.plan.machine and not self.plan.edits else 0
        if calm_us:
            self._scheduler.run_until(calm_us)
        self.world.nemesis.start()
        world.operators.start()
        if world.edits is not None:
            world.edits.start()
        self._scheduler.run_until(self._scheduler.now_us + int(outcome.time_s * 1_000_000))
        outcome.phase = "progress"
        healed = self._heal()
        self._await_edits(healed)
        healed = self._await_members(healed)
        self._await_leader(healed)
        self._await_writes(healed)
        self._await_equal(healed)
        if self.plan.users and not self.plan.clients:
            return  # the other phases have nothing to do with users
        self._await_watermarks(healed)
        self._await_watchers()
        if not self.plan.edits:  # its many spares make that dear, and edits do not bear on it
            outcome.phase = "rest"
            self._await_usual_timeouts(healed)
            self._rest(healed)
        outcome.phase = "history"
        world.history.finish()
        if self.plan.machine:
            return
        self._check_histories()
        outcome.phase = "store"
        self._check_store(healed)

    def _check_histories(self) -> None:
        world = self.world
        self.outcome.undecided_keys = len(check_linearizable(world.history.operations))
        if world.store_client is not None and world.history.reference is not None:
            has_jumps = any(kind == "clock-jump" for kind, _ in self.plan.faults)
            lines = world.store_client.lines + world.history.reference.lines()
            if world.lock_client is not None:
                lines += world.lock_client.holds
            if has_jumps:
                self._scene.reach("lease_times_unchecked")
            check_store_history(lines, times_leases=not has_jumps)

    def _progress_phases(self) -> None:
        world, outcome = self.world, self.outcome
        self._scheduler.run_until(self._slow_timeouts_us(1))  # for a first election
        world.nemesis.start()
        world.operators.start()
        self._scheduler.run_until(self._scheduler.now_us + int(outcome.time_s * 1_000_000))
        outcome.phase = "progress"
        others = [client for client in world.clients if client not in world.progress_clients]
        for client in others:
            client.quiesce()
        healed = self._await_members(self._heal())
        limit_us = self._slow_timeouts_us(2 * LEADER_TIMEOUTS)
        self._wait("a leader", limit_us, self._steadiness(healed))
        for _ in range(2):  # the requests that the faults have hit, and then new ones
            self._await_requests(healed)
        if self.plan.is_slow and any(node.server and node.server.timeouts.cause for node in healed):
            self._scene.reach("timeouts_grown")
        outcome.phase = "history"
        self._wait(
            "all clients done",
            self.plan.timeout_ms * 2000,
            lambda: not any(client.outstanding for client in others),
        )
        world.history.finish()
        self._check_histories()

    def _slow_timeouts_us(self, count: int) -> int:
        """Return the length of so many election timeouts, once they have adapted to this world."""
        plan = self.plan
        if not plan.is_slow:
            return self._timeouts_us(count)
        slowest = Delay(3 * plan.sync_us // 2000, 2 * (plan.latency_us + plan.far_us) // 1000)
        return int(count * 2000 * grown_timeout_for(slowest, plan.settings.election_min_ms) * SLACK)

    def _steadiness(self, healed: list[SimNode]) -> Callable[[], bool]:
        """Return a test of whether all healed nodes have had one leader for an election timeout.

        Until then, the faults may still cost it its role.
        """
        since_us: dict[int, int] = {}  # by term

        def is_steady() -> bool:
            leader, now_us = self._leader(healed), self._scheduler.now_us
            if leader is None:
                since_us.clear()
                return False
            lasted_us = now_us - since_us.setdefault(leader.raft.term, now_us)
            return lasted_us >= self._slow_timeouts_us(1)

        return is_steady

    def _await_requests(self, healed: list[SimNode]) -> None:
        """Wait for the next success of each kind. A gateway shares the fate of its node."""
        homes = {None, *(node.member_id for node in healed)}
        clients = [one for one in self.world.progress_clients if one.home in homes]
        before = [(one, *count) for one in clients for count in one.succeeded.items()]
        broken = len(self._scene.ids) - len(healed)  # a node that is no member serves no client
        plan, began_us = self.plan, self._scheduler.now_us
        commit_us = 2 * plan.latency_us + SYNCS_PER_COMMIT * plan.sync_us
        can_watch = self.world.history.level >= WITH_HISTORY  # a level needs all members at once
        for client, kind, count in before:
            if kind in (progress.WATCH, progress.LOCK) and not can_watch:
                self._scene.reach("watches_unchecked")
                continue
            limit_us = progress.limit_us(
                kind, commit_us, broken, dead_connections=plan.dead_connections
            )
            while client.succeeded[kind] == count:
                if self._scheduler.now_us >= began_us + limit_us:
                    whose = "client" if client.home is None else "gateway"
                    raise Violation(f"no progress: a {whose}'s {kind} within {limit_us // 1000} ms")
                self._scheduler.run_until(self._scheduler.now_us + 50_000)

    def _await_users(self) -> None:
        """Put the faults off until there are users: their level needs all members at once."""
        limit_us = DISCOVERY_US + self._timeouts_us(REST_TIMEOUTS)
        while not self.world.history.rights.roles and self._scheduler.now_us < limit_us:
            self._scheduler.run_until(self._scheduler.now_us + 100_000)

    def _await_class(self) -> None:
        """Put the faults off until the class is in force, which needs all members at once."""
        limit_us = DISCOVERY_US + self._timeouts_us(REST_TIMEOUTS)
        replicas = [node.server.replica for node in self.world.nodes.values() if node.server]
        while self._scheduler.now_us < limit_us and not any(r.objects.versions for r in replicas):
            self._scheduler.run_until(self._scheduler.now_us + 100_000)

    # The second phase

    def _heal(self) -> list[SimNode]:
        """End all faults among a quorum, or among all members; return the healed ones."""
        world, plan = self.world, self.plan
        self.world.nemesis.active = False
        world.operators.end()
        if world.long_entries is not None:
            world.long_entries.is_active = False
        draws = self._scene.draws("heal")
        ids = draws.shuffled(self._scene.ids)
        if plan.progress:  # the leader has the requests, so it is the one to leave broken
            ids.sort(key=lambda member_id: world.nodes[member_id] is world.nodes.leader())
        # If the membership changes, the quorum depends on what the logs contain.
        heals_all = plan.heals_all or plan.change_gap_us > 0
        count = len(ids) if heals_all else plan.nodes // 2 + 1
        chosen = tuple(sorted(ids[:count]))
        self._scene.note(f"heal {' '.join(map(str, chosen))}")
        world.restarts = False
        world.rollbacks.end()
        world.hosts.end_faults()
        world.stale_members.wake()
        world.network.heal(chosen)
        drains_us = max(world.network.end_backlogs(), world.client_faults.end_faults())
        world.network.reset_links = lambda: None  # type: ignore[method-assign]  # no fault ends later
        lost = world.wipes.held
        healed = [world.nodes[member_id] for member_id in chosen if member_id not in lost]
        for member_id in ids[count:]:
            self._leave_broken(world.nodes[member_id], draws)
        for node in healed:
            node.next_sync_us = node.next_stall_us = 0
            node.crash_trigger.disarm()
            node.read_faults = 0.0
            if node.is_stopping:
                node.crash(power=False, how="stopped")  # it was about to end anyway
            if node.server is None and not (node.has_failed or node.is_kept_down):
                node.start()
            node.resume()
        if drains_us > self._scheduler.now_us:  # a backlog is a fault until it has drained
            self._scheduler.run_until(drains_us)
        return healed

    def _leave_broken(self, node: SimNode, draws: RandomStream) -> None:
        """Leave a member broken: down, paused, isolated, or cut off in one direction."""
        settings = self.plan.settings
        choices = ["down", "hung", "cut off", "mute"]
        if settings.pre_vote and settings.check_quorum:
            choices.append("deaf")  # without both, a leader that receives nothing stays
        how = draws.pick(choices)
        self._scene.note(f"left {node.member_id} {how}")
        if how == "down":
            node.crash(power=False)
        elif how == "hung":
            node.pause()
        else:
            node.resume()
        for link in self.world.network.all_links():
            outgoing, incoming = link.src == node.member_id, link.dst == node.member_id
            if (outgoing and how != "deaf") or (incoming and how != "mute"):
                link.cuts += 1 << 20

    def _timeouts_us(self, count: int) -> int:
        """Return the length of so many election timeouts. Slow syncs may have let them grow."""
        longest_ms = self.plan.settings.election_max_ms
        for node in self.world.nodes.up():
            st = node.raft.state
            if st.election_max_ms > st.settings.election_max_ms:
                self._check_growth(node)
            longest_ms = max(longest_ms, st.election_max_ms)
        return int(count * longest_ms * 1000 * SLACK)

    def _check_growth(self, node: SimNode) -> None:
        """Check a grown timeout, or a node could put off the limits of its own progress."""
        st, settings = node.raft.state, node.raft.state.settings
        most_ms = GROWN_TIMEOUT_MS * settings.election_max_ms // settings.election_min_ms
        if st.election_max_ms > most_ms:
            raise Violation(f"{node.member_id} has an election timeout of {st.election_max_ms} ms")
        self._scene.marks.counts["limits_grown"] = 1

    def _wait(self, what: str, limit_us: int, done: Callable[[], bool]) -> None:
        """Run the world until `done()`; Violation if that takes longer than the limit.

        A slow sync from before the wait may let the election timeouts grow only during it. The
        limit then grows by what ten of them have gained.
        """
        scheduler = self._scheduler
        end_us = scheduler.now_us + limit_us
        timeouts_us = self._timeouts_us(LEADER_TIMEOUTS)
        while not done():
            gained_us = max(0, self._timeouts_us(LEADER_TIMEOUTS) - timeouts_us)
            timeouts_us += gained_us
            limit_us += gained_us
            end_us += gained_us
            if scheduler.now_us >= end_us:
                raise Violation(f"no progress: {what} within {limit_us // 1000} ms")
            scheduler.run_until(min(scheduler.now_us + 5_000, end_us))

    def _await_edits(self, healed: list[SimNode]) -> None:
        """Wait until the user has finished the last edit, and a call has succeeded after it."""
        edits = self.world.edits
        if edits is not None:
            edits.end()
            limit_us = EDIT_US * len(healed) + self._missing_us(healed)
            self._wait("an end of the last edit", limit_us, lambda: edits.is_done)

    def _await_members(self, healed: list[SimNode]) -> list[SimNode]:
        """Wait until no log has an unfinished change of membership; return the healed members.

        Until then the operators continue to replace a member that lost its disk, so none is left.
        """
        world = self.world
        if self.plan.change_gap_us:
            for client in world.clients:
                client.quiesce()  # with a window of one entry, a learner never catches up
            limit_us = 2 * self._slow_timeouts_us(LEADER_TIMEOUTS) + self._busy_us(healed)
            limit_us += self._missing_us(healed)
            if world.operators.active:  # a replacement may have to wait for a change in progress
                limit_us += self._timeouts_us(LEADER_TIMEOUTS)

            def is_done() -> bool:
                leader = world.nodes.leader()
                if leader is None or not is_stable(leader, world.wipes):
                    return False
                agreed = leader.raft.configuration
                return not any(  # a node with a newer one may lead next and commit it
                    node.raft.configuration.index > agreed.index
                    for node in healed
                    if node.member_id in agreed.everybody
                )

            self._wait("an end of all changes", limit_us, is_done)
            world.operators.active = False
        members = world.members.newest.everybody
        return [node for node in healed if node.member_id in members]

    def _await_leader(self, healed: list[SimNode]) -> None:
        limit_us = self._timeouts_us(LEADER_TIMEOUTS) + self._busy_us(healed)
        self._wait("a leader", limit_us, lambda: self._leader(healed) is not None)

    def _busy_us(self, healed: list[SimNode]) -> int:
        """Return how long the healed nodes need for the work that was pending at the healing.

        That is a sync in progress, and the messages in an inbox. If an iteration reads only one
        message, a leader can be a second behind, and keeps seeing old acknowledgements for that
        long.
        """
        plan, now_us = self.plan, self._scheduler.now_us
        iteration_us = plan.iteration_us + plan.sync_us
        finds_us = DISCOVERY_US if plan.hosts else 0
        return finds_us + max(
            max(0, node.busy_us - now_us)
            + len(node.peers.inbox) // plan.inbox_frames * iteration_us
            for node in healed
        )

    def _leader(self, healed: list[SimNode]) -> SimNode | None:
        """Return the leader that every healed node follows; it may have much to catch up on."""
        for node in healed:
            leads = node.server is not None and node.raft.role is Role.LEADER
            if leads and all(
                other.server is not None and other.raft.leader_id == node.member_id
                for other in healed
            ):
                return node
        return None

    def _await_writes(self, healed: list[SimNode]) -> None:
        """Let all clients finish; then every healed node must complete a write."""
        world = self.world
        for client in world.clients:
            client.quiesce()
        limit_us = self.plan.timeout_ms * 2000
        self._wait(
            "all clients done",
            limit_us,
            lambda: not any(client.outstanding for client in world.clients),
        )
        world.on_probe_reply = self._on_answer
        for node in healed:
            answer = self._write(healed, node, encode_put(b"probe", b"%d" % node.member_id))
            if answer.code != Code.OK:
                raise Violation(f"no progress: a write was answered {answer.code} {answer.body!r}")

    def _write(self, healed: list[SimNode], node: SimNode, body: bytes) -> Reply:
        """Retry a write through a node until the state machine has accepted or refused it."""
        answer = self._write_through(node, body)
        end_us = self._scheduler.now_us + PROBE_DEADLINE_MS * 1000 + self._missing_us(healed)
        while answer.code not in {Code.OK, Code.INVALID}:
            if self._scheduler.now_us >= end_us:
                raise Violation(f"no progress: a write was answered {answer.code} {answer.body!r}")
            # It is busy with requests whose clients are gone, or a slow disk cost a leader its
            # role, or the quorum needs a node that is still receiving a snapshot.
            self._scheduler.run_until(self._scheduler.now_us + 100_000)
            answer = self._write_through(node, body)
        return answer

    def _write_through(self, node: SimNode, body: bytes) -> Reply:
        """Send a write to a node; return the answer."""
        flags = Flag.NONE
        if self.plan.machine:
            body, flags = b"", Flag.BARRIER
        request = Request(
            node.member_id, 0, 0, 0, PROBE_DEADLINE_MS, Consistency.WRITE, flags, body
        )
        # Even a healed node restarts once, if it meets a level that its version lacks.
        limit_us, level = PROBE_DEADLINE_MS * 2000, node.level
        self._wait("a write", limit_us, lambda: node.server is not None)
        answers = self._answers
        answers.clear()
        node.on_requests(b"p%d.%d" % (node.member_id, node.incarnation), [request])
        self._wait("a write", limit_us, lambda: node.member_id in answers or node.level != level)
        return answers.get(node.member_id) or self._write_through(node, body)

    def _on_answer(self, member_id: MemberId, replies: list[Reply]) -> None:
        self._answers[member_id] = replies[0]

    def _await_equal(self, healed: list[SimNode]) -> None:
        limit_us = self._timeouts_us(LEADER_TIMEOUTS) + self._busy_us(healed)
        limit_us += self._missing_us(healed)
        self._wait("equal logs", limit_us, lambda: _are_equal(healed))

    def _await_watermarks(self, healed: list[SimNode]) -> None:
        """Wait until each healed node knows that the others have what is committed."""
        guards = {node.member_id: node.server.guard for node in healed if node.server is not None}
        tables = {member: guard.table for member, guard in guards.items() if guard is not None}
        if len(tables) < len(healed):
            if self.plan.guarded:
                self._scene.reach("watermarks_unchecked")
            return  # a leader of an older version sends no watermarks
        index = healed[0].raft.commit_index
        pairs = [(tables[one], other) for one in tables for other in tables if one != other]
        self._wait(
            "watermarks on every node",
            self._timeouts_us(LEADER_TIMEOUTS) + self._busy_us(healed),
            lambda: all(table.of(other).index >= index for table, other in pairs),
        )

    def _await_watchers(self) -> None:
        """Wait until every watcher has received all writes, from whichever node."""
        client = self.world.store_client
        if client is not None and self.world.history.level < WITH_HISTORY:
            self._scene.reach("watches_unchecked")
        elif client is not None:
            client.scatter = 0.0  # a watch that is pinned to a cut-off node cannot fail over
            self._wait("events for all watchers", WATCHERS_US, lambda: not client.behind)

    def _missing_us(self, healed: list[SimNode]) -> int:
        """Return how long it may take until the shortest log is as long as the longest.

        A node that needs compacted entries first receives a snapshot, at the rate and with the
        chunk size of the plan, and another one if the log was compacted again in the meantime. The
        transfer of an older snapshot ends first. If a response is overtaken, a chunk is sent again.
        If a chunk is overtaken, which no real connection does, the sender may wait for its timeout.
        """
        plan = self.plan
        lengths = [len(node.shadow.terms) for node in healed]
        # With a window of one entry, each missing entry costs a round trip and a sync.
        travel_us = plan.far_us + plan.latency_us + plan.jitter_us
        entry_us = 2 * (travel_us + plan.sync_us) + plan.apply_us
        missing = max(lengths) - min(lengths)
        # If an append is overtaken, the follower reads and refuses the rest of the window first.
        wasted = 0 if plan.fifo else min(missing, plan.settings.max_inflight_messages)
        missing_us = missing * (entry_us + wasted // plan.inbox_frames * plan.iteration_us)
        limits = plan.limits.snapshots
        snapshots = [node.raft.snapshot for node in healed if node.server is not None]
        # A checkpoint lacks the tables, which the snapshot of a transfer has.
        snapshots += [transfer.meta for _, transfer in _transfers(healed)]
        size_bytes = max((meta.size_bytes for meta in snapshots if meta is not None), default=0)
        behind = sum(length < max(lengths) for length in lengths)
        at_rate_us = size_bytes * 1_000_000 // limits.max_bytes_per_s
        chunks = 1 + size_bytes // limits.chunk_bytes
        in_pieces_us = chunks * RESENT * entry_us
        if not plan.fifo and limits.window_chunks > 1:
            in_pieces_us += self._timeouts_us(chunks // limits.window_chunks)
        transfers = 2 * behind + _outdated_transfers(healed)
        return missing_us + transfers * (at_rate_us + in_pieces_us)

    def _await_usual_timeouts(self, healed: list[SimNode]) -> None:
        """Wait until the timeouts that grew for the last long entry are back to normal."""
        self._wait(
            "the usual timeouts",
            int(AFTER_ENTRY_MS * 1000 * SLACK) + self._busy_us(healed),
            lambda: all(
                node.raft.state.election_min_ms != LONG_ENTRY_TIMEOUTS_MS[0] for node in healed
            ),
        )

    def _rest(self, healed: list[SimNode]) -> None:
        """Check that the leader and the term stay the same without requests and faults."""
        if not (self.plan.settings.pre_vote and self.plan.settings.check_quorum):
            self._scene.reach("rest_unchecked")
            return  # without them, a node that is cut off raises the term at any time
        before = [(node.raft.term, node.raft.leader_id) for node in healed]
        for _ in range(REST_TIMEOUTS):  # one at a time, because grown timeouts shrink meanwhile
            self._scheduler.run_until(self._scheduler.now_us + self._timeouts_us(1))
        after = [(node.raft.term, node.raft.leader_id) for node in healed]
        if after != before:
            if not self.plan.slow_sync:
                raise Violation(f"terms do not rest: (term, leader) {before}, then {after}")
            self._scene.reach("rest_ended_by_slow_disk")

    def _check_store(self, healed: list[SimNode]) -> None:
        """Run the store checks that the current feature level supports."""

        def wait(what: str, done: Callable[[], bool]) -> None:
            limit_us = self._timeouts_us(LEADER_TIMEOUTS) + self._busy_us(healed)
            self._wait(what, limit_us + self._missing_us(healed), done)

        checks = StoreChecks(self.world, healed, partial(self._write, healed, healed[0]), wait)
        if self.world.history.level >= WITH_HISTORY:
            checks.lose_entries_and_lead_again()
            checks.check_expiry()
        draws = self.world.scene.draws("bulk delete")
        if self.world.history.level >= WITH_BULK and draws.chance(BULK_DELETE_CHANCE):
            checks.check_bulk_delete(by_lease=draws.chance(0.5))
        if self.world.history.level >= WITH_KEY_TTL:
            checks.check_quota()
        checks.check_memory()


def _outdated_transfers(nodes: list[SimNode]) -> int:
    """Return how many transfers are under way whose sender has taken a newer snapshot since."""
    return sum(transfer.meta != node.raft.snapshot for node, transfer in _transfers(nodes))


def _transfers(nodes: list[SimNode]) -> list[tuple[SimNode, SnapshotTransfer]]:
    """Return the transfers of snapshots that are under way, each with its sender."""
    return [
        (node, transfer)
        for node in nodes
        if node.server is not None
        for peer in nodes
        if (transfer := node.server.snapshots.sending.find(peer.member_id)) is not None
    ]


def _are_equal(healed: list[SimNode]) -> bool:
    states = [node.raft.state for node in healed]
    first = states[0]
    return all(
        state.log.last_id == first.log.last_id
        and state.commit_index == first.log.last_index
        and state.applied_index == first.log.last_index
        for state in states
    ) and any(state.role is Role.LEADER for state in states)


def _frames(error: BaseException) -> list[str]:
    """Return where an exception in production code came from, innermost last."""
    places = [(frame.f_code, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    return [f"# {code.co_filename}:{line} {code.co_qualname}" for code, line in places[-6:]]


def run_seed(
    seed: int,
    *,
    time_s: float = 15.0,
    nodes: int | None = None,
    steps: int = STEPS_KEPT,
    trace: bool = False,
    listener: Listener | None = None,
    machine: str = "",
    objects: str = "",
    world: str = "",
) -> Outcome:
    """Run one seed; see `Simulation`.

    `machine` names a class to run instead of the store, `objects` some to run beside it. `world`
    names the features, as in `draw_plan`.
    """
    if machine or objects:
        plan = draw_plan(seed, nodes=nodes, world=world, among=OF_ANY_MACHINE)
        plan = replace(plan, machine=machine or BUILT_IN_MACHINE, objects=objects, clients=0)
    else:
        plan = draw_plan(seed, nodes=nodes, world=world)
    simulation = Simulation(plan, time_s=time_s, steps=steps, trace=trace, listener=listener)
    simulation.outcome.world = world
    return simulation.run()
