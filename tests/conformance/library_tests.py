"""Runs the pytest suite that ships with a client library, against one node."""

import contextlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.conformance.etcdctl import environment
from tests.conformance.processes import Background, Command, background

TIMEOUT_S = 600
ETCD3GW_TESTS = 39


class Run:
    """A suite that is running."""

    def __init__(self, program: Background) -> None:
        self.program = program

    def outcomes(self) -> dict[str, str]:
        """Return PASSED, FAILED, ERROR or SKIPPED for each test so far, by `file::name`."""
        pattern = r"^\S*?(\w+\.py::\S+) .*?\b(PASSED|FAILED|ERROR|SKIPPED)\b"
        return dict(re.findall(pattern, self.program.output(), re.MULTILINE))

    def wait_for_tests(self, count: int) -> None:
        """Wait until this many tests have ended."""
        self.program.wait_for(
            f"{count} tests ran", lambda: len(self.outcomes()) >= count, timeout_s=TIMEOUT_S
        )

    def finish(self) -> dict[str, str]:
        """Wait for the end, and return all outcomes."""
        self.program.process.wait(TIMEOUT_S)
        return self.outcomes()


@contextlib.contextmanager
def _pytest(python: Path, words: Command, variables: dict[str, str], cwd: Path) -> Iterator[Run]:
    inherited = {name: value for name, value in environment().items() if "PYTEST_" not in name}
    environ = inherited | variables | {"PYTHONUNBUFFERED": "1"}
    command = [python, "-m", "pytest", "--verbose", "--color=no", "--tb=short"]
    command += ["-c", "/dev/null", "-p", "no:cacheprovider", *words]  # none of our settings
    with background(command, cwd / "pytest.log", env=environ, cwd=cwd) as program:
        yield Run(program)


def etcd3gw(url: str, directory: Path) -> contextlib.AbstractContextManager[Run]:
    """Start the tests in etcd3gw's wheel. They use the JSON API."""
    variables = {"TOOZ_TEST_HTTP_URL": url, "TOOZ_TEST_ETCD_PORT": url.rpartition(":")[2]}
    variables["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    words = ["--rootdir=/", "--pyargs", "etcd3gw.tests"]
    return _pytest(Path(sys.executable), words, variables, directory)


def aetcd(
    python: Path, source: Path, url: str, directory: Path
) -> contextlib.AbstractContextManager[Run]:
    """Start the integration tests in aetcd's source distribution. They use gRPC."""
    tests = source / "tests" / "integration"
    words = [tests, f"--rootdir={source}", f"--confcutdir={source}", "--asyncio-mode=auto"]
    words += [f"--ignore={tests / 'test_auth.py'}"]  # connects to port 2379, whatever runs there
    # The first stops processes by their name. The second wants the member names of pifpaf.
    words += ["-k", "not serializable and not test_member_list"]
    return _pytest(python, words, {"TEST_ETCD_HTTP_URL": url}, directory)
