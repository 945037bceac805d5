"""Tables for the terminal, the manual and the README.

Only the lines between `<!-- compare NAME -->` and `<!-- end -->` of a page are generated.
Comparisons with a release appear only on the terminal.
"""

import math
import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from operator import truediv
from statistics import median

from msgspec.structs import replace

from scripts.benchmarks.compare.class_loads import COMMANDS, QUERIES, STATEMENTS
from scripts.benchmarks.compare.contenders import Sample
from scripts.benchmarks.compare.deployed import ALL_CPU, GET, GETS, HEADLINES, PUT, PUTS
from scripts.benchmarks.compare.encrypted import OF_RELEASE, WAYS
from scripts.benchmarks.compare.noise import spread
from scripts.benchmarks.compare.rounds import Result, Samples
from zraft.testing.bench.plot import figure

BASELINES = {"before": "before", "cost": "release", "nodes": "3"}
"""The contender that a part's others are compared with. The default is etcd, else the first."""
RELATIVE = {"tcp", "nodes"}
"""These parts repeat loads of `peers` at another time, so only their ratios tell something new."""
HEADINGS = {
    "per_s": "per second",
    "p50_ms": "p50, ms",
    "p99_ms": "p99, ms",
    "nodes_us": "CPU of nodes, µs",
    "generator_us": "of generator, µs",
    "gateway_us": "of gateways, µs",
}
SHARED_LOADS = {"writes × 1", "writes × 64", "reads × 1"}  # of `peers` and `gateway`
HEADLINE_PARTS = ("deployed", "loopback")
NOISE = 0.1  # a ratio within this much of 1 shows no difference
MACHINE = re.compile(r"(Python .+), (\d+) cores \((.+)\), (\w+)(?=;)")
"""The words of a note that stay the same from run to run on one machine."""


def blocks_of_manual(results: Mapping[str, Result]) -> dict[str, str]:
    """Return the generated blocks by name: one for each part, the headlines, and the machines."""
    machines = _machines(results.values())
    shown = {}
    for part, result in results.items():
        notes = [MACHINE.sub(lambda found: machines[found[0]][0], note) for note in result.notes]
        shown[part] = _without_release(replace(result, notes=notes))
    blocks = {part: section(part, result) for part, result in shown.items()}
    if shown.keys() >= {*HEADLINE_PARTS}:
        blocks["headlines"] = headlines(shown)
        for part in HEADLINE_PARTS:
            taken = [row for source, row in HEADLINES.values() if source == part]
            blocks[part] = section(part, shown[part], without=taken)
    columns = ["machine", "cores", "file system", "software"]
    return blocks | {"machines": _table(columns, sorted(machines.values()))}


def section(part: str, result: Result, *, without: Sequence[str] = ()) -> str:
    """Return the medians of one part, and how they were measured.

    `without` names the rows that the headlines already show.
    """
    blocks = []
    if part == "classes" and result.figures:
        blocks.append(_wrapped(verdict_on_classes(result)))
    if part in {"peers", "gateway"} and result.release:
        blocks += _peers_and_release(part, result)
    elif part in RELATIVE and result.samples:
        blocks.append(_relative(part, result.samples))
    elif result.samples:
        blocks.append(_absolute(part, result.samples))
    if result.times_ms:
        blocks.append(_times(result.times_ms))
    notes = result.notes
    if part in HEADLINE_PARTS and result.figures:
        rows = {row: cells for row, cells in result.figures.items() if row not in without}
        blocks += _deployed(replace(result, figures=rows))
        notes = [*notes, f"Spread: {100 * spread(result):.0f} %."]
    elif figures := result.figures | _event_delays(result.samples):
        blocks.append(_figures(figures, _labels(result)))
    idle = [f"An idle gateway takes {max(result.idle_mb):.0f} MB."] if result.idle_mb else []
    blocks.append(_wrapped(" ".join(idle + notes)))
    return "\n\n".join(blocks)


