"""The Python samples of the guides run as written, and return what their comments say."""

import ast
import re
import subprocess
import sys
from textwrap import indent

import pytest

import zraft
from examples.bank import Bank
from examples.inventory import Inventory
from tests.cluster.recipe_fixtures import client, cluster, shared  # noqa: F401
from tests.cluster.supervised import home
from tests.support.manual import python_blocks, read, section

# ruff: noqa: F811
pytestmark = pytest.mark.cluster

OBJECTS = [Inventory]  # for the fixture `shared`

STATE_MACHINES = "Write a custom state machine"
STATED_RESULT = re.compile(
    r"""(?m)^( *)(?!\w+ = )(\S.*)  # (True|False|None|\d+|b?".*"|b'.*'|[\[(].*[\])])$"""
)
SHOW_THE_BUG = """
try:
    client.proxy(Till).total(21)
except NameError as error:
    print(f"NameError: {error}", *error.__notes__, sep="\\n")
"""


def samples(guide, count, *headings):
    """Return the `count` samples under these headings, or else those of the whole guide."""
    page = f"build/{guide}.md"
    text = "".join(section(page, heading, subsections=True) for heading in headings)
    return "".join(python_blocks(text if headings else read(page), count))


def run(code, **names):
    """Run code, with one round of each endless loop, and return its variables."""
    tree = ast.parse(STATED_RESULT.sub(r"\1assert (\2) == \3", code))
    for statement in tree.body:
        if isinstance(statement, ast.For) and not statement.orelse:
            statement.body.append(ast.Break())
    exec(ast.unparse(tree), names)
    return names


@pytest.fixture
def watched(client, monkeypatch):
    """Return the client, each of whose watches gets a put of its prefix or key."""
    watch = client.kv.watch

    def with_a_change(prefix, **options):
        key = prefix.start if isinstance(prefix, zraft.KeyRange) else prefix
        options.setdefault("from_revision", client.kv.put(key, "new").revision)
        return watch(prefix, **options)

    monkeypatch.setattr(client.kv, "watch", with_a_change)
    return client


@pytest.mark.slow
def test_store(watched):
    names = run(samples("store", 12), client=watched)
    assert names["users"] == {b"user/": b"new"}
    assert watched.kv.get("job/1") == b"mine"
    assert (names["late"], names["facts"].keys) == ([], [b"workers/w1"])
    assert [names["allow"]("ada", limit=2) for _ in range(3)] == [True, True, False]
    assert watched.kv.entry("rate/ada").item.lease


@pytest.mark.slow
def test_reads(client):
    code = samples("python", 3, "Read consistency: linearizable, lease and stale reads")
    assert run(code, client=client)["found"].node == "n1"


@pytest.mark.slow
def test_sessions(cluster, client, monkeypatch):
    monkeypatch.setenv("ZRAFT_HOME", cluster.environ["ZRAFT_HOME"])
    monkeypatch.setenv("ZRAFT_CLUSTER", cluster.name)
    run(samples("python", 2, "Exactly-once writes"), zraft=zraft)
    assert client.kv.get("visits") == b"1"


@pytest.mark.slow
def test_full_results_lazy_clients_and_the_leader(client):
    headings = "Full results", "Start before the cluster", "Retries and failover"
    run(samples("python", 5, *headings), client=client, zraft=zraft)


@pytest.mark.slow
def test_locks(client):
    seen = []
    run(
        samples(
            "locks",
            10,
            "Take a distributed lock",
            "Fencing tokens",
            "Leader election: run only one instance of your program",
            "Leases: ephemeral keys with keep-alive",
        ),
        client=client,
        upload=lambda fencing_token: seen.append(fencing_token > 0),
        migrate=lambda leader: seen.append(leader.holder().owner),
        serve=lambda until: seen.append((until.is_set(), client.kv.get("workers/w1"))),
    )
    assert seen == [True, "10.0.0.1:80", (False, b"10.0.0.1")]


@pytest.mark.slow
def test_recipes(client):
    headings = (
        "Limit concurrency: semaphores and read-write locks",
        "An atomic counter, and unique ids",
        "Wait for other processes: barriers",
        "Service discovery: list the live members of a group",
        "A local cache for configuration and feature flags",
    )
    run(samples("locks", 8, *headings), client=client, workers=1)
    assert client.counter("hits").get() == 1


