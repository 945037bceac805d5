"""The pytest plugin: a cluster of real processes for each test that asks for one.

    def test_failover(zraft_cluster):
        client = zraft_cluster.client()
        client.kv.put("x", "1")
        zraft_cluster.kill("leader")
        assert client.kv.get("x") == b"1"
        zraft_cluster.assert_linearizable()

pytest imports this module in every run of every project that has zraft installed. So it imports
nothing of zraft before a test uses the fixture. `lazy import` would not do, because pytest reads
every attribute of a plugin.
"""

from __future__ import annotations

import tempfile
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from zraft.advice import Advisor, joined, suggest

if TYPE_CHECKING:
    from zraft.checked import CheckedCluster

EVENTS = 30
MARKER = (
    "zraft(machine=None, objects=(), nodes=3, settings=None, etcd=False):"
    " what `zraft_cluster` runs; see zraft.start"
)
KEPT = joined(
    "\n",
    [
        "read its logs:   " + suggest("logs tail"),
        "start it again:  " + suggest("cluster up"),
        "delete it:       " + suggest("cluster down --purge"),
    ],
)
HAS_FAILED = pytest.StashKey[bool]()
NO_CLUSTER = "request-zraft_cluster-first"  # as a cluster's name, which its errors show


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the `--zraft-*` options."""
    group = parser.getgroup("zraft")
    group.addoption(
        "--zraft-nodes",
        type=int,
        metavar="N",
        help="nodes of each zraft_cluster, unless its test sets a number (default: 3)",
    )
    group.addoption(
        "--zraft-keep-on-fail",
        action="store_true",
        help="keep the data and logs of a zraft_cluster whose test failed",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the `zraft` marker."""
    config.addinivalue_line("markers", MARKER)


@pytest.fixture(autouse=True)
def _zraft_no_other_cluster(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep a test's other fixtures from a real cluster, before `zraft_cluster` and after it.

    A plugin's autouse fixture comes first. Starting the cluster here would be too early for the
    fixtures that prepare its environment.
    """
    if "_zraft_own_cluster" not in request.fixturenames:
        yield
        return
    from zraft.client.net.redirection import redirect

    with redirect(NO_CLUSTER):
        yield


@pytest.fixture
def _zraft_own_cluster() -> None:
    """Tell this plugin's `zraft_cluster` from a project's fixture of the same name."""


@pytest.fixture
def zraft_cluster(
    request: pytest.FixtureRequest, _zraft_own_cluster: None
) -> Iterator[CheckedCluster]:
    """A cluster of real processes with a leader, for one test; a `zraft.checked.CheckedCluster`.

        @pytest.mark.zraft(objects=[Inventory], nodes=3)
        def test_failover(zraft_cluster):
            zraft_cluster.proxy(Inventory).add("apple", 10)
            zraft_cluster.kill("leader")
            assert zraft_cluster.proxy(Inventory).count("apple") == 10

    The marker is optional. It takes `machine`, `objects`, `nodes`, `settings` and `etcd`, as
    `zraft.start` does. Without it, three nodes run the key-value store.

    After the test, nothing of the cluster is left. Meanwhile it is named in $ZRAFT_CLUSTER, and
    all clients that name no cluster use it. If its nodes end with different states of your
    classes, the test fails.
    """
    from zraft.checked import CheckedCluster
    from zraft.client.net.redirection import VARIABLE, redirect
    from zraft.local import up_spec

    marker = request.node.get_closest_marker("zraft")
    options = {} if marker is None else dict(marker.kwargs)
    if unknown := options.keys() - {"machine", "objects", "nodes", "settings", "etcd"}:
        takes = "it takes machine, nodes, settings, etcd and objects"
        pytest.fail(f"pytest.mark.zraft has no argument {min(unknown)!r}: {takes}", pytrace=False)
    nodes = request.config.getoption("--zraft-nodes")
    if nodes is not None:
        options.setdefault("nodes", nodes)
    keeps = request.config.getoption("--zraft-keep-on-fail")
    directory = tempfile.mkdtemp(prefix="zraft-test-") if keeps else None
    spec = up_spec(*(() if marker is None else marker.args), directory=directory, **options)
    differences: list[str] = []
    with CheckedCluster(spec) as cluster:
        cluster._on_difference = differences.append
        cluster.environ[VARIABLE] = cluster.name
        with redirect(cluster.name):
            yield cluster
        if keeps and cluster.is_running:
            cluster._compare_states(cluster.up())  # `stop` does that too late to keep the data
        is_kept = keeps and (differences or request.node.stash.get(HAS_FAILED, False))
        cluster.stop(purge=not is_kept)
    if differences:
        kept = f"\n{Advisor(cluster.name).render(KEPT)}" if is_kept else ""
        pytest.fail(differences[0] + kept, pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the cluster's last events to the report of a failed test, and how to inspect it."""
    report = yield
    cluster: Any = getattr(item, "funcargs", {}).get("zraft_cluster")
    if hasattr(cluster, "last_events") and report.failed and call.when == "call":
        item.stash[HAS_FAILED] = True
        title = f"cluster {cluster.name}: its last {EVENTS} events"
        report.sections.append((title, cluster.last_events(EVENTS)))
        if item.config.getoption("--zraft-keep-on-fail"):
            report.sections.append(
                (f"cluster {cluster.name}: kept", Advisor(cluster.name).render(KEPT))
            )
    return report