def headlines(results: Mapping[str, Result]) -> str:
    """Return the summary of the page on performance. Its rows come from the headlines' parts."""
    result = results["deployed"]
    rows = {title: results[part].figures[row] for title, (part, row) in HEADLINES.items()}
    note = (
        f"These are medians, with {_zraft_of(results)} and {_etcd_of(result)}."
        " The CPU counts all servers' processes, without the delays."
    )
    return f"{_beside_etcd(rows, has_ranges=False)}\n\n{note}"


def headlines_in_words(results: Mapping[str, Result]) -> str:
    """Return the README's lines: a few cells of the tables, each with what limits it."""

    def value(title: str, contender: str) -> float:
        part, row = HEADLINES[title]
        return median(results[part].figures[row][contender])

    def cell(title: str, contender: str) -> str:
        return _two_digits(value(title, contender))

    def both(title: str, unit: str) -> str:
        is_alike = abs(value(title, "gateway") / value(title, "etcd") - 1) <= NOISE
        theirs = "about the same" if is_alike else cell(title, "etcd")
        return f"{cell(title, 'gateway')} {unit} (etcd: {theirs})"

    deployed, idle = results["deployed"], both(ALL_CPU.format("when idle"), "% of a core")
    failover_ms = _two_digits(median(results["tcp-failover"].times_ms["idle"]))
    return f"""\
- **Under the same load generator,** with one call at a time, zraft's etcd API serves
  {both(PUT, "puts/s")} and {both(GET, "gets/s")}.
  The delays limit both, and Python also limits zraft.
- **With 64 calls in flight,** it serves {both(PUTS, "puts/s")} and {both(GETS, "gets/s")}.
  The two shared cores are then a limit too.
- **zraft's own Python client** does not go through that API. With 64 in flight on those cores,
  it reaches {cell(PUTS, "client")} puts/s and {cell(GETS, "client")} gets/s.
- **An idle cluster** with that API uses {idle}. It sends twice as many heartbeats as etcd.
- **A failover** after `kill -9` of an idle leader takes {failover_ms} ms. A leader that hangs
  costs an election timeout, which is 150 to 300 ms by default.

The last two are without the delays. This is {_zraft_of(results)} and {_etcd_of(deployed)}."""


def _two_digits(value: float) -> str:
    """Format a figure without the digits that are noise."""
    return figure(float(f"{value:.2g}"))


def _machines(results: Iterable[Result]) -> dict[str, list[str]]:
    """Return a row for each description in the notes. It begins with a unique, short name."""
    rows: dict[str, list[str]] = {}
    models = []
    for note in (note for result in results for note in result.notes):
        if (found := MACHINE.search(note)) and found[0] not in rows:
            software, cores, model, file_system = found.groups()
            model = re.sub(r"\((R|TM)\)| Processor", "", model)
            models.append(model)
            name = model if models.count(model) == 1 else f"{model} (setup {models.count(model)})"
            rows[found[0]] = [name, cores, file_system, software]
    return rows


def _without_release(result: Result) -> Result:
    """Return a result as if no release had taken part."""
    if not result.release:
        return result
    suffix = f", with {result.release}"  # in the rows and notes of failovers

    def others[T](cells: Mapping[str, T]) -> dict[str, T]:
        return {
            name: cell
            for name, cell in cells.items()
            if name != "release" and not name.endswith((OF_RELEASE, suffix))
        }

    return replace(
        result,
        release="",
        samples={load: others(cells) for load, cells in result.samples.items()},
        figures={row: others(cells) for row, cells in result.figures.items()},
        times_ms=others(result.times_ms),
        notes=[note for note in result.notes if f"{suffix}:" not in note],
    )


