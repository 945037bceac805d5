"""The benchmark of whole pages runs the pages that the manual describes."""

import pytest

from scripts.benchmarks.sqlite.pages import ROWS
from tests.cluster.speed.test_bench import RUN_S, bench, running_in

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("linux")]


def test_each_page_is_measured_with_and_without_cached_reads(tmp_path):
    words = ["sqlite-pages", "--no-postgres", "--rounds=1", "--seconds=0.01"]
    with bench(words, tmp_path) as process:
        out, err = process.communicate(timeout=RUN_S)
    assert process.returncode == 0, err.decode()
    _head, _rule, *lines = out.decode().splitlines()
    table = {title: cells for title, *cells in (line.strip("| ").split(" | ") for line in lines)}
    assert [*table] == [row.title for row in ROWS]

    def counts(title):
        queries, _file, _ms, _ratio, strict, _cached_ms, _cached_ratio, cached = table[title]
        return int(queries), int(strict), int(cached)

    lists = {"Django, a list": 41, "Django's admin, a list": 46, "SQLAlchemy, a list": 38}
    for title, expected in lists.items():
        queries, strict, cached = counts(title)
        assert queries == strict == expected
        assert 0 < cached < strict  # how many, depends on the page's time
    assert counts("Django, one row") == (1, 1, 1)
    assert counts("Django, one row, new connection")[1] > 1
    assert running_in(tmp_path) == []
    assert list(tmp_path.iterdir()) == []
