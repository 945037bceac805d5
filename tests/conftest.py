"""What every test has: repeatable random choices, and nothing left behind.

Processes are found by an environment variable that they inherit, even when they detached
themselves from this one; sockets, contexts and files by the descriptors they hold. A test that
leaves something fails, and processes it left are ended, so that the next test starts clean.
"""

import gc
import os
import secrets
import signal
import stat
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import pytest
from hypothesis import HealthCheck, settings

from tests.support import newest_etcd
from tests.support.costs import Costs
from tests.support.needs import skip_or_fail
from tests.support.ports import reserved_ports
from tests.support.processes import with_variable
from tests.support.tiers import TIERS, Tiers, mark_other_cases, marked_tier
from zraft import clock
from zraft.node.crashes import CRASH_LOG_VARIABLE
from zraft.system.memory import FAKE_PROC_VARIABLE

CLOSED_MS = 2_000
USUAL_S = {"quick": 0.02, "slow": 2, "thorough": 20}
USERS_VARIABLES = "ZRAFT_", "ETCDCTL_", "AWS_", "DJANGO_SETTINGS_MODULE"
OPTIONS_OF_TESTS = "ZRAFT_TEST_", "ZRAFT_ETCD_SEEDS"
RUN_VARIABLE = "TEST_ZRAFT_RUN"  # not ZRAFT_…, which the hosts of tests do not inherit
RUN = secrets.token_hex(8)
for name in [*os.environ]:  # a developer's shell may select a real cluster, or change its settings
    if name.startswith(USERS_VARIABLES) and not name.startswith(OPTIONS_OF_TESTS):
        del os.environ[name]
os.environ[RUN_VARIABLE] = RUN
os.environ[FAKE_PROC_VARIABLE] = os.devnull  # or a small container adds warnings to all output
# Or every child would compile the earlier releases, and whatever was edited, anew.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
newest_etcd.prefer()

if sys.platform == "darwin":
    from zraft.transport.listeners import raise_limit

    # The usual directory is too long for sockets, and /tmp is a link.
    tempfile.tempdir = os.environ["TMPDIR"] = "/private/tmp"
    raise_limit()  # from 256 open files

# Or a test without a home of its own would find the developer's cluster `default`, and settings.
HOME = tempfile.TemporaryDirectory(prefix="zt")
os.environ["XDG_STATE_HOME"] = HOME.name
for name, folder in ("XDG_CONFIG_HOME", ".config"), ("XDG_CACHE_HOME", ".cache"):
    real, own = Path(os.environ.get(name) or Path.home() / folder), Path(HOME.name, folder)
    own.mkdir()
    for installer in "pip", "uv":  # they keep the developer's index, and what they have downloaded
        if (real / installer).is_dir():
            (own / installer).symlink_to(real / installer)
    os.environ[name] = str(own)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell starts what it runs in the background like this, and every child would inherit it:
    # tests that interrupt a command would wait for ever.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)

if os.environ.get("CI") and os.environ.get("PYTEST_XDIST_WORKER") and os.getsid(0) != os.getpid():
    # Linux shares the CPU among sessions (autogroups), and each node has its own. In one session,
    # all workers together would get no more than one node, and their clients would starve.
    # Not at a terminal, where Ctrl-C must reach the workers.
    os.setsid()

