"""The command line of `scripts/compare`. It saves each part as soon as that is measured."""

import argparse
import re
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec
import psutil
import zmq

from scripts.benchmarks.command import EXIT_CHECK_FAILED, natural, positive, tell, write
from scripts.benchmarks.compare import (
    classes,
    database,
    deployed,
    gateway,
    kubernetes,
    large,
    noise,
    outages,
    page,
    rates,
    restore,
    slowness,
    sql_functions,
    tools,
)
from scripts.benchmarks.compare.contenders import ROOT
from scripts.benchmarks.compare.rounds import Plan, Result, Timed, untimed
from scripts.benchmarks.machine import round_trips_ms, syncs_ms
from scripts.benchmarks.place import Place, describe_host, open_place
from tests.releases.programs import RELEASES
from zraft import __version__

BEFORE = "HEAD"
PAGE = "reference/performance.md"
DATA = "reference/benchmarks"
ROUNDS = 5
SECONDS = 1.5


class Part(NamedTuple):
    """A measurement. Each is independent, so you can repeat one and keep the others."""

    measure: Callable[[Plan], Result]
    rounds: int = ROUNDS
    is_on_page: bool = True  # or only printed


PARTS = {
    "deployed": Part(deployed.deployed),
    "loopback": Part(deployed.loopback),
    "peers": Part(rates.peers),
    "gateway": Part(gateway.gateway),
    "tcp": Part(rates.tcp),
    "nodes": Part(rates.nodes, rounds=3),
    "tcp-failover": Part(partial(outages.failover, transport="tcp"), rounds=2),
    "slowness": Part(slowness.slowness, rounds=1),
    "restore": Part(restore.restore, rounds=3),
    "large": Part(large.large, rounds=3),
    "memory": Part(gateway.memory, rounds=1),
    "kubernetes": Part(kubernetes.kubernetes, rounds=2),
    "classes": Part(classes.classes, is_on_page=False),
    "tables": Part(database.tables, rounds=1, is_on_page=False),
    "functions": Part(sql_functions.functions, is_on_page=False),
    "logs": Part(tools.logs, rounds=1, is_on_page=False),
    "checker": Part(tools.checker, rounds=1, is_on_page=False),
    "before": Part(rates.before, is_on_page=False),
    "cost": Part(rates.cost, is_on_page=False),
    "bare": Part(rates.bare, is_on_page=False),
    "up": Part(outages.up, is_on_page=False),
    "failover": Part(outages.failover, is_on_page=False),
    "handover": Part(outages.handover, is_on_page=False),
    "rolling": Part(outages.rolling, is_on_page=False),
    "snapshot": Part(outages.snapshot, rounds=1, is_on_page=False),
    "simulator": Part(tools.simulator, is_on_page=False),
}
PAGE_PARTS = [name for name, part in PARTS.items() if part.is_on_page]


def part_name(name: str) -> str:
    """Check the name of a part on the command line."""
    if name not in PARTS:
        raise argparse.ArgumentTypeError(f"no part {name}; there are {', '.join(PARTS)}")
    return name


def _part_names(name: str) -> list[str]:
    """`headlines` stands for the parts that the headlines are derived from."""
    return [*page.HEADLINE_PARTS] if name == "headlines" else [part_name(name)]


def parser(arguments: argparse.ArgumentParser) -> None:
    """Add the arguments of `compare`."""
    printed = ", ".join(name for name in PARTS if name not in PAGE_PARTS)
    names = (
        f"those of the manual, and the default: {', '.join(PAGE_PARTS)}. Only printed: {printed}"
    )
    names += f". headlines means {' and '.join(page.HEADLINE_PARTS)}"
    arguments.add_argument("parts", nargs="*", type=_part_names, metavar="PART", help=names)
    arguments.add_argument(
        "--pages-only", action="store_true", help="measure nothing; write pages from saved results"
    )
    add_flags(arguments, rounds=f"({ROUNDS}; fewer for the long parts)")


def add_flags(
    arguments: argparse.ArgumentParser, *, rounds: str, seconds: float | None = SECONDS
) -> None:
    """Add the flags that `measure` reads, and those of the output. `rounds` is a help text."""
    add, release = arguments.add_argument, RELEASES[-1].commit
    add("--rounds", type=natural, metavar="N", help=rounds)
    add("--scale", type=positive, default=1, help="a factor for the size of large stores and files")
    add("--seconds", type=positive, default=seconds, help=f"of each load ({seconds or 'no limit'})")
    add("--before", default=BEFORE, metavar="COMMIT", help=f"to compare with ({BEFORE})")
    add(
        "--release",
        default=release,
        metavar="COMMIT",
        help=f"which takes part in the rounds of several parts ({release})",
    )
    add("--out", type=Path, default=ROOT / "docs", help="where the pages are written (docs/)")
    add("--print-only", action="store_true", help="write no page")
    add("--json", action="store_true", help="print all rounds as one JSON document, by part")
    add("--dir", help="where the data goes: a disk (default $TMPDIR, else build/)")


