"""Directories that are put back to an earlier image, or whose log loses its end.

A process starts on such a disk, and the member's real disk is set aside. That process must be
stopped before it takes part in Raft, if a member that knows better is within reach. Without one, no
protocol can tell, and Raft's guarantees would end there. So the simulator ends the process itself
at the moment it would take part. Either way the real disk is then put back: for Raft the member was
only down, and every other check stays in force.

With `Plan.restores` it goes on instead, on that disk: see `zraft.testing.sim.checks.histories`.
"""

from __future__ import annotations

from dataclasses import dataclass

from zraft.core.membership import is_member
from zraft.core.model import MemberId
from zraft.errors import CorruptLogError, ForeignDataError, OutdatedDataError
from zraft.faults.power import SECTOR_BYTES
from zraft.node.server.members.rollbacks import ASK_SILENT_MS
from zraft.storage.segment import parse_segment_name
from zraft.testing.sim.checks.histories import Histories
from zraft.testing.sim.env.storage import log_directory, shadow_of
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.env.disk import SimulatedDisk
lazy from zraft.testing.sim.env.network import Link, Network
lazy from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.scene import Scene

IMAGE_AGE_US = (20_000, 1_500_000)
POLL_US = 5_000
PROMPT_US = 10_000  # a node or a link that is further behind does not count as within reach
PROMPT_INBOX = 4
NOTICED_US = ASK_SILENT_MS * 1500
"""How long a process may run on after a member that knows better has come within reach."""
LONGEST_US = 2 * NOTICED_US


@dataclass(slots=True)
class _Trial:
    """A process on an outdated disk."""

    node: SimNode
    real_disk: SimulatedDisk
    started_us: int
    knowers: dict[tuple[MemberId, int], int]
    """The processes that knew better at its start, and since when each has been within reach."""
    has_started: bool = False
    is_unnoticed: bool = False
    is_over: bool = False  # the disk was refused


