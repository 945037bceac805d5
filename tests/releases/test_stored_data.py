"""The second promise: a stopped cluster and a backup that a release wrote open, whole."""

import contextlib
import json
import re
import runpy
import shutil
import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.in_process import call_as_process, run_in_process
from tests.cluster.supervised import NAME, home
from tests.releases.breaks import unlisted
from tests.releases.programs import (
    LAST,
    RELEASES,
    ROOT,
    in_batches,
    key_paths,
    python,
    run_in_turn,
    unpack,
    with_oldest_libraries,
)
from tests.releases.spelled import FILES, shown_in, user_docs
from zraft.machine.levels import NEWEST, WITH_HISTORY, WITH_HOLDS, WITH_OBJECTS, WITH_USERS

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("history", "python-3.11")]

PROGRAM = Path(__file__).with_name("old_program.py")
MACHINES = {
    "store": (),
    "jobs": (),
    "bank": ("--state-machine", "examples.bank:Bank"),
    "inventory": ("--state-machine", "examples.inventory:Inventory"),
    "both": ("--object", "examples.inventory:Inventory"),
    "all": ("--object", "examples.inventory:Inventory", "--object", "examples.orders:Orders"),
}
STORES = ("store", "jobs")
LEVELS = {
    "store": range(WITH_HOLDS),
    "jobs": range(WITH_HOLDS, NEWEST.number + 1),  # the store, and delayed, unique and dead jobs
    "inventory": range(WITH_HISTORY, NEWEST.number + 1),
    "both": range(WITH_OBJECTS, WITH_USERS),
    "all": range(WITH_USERS, NEWEST.number + 1),  # what "both" has, and a database and users
}
LIBRARIES = {"oldest": (), "installed": pytest.mark.thorough}
"""The Python and the libraries with which the release writes. Today's zraft reads with today's."""
CHANGES_OF_USERS = (
    "role add team{0}",
    "role grant team{0} readwrite --prefix team{0}/ --object Orders",
    "user add app{0}",
    "user grant app{0} team{0}",
)
DOCUMENTS = (
    "cluster status",
    "node list",
    "node inspect n1 meta",
    "node inspect n1 wal",
    "kv put probe 1",
    "kv cas probe --expect 1 --set 2",
    "kv get probe",
    "kv delete probe",
    "kv scan user/",
    "fault list",
    "snapshot list",
    "snapshot show n1",
    "backup verify saved.zbak",
    "config show",
    "version",
)
"""The JSON of these commands has to keep the last release's keys and schema."""
ON_CLASSES = (
    "call Orders",
    "call Orders.in_stock sku=größe",
    "sql Orders VALUES(1,'a')",
)
"""The same for a cluster with a database."""
BY_CHANCE = re.compile(r"\.(dropped|problems|unchecked)\.")
"""Keys that a sound cluster has only on a busy machine. test_documents.py causes a problem."""


class User:
    """Types commands and runs the program, with one version of zraft."""

    def __init__(self, source, directory, environ):
        self._source = source
        self._directory = directory
        self._environ = environ | {"ZRAFT_CLUSTER": NAME}

    def run(self, commands):
        return run_in_turn(self._source, commands, self._directory, self._environ)

    def documents(self, lines):
        for batch in in_batches(lines):
            for done in self.run([[*line.split(), "--json"] for line in batch]):
                assert done.returncode == 0, f"{batch}: {done.stderr}"
                yield json.loads(done.stdout)

    def zraft(self, line, *more):
        (document,) = self.documents([" ".join((line, *more))])
        return document

    def program(self, line):
        return self.run_python(PROGRAM.read_text(), *line.split())

    def run_python(self, code, *arguments):
        # The user's classes lie in the working directory, and are the release's in both runs.
        start = "import sys; sys.path.insert(0, '')"
        words = [*python(self._source), "-c", f"{start}\n{code}", *arguments]
        return subprocess.check_output(
            words, stdin=subprocess.DEVNULL, cwd=self._directory, env=self._environ, text=True
        )

    def fill(self, kind, turn):
        self.program(f"{kind} fill {turn}")
        if kind == "all":
            commands = [line.format(turn).split() for line in CHANGES_OF_USERS]
            assert [done.stderr for done in self.run(commands) if done.returncode] == []

    def read(self, kind):
        data = self.program(f"{kind} read")
        if kind != "all":
            return data
        users, roles = self.documents(["user list", "role list"])
        assert len(users["users"]) >= 2
        return data, users["users"], roles["roles"]


class TodaysUser(User):
    """Has today's zraft, and starts a process only for what may import the release's classes.

    The test's own process would find today's `examples`.
    """

    def __init__(self, kind, directory, environ):
        super().__init__(ROOT, directory, environ)
        self._kind = kind

    def run(self, commands):
        if self._kind not in STORES and any(words[0] == "backup" for words in commands):
            return super().run(commands)
        return [run_in_process(words, self._environ, cwd=self._directory) for words in commands]

    def program(self, line):
        if self._kind in {"inventory", "both", "all"}:
            return super().program(line)
        run = partial(runpy.run_path, str(PROGRAM), run_name="__main__")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("sys.argv", [PROGRAM.name, *line.split()])
            return call_as_process(run, self._environ, cwd=self._directory).stdout.decode()


