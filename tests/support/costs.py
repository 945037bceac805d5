"""What each test costs in processor time, with all processes that it starts.

The run ends with the dearest tests and the sum of each tier. `--costs FILE` also writes every
test's figures as JSON lines. Time never fails a test.
"""

import ctypes
import json
import os
import platform
import struct
import sys
from collections import defaultdict

import pytest

from tests.support.tiers import TIERS, tier_of

DEAREST = 20
PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
PERF_TYPE_SOFTWARE = PERF_COUNT_SW_TASK_CLOCK = 1
INHERIT, EXCLUDE_KERNEL, EXCLUDE_HYPERVISOR = 1 << 1, 1 << 5, 1 << 6
PERF_FLAG_FD_CLOEXEC = 8


def open_task_clock() -> int | None:
    """Return a descriptor that counts the nanoseconds of this process and all its descendants.

    Unlike `os.times`, it includes those that detach themselves, as a supervisor does. None where
    the system has no such counter, or does not allow it.
    """
    number = PERF_EVENT_OPEN.get(platform.machine())
    if sys.platform != "linux" or number is None:
        return None
    # Users may only ask for their own code, but this clock counts time in the kernel regardless.
    flags = INHERIT | EXCLUDE_KERNEL | EXCLUDE_HYPERVISOR
    event = struct.pack("IIQ24xQ16x", PERF_TYPE_SOFTWARE, 64, PERF_COUNT_SW_TASK_CLOCK, flags)
    descriptor = ctypes.CDLL(None).syscall(number, event, 0, -1, -1, PERF_FLAG_FD_CLOEXEC)
    return descriptor if descriptor >= 0 else None


class Costs:
    """A plugin: workers put the time of each phase into its report, and the controller adds up."""

    def __init__(self) -> None:
        self._clock = open_task_clock()
        self._read_s = 0.0
        self._tests = defaultdict(dict)

    def cpu_s(self) -> float:
        """Return the processor time so far."""
        if self._clock is None:
            return sum(os.times()[:4])
        return struct.unpack("Q", os.read(self._clock, 8))[0] / 1e9

    def pytest_runtest_logstart(self) -> None:
        self._read_s = self.cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item):
        report = yield
        before_s, self._read_s = self._read_s, self.cpu_s()
        report.cpu_s, report.tier = self._read_s - before_s, tier_of(item)
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if hasattr(report, "cpu_s"):  # the report of a worker that crashed has none
            test = self._tests[report.nodeid]
            test |= {"tier": report.tier, f"{report.when}_s": round(report.cpu_s, 4)}
            test["cpu_s"] = round(test.get("cpu_s", 0) + report.cpu_s, 4)
            test["elapsed_s"] = round(test.get("elapsed_s", 0) + report.duration, 4)

    def pytest_terminal_summary(self, terminalreporter, config: pytest.Config) -> None:
        if path := config.getoption("costs"):
            lines = (json.dumps({"test": name, **test}) for name, test in self._tests.items())
            path.write_text("".join(f"{line}\n" for line in lines))
        if not self._tests or not (path or config.getoption("tier")):
            return
        write = terminalreporter.write_line
        without = "" if self._clock is not None else ", without detached processes"
        terminalreporter.section(f"processor time{without}")
        for name, test in sorted(self._tests.items(), key=lambda one: -one[1]["cpu_s"])[:DEAREST]:
            write(f"{test['cpu_s']:8.1f} s  {test['tier']:8}  {name}")
        for tier in TIERS:
            if times := [test["cpu_s"] for test in self._tests.values() if test["tier"] == tier]:
                write(f"{sum(times):8.1f} s  {tier:8}  in all, for {len(times):,} tests")

    def pytest_unconfigure(self) -> None:
        if self._clock is not None:
            os.close(self._clock)
