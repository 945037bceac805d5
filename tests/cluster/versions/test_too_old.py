"""A cluster of a release before the last one is refused while it runs, and starts once stopped."""

import re
import subprocess
from contextlib import closing

import pytest

from tests.cluster.machines import machines
from tests.cluster.supervised import NAME, home
from tests.releases.programs import COMMAND, LAST, RELEASES, ROOT, python, unpack
from tests.releases.test_stored_data import TodaysUser, User
from zraft._version import LAST_RELEASE, __version__
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.provision.service import reload
from zraft.errors import ConfigError

pytestmark = [pytest.mark.cluster, pytest.mark.needs("history")]

TOO_OLD = RELEASES[-2]
REFUSED = (
    "cluster up",
    "cluster restart",
    "cluster restart --all-at-once",
    "cluster deploy",
    "cluster deploy --check",
    "cluster deploy --prepare",
    "node restart n1",
    "node start n3",
    "node stop n1",
    "node add",
)


def test_the_program_knows_the_last_release():
    assert LAST.version == LAST_RELEASE


@pytest.mark.thorough
def test_nothing_is_stopped_beside_an_older_member_and_the_advice_works(tmp_path):
    with home() as place:
        old = User(unpack(TOO_OLD, tmp_path / "old"), tmp_path, place.environ)
        new = TodaysUser("store", tmp_path, place.environ)
        old.zraft("cluster up -n 3")
        old.zraft("kv put a 1")
        old.zraft("node stop n3")

        def processes():
            with closing(place.cluster()) as cluster:
                nodes = [one and one.pid for one in cluster.statuses().values()]
            return find_supervisor(place.directory).pid, nodes

        before = processes()
        refusals = new.run([line.split() for line in REFUSED])
        refusals += User(ROOT, tmp_path, place.environ).run([["host", "run"]])
        assert [done.returncode for done in refusals] == [78] * len(refusals)
        with pytest.raises(ConfigError, match="cannot run beside"):
            reload(place.environ | {"MAINPID": str(before[0]), "NOTIFY_SOCKET": "none"})
        assert processes() == before

        advice = refusals[0].stderr
        assert f"n1 runs {TOO_OLD}, n2 runs {TOO_OLD}" in str(advice)
        assert "upgrading.md#before-you-stop" in str(advice)
        commands = re.findall(rf"zraft (-C {NAME} cluster \w+)", str(advice))
        assert len(commands) == 2
        for command in commands:
            new.zraft(command)
        assert {one["version"] for one in new.zraft("cluster status")["nodes"]} == {__version__}
        assert new.zraft("kv get a")["value"] == "1"


@pytest.mark.thorough
def test_no_new_node_starts_while_another_host_runs_an_older_release(tmp_path):
    old = [*python(unpack(TOO_OLD, tmp_path)), "-c", COMMAND]

    def type_old(host, *words):
        return subprocess.check_output([*old, *words], env=host.environ, text=True).strip()

    with machines(3) as (a, b, c):
        type_old(a, "cluster", "up", "--host", a.address)
        for host in (b, c):
            code = type_old(a, "cluster", "invite", "--field", "join")
            type_old(host, "cluster", "join", code, "--host", host.address)
        type_old(a, "kv", "put", "a", "1")
        type_old(c, "cluster", "down", "--here")
        assert f"n1 runs {TOO_OLD}" in c.zraft("cluster", "up", expect=78)
        assert f"n1 runs {TOO_OLD}" in c.zraft("node", "start", "n3", expect=78)

        a.zraft("cluster", "down", expect=6)  # c has no supervisor to answer
        with a.start("cluster", "up") as first:  # it waits for a majority; c stays down
            b.zraft("cluster", "up")
            assert first.wait() == 0
        assert b.zraft("kv", "get", "a") == "1\n"
        for host in (a, b):
            host.zraft("cluster", "down", "--here")