class Rollbacks:
    """Starts members on outdated disks, and checks that they are stopped."""

    def __init__(self, scene: Scene, network: Network) -> None:
        self._scene = scene
        self._nodes = scene.nodes
        self._network = network
        self._draws = scene.draws("rollbacks")
        self._trials: dict[MemberId, _Trial] = {}
        self._has_ended = False

    # Faults

    def roll_back(self, node: SimNode) -> bool:
        """Take an image of a running node's disk, and put it back a while later."""
        if not self._can_start(node):
            return False
        self._scene.note(f"image {node.member_id}")
        image = node.disk.copy()
        if self._draws.chance(0.5):
            image.cut_power(self._draws)  # an image of the device lacks the page cache
        self._scene.scheduler.after(self._draws.between(*IMAGE_AGE_US), self._on_due, node, image)
        return True

    def _on_due(self, node: SimNode, image: SimulatedDisk) -> None:
        if self._can_start(node):
            self.restart_on(node, image)

    def shorten(self, node: SimNode) -> bool:
        """Restart a node without the newest segment of its log, or without its last sectors."""
        if not self._can_start(node):
            return False
        image, directory = node.disk.copy(), log_directory(node.member_id)
        path = directory / max(
            name for name in image.listdir(directory) if parse_segment_name(name) is not None
        )
        data = image.read(path)
        sectors = len(data.rstrip(b"\0")) // SECTOR_BYTES - self._draws.below(8)
        kept = data[: max(1, sectors) * SECTOR_BYTES]
        match self._draws.pick(("deleted", "cut", "zeroed")):
            case "deleted":
                image.unlink(path)
            case "cut":
                image.put(path, kept)
            case _:
                image.put(path, kept.ljust(len(data), b"\0"))
        self._scene.reach("log_shortened")
        self.restart_on(node, image, "shortened")
        return True

    def end(self) -> None:
        """Put the real disk back, and roll back no more."""
        self._has_ended = True
        for trial in list(self._trials.values()):
            trial.node.crash(power=False, how="repaired")

    def is_free(self, node: SimNode) -> bool:
        """Return whether a node's disk is not on trial."""
        return node.member_id not in self._trials

    def _can_start(self, node: SimNode) -> bool:
        if self._trials or self._has_ended or node.server is None:
            return False
        return node.server.guard is not None and node.busy_us <= self._scene.scheduler.now_us

    def restart_on(self, node: SimNode, image: SimulatedDisk, how: str = "rolled back") -> None:
        """End a node's process, and start another on this disk."""
        scheduler = self._scene.scheduler
        node.crash(power=False, how=how)
        try:
            node.outdated = shadow_of(node.member_id, image, node.shadow.committed_terms)
        except CorruptLogError, ForeignDataError:
            self._scene.note(f"refused {node.member_id}  # by its own files")
            return
        trial = self._trials[node.member_id] = _Trial(node, node.disk, scheduler.now_us, {})
        node.mount(image)
        node.start()
        if not self.is_free(node):
            trial.has_started = True
            for other in self._nodes.up():
                if other is not node and _knows_better(other, node):
                    trial.knowers[other.member_id, other.incarnation] = trial.started_us
            self._poll(trial)

    # The world's callbacks

    def on_takes_part(self, node: SimNode, *, hears_peer: bool) -> None:
        """End a process on an outdated disk that is about to hear a peer, or to campaign.

        A campaign alone does no harm, because the votes would have to be heard.

        Raises:
            Violation: it should have been stopped.
            OutdatedDataError: otherwise, unless it may go on.
        """
        trial = self._trials[node.member_id]
        self._look(trial)
        for (member, _), since_us in trial.knowers.items():
            if hears_peer and since_us == trial.started_us:
                raise Violation(
                    f"{node.member_id} takes part with an outdated disk, although {member} knows "
                    "better and has been within reach since its start"
                )
        if not self._scene.plan.restores:
            trial.is_unnoticed = True
            raise OutdatedDataError("no member within reach knows better")
        if hears_peer:
            self._let_go_on(node)

    def _let_go_on(self, node: SimNode) -> None:
        """Make the outdated disk the member's real one."""
        assert node.outdated is not None
        assert isinstance(node.checks, Histories)
        del self._trials[node.member_id]
        node.shadow, node.outdated = node.outdated, None
        node.checks.facts.is_unnoticed = True
        self._scene.reach("rollback_unnoticed")

    def on_stopped(self, node: SimNode) -> None:
        """Count a process that stops on an outdated disk."""
        if (trial := self._trials.get(node.member_id)) is not None:
            trial.is_over = True
            self._scene.reach("rollback_unnoticed" if trial.is_unnoticed else "rollback_stopped")

    def on_refused(self, node: SimNode) -> bool:
        """Count a start that the files of an outdated disk refuse; False if the disk is real."""
        if (trial := self._trials.get(node.member_id)) is not None:
            trial.is_over = True
            self._scene.reach("refused_by_mark")
        return trial is not None

    def on_death(self, node: SimNode) -> None:
        """Put the real disk back, if the process that has ended ran on an outdated one."""
        trial = self._trials.get(node.member_id)
        if trial is None:
            return
        if self._scene.plan.restores and trial.has_started and not trial.is_over:
            self._let_go_on(node)  # it has crashed, and starts on that disk again
        else:
            del self._trials[node.member_id]
            node.mount(trial.real_disk)
            node.outdated = None

    # Who is within reach

    def _poll(self, trial: _Trial) -> None:
        if self._trials.get(trial.node.member_id) is not trial:
            return
        node, now_us = trial.node, self._scene.scheduler.now_us
        self._look(trial)
        for (member, _), since_us in trial.knowers.items():
            if now_us - since_us > NOTICED_US:
                raise Violation(
                    f"{node.member_id} still runs on an outdated disk, although {member} knows "
                    f"better and has been within reach for {(now_us - since_us) // 1000} ms"
                )
        if now_us - trial.started_us > LONGEST_US and node.busy_us <= now_us:
            node.crash(power=False, how="repaired")
        else:
            self._scene.scheduler.after(POLL_US, self._poll, trial)

    def _look(self, trial: _Trial) -> None:
        """Let the time of each knower that is out of reach begin again."""
        node = trial.node
        for member, incarnation in trial.knowers:
            other = self._nodes[member]
            if not (
                other.server is not None
                and other.incarnation == incarnation
                and _knows_better(other, node)
                and other.free_us <= self._scene.scheduler.now_us + PROMPT_US
                and self._is_heard(other, node)
                and self._is_heard(node, other)
            ):
                trial.knowers[member, incarnation] = self._scene.scheduler.now_us + 1

    def _is_heard(self, sender: SimNode, receiver: SimNode) -> bool:
        link = self._network.links[sender.member_id][receiver.member_id]
        return (
            not receiver.paused
            and not receiver.is_stalled
            and len(receiver.peers.inbox) <= PROMPT_INBOX
            and _is_prompt(link, self._scene.scheduler.now_us)
            and self._network.carries(sender, receiver.member_id)
        )


def _knows_better(other: SimNode, node: SimNode) -> bool:
    """Return whether `node` has less than `other` knows, and each is a member for the other."""
    assert other.server is not None
    guard, st = other.server.guard, node.raft.state
    if guard is None or other.member_id not in st.peers:
        return False
    mark = guard.table.of(node.member_id)
    # The table is what is being checked. It may add to what `other` must know, but excuses nothing.
    index = max(mark.index, node.checks.index_known_of(node.member_id, by=other))
    is_less = st.term < mark.term or st.log.last_index < index
    return is_less and is_member(other.raft.configuration, node.member_id)


def _is_prompt(link: Link, now_us: int) -> bool:
    is_lossy = link.drop or link.loss or link.reorder or link.extra_us
    is_behind = link.backlog.holds(now_us) or link.last_us > now_us + link.far_us + PROMPT_US
    return not (is_lossy or is_behind)
