"""The trace keeps a sample of a steady load, and all of everything else."""

import pytest

from tests.unit.events.test_idle_traces import Follower
from zraft.config import Logging
from zraft.core.messages import AppendEntries, AppendEntriesResponse, RequestVote
from zraft.core.model import Entries
from zraft.core.notices import CommitAdvanced, EntriesAppended
from zraft.events.writer import DEFAULT_EVENTS_PER_S, PAUSE_NS

PER_S = 25
LINES = 4  # for each write
SAMPLE = 5 * LINES  # whole writes


def write(node, count):
    """Return how many lines so many writes add to the trace."""
    before = len(routine(node))
    for _ in range(count):
        node.now_ns += 1_000_000_000 // PER_S
        last = node.log.last_index
        node.trace(
            "received", AppendEntries(1, 2, 1, last, 1, last, 0, Entries(last + 1, [1], [b""]))
        )
        node.log.append([1], [b""])
        node.trace("sent", AppendEntriesResponse(2, 1, 1, True, last + 1, 0, 0, 0))
        node.entries.notice(EntriesAppended(last + 1, last + 1, 1, ((1, 1),)))
        node.entries.notice(CommitAdvanced(last - 1, last))
    return len(routine(node)) - before


def routine(node):
    node.telemetry.write_out()
    path = node.directory / "trace.jsonl"
    lines = path.read_text().splitlines() if path.exists() else []
    return [line for line in lines if "trace.suppressed" not in line]


@pytest.fixture
def node(tmp_path):
    """Under a steady load, between two samples."""
    made = Follower(tmp_path)
    assert write(made, 3 * PER_S) == 3 * PER_S * LINES
    assert write(made, PER_S + PER_S // 2) == SAMPLE
    yield made
    made.telemetry.close()


def test_what_is_left_out_is_counted(node):
    lines = node.lines()
    assert sum(line.get("count", 1) for line in lines) == (node.log.last_index - 7) * LINES


def test_a_request_keeps_its_own_lines_between_two_samples(node):
    assert node.telemetry.takes("request.taken", is_routine=True)
    assert node.telemetry.takes("request.answered", is_routine=True)
    assert not node.telemetry.takes("entries.appended", is_routine=True)


def test_no_report_of_missing_lines_follows_a_request_that_is_explained(node):
    node.telemetry.watch("full", 10_000)
    write(node, PER_S)
    assert "trace.suppressed" not in [line["event"] for line in node.lines()[-PER_S * LINES :]]


def test_a_request_after_a_pause_is_traced(node):
    node.now_ns += PAUSE_NS
    assert write(node, 1) == LINES


def test_votes_refusals_and_drops_are_traced(node):
    before = len(routine(node))
    node.trace("received", RequestVote(3, 2, 1, True, 2, 7, 1))
    node.trace("sent", AppendEntriesResponse(2, 1, 1, False, 0, 3, 0, 0))
    node.trace("dropped", AppendEntriesResponse(2, 1, 1, True, 9, 0, 0, 0), "full")
    assert len(routine(node)) == before + 3


def test_the_seconds_after_an_election_are_traced(node):
    node.telemetry.emit("election.started", term=2, pre_vote=False, reason="timeout")
    assert write(node, 2 * PER_S) == 2 * PER_S * LINES


@pytest.mark.parametrize(("mode", "folds"), [("full", False), ("auto", False), ("auto", True)])
def test_a_viewer_gets_everything_at_once_and_only_while_it_lasts(node, mode, folds):
    node.telemetry.watch(mode, 1001, folds)
    assert write(node, PER_S) == PER_S * LINES
    assert write(node, PER_S) == SAMPLE


@pytest.mark.parametrize("settings", [{"mode": "full"}, {"trace_events_per_s": 299}])
def test_the_users_own_choice_is_not_sampled(tmp_path, settings):
    assert Logging().trace_events_per_s == DEFAULT_EVENTS_PER_S
    node = Follower(tmp_path, **settings)
    assert write(node, 5 * PER_S) == 5 * PER_S * LINES
    node.telemetry.close()