settings.register_profile("local", print_blob=True, deadline=None)
settings.register_profile(
    "ci",
    print_blob=True,
    deadline=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("ci" if os.environ.get("CI") else "local")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options behind `scripts/test`."""
    parser.addoption("--tier", choices=TIERS, help="run the tests up to this tier")
    parser.addoption("--costs", type=Path, metavar="FILE", help="write each test's processor time")


def pytest_configure(config: pytest.Config) -> None:
    """Add the plugins, and the markers that choose tests for a run."""
    config.pluginmanager.register(Costs())
    if tier := config.getoption("tier"):
        config.pluginmanager.register(Tiers(tier))
    config.addinivalue_line("markers", "ci_cases(n): all cases of the test but n are thorough")
    config.addinivalue_line("markers", "portable: CI runs it again without Linux's own calls")
    config.addinivalue_line(
        "markers", "local_paths: needs the directories of all nodes on one host"
    )


def pytest_unconfigure() -> None:
    """Delete the run's home."""
    HOME.cleanup()


def pytest_report_header() -> str:
    """Name the etcd that the gateway is compared with."""
    return f"etcd: {newest_etcd.version() or 'none'}"


def pytest_xdist_auto_num_workers() -> int:
    """Run one worker more than there are cores: tests of processes often wait."""
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    return cores + 1


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Look whether the machine has what the marker `needs` names."""
    skip_or_fail(name for marker in item.iter_markers("needs") for name in marker.args)


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Iterator[None]:
    """Begin with the files that take longest, so that all workers finish at about the same time.

    Within a file, the tests that borrow a cluster come last: it costs time even while it is idle.
    """
    mark_other_cases(items)
    yield  # others deselect in between
    weights: Counter[Path] = Counter()
    for item in items:
        weights[item.path] += USUAL_S[marked_tier(item)] + ("cluster" in item.keywords)
    items.sort(key=lambda item: (-weights[item.path], item.path, borrows(item)))


def borrows(item: pytest.Item) -> bool:
    """Return whether a test shares a cluster with others; see tests/cluster/lending.py."""
    return "borrow" in getattr(item, "fixturenames", ())


def pytest_collection_finish() -> None:
    """Spare the garbage collector thousands of tests and their modules, which all stay."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000)  # syntax trees and histories are large, and no garbage


def processes_left() -> list[int]:
    """Return the pids of all living processes that this test run started, however far away."""
    return [pid for pid in with_variable(RUN_VARIABLE, RUN) if pid != os.getpid()]


def end(pid: int) -> None:
    """Kill a process by pid; it may be gone already."""
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an empty directory, as pytest does, but with a short path: some hold sockets."""
    return tmp_path_factory.mktemp("t")


@pytest.fixture
def port() -> Iterator[int]:
    """Give the first of a hundred ports that no other test gets."""
    with reserved_ports() as first:
        yield first


@pytest.fixture(scope="session", autouse=True)
def no_process_left_at_the_end() -> Iterator[None]:
    """End whatever any test or fixture left running, and fail the run because of it."""
    yield
    left = processes_left()
    for pid in left:
        end(pid)
    assert not left, f"the tests left processes behind: {left}"


@pytest.fixture(scope="session", autouse=True)
def crash_log() -> Iterator[IO[str]]:
    """Give the file to which nodes report the crashes after which they are restarted."""
    with tempfile.NamedTemporaryFile("r", prefix="zraft-crashes-") as file:
        os.environ[CRASH_LOG_VARIABLE] = file.name
        yield file
        crashes = file.read()
    assert not crashes, f"a node has crashed:\n{crashes}"


@pytest.fixture(autouse=True)
def no_node_crashes(crash_log: IO[str]) -> Iterator[None]:
    """Fail a test during which a node has crashed. One that plants a crash reads it first."""
    yield
    crashes = crash_log.read()
    assert not crashes, f"a node has crashed:\n{crashes}"


@pytest.fixture(autouse=True)
def nothing_left_behind(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail the test that leaves a descriptor or, with the mark `cluster`, a process behind.

    Processes that a fixture of wider scope owns are there before the test, or are borrowed in it;
    the end of the run looks for those.
    """
    starts_processes = request.node.get_closest_marker("cluster") is not None
    shared = not starts_processes or borrows(request.node) or bool(processes_left())
    before = descriptors()
    yield
    left = [] if shared else processes_left()
    for pid in left:
        end(pid)
    assert not left, f"the test left processes behind: {left}"
    left_open = descriptors_left(before)
    if left_open:
        gc.collect()  # objects in cycles close what they own only now
        deadline_ms = clock.now_ms() + CLOSED_MS  # and libzmq closes sockets in a thread of its own
        while (left_open := descriptors_left(before)) and clock.now_ms() < deadline_ms:
            clock.pause(10)
    assert not left_open, f"the test left descriptors open: {left_open}"


def descriptors() -> dict[str, str]:
    """Return every open descriptor with what it is, without the one that reads the list."""
    found = {}
    for name in os.listdir("/dev/fd"):
        try:
            if sys.platform == "linux":
                found[name] = os.readlink(f"/proc/self/fd/{name}")
            else:
                found[name] = stat.filemode(os.fstat(int(name)).st_mode)
        except OSError:  # the list's own, closed by now
            continue
    return found


def descriptors_left(before: dict[str, str]) -> list[str]:
    """Return what is open now and was not before."""
    return [f"{name} → {target}" for name, target in descriptors().items() if name not in before]
