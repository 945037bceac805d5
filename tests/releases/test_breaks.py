"""Each break of the first promise has its step in the changelog."""

import re

from tests.releases import breaks
from tests.releases.programs import ROOT


def test_each_listed_break_has_a_step_in_the_changelog():
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## [")[1]
    steps = newest.partition("\n### Breaks\n")[2].partition("\n### ")[0]
    assert set(breaks.BREAKS) - set(re.findall(r"(?m)^- \*\*(.+?)\*\* \S", steps)) == set()


def test_a_break_excuses_only_what_it_names(monkeypatch):
    monkeypatch.setattr(breaks, "BREAKS", {"A title.": ["zraft:*.info", "scan()[0]"]})
    losses = ["zraft:Client.info", "zraft:Client.information", "scan()[0]", "scan()0"]
    assert breaks.unlisted(losses) == ["scan()0", "zraft:Client.information"]