def main(options: argparse.Namespace) -> int:
    """Measure, print, and write the pages."""
    if options.pages_only:
        write_pages(options.out)
        return 0
    results = {}
    for part in dict.fromkeys(chain(*options.parts)) or PAGE_PARTS:
        results[part] = result = measure(part, PARTS[part], options)
        if part in PAGE_PARTS and not options.print_only:
            save(options.out, part, result)
        if not options.json:
            write(page.section(part, result) + "\n")
    if options.json:
        write(msgspec.json.encode(results).decode())
    return EXIT_CHECK_FAILED if any(one.failures for one in results.values()) else 0


def measure(
    name: str, part: Part, options: argparse.Namespace, timed: Timed = untimed, command: str = ""
) -> Result:
    """Run a part, and note how and where."""
    rounds, seconds = options.rounds or part.rounds, options.seconds
    duration_ms = seconds and round(1000 * seconds)
    command = f"{command or f'scripts/compare {name}'} --rounds {rounds}"
    command += f" --seconds {seconds:g}" if seconds not in {None, SECONDS} else ""
    command += f" --scale {options.scale:g}" if options.scale != 1 else ""
    with open_place(options.dir) as place:
        plan = Plan(
            place, rounds, duration_ms, options.before, options.release, options.scale, timed
        )
        notes = [f"`{command}`, {datetime.now(UTC):%Y-%m-%d}.", _describe(place)]
        began_s, stolen_s = time.monotonic(), psutil.cpu_times().steal
        result = part.measure(plan)
        cores_s = psutil.cpu_count() * (time.monotonic() - began_s)
        notes.append(f"Steal time: {100 * (psutil.cpu_times().steal - stolen_s) / cores_s:.0f} %.")
    result.version = __version__
    result.notes[:0] = notes
    result.notes += result.failures
    return result


def save(directory: Path, part: str, result: Result) -> None:
    """Save a part's rounds and write the pages, unless a contender is missing or it was noisy."""
    if result.missing:
        tell(f"{part}: the page keeps its table; not installed: {', '.join(result.missing)}")
    elif part in page.HEADLINE_PARTS and result.figures and (why := noise.objection(result)):
        tell(f"{part}: the page keeps its table; {why}")
    elif result.samples or result.times_ms or result.figures:
        (directory / DATA).mkdir(parents=True, exist_ok=True)
        (directory / DATA / f"{part}.json").write_bytes(msgspec.json.encode(result) + b"\n")
        write_pages(directory)


def read_results(directory: Path) -> dict[str, Result]:
    """Return the results that are saved in a directory."""
    paths = [directory / DATA / f"{part}.json" for part in PAGE_PARTS]
    return {
        path.stem: msgspec.json.decode(path.read_bytes(), type=Result)
        for path in filter(Path.exists, paths)
    }


def pages(directory: Path) -> dict[Path, str]:
    """Return the page with the saved results; for docs/, also the README."""
    results, path = read_results(directory), directory / PAGE
    blocks = page.blocks_of_manual(results)
    text = path.read_text("utf-8") if path.exists() else "# Performance\n"
    texts = {path: page.filled(text, blocks)}
    if "headlines" in blocks and directory.samefile(ROOT / "docs"):
        readme, words = ROOT / "README.md", page.headlines_in_words(results)
        texts[readme] = page.filled(readme.read_text("utf-8"), {"headlines": words})
    return texts


def write_pages(directory: Path) -> None:
    """Bring those files up to date."""
    for path, text in pages(directory).items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")


def _describe(place: Place) -> str:
    """Describe the software, the machine, and its current speed. `page.MACHINE` reads this."""
    host = describe_host(place)
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return (
        f"zraft {host.zraft}, Python {host.python}, libzmq {zmq.zmq_version()}, "
        f"Linux {host.kernel.split('-')[0]}, {host.cpus} cores{f' ({model[1]})' if model else ''}, "
        f"{host.file_system}; a sync takes {median(syncs_ms(place.data)):.2f} ms, and a round trip "
        f"{median(round_trips_ms(place.sockets)):.2f} ms."
    )
