"""`zraft.sqlite` needs nothing new of the nodes, so it works on a cluster from before its time."""

import json
import subprocess

import pytest

from tests.cluster.sqlite.bank import Bank, ThisHost
from tests.cluster.supervised import NAME, home
from tests.releases.programs import COMMAND, python, release, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_transfers_on_nodes_of_0_12_outlive_their_leader(tmp_path):
    program = [*python(unpack(release("0.12.0"), tmp_path / "source")), "-c", COMMAND]
    with home() as place:
        environ = place.environ | {"ZRAFT_CLUSTER": NAME}

        def old_zraft(line):
            words = [*program, *line.split(), "--json", "--timeout", "60s"]
            return json.loads(subprocess.check_output(words, env=environ))

        old_zraft("cluster up -n 3")
        with Bank(place.base, ThisHost(environ)) as bank:
            bank.open()
            old_zraft("node kill leader")
            bank.work()
            bank.check()
        assert not bank.errors()
        nodes = old_zraft("cluster status")["nodes"]
        assert [node["version"] for node in nodes if node["pid"]] == ["0.12.0"] * 2
