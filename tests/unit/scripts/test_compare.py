"""`scripts/compare`: whose turn it is, and what the page says."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

from tests.bench.compare import page
from tests.bench.compare.command import pages
from tests.bench.compare.contenders import ROOT, Sample
from tests.bench.compare.h2load import grpc_message
from tests.bench.compare.rounds import Entrant, Plan, Result, alternate, writes
from tests.bench.place import Place


def rates(**by_contender: list[float]) -> Result:
    samples = {
        name: [Sample(rate, 1, 1, 1, 1) for rate in found] for name, found in by_contender.items()
    }
    return Result(samples={"load": samples})


def test_a_ratio_compares_the_contenders_round_by_round() -> None:
    """The ratio of the medians would be 3."""
    table = page.section("gateway", rates(zraft=[20, 30, 40], etcd=[10, 10, 80]))
    assert "| load | zraft | 2.00 (0.50–3.00) | 30 |" in table


def test_the_headlines_compare_each_contender_with_etcd_of_the_same_round() -> None:
    (found,) = rates(client=[20, 30, 40], etcd=[10, 10, 80], gateway=[5, 5, 5]).samples.values()
    lines = page.headlines(dict.fromkeys(page.HEADLINES, found)).splitlines()
    assert lines[0] == "| per second | client | gateway | etcd |"
    assert lines[2].endswith("| 30 (2.00 × etcd) | 5 (0.50 × etcd) | 10 |")


def test_a_variation_of_a_load_shows_only_ratios() -> None:
    table = page.section("tcp", rates(ipc=[800], tcp=[600]))
    assert table.strip().splitlines()[2:] == ["| load | tcp ÷ ipc | 0.75 | 1.00 | 1.00 |"]


def test_events_have_a_row_if_a_load_has_watchers() -> None:
    result = rates(zraft=[1], etcd=[1])
    assert "events" not in page.section("gateway", result)
    result.samples["watched"] = {
        name: [Sample(1, 1, 1, 1, 1, event_p99_ms=ms)] for name, ms in (("zraft", 30), ("etcd", 40))
    }
    assert "| p99 of events, ms | 30 | 40 | 0.75 |" in page.section("gateway", result)


def test_every_other_round_reverses_the_order(tmp_path: Path) -> None:
    """So a machine that slows down favours nobody."""
    turns = iter(range(4))
    measure = nullcontext(lambda _load: Sample(next(turns), 0, 0, 0, 0))
    entrants: list[Entrant] = [(name, lambda _place: measure, writes(1)) for name in "ab"]
    plan = Plan(Place(tmp_path, tmp_path, ""), rounds=2, duration_ms=1, before="", release="")
    (found,) = alternate(plan, entrants).samples.values()
    assert [[one.per_s for one in found[name]] for name in "ab"] == [[0, 3], [1, 2]]


def test_only_the_tables_of_the_page_are_replaced() -> None:
    """What people wrote stays."""
    text = "mine\n<!-- compare failover -->\n\n{}\n\n<!-- end -->\nyours\n"
    assert page.filled(text.format("stale"), {"failover": "new"}) == text.format("new")


def test_the_tables_in_the_docs_are_those_of_the_recorded_rounds() -> None:
    """The generated tables match the recorded measurements."""
    for path, text in pages(ROOT / "docs").items():
        assert path.read_text("utf-8") == text


def test_a_request_for_etcd_has_lengths_as_protobuf_wants_them() -> None:
    """300 is the example of protobuf's documentation."""
    assert grpc_message(b"k", bytes(300)) == b"\0\0\0\x01\x32\x0a\x01k\x12\xac\x02" + bytes(300)
