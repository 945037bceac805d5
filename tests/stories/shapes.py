"""What the operator does around the loss. Letters stand for the `CODES` of the stage.

A shape has *sequels*: the ways in which it can go on after the loss. `play` ends before a victim
that is still away returns.
"""

from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations_with_replacement, product

from tests.stories.stage import CODES, PATIENCE_MS, Loss
from zraft.errors import ControlError
from zraft.node.server.user_code.holds import MAX_HOLD_MS

DOWN, STAYS = "-", "="
QUIET_MS = 200
START_MS = 1_200  # a node that starts waits a second for a member that is down
ORDER = 3, 2, 1  # of restarts: the first leader is last


@dataclass(frozen=True)
class Restarts:
    """No deploy: each node keeps its code, restarts with the edit, or is down. A command runs.

    A sequel says what becomes of each of the two nodes beside the victim: it stays as it is, or
    is killed and starts with either code.
    """

    edit: str
    before: str

    def __str__(self):
        return f"restarts:{self.edit}:{self.before}"

    @property
    def victims(self):
        return (1, 2) if self.before[2] in (DOWN, self.before[1]) else (1, 2, 3)

    @property
    def losses(self):
        may_need_a_promise = DOWN in self.before and self.edit != "C" and len({*self.before}) == 3
        return Loss.KILLED, Loss.MUTED, *[Loss.TWICE] * may_need_a_promise

    def sequels(self, victim):
        sequels = map("".join, product((STAYS, "A", self.edit), repeat=2))
        return [one for one in sequels if self.edit not in "FD" or self._edited(victim, one) == 1]

    def _edited(self, victim, sequel):
        after = sequel[: victim - 1] + STAYS + sequel[victim - 1 :]
        return sum(self.edit in codes for codes in zip(self.before, after, strict=True))

    def play(self, stage, sequel):
        for node, code in zip(stage.ids, self.before, strict=True):
            if code != "A":
                stage.stop(node)
            if code == self.edit:
                stage.start(node, code)
        assert stage.wait(stage.acting_leader)
        _hand_over(stage, 1)
        stage.run_for(START_MS if DOWN in self.before else QUIET_MS)
        assert stage.acting_leader() == 1
        stage.arm()
        replies = stage.charge()
        stage.wait(lambda: stage.has_struck or replies)
        stage.wait(lambda: stage.has_struck, QUIET_MS)
        stage.strike()
        others = (node for node in stage.ids if node != stage.victim)
        for node, code in zip(others, sequel, strict=True):
            if code != STAYS:
                stage.start(node, code)


class _Procedure:
    """Steps from the guide. A sequel says when the victim starts again, and with which code."""

    victims = 1, 2, 3
    losses = Loss.KILLED, Loss.MUTED

    def sequels(self, victim):
        # No check can find a host that has kept its old data file.
        codes = "D" if self.edit == "D" else ("A", self.edit)
        return [f"{when}-{code}" for when in ("soon", "late") for code in codes]

    def play(self, stage, sequel):
        when, code = sequel.split("-")
        stage.is_supervised = when == "soon"
        stage.installed = dict.fromkeys(stage.ids, self.edit)
        stage.returns_with = code
        stage.arm()
        self.take_steps(stage)
        replies = stage.charge()
        stage.wait(lambda: replies)
        stage.run_for(QUIET_MS)
        stage.strike()


@dataclass(frozen=True)
class CleanStop(_Procedure):
    """All nodes stop as soon as a command is answered, and start with the edit."""

    edit: str

    def __str__(self):
        return f"stop:{self.edit}"

    def take_steps(self, stage):
        replies = stage.charge()
        stage.wait(lambda: replies or stage.has_struck)
        for node in ORDER:
            stage.stop(node)
        for node in ORDER:
            stage.start(node, self.edit)


@dataclass(frozen=True)
class Deploy(_Procedure):
    """A deploy begins while a command runs, and goes on without a node that is lost."""

    edit: str

    def __str__(self):
        return f"deploy:{self.edit}"

    def take_steps(self, stage):
        stage.charge()
        if _hold(stage, self.edit):
            _restart(stage, ORDER, self.edit)
            stage.wait(lambda: not any(stage.servers[one].replica.hold for one in stage.running))


@dataclass(frozen=True)
class AbandonedDeploy:
    """A deploy of a data file ends after so many nodes. The victim is away for ten minutes."""

    count: int
    edit = "D"
    victims = 1, 2, 3
    losses = Loss.SILENT, Loss.KILLED, Loss.MUTED

    def __str__(self):
        return f"abandoned:{self.count}"

    def sequels(self, victim):
        return ["late-D"]

    def play(self, stage, sequel):
        stage.installed = dict.fromkeys(stage.ids, self.edit)
        assert _hold(stage, self.edit)
        stage.arm()
        _restart(stage, ORDER[: self.count], self.edit)
        stage.strike()
        stage.run_for(START_MS)
        leader = stage.servers[stage.acting_leader()]
        leader.raft.state.leadership.log_time_base_ms += MAX_HOLD_MS  # spares 12,000 heartbeats
        stage.run_for(QUIET_MS)
        stage.bring_back()
        stage.run_for(START_MS)
        replies = stage.charge()
        stage.wait(lambda: replies)


def _hand_over(stage, node):
    leader = stage.acting_leader()
    if leader not in (None, node):
        stage.servers[leader].transfer(node, now_ms=stage.now_ms)
        stage.wake(leader)
        stage.wait(lambda: stage.acting_leader() == node, QUIET_MS)


def _hold(stage, code):
    """Ask for a hold until all running nodes are ready for new code; return whether they are."""

    def are_ready():
        return all(stage.servers[node].holds.is_ready for node in stage.running)

    for _ in range(PATIENCE_MS // QUIET_MS):
        leader = stage.acting_leader()
        if leader is not None and not stage.servers[leader].holds.may_be_holding:
            with suppress(ControlError):
                builds = [CODES[code].build.fingerprint]
                stage.servers[leader].holds.hold(builds, now_ms=stage.now_ms)
            stage.wake(leader)
        if stage.wait(are_ready, QUIET_MS):
            return True
    return False


def _restart(stage, nodes, code):
    for node in nodes:
        if stage.acting_leader() == node:
            _hand_over(stage, max({*stage.running} - {node}, default=node))
        stage.stop(node)
        stage.start(node, code)
        stage.run_for(QUIET_MS)
        stage.wait(stage.acting_leader)


def _restarts(edit):
    for leader in "A", edit:
        for followers in combinations_with_replacement(("A", edit, DOWN), 2):
            before = leader + "".join(followers)
            if before.count(DOWN) < 2 and before.count("F") + before.count("D") < 2:
                yield Restarts(edit, before)


SHAPES = (
    Deploy("B"),
    Deploy("D"),
    *map(AbandonedDeploy, range(4)),
    CleanStop("B"),
    *_restarts("F"),
    *_restarts("D"),
    *_restarts("B"),
    *_restarts("C"),
)