@pytest.mark.slow
def test_watched_queries(client, capsys):
    client.proxy(Inventory).add("apple", 10)
    run(
        samples("classes", 2, "Watched queries: get notified when an object changes"),
        client=client,
        Inventory=Inventory,
    )
    assert capsys.readouterr().out == "10\n"


@pytest.mark.slow
def test_the_calls_in_place_of_python_etcd3s(client):
    top = section("build/migrating.md", "Coming from python-etcd3, kazoo or PySyncObj")
    [first] = python_blocks(top, 1)
    run(first + samples("migrating", 2, "From python-etcd3"), client=client, zraft=zraft)


@pytest.mark.slow
def test_a_watch_in_place_of_kazoos(watched):
    watched.kv.put("a/b", "old")
    seen = []
    run(
        samples("migrating", 3, "From ZooKeeper and kazoo"),
        client=watched,
        use=seen.append,
        zraft=zraft,
    )
    assert [one.value for one in seen] == [b"old", b"new"]


@pytest.mark.slow
@pytest.mark.parametrize("guide", ["python-etcd3", "kazoo"])
def test_the_translated_calls(client, guide):
    table = section("build/migrating.md", f"Translate {guide}'s calls")
    cells = re.findall(r"(?m)^\|.* \| (.*) \|$", table)
    calls = [
        re.findall(r"`((?:with |for |client\.|t\.|counter\.)[^`…]*\([^`…]*)`", cell)
        for cell in cells
    ]
    assert sum(map(len, calls)) > 10, "the pattern no longer fits the page"
    names = {"client": client, "name": guide, "size": 1, "serve": zraft.Election.check}
    names |= {"queue": client.queue(guide), "counter": client.counter(guide)}
    names["queue"].put("job")
    for lines in filter(None, calls):
        code = "; ".join([*lines, "pass"]).replace(":;", ":").replace("; with", "\nwith")
        run(code, revision=client.kv.put("a/c", "").revision, **names)


def output_of(program, directory):
    (directory / "shop.py").write_text(program)
    with home() as place:
        words = [sys.executable, directory / "shop.py"]
        return subprocess.check_output(words, env=place.environ, text=True)


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["Counter", "Scores"])
def test_the_classes_in_place_of_pysyncobjs(name, tmp_path):
    programs = samples("migrating", 3, "From PySyncObj").split("import zraft\n")
    [code] = [program for program in programs if f"class {name}(zraft" in program]
    [stated] = re.findall(r"print\(.*\)  # (.*\n)", code)
    assert output_of(f"import zraft\n{code}", tmp_path) == stated


@pytest.mark.thorough
def test_objects(tmp_path):
    """The first program also gets the other classes of the page, and then makes its other calls."""
    page, _ = read("build/classes.md").split("## Watched queries: ")
    checked = re.sub(r"(?m)^( *)(\w.*\))  # (.*)$", r"\1assert \2 == \3", page)
    first, *blocks = python_blocks(checked, 16)
    classes = [block for block in blocks if re.search("(?m)^class ", block)]
    calls = "".join(block for block in blocks if block not in classes)
    start, guard, main = first.partition("if __name__")
    names = re.findall(r"class (\w+)\((?:zraft.Replicated|Inventory)\)", page)
    main = main.replace("[Inventory]", f"[{', '.join(names)}]")
    calls = f"mails = []\nsend_mail = mails.append\n{calls}assert len(mails) == 1\n"
    rest = indent(f"client = cluster.client(timeout=60)\n{calls}{SHOW_THE_BUG}", 8 * " ")
    assert (main + rest).count("assert ") >= 15, "the pattern no longer fits the page"
    shown = output_of("".join([start, *classes, guard, main, rest]), tmp_path)
    shown = re.sub(r'File ".*", line \d+', 'File "/home/ada/shop.py", line 8', shown)
    assert shown.startswith("NameError")
    assert indent(shown, 4 * " ") in page


def test_the_smallest_state_machine():
    run(re.search(r"(?s)class Total.*", samples("classes", 3, STATE_MACHINES))[0], zraft=zraft)


@pytest.mark.thorough
def test_state_machines(tmp_path, monkeypatch):
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path))
    with zraft.start(Bank, nodes=2) as cluster, pytest.raises(zraft.InvalidCommand) as refusal:
        run(samples("classes", 3, STATE_MACHINES).replace('"bank"', repr(cluster.name)))
    assert refusal.value.why.endswith("ada has only 70")
