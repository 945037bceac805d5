"""The command line of `scripts/compare`. It saves each part as soon as that is measured."""

from __future__ import annotations

import argparse
import re
import time
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import psutil
import zmq

from tests.bench.command import positive, write
from tests.bench.compare import page
from tests.bench.compare.contenders import ROOT, git
from tests.bench.compare.parts import PAGE_PARTS, PARTS, Plan, Result
from tests.bench.machine import Machine
from tests.bench.place import Place, describe_host, open_place
from tests.releases.programs import RELEASES

BEFORE = "c70d56a"  # the baseline of the aim for `before`
PAGE = "PERFORMANCE.md"
DATA = "performance"


def _part(name: str) -> str:
    if name not in PARTS:
        raise argparse.ArgumentTypeError(f"no part {name}; there are {', '.join(PARTS)}")
    return name


def parser(arguments: argparse.ArgumentParser) -> None:
    """Add the arguments of `compare`."""
    add, release = arguments.add_argument, RELEASES[-1].commit
    parts = f"{', '.join(PARTS)} (all but before and cost, which are only printed)"
    add("parts", nargs="*", type=_part, metavar="PART", help=parts)
    add("--rounds", type=int, choices=range(1, 100), metavar="N", default=5, help="(5)")
    add("--seconds", type=positive, default=1.5, help="of each load (1.5)")
    add("--before", default=BEFORE, metavar="COMMIT", help=f"to compare with ({BEFORE})")
    add("--release", default=release, metavar="COMMIT", help=f"for the part cost ({release})")
    add("--out", type=Path, default=ROOT / "docs", help=f"where {PAGE} is written (docs/)")
    add("--dir", help="where the data goes: a disk (default $TMPDIR, else build/)")


def main(options: argparse.Namespace) -> int:
    """Measure, write the page, and print the aims. A missed aim is a result, not a failure."""
    (options.out / DATA).mkdir(parents=True, exist_ok=True)
    measured: dict[str, Result] = {}
    for part in options.parts or PAGE_PARTS:
        with open_place(options.dir) as place:
            duration_ms = round(1000 * options.seconds)
            plan = Plan(place, options.rounds, duration_ms, options.before, options.release)
            command = f"scripts/compare {part} --rounds {plan.rounds} --seconds {options.seconds:g}"
            notes = [f"`{command}`, {datetime.now(UTC):%Y-%m-%d}.", _describe(place)]
            began_s, stolen_s = time.monotonic(), psutil.cpu_times().steal
            result = PARTS[part](plan)
            cores_s = psutil.cpu_count() * (time.monotonic() - began_s)
            notes.append(
                f"Steal time: {100 * (psutil.cpu_times().steal - stolen_s) / cores_s:.0f} %."
            )
        result.notes[:0] = notes
        measured[part] = result
        if part in PAGE_PARTS:
            (options.out / DATA / f"{part}.json").write_bytes(msgspec.json.encode(result) + b"\n")
            write_page(options.out)
        write(page.section(part, result) + "\n")
    write(page.aims(read_results(options.out) | measured))
    return 0


def read_results(directory: Path) -> dict[str, Result]:
    """Return the results that are saved in a directory."""
    paths = [directory / DATA / f"{part}.json" for part in PAGE_PARTS]
    return {
        path.stem: msgspec.json.decode(path.read_bytes(), type=Result)
        for path in filter(Path.exists, paths)
    }


def write_page(directory: Path) -> None:
    """Bring the page and its pictures up to date with the results."""
    results, path = read_results(directory), directory / PAGE
    old = path.read_text("utf-8") if path.exists() else "# Performance\n"
    path.write_text(page.filled(old, results), "utf-8")
    for part in results.keys() & page.AXES:
        (directory / DATA / f"{part}.svg").write_text(page.picture(part, results[part]), "utf-8")


def _describe(place: Place) -> str:
    """Describe the software, the machine, and the machine's current speed."""
    with Machine(place.sockets, place.data) as machine:
        machine.sample()
        figures = machine.figures()
    host, commit = describe_host(place), git("rev-parse", "--short", "HEAD").decode().strip()
    changed = " with changes" if git("status", "--porcelain", "zraft", "supervisor") else ""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return (
        f"zraft at {commit}{changed}, Python {host.python}, libzmq {zmq.zmq_version()}, "
        f"Linux {host.kernel.split('-')[0]}, {host.cpus} cores{f' ({model[1]})' if model else ''}, "
        f"{host.file_system}; a sync takes {figures.fdatasync_ms:.2f} ms, and a round trip "
        f"{figures.round_trip_ms:.2f} ms."
    )
