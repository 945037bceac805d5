"""The command line of `scripts/long conformance`."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from scripts.benchmarks.command import EXIT_CHECK_FAILED, positive, run, tell, write
from tests.conformance import programs
from tests.conformance.clusters import SERVER_VARIABLE, SERVERS
from tests.conformance.kubernetes import SCALE_VARIABLE
from tests.support import newest_etcd
from zraft.system.interrupts import TERMINATING_SIGNALS

CHECKS = "tests/conformance/check_"
TIMEOUT_S = 900  # of one check


class Suite(NamedTuple):
    """A row of the table."""

    tests: tuple[str, ...]
    installers: tuple[Callable[[], object], ...] = ()


SUITES = {
    "etcdctl": Suite(("tests/etcd/test_etcdctl.py", f"{CHECKS}etcdctl.py"), (programs.etcdctl,)),
    "etcd3gw": Suite((f"{CHECKS}libraries.py::test_etcd3gw",)),
    "aetcd": Suite((f"{CHECKS}libraries.py::test_aetcd",), (programs.aetcd, programs.etcdctl)),
    "patroni": Suite((f"{CHECKS}patroni.py",), (programs.patroni, programs.postgresql)),
    "kubernetes": Suite((f"{CHECKS}kubernetes.py",), (programs.kubernetes,)),
    "size": Suite((f"{CHECKS}kubernetes_size.py",), (programs.kubernetes,)),
    "tenants": Suite((f"{CHECKS}kubernetes_tenants.py",), (programs.kubernetes, programs.etcdctl)),
    "move": Suite(
        (f"{CHECKS}kubernetes_move.py",), (programs.kubernetes, programs.etcd, programs.etcdctl)
    ),
}


class Tally:
    """A pytest plugin that counts the checks of a suite.

    A test that ran a library's own tests records their outcomes, and counts as all of them.
    """

    def __init__(self) -> None:
        self.passed: dict[str, bool] = {}
        self.is_accepted = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if outcomes := dict(report.user_properties).get("outcomes"):
            self.passed |= {name: outcome == "PASSED" for name, outcome in outcomes.items()}
        elif report.when == "call" or not report.passed:
            self.passed[report.nodeid] = report.passed

    def __str__(self) -> str:
        count = f"{sum(self.passed.values())} of {len(self.passed)}"
        if not self.is_accepted:
            return f"{count}: FAILED"
        return count if all(self.passed.values()) else f"{count}; the rest is not supported"


def run_suite(suite: Suite, server: str, directory: Path, words: list[str]) -> Tally:
    """Run the checks of a suite on one server."""
    os.environ[SERVER_VARIABLE] = server
    tally = Tally()
    options = ["--verbose", "--no-header", "--tb=short", f"--timeout={TIMEOUT_S}", *words]
    options += ["-Wignore::pytest.PytestAssertRewriteWarning"]  # zraft is imported already
    code = pytest.main([*suite.tests, *options, f"--basetemp={directory}"], [tally])
    if code == pytest.ExitCode.INTERRUPTED:
        raise KeyboardInterrupt
    tally.is_accepted = code == pytest.ExitCode.OK
    return tally


def table(results: dict[str, dict[str, Tally]], servers: list[str]) -> str:
    """Return the passed checks of each suite and server."""
    rows = [["passed checks", *servers]]
    rows += [[name, *map(str, tallies.values())] for name, tallies in results.items()]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("   ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def conform(names: list[str], servers: list[str], words: list[str]) -> int:
    """Install, run, and print the table. The logs are kept if a check has failed."""
    newest_etcd.prefer()
    for name in names:
        for install in SUITES[name].installers:
            install()
    if "etcd" in servers:
        programs.etcd()
    directory, has_failed = Path(tempfile.mkdtemp(prefix="zraft-conformance-")), False
    try:
        results = {
            name: {
                server: run_suite(SUITES[name], server, directory / f"{name}-{server}", words)
                for server in servers
            }
            for name in names
        }
        has_failed = not all(one.is_accepted for row in results.values() for one in row.values())
    finally:
        if has_failed:
            tell(f"the logs are in {directory}")
        else:
            shutil.rmtree(directory)
    write(f"\n{table(results, servers)}")
    if "etcd" in servers:
        write(f"etcd is version {newest_etcd.version()}.")
    return EXIT_CHECK_FAILED if has_failed else 0


def _suite(name: str) -> str:
    if name not in SUITES:
        raise argparse.ArgumentTypeError(f"no suite {name}; there are {', '.join(SUITES)}")
    return name


def main() -> int:
    """Parse the arguments and run the suites."""
    parser = argparse.ArgumentParser(
        prog="scripts/long conformance",
        description="Run programs that were written for etcd on three nodes, while a leader is "
        f"killed and a node is isolated. Exits with {EXIT_CHECK_FAILED} if a check fails.",
    )
    add = parser.add_argument
    add("suites", nargs="*", type=_suite, metavar="SUITE", help=f"{', '.join(SUITES)} (all)")
    add(
        "--on",
        choices=[*SERVERS, "both"],
        default="zraft",
        help="the server (zraft); restored: zraft, from an empty snapshot of etcd",
    )
    add("-k", metavar="EXPRESSION", default="", help="only the checks that match, as in pytest")
    add("--scale", type=positive, default=1, help="a factor for the objects of the suite size (1)")
    options = parser.parse_args()
    os.environ[SCALE_VARIABLE] = str(options.scale)
    servers = ["etcd", "zraft"] if options.on == "both" else [options.on]
    # pytest cleans up after Ctrl-C, but takes SystemExit for a failed test.
    for number in TERMINATING_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    return run(lambda: conform(options.suites or [*SUITES], servers, ["-k", options.k]))


if __name__ == "__main__":
    sys.exit(main())
