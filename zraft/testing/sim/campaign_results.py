"""What a campaign keeps, here or on Dask: its totals, and the file from which it resumes."""

import platform
import sys
from collections import Counter
from dataclasses import dataclass, field
from itertools import combinations
from pathlib import Path
from typing import Any

import msgspec.json

from zraft import clock
from zraft._version import __version__
from zraft.errors import ConfigError
from zraft.testing.sim.features import possible_pairs
from zraft.testing.sim.marks import ENDINGS, EXCUSES, required

SEED_TIMEOUT_MS = 600_000
REPORT_MS = 10_000
UNMET_SHOWN = 10
FORMAT = "zraft.sim.campaign/1"


@dataclass(slots=True)
class Totals:
    """The totals over a campaign's finished seeds."""

    seeds: int = 0
    events: int = 0
    simulated_ms: int = 0
    elapsed_ms: int = 0
    operations: int = 0
    undecided_keys: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    marks: Counter[str] = field(default_factory=Counter)
    excused: Counter[str] = field(default_factory=Counter)  # seeds, by excuse
    world: str = ""  # as it was named
    met: set[tuple[str, str]] = field(default_factory=set)  # pairs of features
    failed: list[dict[str, Any]] = field(default_factory=list)
    further_seeds: int = 0  # those that searched for missing situations

    def add(self, document: dict[str, Any]) -> None:
        """Add one seed."""
        self.seeds += 1
        self.events += document["events"]
        self.simulated_ms += document["simulated_ms"]
        self.elapsed_ms += document["elapsed_ms"]
        self.operations += document["operations"]
        self.undecided_keys += document["undecided_keys"]
        self.faults.update(document["faults"])
        self.marks.update(document["marks"])
        self.excused.update(EXCUSES.keys() & document["marks"])
        self.met.update(combinations(document["features"], 2))
        if document["violations"]:
            self.failed.append(document)

    def add_search(self, search: Totals) -> None:
        """Add what further seeds have found, which may be those of another world."""
        self.further_seeds += search.seeds
        self.undecided_keys += search.undecided_keys
        self.marks.update(search.marks)
        self.excused.update(search.excused)
        self.failed += search.failed

    def lines(self) -> list[str]:
        """Return the report."""
        rate = self.events * 1000 // max(1, self.elapsed_ms)
        hours = self.simulated_ms / 3_600_000
        lines = [
            f"{self.seeds} seeds, {len(self.failed)} failed, {hours:.2f} simulated hours",
            f"  {self.events} events, {rate}/s a process; {self.operations} operations",
            f"  {sum(self.faults.values())} faults",
            "  faults: " + ", ".join(f"{kind} {n}" for kind, n in sorted(self.faults.items())),
        ]
        if self.further_seeds:
            lines.append(f"  {self.further_seeds} further seeds searched for missing situations")
        if self.undecided_keys:
            lines.append(f"  the checker gave up on {self.undecided_keys} keys")
        if not self.world:
            lines.append(self._line_of_pairs())
        for mark, meaning in required(self.world).items():
            lines.append(f"  {self.marks.get(mark, 0):8}  {mark}: {meaning}")
        lines += self._lines_of_excuses()
        for document in self.failed:
            lines.append(f"✗ seed {document['seed']}: {'; '.join(document['violations'])[:300]}")
            lines.append(f"  replay: {document['replay']}")
        return lines

    def _lines_of_excuses(self) -> list[str]:
        ended = sum(self.excused[mark] for mark in ENDINGS)
        return [
            f"  {ended} seeds ended early at a documented limit. Seeds that used each excuse:",
            *(f"  {self.excused[mark]:8}  {mark}: {meaning}" for mark, meaning in EXCUSES.items()),
        ]

    def _line_of_pairs(self) -> str:
        pairs = possible_pairs()
        unmet = ["+".join(pair) for pair in pairs if pair not in self.met]
        line = f"  {len(pairs) - len(unmet)} of {len(pairs)} pairs of features met in a world"
        return f"{line}; not {', '.join(unmet)}" if 0 < len(unmet) <= UNMET_SHOWN else line


class CampaignProgress:
    """The file that makes a campaign resumable."""

    def __init__(self, path: Path | None, time_s: float, world: str = "") -> None:
        """Open or create the file. ConfigError: it belongs to another campaign."""
        self.done: set[int] = set()
        self.totals = Totals(world=world)
        self._path = path
        self._reported_ms = clock.monotonic_ms()
        python = ".".join(platform.python_version_tuple()[:2])
        head = {"format": FORMAT, "version": __version__, "python": python, "time_s": time_s}
        head["world"] = world
        if path is None:
            return
        if not path.exists():
            path.write_bytes(msgspec.json.encode(head) + b"\n")
            return
        first, *lines = path.read_bytes().splitlines()
        if msgspec.json.decode(first) != head:
            raise ConfigError(
                f"{path} is the progress of another campaign",
                why=f"it says {first.decode()}, this one is {msgspec.json.encode(head).decode()}",
                try_="give another --progress file",
            )
        for line in lines:
            document = msgspec.json.decode(line)
            self.done.add(document["seed"])
            self.totals.add(document)

    def add(self, document: dict[str, Any]) -> None:
        """Record a finished seed."""
        self.totals.add(document)
        self.done.add(document["seed"])
        if self._path is not None:
            kept = {key: value for key, value in document.items() if key != "trace"}
            with self._path.open("ab") as file:
                file.write(msgspec.json.encode(kept if document["ok"] else document) + b"\n")

    def tell(self, waiting: int) -> None:
        """Print the progress, at most once per `REPORT_MS`."""
        if clock.monotonic_ms() - self._reported_ms > REPORT_MS:
            self._reported_ms = clock.monotonic_ms()
            done, failed = self.totals.seeds, len(self.totals.failed)
            sys.stderr.write(f"{done} seeds done, {waiting} to go, {failed} failed\n")
