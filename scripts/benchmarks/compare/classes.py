"""The part `classes`: calls of a class and of a database, beside puts and gets of the same cluster.

A release runs the same loads with its own client, and PySyncObj the same command. The speed of a
shared machine changes within seconds, so the two versions of zraft alternate within each load.
"""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from scripts.benchmarks.compare import syncobj
from scripts.benchmarks.compare.class_loads import (
    COMMANDS,
    IN_FLIGHT,
    QUERIES,
    RECORDS,
    STATEMENTS,
    TITLES,
)
from scripts.benchmarks.compare.contenders import ROOT, STEP_MS, check_out, environ_of, version_at
from scripts.benchmarks.compare.rounds import Plan, Result
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import open_place
from zraft.testing.bench.generator import Load

SLICES = 4  # of each load in each round, after one more to warm up

Figures = dict[str, float]


def classes(plan: Plan) -> Result:
    """This checkout, the release and PySyncObj, with new clusters in each round."""
    sources = {"zraft": ROOT, "release": check_out(plan.release, plan.place)}
    result = Result(release=version_at(plan.release))
    for _ in range(plan.rounds):
        with ExitStack() as stack:
            helpers = {name: stack.enter_context(_zraft(sources[name], plan)) for name in sources}
            figures = _alternate(helpers, plan)
        if syncobj.version():
            figures["PySyncObj"] = _syncobj(plan)
        for name, rows in figures.items():
            for row, value in rows.items():
                result.add(row, name, value)
    if not syncobj.version():
        result.missing.append("PySyncObj")
    result.notes.append(f"{syncobj.version() or f'PySyncObj is missing: `{syncobj.INSTALL}`'}.")
    return result


@contextmanager
def _zraft(source: Path, plan: Plan) -> Iterator[Helper]:
    with open_place(str(plan.place.data)) as place:
        environ = environ_of(source, place)
        words = [str(place.make("cluster")), str(plan.scaled(RECORDS))]
        with Helper(
            "scripts.benchmarks.compare.class_loads", words, environ, end_ms=STEP_MS
        ) as helper:
            assert helper.read_line(STEP_MS) == "ready"
            yield helper


def _alternate(helpers: dict[str, Helper], plan: Plan) -> dict[str, Figures]:
    """Return one round's figures of each version."""

    def ask(name: str, question: object) -> list[float] | float:
        return json.loads(helpers[name].ask(json.dumps(question), timeout_ms=STEP_MS))

    rates = {name: {} for name in helpers}
    costs_us = {name: {} for name in helpers}
    for title in reversed(TITLES):  # the store comes first, while the classes are idle
        slices = {name: [] for name in helpers}
        for number in range(1 + SLICES):
            for name in sorted(helpers, reverse=number % 2 == 1):
                slices[name].append(ask(name, [title, plan.duration_ms / SLICES / 1000]))
        for name, (_, *measured) in slices.items():
            count, elapsed_s, cpu_s = map(sum, zip(*measured, strict=True))
            rates[name][title], costs_us[name][title] = count / elapsed_s, 1e6 * cpu_s / count
    records = plan.scaled(RECORDS)
    return {name: _rows(rates[name], costs_us[name], records, ask(name, None)) for name in helpers}


def _rows(rates: Figures, costs_us: Figures, records: int, loop_s: float) -> Figures:
    return {
        **{f"{title}/s": rates[title] for title in TITLES},
        f"{COMMANDS} ÷ puts": rates[COMMANDS] / rates["puts"],
        f"{STATEMENTS} ÷ puts": rates[STATEMENTS] / rates["puts"],
        f"{QUERIES} ÷ gets": rates[QUERIES] / rates["gets"],
        f"a query's loop over {records:,} records, µs a record": 1e6 * loop_s / records,
        **{f"{title}, CPU of nodes and client, µs": costs_us[title] for title in TITLES},
    }


def _syncobj(plan: Plan) -> Figures:
    """The best of its settings counts."""
    load, rates = Load(outstanding=IN_FLIGHT, duration_ms=plan.duration_ms), []
    for period_ms in syncobj.SETTINGS.values():
        with (
            open_place(str(plan.place.data)) as place,
            syncobj.contender(place, period_ms=period_ms, has_bank=True) as measure,
        ):
            rates.append(measure(load).per_s)
    return {f"{COMMANDS}/s": max(rates)}
