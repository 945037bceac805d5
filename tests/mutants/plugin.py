"""The part of `scripts/long mutants` inside pytest. It talks through files in its directory.

Without a plan, it records which statements each test reaches. With one, it runs the planned tests
in their order. Limits count CPU time, so a busy machine kills no mutant: SIGPROF ends the process.
"""

import json
import resource
import signal
import time
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.mutants.probes import reached
from tests.mutants.workspace import COVERAGE, PLAN, RUNNING

OUTSIDE_TESTS_S = 120
MEMORY_BYTES = 4 << 30  # for an endless loop that allocates


class Recorder:
    """Records the fields of a `Coverage`."""

    def __init__(self) -> None:
        self._costs_s: dict[str, float] = {}
        self._reached_by: dict[str, int] = defaultdict(int)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        began_s, bit = time.process_time(), 1 << len(self._costs_s)
        result = yield
        self._costs_s[item.nodeid] = time.process_time() - began_s
        while reached:
            self._reached_by[reached.pop()] |= bit
        return result

    def pytest_sessionfinish(self) -> None:
        reached_by = {place: f"{bits:x}" for place, bits in self._reached_by.items()}
        Path(COVERAGE).write_text(json.dumps([self._costs_s, reached_by]))


class Runner:
    """Runs the tests of a plan, each within its limit, and notes which one is running."""

    def __init__(self, limits_s: dict[str, float]) -> None:
        self._limits_s = limits_s
        signal.setitimer(signal.ITIMER_PROF, OUTSIDE_TESTS_S)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        collected = {item.nodeid: item for item in items}
        items[:] = [collected[test] for test in self._limits_s if test in collected]

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        Path(RUNNING).write_text(nodeid)
        signal.setitimer(signal.ITIMER_PROF, self._limits_s[nodeid])

    def pytest_runtest_logfinish(self) -> None:
        signal.setitimer(signal.ITIMER_PROF, OUTSIDE_TESTS_S)


def pytest_configure(config: pytest.Config) -> None:
    """Register one of the two."""
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
    plan = Path(PLAN)
    config.pluginmanager.register(
        Runner(json.loads(plan.read_text())) if plan.exists() else Recorder()
    )
