"""The first promise, for what programs get: the exact types of results, and the text in a pipe."""

import json
import re
import shlex
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cluster.supervised import NAME, home
from tests.releases.breaks import unlisted
from tests.releases.programs import (
    LAST,
    ROOT,
    in_batches,
    python,
    run_in_turn,
    unpack,
)

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("history")]

PROGRAM = Path(__file__).with_name("result_types.py")
NOTE = "'To do:' || char(10) || '- a; +1 555' || char(10) || '-- '"
SAME_BYTES = f"""
    kv get p/a
    kv get p/missing
    kv get p/b
    kv get p/b --encoding base64
    kv get p/a --field value
    kv count p/
    kv ttl p/a
    kv scan p/
    kv scan p/ -o plain
    sql Orders "SELECT 1 AS one, 'größe' AS two, NULL AS three"
    sql Orders "SELECT 1, 'größe', x'ff'" -o plain
    sql Orders "SELECT -1 AS number, '=1+1' AS formula, {NOTE} AS note" --csv
    cluster status --field leader
    kv ls p/
    kv incr p/a
    call Orders.in_stock sku=none
"""
WRITES = """
    kv put p/a 1
    kv put p/b "größe\t二"
    kv cas p/a --expect 1 --set 2
    kv put gone 1
    kv delete gone
    lease grant 1h
"""
TABLES = """
    cluster status -o plain
    node list
    node list -o plain
    lease list
    snapshot list
    fault list
    user list
"""
QUEUES = """
    queue list
    queue show mail
    queue show mail -o plain
    queue work mail builtins:id --burst
"""
DATABASES = """
    sqlite shell shop "CREATE TABLE t (a, b); INSERT INTO t VALUES ('größe', NULL); SELECT * FROM t"
    sqlite list
"""
"""In these four, figures and ids vary, and so the widths of the columns."""
EVENTS = {"election.won", "leader.changed", "role.changed", "node.started", "storage.recovered"}


class Observed(NamedTuple):
    types: dict
    piped: dict
    logged: set


def without_figures(text):
    text = re.sub(r"\S*\d\S*", "#", text)
    return [re.sub(" +", " ", line).strip(" ") for line in text.splitlines()]


def observe(source):
    with home() as place:
        environ = place.environ | {"ZRAFT_CLUSTER": NAME, "ZRAFT_SUPERVISOR_START_TIMEOUT_S": "60"}

        def zraft(script, normalize=str):
            printed = {}
            for lines in in_batches(map(str.strip, script.strip().splitlines())):
                ended = run_in_turn(source, [*map(shlex.split, lines)], source, environ)
                for line, done in zip(lines, ended, strict=True):
                    assert done.returncode == (4 if "missing" in line else 0), done.stderr
                    printed[line] = normalize(done.stdout)
            return printed

        zraft("cluster up -n 1 --object examples.orders:Orders")
        piped = zraft(WRITES, without_figures) | zraft(SAME_BYTES) | zraft(TABLES, without_figures)
        # Only now, because each version's recipes use other numbers of revisions and leases.
        types = json.loads(subprocess.check_output([*python(source), PROGRAM], env=environ))
        piped |= zraft(QUEUES, without_figures) | zraft(DATABASES, without_figures)
        zraft("cluster down")
        (tail,) = zraft("logs tail -n 1000").values()
    return Observed(types, piped, EVENTS & {*tail.split()})


@pytest.fixture(scope="module")
def today():
    return observe(ROOT)


def changes(old, new):
    return {key: (value, new.get(key)) for key, value in old.items() if new.get(key) != value}


def test_results_keep_their_types_and_pipes_their_text(today, tmp_path):
    old = observe(unpack(LAST, tmp_path))
    assert old.types['kv.scan("k")[0].value'] == "bytes"
    assert old.piped["kv ls p/"] == "p/a\np/b\n"
    assert " done " in today.piped["queue work mail builtins:id --burst"][0]
    assert today.piped["sqlite list"][1].startswith("shop ok")

    changed = changes(old.types, today.types) | changes(old.piped, today.piped)
    assert {key: changed[key] for key in unlisted(changed)} == {}
    assert set() < old.logged <= today.logged
