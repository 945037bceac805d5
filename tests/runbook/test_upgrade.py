"""The steps of docs/operate/upgrading.md, on three hosts that run the last release."""

import contextlib
import shlex

import pytest

from tests.cluster.harness import wait_until
from tests.releases.programs import COMMAND, LAST, python, unpack
from tests.runbook.harness import PATIENT, empty_hosts, recipe
from zraft._version import __version__
from zraft.cluster.connect.view import ClusterView
from zraft.machine.levels import NEWEST

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]


def test_no_old_process_is_left_on_any_host_and_there_is_a_way_back(tmp_path):
    """Each version has its own directory, as on a server, so old supervisors start old nodes."""
    old = shlex.join([*python(unpack(LAST, tmp_path)), "-c", COMMAND])
    backup, *steps = recipe("Do a rolling upgrade, without downtime")
    with empty_hosts() as site, contextlib.ExitStack() as stack:
        site.a.sh(f"{PATIENT} {old} cluster up --host 10.77.0.1 --http off")
        site.b.sh(f"{old} cluster join zr1:… --host 10.77.0.2")
        site.c.sh(f"{old} cluster join zr1:… --host 10.77.0.3")
        site.a.sh(f"{old} kv put hello world")
        site.a.sh(backup.command.replace("zraft", old, 1))
        assert site.a.json("cluster", "status")["failure_tolerance"] == 1

        for host, node in ((site.a, "n1"), (site.b, "n2")):  # the level waits for the third
            host.sh(f"zraft cluster up && zraft node restart {node}")
            host.sh("zraft cluster wait --for converged")
        site.a.sh("zraft kv put hello again && zraft snapshot take && zraft kv put later too")
        stop, *way_back = recipe("Downgrade, or roll back an upgrade")
        for host in (site.a, site.b):
            host.sh(stop.command)
            for step in way_back:
                host.sh(step.command.replace("zraft", old, 1))
        nodes = site.a.json("cluster", "status")["nodes"]
        assert {node["version"] for node in nodes} == {LAST.version}
        assert site.c.sh(f"{old} kv get hello && {old} kv get later") == "again\ntoo\n"

        site.run(steps)
        views = [
            stack.enter_context(contextlib.closing(ClusterView.open("default", host.environ)))
            for host in (site.a, site.b, site.c)
        ]

        def upgraded():
            nodes = {s and (s.version, s.level) for s in views[0].statuses().values()}
            supervisors = {getattr(view.supervisor(), "version", None) for view in views}
            return (nodes, supervisors) == ({(__version__, NEWEST.number)}, {__version__}) or None

        wait_until("all nodes and supervisors are new", upgraded, timeout_ms=30_000)
        assert site.c.sh("zraft kv get hello") == "again\n"