def json_keys(user):
    _, *documents = user.documents(["cluster wait --for converged", *DOCUMENTS])

    # Status lists only the hashes of one index, and an entry may have come since the wait.
    def at_one_index(status):
        return status if len({node.get("applied") for node in status["nodes"]}) == 1 else None

    documents[0] = at_one_index(documents[0]) or wait_until(
        "all are at one index",
        lambda: at_one_index(user.zraft("cluster status")),
        timeout_ms=30_000,
    )
    return keys_of(documents, DOCUMENTS)


def keys_of(documents, lines):
    pairs = zip(documents, lines, strict=True)
    paths = {path for document, line in pairs for path in key_paths(document, line)}
    return {path for path in paths if not BY_CHANCE.search(path)}


def releases_from(level):
    """Return the releases from this level on, as cases of which CI runs the last of each level."""
    last = {one.level: one for one in RELEASES}.values()
    return [
        pytest.param(one, id=str(one), marks=() if one in last else pytest.mark.thorough)
        for one in RELEASES
        if one.level >= level
    ]


IN_CI = {(RELEASES[0], "store"), (LAST, "jobs"), (LAST, "all")}
"""What CI opens. For the levels in between, test_replicated_bytes.py replays a log of each."""


def cases():
    for release in RELEASES:
        kinds = [kind for kind in MACHINES if kind not in LEVELS or release.level in LEVELS[kind]]
        for libraries, tier in LIBRARIES.items():
            for kind in kinds[-1:] if tier else kinds:  # the last kind has the most
                marks = tier if (release, kind) in IN_CI else pytest.mark.thorough
                name = f"{release}-{kind}-{libraries}"
                yield pytest.param(release, kind, libraries, id=name, marks=marks)


@pytest.mark.parametrize(("release", "kind", "libraries"), [*cases()])
def test_what_a_release_stored_opens_whole(release, kind, libraries, tmp_path):
    source, work = unpack(release, tmp_path / "release", *FILES), tmp_path / "work"
    shutil.copytree(source / "examples", work / "examples")
    if libraries == "oldest":
        with_oldest_libraries(source, release)
    has_history = kind in STORES and release.level >= WITH_HISTORY
    has_shell = kind == "all" and release == LAST
    is_held = kind == "inventory" and release.level >= WITH_HOLDS
    # From level 8 on, only a crash leaves commands to replay, and to compare with `settled`.
    crashes = kind in {"bank", "all"} and release.level >= WITH_HOLDS
    with home() as place:
        old, new = User(source, work, place.environ), TodaysUser(kind, work, place.environ)
        old.zraft("cluster up -n 3", *MACHINES[kind])
        old.fill(kind, 1)
        old.zraft("snapshot take all")
        old.zraft("node add n4")
        old.fill(kind, 2)  # this half is only in the log
        saved = old.zraft("backup save saved.zbak")
        keys = json_keys(old) if kind in STORES and release == LAST else set()
        answers = keys_of(old.documents(ON_CLASSES), ON_CLASSES) if has_shell else set()
        data = old.read(kind)
        history = has_history and old.program("store history")
        held = is_held and old.zraft("cluster deploy --hold")
        old.zraft("cluster down --now" if crashes else "cluster down")

        new.zraft("cluster up")
        with contextlib.closing(place.cluster()) as cluster:
            if held:
                if libraries == "installed":  # a new Python is a new build, which ends the hold
                    assert any(status and status.hold for status in cluster.statuses().values())
                ended = new.zraft("cluster deploy")
                assert release != LAST or {*key_paths(held)} <= {*key_paths(ended)}

            def levels():
                return {name: one and one.level for name, one in cluster.statuses().items()}

            risen = dict.fromkeys(("n1", "n2", "n3", "n4"), NEWEST.number)
            wait_until("the level rises", lambda: levels() == risen or None, timeout_ms=30_000)
        assert new.read(kind) == data
        assert (has_history and new.program("store history")) == history
        lost = keys and keys - json_keys(new)
        lost |= answers and answers - keys_of(new.documents(ON_CLASSES), ON_CLASSES)
        assert not lost or unlisted(shown_in(user_docs(source), lost)) == []
        new.fill(kind, 3)
        more = new.read(kind)
        assert more != data
        new.zraft("snapshot take all")
        new.zraft("cluster restart")
        assert new.read(kind) == more
        new.zraft("cluster down --purge --yes")

        requests = work / "requests"
        if requests.exists():  # the backup does not know the session of the third round
            requests.write_text("".join(requests.read_text().splitlines(keepends=True)[:2]))
        assert new.zraft("backup verify saved.zbak")["digest"] == saved["digest"]
        new.zraft("backup restore saved.zbak -n 1 --yes")
        assert new.read(kind) == data
