"""The bugs that `check run --break` can plant, and the schedule that exposes each one.

A schedule begins with three nodes, of which n1 leads. It does not know whether they have the bug,
and it judges nothing. It ends with a read that a true majority serves, so that the history of sound
nodes has something to check too. The patches are those of `zraft.testing.planted_bugs.catalog`.
"""

from collections.abc import Callable
from typing import NamedTuple

from zraft.client.engine.sessions import ClientSession
from zraft.testing.broken.stage import NAMES, Stage


class Schedule(NamedTuple):
    """The steps that expose a bug, and how the bug leads to what the clients then see."""

    play: Callable[[Stage], None]
    explanation: str


def _lose_an_acknowledged_entry(stage: Stage) -> None:
    stage.put("old", at="n1")
    stage.wait_for_log()
    stage.cut_off("n3")
    with stage.power_cut_during_sync("n2"):
        stage.put("new", at="n1", may_hang=True)
    stage.cut_off("n1")
    stage.start("n2")
    stage.elect("n2")
    stage.get(at="n2")


def _vote_twice_in_one_term(stage: Stage) -> None:
    stage.put("old", at="n1")
    stage.wait_for_log()
    stage.cut_off("n1")
    stage.step_down("n1")
    with stage.power_cut_during_sync("n2"):
        stage.elect("n3", may_lose=True)
    stage.cut_off("n3")
    stage.start("n2")
    stage.elect("n1")
    stage.put("new", at="n1")
    stage.kill("n2")  # or it would remember n1, and stop at a second leader of the term
    stage.cut_off("n1")
    stage.start("n2")
    stage.get(at="n3", may_hang=True)
    stage.elect("n2")
    stage.get(at="n2")


def _read_at_a_deposed_leader(stage: Stage) -> None:
    stage.put("old", at="n1")
    stage.wait_for_log()
    stage.cut_off("n1")
    stage.elect("n2")
    stage.put("new", at="n2")
    stage.get(at="n1", may_hang=True)
    stage.get(at="n2")


def _write_in_a_minority(stage: Stage) -> None:
    stage.put("old", at="n1")
    stage.wait_for_log()
    stage.cut_off("n1")
    stage.put("new", at="n1", may_hang=True)
    stage.elect("n2")
    stage.get(at="n2")


def _repeat_an_uncommitted_write(stage: Stage) -> None:
    with stage.client():
        session = ClientSession()
        stage.begin_incr(session)
        stage.finish()
        stage.wait_for_log()
        first = stage.status("n1").last_index + 1
        with stage.losing_acknowledgements():
            stage.begin_incr(session)
            stage.wait("all have the increment", NAMES, lambda s: s.persisted_index >= first)
            stage.kill("n1")
            stage.elect("n2")
            second = first + 2  # after the new leader's no-op
            stage.wait("the client repeats it", ["n2"], lambda s: s.last_index >= second)
        stage.finish()
    stage.get(at="n2")


SCHEDULES = {
    "reply-before-sync": Schedule(
        _lose_an_acknowledged_entry,
        'n2 acknowledged "new" while its disk was still syncing, so n1 counted two copies and told '
        "the client that the write was done. The power cut erased the copy of n2. Then n2 and n3 "
        "were a majority that had never stored the write. A sound follower replies only after its "
        "sync, so the client would have got no answer.",
    ),
    "vote-before-sync": Schedule(
        _vote_twice_in_one_term,
        "n2 sent its vote to n3 while its disk was still syncing, and forgot it in the power cut. "
        "So it voted again, for n1, and one term had two leaders. n2 confirmed each of them in "
        'turn, and n3 answered a read without the "new" that n1 had committed. A sound node sends '
        "its vote only after its sync, so n3 would never have led.",
    ),
    "stale-read-without-quorum": Schedule(
        _read_at_a_deposed_leader,
        'n1 was cut off, and did not know that n2 had replaced it and committed "new". It answered '
        "a read from its own state. A sound leader first hears from a majority that it still "
        "leads, so n1 would not have answered.",
    ),
    "quorum-off-by-one": Schedule(
        _write_in_a_minority,
        'n1 was cut off, took its own disk for a quorum, and told the client that "new" was '
        "written. n2 then became leader without that entry. Any two true majorities share a node, "
        "which carries each committed entry to the next leader; smaller quorums need not.",
    ),
    "repeats-known-at-the-door-only": Schedule(
        _repeat_an_uncommitted_write,
        "n1 was killed after it had replicated an increment, so the client sent it again under the "
        "same request id. n2 had not applied the first copy yet, and appended a second one. Both "
        "were applied. A sound node looks the id up when it applies an entry, and answers the "
        "second copy with the result of the first.",
    ),
}
