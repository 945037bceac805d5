"""The faults of a world in which members keep running on restored disks (`Plan.restores`).

Random faults rarely hide a restored disk from everybody who knows better, so each round aims at it:

    1  some members fall behind, and an image is taken of others. Together they are a majority
    2  the rest, the *holders*, commit writes with the help of the second group
    3  most holders go away: stopped, killed, without power, paused or cut off
    4  the images are put back, those who fell behind return, and writes go on
    5  the holders return

The nemesis adds the plan's faults all the while. A member that stops for good is not replaced.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.core.model import quorum_size
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Consistency, Request
from zraft.testing.sim.checks.histories import Histories
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.world import World

ABSENCES = ("stopped", "stopped", "killed", "killed", "power", "paused", "cut off", "there")
PROGRESS_TIMEOUTS = 40


class Restores:
    """Runs the rounds, and writes meanwhile."""

    def __init__(self, world: World) -> None:
        assert isinstance(world.checks, Histories)
        self._world = world
        self._facts = world.checks.facts
        self._scheduler = world.scheduler
        self._draws = world.scene.draws("restores")
        self._timeout_us = world.scene.plan.settings.election_max_ms * 1000
        self.writes = 0
        world.on_probe_reply = lambda _member, _replies: None  # the logs show what is committed

    def run(self, until_us: int) -> None:
        """Begin rounds until then, or until the world has no more to show."""
        self._write()
        self._pass(2, 3)
        self._world.nemesis.start()
        while True:
            self._run_round()
            is_spent = self._facts.is_forked or len(self._sound()) < len(self._world.nodes) - 1
            if is_spent or self._scheduler.now_us >= until_us:
                return

    def _sound(self) -> list[SimNode]:
        nodes = self._world.nodes.values()
        return [one for one in nodes if not one.has_failed]

    def _write(self) -> None:
        for node in self._world.nodes.leaders():
            self.writes += 1
            body = encode_put(b"k%d" % (self.writes % 8), b"%d" % self.writes)
            request = Request(self.writes, 0, 0, 0, 1000, Consistency.WRITE, 0, body)
            node.on_requests(b"p%d.%d" % (node.member_id, node.incarnation), [request])
        self._scheduler.after(1 + self._draws.exponential(self._timeout_us // 6), self._write)

    def _pass(self, least: float, most: float) -> None:
        """Let between so many election timeouts pass."""
        length_us = self._draws.between(int(least * self._timeout_us), int(most * self._timeout_us))
        self._scheduler.run_until(self._scheduler.now_us + length_us)

    def _run_round(self) -> None:
        world, draws = self._world, self._draws
        nodes, quorum = draws.shuffled(self._sound()), quorum_size(world.scene.ids)
        count = draws.pick((1, 1, 1, 2))
        imaged, behind, holders = nodes[:count], nodes[count:quorum], nodes[quorum:]
        for node in behind:
            self._take_away(node, draws.pick(("killed", "cut off")))
        self._pass(0, 0.3)
        images = [node.disk.copy() for node in imaged]
        if draws.chance(0.3) and (leader := world.nodes.leader()) is not None:
            self._take_away(leader, "killed")  # the images then lack a vote
            self._bring_back(leader)
        self._pass(0.2, 4)
        for node in holders:
            self._take_away(node, draws.pick(ABSENCES))
        self._pass(0, 0.3)
        for node, image in zip(imaged, images, strict=True):
            if draws.chance(0.5):
                image.cut_power(draws)  # an image of the device lacks the page cache
            self._await_idle(node)
            if node.can_start and world.rollbacks.is_free(node):
                world.rollbacks.restart_on(node, image)
        for group, timeouts in ((behind, 6), (holders, 3)):
            for node in group:
                self._bring_back(node)
            self._pass(1, timeouts)

    def _await_idle(self, node: SimNode) -> None:
        while node.busy_us > self._scheduler.now_us:
            self._scheduler.run_until(node.busy_us)

    def _take_away(self, node: SimNode, how: str) -> None:
        self._await_idle(node)
        self._world.scene.note(f"away {node.member_id} {how}")
        node.is_kept_down = how in {"stopped", "killed", "power"}
        if how == "stopped":
            node.stop()
        elif how in {"killed", "power"}:
            node.crash(power=how == "power")
        elif how == "paused" and node.server is not None:
            node.pause()
        elif how == "cut off":
            self._cut(node, 1 << 20)

    def _bring_back(self, node: SimNode) -> None:
        self._world.scene.note(f"back {node.member_id}")
        node.is_kept_down = False
        self._cut(node, 0)
        if node.server is None and node.can_start:
            node.start()
        node.resume()

    def _cut(self, node: SimNode, cuts: int) -> None:
        for link in self._world.network.all_links():
            if node.member_id in {link.src, link.dst}:
                link.cuts = cuts

    def check_progress(self) -> None:
        """End the faults. Without a fork, a majority that was never restored must commit again."""
        world, facts = self._world, self._facts
        world.nemesis.active = False
        world.hosts.end_faults()
        world.network.heal(world.scene.ids)
        world.network.end_backlogs()
        world.network.reset_links = lambda: None  # type: ignore[method-assign]  # no fault ends later
        for node in world.nodes.values():
            node.crash_trigger.disarm()
            self._bring_back(node)
        whole = [node for node in self._sound() if node.member_id not in facts.restored]
        before = len(facts.committed)
        for _ in range(PROGRESS_TIMEOUTS):
            self._pass(1, 1)
            if len(facts.committed) > before or facts.is_forked:
                return
            if len(whole) < quorum_size(world.scene.ids):
                world.scene.reach("too_few_whole_members")
                return
        raise Violation(f"no progress: a commit within {PROGRESS_TIMEOUTS} election timeouts")
