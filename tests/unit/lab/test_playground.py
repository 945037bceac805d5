"""The playground as its page calls it: time goes on, goes back, and goes on differently."""

import json
from collections.abc import Generator
from typing import Any

import pytest

from zraft.errors import NotFound
from zraft.lab import calls
from zraft.lab.playground import COPY_EVERY_MS, Playground
from zraft.lab.world import Event

LEADER_MS = 1000
"""By then, somebody leads."""


@pytest.fixture
def playground() -> Playground:
    """Return five nodes, one of which leads."""
    playground = Playground()
    playground.start(5, 4)
    playground.run(LEADER_MS)
    return playground


def story(seed: int) -> list[Event]:
    """Return what happens when somebody clicks around."""
    playground = Playground()
    events = playground.start(5, seed).events
    events += playground.act(800, "kv put x 1").events
    events += playground.act(900, "node kill leader").events
    events += playground.act(1500, "fault partition n1,n2").events
    return events + playground.run(2500).events


def kinds(events: list[Event]) -> set[str]:
    """Return what happened at all."""
    return {event["event"] for event in events}


@pytest.mark.slow
def test_equal_seeds_and_clicks_give_equal_events() -> None:
    """And another seed gives others."""
    assert story(4) == story(4)
    assert story(4) != story(5)


@pytest.mark.slow
def test_the_way_in_which_time_passes_changes_nothing() -> None:
    """The page asks for a little at a time, and never for the same little."""
    whole, steps = Playground(), Playground()
    whole.start(5, 4)
    steps.start(5, 4)
    told = [event for until_ms in range(0, 1501, 7) for event in steps.run(until_ms).events]
    read = [event for event in told if event["event"] != "entries.read"]
    assert read == [e for e in whole.run(1498).events if e["event"] != "entries.read"]


@pytest.mark.slow
@pytest.mark.parametrize("back_ms", [LEADER_MS, LEADER_MS + 3, LEADER_MS + COPY_EVERY_MS])
def test_going_back_and_running_again_gives_the_same_events(
    playground: Playground, back_ms: int
) -> None:
    """Also when a command was undone in between."""
    playground.run(back_ms)
    first = playground.run(back_ms + 900).events
    assert playground.act(back_ms, "fault heal --all").events == []
    assert playground.run(back_ms + 900).events == first


@pytest.mark.slow
def test_a_moment_in_the_past_begins_another_future(playground: Playground) -> None:
    """What was done later is undone; what was done before is kept."""
    playground.act(1100, "kv put x 1")
    playground.act(1300, "node kill leader")
    playground.run(2000)
    done = playground.act(1299, "fault partition n1")
    assert (done.ok, done.now_ms, kinds(done.events)) == (
        True,
        1299,
        {"fault.injected", "rpc.dropped"},
    )
    events = playground.run(3000).events
    assert "process.exited" not in kinds(events)
    assert playground.act(3000, "kv get x --at n2 --consistency stale").ok


@pytest.mark.slow
def test_a_command_of_long_ago_is_not_forgotten(
    playground: Playground, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even when hardly any copies are kept."""
    monkeypatch.setattr("zraft.lab.playground.MAX_CHECKPOINTS", 2)
    playground.act(LEADER_MS, "node kill n2")
    playground.run(LEADER_MS + 20 * COPY_EVERY_MS)
    started = playground.act(LEADER_MS + 7 * COPY_EVERY_MS, "node start down").events
    assert [event["node"] for event in started if event["event"] == "node.ready"] == ["n2"]


@pytest.mark.slow
def test_two_commands_at_one_moment(playground: Playground) -> None:
    """The second one does not undo the first."""
    playground.act(1000, "node kill n1")
    playground.act(1000, "node kill n2")
    started = playground.act(1000, "node start down").events
    assert [event["node"] for event in started if event["event"] == "node.ready"] == ["n1", "n2"]


@pytest.mark.slow
def test_a_leader_that_is_restarted_transfers_leadership_first(playground: Playground) -> None:
    """And comes back as a follower."""
    playground.act(LEADER_MS, "node restart leader")
    events = playground.run(LEADER_MS + 400).events
    story = [
        (event["event"], event.get("new"))
        for event in events
        if event["event"] in {"process.exited", "node.ready"} or event.get("new") == "leader"
    ]
    assert story == [("role.changed", "leader"), ("process.exited", None), ("node.ready", None)]


@pytest.mark.parametrize("before_ms", [0, 50])
def test_an_action_at_the_start_can_be_undone(before_ms):
    playground = Playground()
    start_ms = playground.start(5, 4).now_ms
    done = playground.act(start_ms - before_ms, "node kill n1")
    assert (done.ok, done.now_ms) == (True, start_ms + 1)
    playground.act(start_ms, "node kill n2")
    started = playground.act(start_ms + 1, "node start down").events
    assert [event["node"] for event in started if event["event"] == "node.ready"] == ["n2"]


def test_writes_wait_for_the_first_leader_in_their_order():
    playground = Playground()
    start_ms = playground.start(5, 4).now_ms
    assert playground.act(start_ms, "kv put x 1").ok
    assert playground.act(start_ms + 1, "kv put x 2").ok
    entries = playground.run(LEADER_MS).events[0]["entries"]
    assert [text for _, _, text in entries if text] == ["x=1", "x=2"]


def test_a_write_does_not_wait(playground: Playground) -> None:
    """The events tell that it is committed, and what it says."""
    done = playground.act(LEADER_MS, "kv put x 7")
    assert (done.ok, done.now_ms) == (True, LEADER_MS)
    assert [2, 1, "x=7"] in [list(row) for row in done.events[0]["entries"]]
    assert "commit.advanced" not in kinds(done.events)
    assert "commit.advanced" in kinds(playground.run(LEADER_MS + 100).events)


def test_a_write_that_nobody_takes(playground: Playground) -> None:
    """The page says why."""
    playground.act(LEADER_MS, "node kill all")
    done = playground.act(LEADER_MS, "kv put x 7")
    assert not done.ok
    assert "no leader was reached" in done.text


def test_the_page_calls_by_name() -> None:
    """Arguments and answers are JSON."""
    told: list[str] = []
    begun = json.loads(calls.answer("playground.start", '{"nodes": 3, "seed": 1}', told.append))
    assert begun["value"]["events"][0]["event"] == "node.ready"
    assert told == []


def test_a_call_may_tell_before_it_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    """A refusal has its parts, as on the command line."""

    def count(until: int) -> Generator[int, None, str]:
        yield from range(until)
        if until > 2:
            raise NotFound("no more", why="there are two")
        return "done"

    added: dict[str, Any] = {**calls.CALLS, "count": count}
    monkeypatch.setattr(calls, "CALLS", added)
    told: list[str] = []
    assert json.loads(calls.answer("count", '{"until": 2}', told.append)) == {"value": "done"}
    assert told == ["0", "1"]
    refused = json.loads(calls.answer("count", '{"until": 3}', told.append))
    assert refused["error"] == {"what": "no more", "why": "there are two", "code": "not_found"}
