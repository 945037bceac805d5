"""`scripts/compare`: whose turn it is, and what the pages say."""

import argparse
import os
import re
import shutil
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from scripts.benchmarks.compare import command, page
from scripts.benchmarks.compare.command import DATA, PAGE, pages, read_results, save
from scripts.benchmarks.compare.contenders import ROOT, Sample
from scripts.benchmarks.compare.h2load import grpc_message
from scripts.benchmarks.compare.rounds import Entrant, Plan, Result, alternate, writes
from scripts.benchmarks.place import Place
from tests.releases.programs import LAST, unpack
from zraft.testing.bench import generator


def rates(**by_contender: list[float]) -> Result:
    samples = {
        name: [Sample(rate, 1, 1, 1, 1) for rate in found] for name, found in by_contender.items()
    }
    return Result(samples={"load": samples})


def page_in(directory: Path) -> str:
    return (directory / PAGE).read_text("utf-8")


def test_a_ratio_compares_the_contenders_round_by_round() -> None:
    """The ratio of the medians would be 3."""
    table = page.section("gateway", rates(zraft=[20, 30, 40], etcd=[10, 10, 80]))
    assert "| load | zraft | 2.00 (0.50–3.00) | 30 |" in table


def test_the_headlines_name_the_transport_and_their_ratios_fit_their_figures() -> None:
    """The median of the rounds' ratios would be 2."""
    cells = {"client": [20, 30, 40], "etcd from Python": [10, 10, 80], "etcd": [7, 7, 7]}
    result = Result(figures={row: cells for _, row in page.HEADLINES.values()})
    table, _ = page.headlines(dict.fromkeys(page.HEADLINE_PARTS, result)).split("\n\n")
    assert table.startswith("| over encrypted tcp |")
    assert "| CPU when idle, % of a core | 30 | 10 | 3.00 |  |" in table
    assert "| 30 | 10 | 3.00 (0.50–3.00) |" in page.section("deployed", result)


def test_a_row_of_the_headlines_stands_once_on_the_page() -> None:
    blocks = page.blocks_of_manual(read_results(ROOT / "docs"))
    assert "".join(blocks.values()).count("| CPU when idle, % of a core |") == 1


def test_the_readme_compares_with_etcd_only_under_the_same_load_generator() -> None:
    cells = {"gateway": [11], "etcd": [22], "client": [33], "etcd from Python": [777]}
    figures = {row: cells for _, row in page.HEADLINES.values()}
    result = Result(figures=figures, times_ms={"idle": [5]})
    text = page.headlines_in_words(dict.fromkeys([*page.HEADLINE_PARTS, "tcp-failover"], result))
    assert "11 puts/s (etcd: 22)" in text
    assert "33 puts/s" in text
    assert "777" not in text


def test_the_readme_shows_neither_digits_nor_differences_that_are_noise() -> None:
    cells = {"gateway": [3093], "etcd": [2872], "client": [5.81]}
    figures = {row: cells for _, row in page.HEADLINES.values()}
    result = Result(figures=figures, times_ms={"idle": [156]})
    text = page.headlines_in_words(dict.fromkeys([*page.HEADLINE_PARTS, "tcp-failover"], result))
    assert "3,100 puts/s (etcd: about the same)" in text
    assert "5.8 puts/s" in text
    assert "160 ms" in text


@pytest.mark.parametrize(
    ("rounds", "objection"),
    [([94, 100, 106], ""), ([70, 100, 130], "the spread is 20%"), ([100, 100], "3 rounds")],
)
def test_a_noisy_run_is_not_published(rounds, objection, tmp_path, capsys) -> None:
    save(tmp_path, "deployed", Result(figures={"puts": {"gateway": rounds, "etcd": rounds}}))
    if objection:
        assert objection in capsys.readouterr().err
        assert [*tmp_path.iterdir()] == []
    else:
        assert "Spread: 4 %." in page_in(tmp_path)


def test_each_table_names_a_version_and_none_names_a_commit() -> None:
    for part, result in read_results(ROOT / "docs").items():
        assert f"zraft {result.version}," in " ".join(result.notes), part
    text = page_in(ROOT / "docs")
    assert re.findall(r"\b(?=\w*\d)[0-9a-f]{7,40}\b", text) == []


def test_the_peers_show_a_release_only_as_ratios() -> None:
    result = rates(zraft=[30], release=[20], etcd=[10])
    result.version, result.release = "0.8.0", "0.7.0"
    text = page.section("peers", result)
    assert "| 0.8.0 ÷ 0.7.0 | rate |" in text
    assert "| load | 1.50 | 1.00 | 1.00 |" in text
    assert "release" not in text


