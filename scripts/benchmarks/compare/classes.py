"""The part `classes`: calls of a class and of a database, beside puts and gets of the same cluster.

A release runs the same loads with its own client, and PySyncObj the same command.
"""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

from scripts.benchmarks.compare import syncobj
from scripts.benchmarks.compare.class_loads import COMMANDS, IN_FLIGHT
from scripts.benchmarks.compare.contenders import ROOT, STEP_MS, check_out, environ_of, version_at
from scripts.benchmarks.compare.rounds import Plan, Result, in_turns
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import open_place
from zraft.bench.generator import Load

Figures = dict[str, float]


def classes(plan: Plan) -> Result:
    """This checkout, the release and PySyncObj, in alternating rounds."""
    contenders: dict[str, Callable[[Plan], Figures]] = {
        "zraft": partial(_zraft, ROOT),
        "release": partial(_zraft, check_out(plan.release, plan.place)),
    }
    result = Result(release=version_at(plan.release))
    if syncobj.version():
        contenders["PySyncObj"] = _syncobj
    else:
        result.missing.append("PySyncObj")
    for _, (name, measure) in in_turns(plan, [*contenders.items()]):
        for row, value in measure(plan).items():
            result.add(row, name, value)
    result.notes.append(f"{syncobj.version() or f'PySyncObj is missing: `{syncobj.INSTALL}`'}.")
    return result


def _zraft(source: Path, plan: Plan) -> Figures:
    with open_place(str(plan.place.data)) as place:
        environ = environ_of(source, place)
        words = [str(place.make("cluster")), str(plan.duration_ms), str(plan.scale)]
        with Helper(
            "scripts.benchmarks.compare.class_loads", words, environ, end_ms=STEP_MS
        ) as loads:
            figures: Figures = json.loads(loads.read_line(STEP_MS + 10 * plan.duration_ms))
    return figures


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
