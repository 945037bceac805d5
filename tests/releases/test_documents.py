"""The first promise, for output: the same commands give the same JSON keys and exit codes."""

import json
import re
import shlex
import urllib.parse
import urllib.request
from itertools import filterfalse

import pytest

from tests.cluster.supervised import NAME, home
from tests.releases.breaks import unlisted
from tests.releases.programs import (
    LAST,
    ROOT,
    in_batches,
    key_paths,
    run_in_turn,
    unpack,
)
from tests.releases.spelled import FILES, shown_in, user_docs

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]

HISTORY = "{:process 0 :type :invoke :f :write :value 1}\n{:process 0 :type :ok :f :write :value 1}"
TXN = "if\nversion a > 0\nthen\nput t 1\nget a\nscan a\nif\nthen\ndelete b\nend"
WITHOUT_CLUSTER = """
    version
    explain
    explain election.won
    completion bash
    config init mine.toml
    config validate mine.toml
    config show
    host keys a.invalid b.invalid c.invalid
    fault crash-points
    lab list
    lab run cap
    sim run 1 --time 2s
    check file history.edn
    kv get a
    kv nonsense
"""
ON_CLUSTER = """
    cluster wait --for converged
    cluster list
    kv put a 1
    kv put b 2 --ttl 1h
    kv get a
    kv get missing
    kv cas a --expect 1 --set 2
    kv cas a --expect 1 --set 3
    kv incr a
    kv ttl b
    kv scan
    kv count
    kv watch a --from-revision 2 --once
    kv txn my.txn
    kv export --file all.jsonl
    kv delete --prefix t
    kv import all.jsonl
    kv compact 3
    lease grant 1h
    kv put c 3 --lease {lease}
    lease renew {lease}
    lease show {lease}
    lease list
    lease revoke {lease}
    snapshot take all
    backup save saved.zbak
    dashboard export run.html
    fault delay --link n1:n2 --ms 1
    fault list
    fault heal --all
    node add n4 --learner
    node promote n4
    node remove n4
"""
ON_USERS = """
    role add shop
    role grant shop readwrite --prefix shop/
    user add app
    user grant app shop
    user list
    user show app
    role list
    role show shop
    user revoke app shop
    role revoke shop --prefix shop/
    user delete app
    role delete shop
"""
ON_WORKER = """
    config show --config classroom
    queue work mail tasks:send --burst
"""
ON_SQLITE = """
    sqlite shell shop "CREATE TABLE t (a); INSERT INTO t VALUES (1); SELECT a FROM t"
    sqlite export shop shop.sqlite3
    sqlite import copy shop.sqlite3
    sqlite drop shop --yes
    sqlite list
"""
TASKS = """
import zraft

with zraft.Client() as client:
    client.queue("mail").put("a job")

def send(job):
    pass
"""
LISTS_OF_NAMES = ("fault crash-points", "lab list")
"""What these commands list, programs pass to others."""
COUNTS_OF_A_SEED = re.compile(r"sim run .*\.(marks|faults|statuses)\.")
"""These keys say what happened in one run, and a seed runs differently in each version."""


def labels_of_metrics(url):
    text = urllib.request.urlopen(urllib.parse.urljoin(url, "/metrics"), timeout=30).read().decode()
    samples = re.findall(r"(?m)^(zraft_\w+)\{(.*)\}", text)
    return {name: set(re.findall(r'(\w+)="', labels)) for name, labels in samples}


def output_of(source, directory, batches):
    """Return what a program can rely on in the output of the commands, and the metrics' labels."""
    directory.mkdir(exist_ok=True)
    (directory / "history.edn").write_text(HISTORY)
    (directory / "my.txn").write_text(TXN)
    (directory / "tasks.py").write_text(TASKS)
    facts, known = set(), {}

    def note(line, done):
        printed = done.stdout or done.stderr
        documents = [json.loads(one) for one in printed.splitlines()]
        assert done.returncode != 1, printed
        facts.add(f"{line} exits with {done.returncode}")
        facts.update(filterfalse(COUNTS_OF_A_SEED.match, key_paths(documents, line)))
        if line in LISTS_OF_NAMES:
            facts.update(f"{line} has {one}" for one in re.findall(r'"name":"(.*?)"', printed))
        known.update(documents[-1])

    with home() as place:
        environ = place.environ | {"ZRAFT_CLUSTER": NAME}

        def zraft(script):
            for lines in batches(line.strip() for line in script.strip().splitlines()):
                commands = [[*shlex.split(line.format(**known)), "--json"] for line in lines]
                ended = run_in_turn(source, commands, directory, environ)
                for line, done in zip(lines, ended, strict=True):
                    note(line, done)

        zraft(WITHOUT_CLUSTER)
        zraft("cluster up -n 3")
        zraft("dashboard")
        labels = labels_of_metrics(known["url"])
        zraft(ON_CLUSTER)
        zraft(ON_USERS)
        zraft(ON_WORKER)
        zraft(ON_SQLITE)
        zraft("node stop n3")
        (status,) = run_in_turn(source, [["cluster", "status", "--json"]], directory, environ)
        facts.update(key_paths(json.loads(status.stdout).get("problems"), "problems"))
        zraft("cluster down")
    return facts, labels


@pytest.fixture(scope="module")
def today(tmp_path_factory):
    """Today's output. Each command gets a process of its own, which many other tests spare."""
    return output_of(ROOT, tmp_path_factory.mktemp("new"), lambda lines: [[one] for one in lines])


def test_commands_keep_their_json_keys_and_exit_codes_and_metrics_their_labels(today, tmp_path):
    source = unpack(LAST, tmp_path / "release", "configs", *FILES)
    old, old_labels = output_of(source, tmp_path / "old", in_batches)
    assert {line for line in old if re.search("exits with [^0]", line)} == {
        "kv nonsense exits with 2",
        "kv get a exits with 3",
        "kv get missing exits with 4",
        "kv cas a --expect 1 --set 3 exits with 5",
    }
    assert {"kv txn my.txn.responses.total", "lab list has cap"} <= old
    assert "problems.advice" in old
    assert "queue work mail tasks:send --burst.outcome" in old
    assert "sqlite list.databases.turn_key" in old
    assert old_labels["zraft_up"] == {"cluster", "node"}

    new, new_labels = today
    assert unlisted(shown_in(user_docs(source), old - new)) == []
    # Some metrics have samples only after an incident; test_offered_names.py checks all names.
    assert [name for name, kept in new_labels.items() if old_labels.get(name, kept) - kept] == []