def _beside_etcd(
    figures: Mapping[str, Mapping[str, Sequence[float]]], *, has_ranges: bool = True
) -> str:
    """Return each way beside etcd. A ratio is that of the two figures before it."""

    def cells(ours: Sequence[float], theirs: Sequence[float]) -> list[str]:
        medians = [figure(median(ours)), figure(median(theirs))]
        ratio = truediv(*(float(text.replace(",", "")) for text in medians))
        ratios = _ratios(ours, theirs)
        extremes = f" ({min(ratios):.2f}–{max(ratios):.2f})" if has_ranges else ""
        return [*medians, f"{ratio:.2f}{extremes}"]

    rows = []
    for title, found in figures.items():
        row = [title]
        for way, other in WAYS.items():
            row += cells(found[way], found[other]) if way in found else ["", "", ""]
        rows.append(row)
    columns = ["Python: zraft", "Python: etcd", "ratio", "h2load: gateway", "h2load: etcd", "ratio"]
    return _table(["over encrypted tcp", *columns], rows)


def _deployed(result: Result) -> list[str]:
    """Return a table of all rows beside etcd, and one of their ratios to the release, if any."""
    if not result.release:
        return [_beside_etcd(result.figures)]
    rows = [
        [title, *(_ratio(row[way], row[way + OF_RELEASE]) if way in row else "" for way in WAYS)]
        for title, row in result.figures.items()
    ]
    return [
        _beside_etcd(result.figures),
        f"zraft {result.release} took part in the same rounds:",
        _table([f"{result.version} ÷ {result.release}", *WAYS], rows),
    ]


def _zraft_of(results: Mapping[str, Result]) -> str:
    """Return "zraft" with the headlines' version. A noisy run leaves its part at an older one."""
    version, of_cpu = (results[part].version for part in HEADLINE_PARTS)
    return f"zraft {version}" + f" (for the CPU, {of_cpu})" * (of_cpu != version)


def _etcd_of(result: Result) -> str:
    """Return "etcd" with the version that took part."""
    found = re.search(r"etcd \d+(\.\d+)+", " ".join(result.notes))
    return found[0] if found else "etcd"


def verdict_on_classes(result: Result) -> str:
    """Say in words how classes compare with the store and with PySyncObj."""

    def compared(load: str, other_load: str, other: str = "zraft") -> str:
        ours = result.figures[f"{load}/s"]["zraft"]
        ratio = median(_ratios(ours, result.figures[f"{other_load}/s"][other]))
        if abs(ratio - 1) <= NOISE:
            return "about as fast as"
        return "**slower** than" if ratio < 1 else "faster than"

    commands = f"{compared(COMMANDS, 'puts')} the store's puts"
    if "PySyncObj" in result.figures[f"{COMMANDS}/s"]:
        commands += f", and {compared(COMMANDS, COMMANDS, 'PySyncObj')} the same class on PySyncObj"
    return (
        f"The commands of a replicated class are {commands}. "
        f"The queries of a class are {compared(QUERIES, 'gets')} the store's gets. "
        f"The commands of a database are {compared(STATEMENTS, 'puts')} the store's puts."
    )


def filled(page: str, blocks: Mapping[str, str]) -> str:
    """Return the page with new blocks. One without markers in the page is appended."""
    for name, block in blocks.items():
        start, end = f"<!-- compare {name} -->\n", "<!-- end -->\n"
        old, new = re.search(f"{start}.*?{end}", page, re.DOTALL), f"{start}\n{block}\n\n{end}"
        page = page.replace(old[0], new) if old else f"{page}\n## {name}\n\n{new}"
    return page


def _wrapped(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)


def _labels(result: Result) -> dict[str, str]:
    """Return the headings for the two versions of zraft in a result, if it has two."""
    return {"zraft": result.version, "release": result.release} if result.release else {}


def _peers_and_release(part: str, result: Result) -> list[str]:
    """Return a table of the peers, and one of zraft's ratios to the release."""
    peers: Samples = {}
    rows = []
    for load, contenders in result.samples.items():
        peers[load] = {name: found for name, found in contenders.items() if name != "release"}
        rows.append([load, *_ratio_cells(contenders, "zraft", "release")])
    columns = [f"{result.version} ÷ {result.release}", "rate", "p99", "CPU of nodes"]
    introduction = f"zraft {result.release} took part in the same rounds:"
    return [_absolute(part, peers), introduction, _table(columns, rows)]


