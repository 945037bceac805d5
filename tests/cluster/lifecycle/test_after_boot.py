"""A machine that booted a moment ago: its monotonic clocks are near zero."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.supervised import NAME, home
from tests.support.uptime import with_uptime

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("time-namespaces")]

SESSION = """
cut -d. -f1 /proc/uptime
zraft cluster up -n 3 -q
zraft kv put a 1 --ttl 1h --explain --field ok
zraft node kill leader --wait -q
zraft kv get a
zraft logs tail --since 1h -e election.won --field event -n 2
zraft dashboard export run.html --since 1h --json
zraft cluster down -q
"""


def test_a_cluster_starts_fails_over_and_logs_it(tmp_path):
    with home() as place:
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        uptime_s, *lines, export = subprocess.check_output(
            [*with_uptime(0), "sh", "-ec", SESSION],
            cwd=tmp_path,
            env=place.environ | {"ZRAFT_CLUSTER": NAME, "PATH": path},
            stdin=subprocess.DEVNULL,
            text=True,
        ).splitlines()
    assert int(uptime_s) < 10
    assert lines == ["true", "1", "election.won", "election.won"]
    assert json.loads(export)["events"] > 0