@pytest.mark.parametrize(
    ("rate", "words"), [(50, "**slower** than"), (95, "about as fast as"), (150, "faster than")]
)
def test_the_words_on_classes_follow_their_table(rate: int, words: str) -> None:
    result = Result(version="0.8.0", release="0.7.0")
    result.figures["a class's commands/s"] = {"zraft": [rate], "release": [10], "PySyncObj": [100]}
    others = {"a database's commands": 200, "puts": 200, "a class's queries": 300, "gets": 100}
    for load, other_rate in others.items():
        result.figures[f"{load}/s"] = {"zraft": [other_rate], "release": [10]}
    text = " ".join(page.section("classes", result).split())
    assert f"are **slower** than the store's puts, and {words} the same class on PySyncObj" in text
    assert "queries of a class are faster than the store's gets" in text
    assert "commands of a database are about as fast as the store's puts" in text
    assert "| 0.8.0 | 0.7.0 | PySyncObj | 0.8.0 ÷ 0.7.0 | 0.8.0 ÷ PySyncObj |" in text


def test_a_release_appears_on_the_terminal_but_not_in_the_manual() -> None:
    cells = {"client": [3.0], "client of the release": [777.0], "etcd from Python": [1.0]}
    results = {
        "deployed": Result(figures=dict.fromkeys(page.HEADLINES, cells)),
        "gateway": rates(release=[777], zraft=[3], etcd=[1]),
        "restore": Result(figures={"CPU": {"release": [777], "zraft": [3], "etcd": [1]}}),
        "tcp-failover": Result(
            times_ms={"busy": [3], "busy, with 0.7.0": [777]}, notes=["busy, with 0.7.0: 5 writes."]
        ),
    }
    for part, result in results.items():
        result.version, result.release = "0.8.0", "0.7.0"
        block = page.blocks_of_manual({part: result})[part]
        assert "| 3 " in block
        assert not re.search(r"0\.7\.0|777|release", block)
        assert "0.7.0" in page.section(part, result)


def test_each_machine_is_described_once_and_other_software_gets_another_name() -> None:
    note = "zraft 0.8.0, Python {}, Linux 6.1, 2 cores (Intel(R) Xeon(R) Processor), ext4; a sync."
    pythons = {"idle": "3.11", "bulk": "3.12", "logs": "3.11"}
    blocks = page.blocks_of_manual(
        {part: Result(notes=[note.format(python)]) for part, python in pythons.items()}
    )
    assert blocks["idle"] == blocks["logs"] == "zraft 0.8.0, Intel Xeon; a sync."
    assert blocks["bulk"] == "zraft 0.8.0, Intel Xeon (setup 2); a sync."
    assert blocks["machines"].splitlines()[2:] == [
        "| Intel Xeon | 2 | ext4 | Python 3.11, Linux 6.1 |",
        "| Intel Xeon (setup 2) | 2 | ext4 | Python 3.12, Linux 6.1 |",
    ]


@pytest.mark.parametrize("part", ["large", "tcp-failover"])
def test_a_part_changes_only_its_own_table_and_only_with_all_contenders(
    part: str, tmp_path: Path
) -> None:
    shutil.copytree(ROOT / "docs" / DATA, tmp_path / DATA)
    shutil.copy(ROOT / "docs" / PAGE, tmp_path / PAGE)
    before = page_in(tmp_path)
    result = Result(times_ms={"idle": [7]}, missing=["etcd"])
    save(tmp_path, part, result)
    assert page_in(tmp_path) == before
    result.missing.clear()
    save(tmp_path, part, result)
    changed = page.filled(before, {part: page.section(part, result)})
    assert page_in(tmp_path) == changed != before


def test_the_pages_can_be_written_from_saved_results_alone(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "docs" / DATA, tmp_path / DATA)
    parser = argparse.ArgumentParser()
    command.parser(parser)
    assert command.main(parser.parse_args(["--pages-only", "--out", str(tmp_path)])) == 0
    text = page_in(tmp_path)
    assert "<!-- compare memory -->" in text
    assert "<!-- compare peers -->" in text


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


@pytest.mark.slow
@pytest.mark.needs("history")
def test_the_helpers_import_only_what_the_last_release_has(tmp_path):
    source = unpack(LAST, tmp_path)
    program = f"""
import runpy, zraft
from scripts.benchmarks.compare import caller, class_loads, gateway_holder, holder
runpy.run_path({generator.__file__!r})
print(zraft.__version__)
"""
    environ = os.environ | {"PYTHONPATH": f"{source}:{source / 'supervisor'}:{ROOT}"}
    printed = subprocess.check_output([sys.executable, "-P", "-c", program], env=environ, text=True)
    assert printed.strip() == LAST.version