def _baseline(part: str, samples: Samples) -> str:
    names = [*next(iter(samples.values()))]
    return next(name for name in (BASELINES.get(part, "etcd"), *names) if name in names)


def _absolute(part: str, samples: Samples) -> str:
    baseline, rows = _baseline(part, samples), []
    first = next(iter(samples.values())).values()
    has_gateways = any(one.gateway_us for found in first for one in found)
    fields = [field for field in HEADINGS if field != "gateway_us" or has_gateways]
    title, compared = ("CPU", "nodes_us") if part == "cost" else ("rate", "per_s")
    for load, contenders in samples.items():
        values = _values(contenders, compared)
        for name in contenders:
            if part == "gateway" and name == "etcd" and load in SHARED_LOADS:
                continue  # The table of `peers` has etcd's figures for this load.
            medians = [figure(median(_values(contenders, field)[name])) for field in fields]
            ratio = "" if name == baseline else _ratio(values[name], values[baseline])
            rows.append([load, name, ratio, *medians])
    return _table(["load", "contender", f"{title} ÷ {baseline}", *map(HEADINGS.get, fields)], rows)


def _relative(part: str, samples: Samples) -> str:
    baseline, rows = _baseline(part, samples), []
    for load, contenders in samples.items():
        rows += [
            [load, f"{name} ÷ {baseline}", *_ratio_cells(contenders, name, baseline)]
            for name in contenders
            if name != baseline
        ]
    return _table(["load", "ratio", "rate", "p99", "CPU of nodes"], rows)


def _ratio_cells(contenders: Mapping[str, Sequence[Sample]], name: str, baseline: str) -> list[str]:
    columns = [_values(contenders, field) for field in ("per_s", "p99_ms", "nodes_us")]
    return [_ratio(values[name], values[baseline]) for values in columns]


def _times(times_ms: Mapping[str, Sequence[float]]) -> str:
    rows = [
        [name, *map(figure, (len(times), min(times), median(times), max(times)))]
        for name, times in times_ms.items()
    ]
    return _table(["", "runs", "least, ms", "median, ms", "most, ms"], rows)


def _event_delays(samples: Samples) -> dict[str, dict[str, list[float]]]:
    for contenders in samples.values():
        delays = _values(contenders, "event_p99_ms")
        delays.pop("release", None)
        if any(map(any, delays.values())):
            return {"p99 of events, ms": delays}
    return {}


def _figures(
    figures: Mapping[str, Mapping[str, Sequence[float]]], labels: Mapping[str, str]
) -> str:
    columns = [*next(iter(figures.values()))]
    rows = [
        [name, *(figure(median(cells[column])) if column in cells else "" for column in columns)]
        for name, cells in figures.items()
    ]
    headings = [labels.get(column, column) for column in columns]
    for other in ("etcd", "release", "PySyncObj"):
        if other not in columns:
            continue
        headings.append(f"{labels.get('zraft', 'zraft')} ÷ {labels.get(other, other)}")
        for row, cells in zip(rows, figures.values(), strict=True):
            row.append(_ratio(cells["zraft"], cells[other]) if other in cells else "")
    return _table(["", *headings], rows)


def _values(contenders: Mapping[str, Sequence[Sample]], field: str) -> dict[str, list[float]]:
    return {name: [getattr(one, field) for one in found] for name, found in contenders.items()}


def _ratios(ours: Sequence[float], theirs: Sequence[float]) -> list[float]:
    return [a / b if b else math.nan for a, b in zip(ours, theirs, strict=True)]


def _ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Format the median of the rounds' ratios, and their range."""
    ratios = _ratios(ours, theirs)
    extremes = f" ({min(ratios):.2f}–{max(ratios):.2f})" if len(ratios) > 1 else ""
    return f"{median(ratios):.2f}{extremes}"


def _table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (columns, ["---"] * len(columns), *rows))
