"""What is installed is tried before a node is stopped for it, or moved into its environment."""

import sys

import pytest

from tests.cluster.supervised import home
from tests.support.accounts import IN_MEMORY, Account, Project, make_environment
from zraft.cluster.code.preflight import check_hosts
from zraft.errors import ConfigError
from zraft.protocol.supervisor import CheckClasses

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

SOUND = IN_MEMORY.format(fee=1)


@pytest.fixture(scope="module")
def running():
    with home() as place:
        project = Project(place)
        project.write(SOUND)
        project.run("cluster up -n 1 --object bank:Account")
        yield place, project


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("import no_such_library", "No module named 'no_such_library'"),
        ("print('last words', flush=True); import os; os.abort()", "signal 6"),
        ("raise SystemExit(0)", "exit code 0"),
    ],
)
@pytest.mark.parametrize("flags", ["", "--all-at-once"])
def test_a_restart_stops_no_node_for_a_module_that_cannot_be_imported(running, line, said, flags):
    place, project = running
    pid = place.cluster().table()["n1"].pid
    project.write(f"{SOUND}\n{line}\n")
    printed = project.run(f"cluster restart {flags}", exits=78)
    assert said in printed
    assert "nothing was changed" in printed
    assert place.cluster().statuses()["n1"].pid == pid


def test_a_restart_is_not_refused_for_a_lock_that_the_running_node_holds(running):
    place, project = running
    lock = f"LOCK = open({str(place.base / 'lock')!r}, 'w')"
    project.write(f"{SOUND}\nimport fcntl as f\n{lock}\nf.flock(LOCK, f.LOCK_EX | f.LOCK_NB)\n")
    project.run("node restart n1")  # from now on, the node has the lock
    project.run("cluster restart --all-at-once")
    project.write(SOUND)
    project.run("node restart n1")


def test_an_import_that_hangs_is_ended_and_one_that_leaves_a_thread_is_not_awaited(running):
    place, project = running
    cluster = place.cluster()
    project.write(f"{SOUND}\nimport threading\nthreading.Event().wait()\n")
    with pytest.raises(ConfigError, match="takes more than 300 ms"):
        check_hosts(cluster, cluster._ask_owners, CheckClasses(timeout_ms=300), ["n1"])
    project.write(f"{SOUND}\nimport threading as t\nt.Thread(target=t.Event().wait).start()\n")
    check_hosts(cluster, cluster._ask_owners, CheckClasses(held=True), ["n1"])


def test_up_moves_the_nodes_into_an_environment_that_can_run_them(running):
    place, project = running
    new = place.base / "new"
    python = make_environment(new)
    library = place.base / "library"
    has_library = f"sys.prefix == {sys.prefix!r} or os.path.exists({str(library)!r})"
    project.write(f"{SOUND}\nimport os\nassert {has_library}, 'a library is missing'\n")
    project.run("cluster deploy")
    supervisor = place.supervisor_pid()
    printed = project.run("cluster up", python=python)
    assert f"nodes stay in {sys.prefix}" in printed
    assert "a library is missing" in printed
    assert f"nodes run in {sys.prefix}" in project.run("cluster restart", python=python)
    assert place.supervisor_pid() == supervisor

    library.touch()
    assert f"nodes now start in {new}" in project.run("cluster up", python=python)
    assert "nodes run in" not in project.run("cluster restart", python=python)
    with project.client() as client:
        assert client.proxy(Account).environment() == str(new)
