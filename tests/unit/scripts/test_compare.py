"""`scripts/compare`: whose turn it is, how results are judged, and what the page says."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.bench.compare import page
from tests.bench.compare.command import PAGE, read_results
from tests.bench.compare.contenders import ROOT, Sample
from tests.bench.compare.etcd import grpc_message
from tests.bench.compare.parts import Entrant, Plan, Result, alternate, writes
from tests.bench.place import Place


def verdict(values: dict[str, list[float]], bound: float, *, is_cost: bool = False) -> str:
    """Judge `zraft` against `other`, given a rate or cost for each round."""
    samples = {name: [Sample(one, 0, 0, one, 0) for one in found] for name, found in values.items()}
    aim = page.Aim("", "part", "load", "other", bound, is_cost=is_cost)
    return page.aim_row(aim, {"part": Result(samples={"load": samples})})[-1]


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({"other": [10, 10, 99]}, "met"),
        ({"other": [11, 11, 1]}, "**open**"),
        ({"other": [10, 10, 10], "control": [9, 10, 14]}, "**open**; no difference"),
        ({}, "not measured"),
    ],
)
def test_verdicts(others: dict[str, list[float]], expected: str) -> None:
    """The median counts, and only beyond the control's spread."""
    assert verdict({"zraft": [13, 13, 13], **others}, 1.2) == expected


def test_a_cost_has_to_stay_below_its_bound() -> None:
    """More is worse."""
    assert verdict({"zraft": [12], "other": [10]}, 1.1, is_cost=True) == "**open**"
    assert verdict({"zraft": [8], "other": [10]}, 1.1, is_cost=True) == "met"


@pytest.mark.parametrize(
    ("gateway_us", "idle_mb", "verdicts"),
    [(120, 51, ["met", "**open**"]), (121, 50, ["**open**", "met"])],
)
def test_the_gateway_is_judged_by_the_cpu_of_the_nodes_and_its_largest_memory(
    gateway_us: float, idle_mb: float, verdicts: list[str]
) -> None:
    samples = {"writes × 64": {"zraft": [Sample(1, 1, 1, 100, 1, gateway_us)]}}
    rows = page.aims({"gateway": Result(samples=samples, idle_mb=[30, idle_mb])}).splitlines()
    assert [row.split(" | ")[-1].removesuffix(" |") for row in rows[-2:]] == verdicts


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
    result = Result(times_ms={"failover": [1, 2, 3]})
    text = "mine\n<!-- compare failover -->\n{}\n\n<!-- end -->\nyours\n"
    filled = page.filled(text.format("stale"), {"failover": result})
    assert filled == text.format(page.section("failover", result))


def test_aims_and_comparisons_with_other_commits_stay_out_of_the_page() -> None:
    result = Result(samples={"load": {"zraft": [Sample(1, 1, 1, 1, 1)]}})
    assert page.filled("mine\n", {"before": result, "cost": result}) == "mine\n"
    assert "<!-- compare peers -->" in page.filled("mine\n", {"peers": result})


def test_the_tables_in_the_docs_are_those_of_the_recorded_rounds() -> None:
    """Nobody has edited a figure or a verdict."""
    text = (ROOT / "docs" / PAGE).read_text("utf-8")
    assert page.filled(text, read_results(ROOT / "docs")) == text


def test_a_request_for_etcd_has_lengths_as_protobuf_wants_them() -> None:
    """300 is the example of protobuf's documentation."""
    assert grpc_message(b"k", bytes(300)) == b"\0\0\0\x01\x32\x0a\x01k\x12\xac\x02" + bytes(300)
