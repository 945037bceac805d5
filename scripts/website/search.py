"""The order of search results: guides first, then the reference, then internals and decisions.

The theme multiplies the score of each section by its boost. Its own setting applies to whole pages,
so the boosts are written into the finished index. `mkdocs.yml` has the weight of a heading.
"""

import json
import re
from pathlib import Path

GUIDE = 1.0
BOOSTS = (
    # A public name must stay among the ten results that are shown without scrolling.
    (r"api/index\.html#earlier-names", 3.0),  # these names are in no heading
    (r"api/.*#zraft\.(Client|Lock)$", 1.5),  # many headings of guides have these words
    (r"api/asyncio.*#zraft\.\w+\.", 0.1),  # these members repeat those of the blocking classes
    (r"api/.*#zraft\.\w+$", 0.9),
    (r"reference/|operate/upgrading\.html#fixed-in", 0.5),
    (r"api/|commands/|settings\.html|contents\.html", 0.3),
    (r"internals/|ARCHITECTURE|learn/reading-the-code|CONTRIBUTING|tests", 0.2),
    (r"decisions|CHANGELOG", 0.1),
)
"""Patterns for the start of a section's address, with their boosts. The first match counts."""


def boost_of(address: str) -> float:
    """Return the boost of the section at an address, such as `build/locks.html#leases`."""
    return next((boost for pattern, boost in BOOSTS if re.match(pattern, address)), GUIDE)


def rank(site: Path) -> None:
    """Give each section in the search index of a built site its boost."""
    path = site / "search" / "search_index.json"
    index = json.loads(path.read_text("utf-8"))
    for section in index["docs"]:
        section["boost"] = boost_of(section["location"])
    path.write_text(json.dumps(index, separators=(",", ":")), "utf-8")
