"""Defects that no linter knows: impure core, hidden clocks, unseeded randomness, skipped tests.

Each rule is one test that lists every place where it is broken. Exceptions stand here, by name and
with their reason. Style and length are no rules of this file: a review asks about them.
"""

from __future__ import annotations

import ast
import gc
import re
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]
PROGRAM = ("zraft", "supervisor")

PURE_MODULES = frozenset(
    """__future__ abc array bisect collections contextlib copy dataclasses enum functools heapq
    itertools math operator struct types typing zlib""".split()
)
"""Modules of the standard library that the core may import: none of them reaches outside."""

IMPURE_CALLS = frozenset({"open", "print", "input", "exec", "eval", "__import__", "breakpoint"})

BANNED_MODULES = frozenset(
    "pickle cPickle marshal shelve dill threading _thread queue multiprocessing concurrent".split()
)

BANNED_BUT_HERE = {
    ("zraft/client/sync/client.py", "threading"): "whether a fork leaves threads behind",
    ("zraft/client/aio/client.py", "threading"): "get_ident, to refuse calls of another loop",
    ("zraft/client/sync/jobs.py", "threading"): "the job of an election runs beside the program",
    ("zraft/client/sync/workers.py", "threading"): "a queue's worker runs several jobs at once",
    ("zraft/cli/commands/queue/work.py", "concurrent"): "a thread for each job's `to_thread`",
    ("zraft/cluster/backup/continuous/background.py", "concurrent"): "calls of obstore block",
    ("zraft/cluster/backup/continuous/background.py", "threading"): "the same",
    ("zraft/cluster/backup/continuous/background.py", "queue"): "the same",
    ("tests/support/faulty_s3.py", "threading"): "the same",
    ("tests/cluster/backups/test_rules.py", "threading"): "the same",
    ("zraft/cluster/backup/continuous/full_backup.py", "concurrent"): "records flow meanwhile",
    ("scripts/bench_backups.py", "concurrent"): "it watches the copy while a commit waits",
    ("zraft/client/recipes/turnstile.py", "threading"): "threads that share a lock object",
    ("tests/cluster/client/test_shared_client.py", "threading"): "threads that share a client",
    ("tests/cluster/versions/test_upgrade.py", "concurrent"): "a command waits for a voter",
    ("tests/unit/client/aio/test_async_client.py", "threading"): "loops in several threads",
    ("tests/unit/cluster/backup/test_continuous.py", "concurrent"): "a server beside the test",
    ("tests/support/careless.py", "threading"): "writes go on while a command blocks",
    ("scripts/benchmarks/compare/caller.py", "concurrent"): "writers that share a blocking client",
    ("zraft/testing/live/loads/thread_load.py", "threading"): "threads that share a client",
    ("zraft/testing/live/loads/progress.py", "threading"): "the same",
    ("zraft/client/sync/background.py", "threading"): "nothing else renews a lease between calls",
    ("zraft/client/sync/leases.py", "threading"): "the event that says that a lease is lost",
    ("zraft/client/sync/waiter.py", "threading"): "the same",
    ("zraft/client/sync/queueing/delivery.py", "threading"): "the same",
    ("zraft/client/sync/queueing/consumer.py", "threading"): "the same",
    ("zraft/client/sync/requests.py", "threading"): "the same",
    ("zraft/client/net/threads.py", "threading"): "real threads, also under gevent and eventlet",
    ("zraft/client/net/threads.py", "_thread"): "the same",
    ("tests/unit/sqlite/dbapi/test_threads.py", "threading"): "threads may share a connection",
    ("tests/support/intruders/intruders.py", "threading"): "the same",
    ("tests/support/intruders/operations.py", "concurrent"): "a commit that no intruder interrupts",
    ("tests/unit/sqlite/store/test_intruders.py", "concurrent"): "a thread that a handler holds up",
    ("tests/unit/sqlite/store/test_cached_reads.py", "concurrent"): "a pool that inherits a block",
    ("zraft/sqlite/read_blocks.py", "threading"): "get_ident, where threads inherit a block",
    ("tests/cluster/sqlite/test_cached_reads.py", "concurrent"): "the threads of a web server",
    ("zraft/etcd/access/logins.py", "concurrent"): "bcrypt would stall the gateway's loop",
    ("zraft/system/import_guard.py", "threading"): "whether a user's import has left threads",
    ("zraft/system/portable.py", "threading"): "in place of pidfds; never imported on Linux",
    (
        "zraft/topology/resolver.py",
        "threading",
    ): "nothing else ends a lookup early; nodes never begin one",
    ("tests/unit/machine/objects/test_explanations.py", "pickle"): "pools pickle exceptions",
    ("zraft/client/values/pickling.py", "pickle"): "only its exception class, to refuse pickling",
    (
        "tests/unit/client/values/test_pickling.py",
        "pickle",
    ): "users' process pools try to pickle clients",
    ("zraft/django/entries.py", "pickle"): "Django caches any object; only signed ones are loaded",
    ("tests/cluster/client/test_django_cache.py", "concurrent"): "the threads of a web server",
    ("tests/apps/test_rate_limit.py", "concurrent"): "visitors of a web server",
    ("tests/unit/test_errors.py", "pickle"): "users' process pools pickle errors",
    ("zraft/topology/resolver.py", "queue"): "the same",
    ("scripts/benchmarks/sqlite/loads.py", "concurrent"): "the threads of a web server",
    ("scripts/benchmarks/sqlite/loads.py", "threading"): "the same",
    ("scripts/benchmarks/compare/delays.py", "threading"): "a relay runs beside blocking clients",
    (
        "scripts/benchmarks/compare/slowness.py",
        "concurrent",
    ): "series that mostly sleep, side by side",
    ("scripts/benchmarks/compare/slowness.py", "multiprocessing"): "the same",
}

READS_A_CLOCK = re.compile(r"(clock|time)\.\w+|(monotonic|now|wall_time)_[mn]s")
READS_THE_CALENDAR = {"now", "utcnow", "today", "localtime", "gmtime"}
CLOCK_READERS = frozenset({"time"})
CLOCK_FILE = "zraft/clock.py"

CATCH_ALL = {
    "zraft/machine/snapshot_checks.py": "what a user's machine raises in a check is its verdict",
    "zraft/cluster/lifecycle/class_check.py": "the top of the check: its parent must get a reply",
    "zraft/machine/lazy_imports.py": "what a user's import raises becomes a ConfigError",
    "zraft/cluster/backup/continuous/background.py": "the top of a thread: its caller raises it",
    "zraft/node/loop.py": "the top of the node's loop",
    "zraft/node/__main__.py": "the top of the node's loop, before and after it runs",
    "supervisor/zraft_supervisor/supervisor.py": "the top of the supervisor's loop",
    "supervisor/zraft_supervisor/__main__.py": "the same, before and after it runs",
    "supervisor/zraft_supervisor/monitor.py": "a failed health check must not end the supervisor",
    "zraft/client/sync/jobs.py": "what a job's work raises is logged, and the job goes on",
    "zraft/client/aio/jobs.py": "the same",
    "zraft/client/aio/queueing/consumer.py": "what a handler raises is its job's error",
    "zraft/client/sync/queueing/consumer.py": "the same",
    "zraft/client/recipes/job_errors.py": "printing a job's exception runs the user's code",
    "zraft/client/aio/workers.py": "the top of each consumer; `work` raises it after the others",
    "zraft/client/sync/workers.py": "the same",
    "zraft/cli/commands/queue/work.py": "a user's module may raise anything at its import",
    "zraft/etcd/server/app.py": "the top of each call of the gateway: its client must get a status",
    "zraft/etcd/server/fast_path.py": "the same, for a call without a task",
    "zraft/sqlite/store/file.py": "SQLite must see an I/O error; the caller gets the original",
    "tests/support/intruders/stage.py": "the sweep judges whatever a call has raised",
    "zraft/sqlite/dbapi/callbacks.py": "sqlite3 turns what a callback raises into an error of SQL",
    "zraft/lab/exercises/worker.py": "what a learner's code raises is reported as theirs",
    "zraft/machine/load.py": "a user's module may raise anything; it becomes a ConfigError",
    "zraft/machine/apply.py": "a machine's exception is a replicated result, never a crash",
    "zraft/machine/inner_iterations.py": "sqlite3 would drop it; the node raises it after the call",
    "zraft/machine/objects/machine.py": "what a method raises is its result",
    "zraft/machine/objects/calls.py": "a failure to explain a result must not change the result",
}


@cache
def nodes(path: Path) -> list[ast.AST]:
    """Return the nodes of a file's syntax tree, parsed once."""
    gc.disable()  # it would look at all trees again and again: four fifths of the time
    try:
        return list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    finally:
        gc.enable()


@pytest.fixture(scope="module", autouse=True)
def forget_the_trees() -> Iterator[None]:
    """Free the syntax trees afterwards, or they slow down each collection of the later tests."""
    yield
    nodes.cache_clear()


def sources(*tops: str) -> list[Path]:
    """Return all Python files below the given directories."""
    return sorted(p for top in tops for p in (ROOT / top).rglob("*.py"))


def place(path: Path, line: int) -> str:
    """Return how an editor finds a line."""
    return f"{path.relative_to(ROOT)}:{line}"


def imports(path: Path) -> Iterator[tuple[int, str]]:
    """Yield every imported module with its line; `from a import b` is both a and a.b."""
    for node in nodes(path):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.module is not None, f"relative import in {place(path, node.lineno)}"
            yield node.lineno, node.module
            yield from ((node.lineno, f"{node.module}.{alias.name}") for alias in node.names)


def calls(path: Path) -> Iterator[tuple[int, str]]:
    """Yield every call with its line and the last name of what is called."""
    for node in nodes(path):
        if isinstance(node, ast.Call):
            if isinstance(node.func, ast.Attribute):
                yield node.lineno, node.func.attr
            elif isinstance(node.func, ast.Name):
                yield node.lineno, node.func.id


def within(name: str, banned: Iterable[str]) -> bool:
    """Tell whether a module is one of these, or inside one."""
    return any(name == module or name.startswith(module + ".") for module in banned)


EVERYTHING = sources(*PROGRAM, "tests", "scripts")


def test_nothing_is_left_to_do() -> None:
    """Work that is not done is an issue, not a comment or an exception."""
    words = re.compile(r"\b(TO" r"DO|FIX" r"ME|X" r"XX|Not" r"ImplementedError)\b")
    bare = re.compile(r"#\s*type:\s*ignore(?!\[)|#\s*no" r"qa(?!:)")
    left = [
        place(path, number)
        for path in EVERYTHING
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if words.search(line) or bare.search(line)
    ]
    assert left == []


def test_each_package_lists_its_files() -> None:
    """The docstring of a package is its map."""
    missing = [
        str(path.relative_to(ROOT))
        for init in sources(*PROGRAM)
        if init.name == "__init__.py" and init.parent.name != "zraft"
        for path in [
            *init.parent.glob("*.py"),
            *(p.parent for p in init.parent.glob("*/__init__.py")),
        ]
        if path != init and not re.search(rf"\b{path.stem}\b", init.read_text(encoding="utf-8"))
    ]
    assert missing == []


def test_no_threads_and_no_pickle() -> None:
    """One thread per process; bytes are decoded, never executed."""
    found = [
        (place(path, line), name)
        for path in EVERYTHING
        for line, name in imports(path)
        if within(name, BANNED_MODULES)
        and (str(path.relative_to(ROOT)), name.partition(".")[0]) not in BANNED_BUT_HERE
    ]
    assert found == []


def test_only_the_clock_module_reads_a_clock() -> None:
    """Time comes from zraft.clock, so that everybody means the same clock and tests can set it."""
    found = [
        (place(path, line), name)
        for path in sources(*PROGRAM)
        if str(path.relative_to(ROOT)) != CLOCK_FILE
        for line, name in imports(path)
        if within(name, CLOCK_READERS)
    ]
    found += [
        (place(path, line), name)
        for path in sources(*PROGRAM)
        for line, name in calls(path)
        if name in {"utcnow", "today"}
    ]
    assert found == []


def run_at_import(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes that run when a module is imported: all but the bodies of its functions."""
    yield node
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    for name, value in ast.iter_fields(node):
        if not (is_function and name == "body"):
            for child in value if isinstance(value, list) else [value]:
                if isinstance(child, ast.AST):
                    yield from run_at_import(child)


def test_no_test_is_shaped_by_the_uptime_or_the_date() -> None:
    """A test may measure a duration. Its constants and cases come from no clock or calendar."""
    found = [
        place(path, node.lineno)
        for path in sources("tests")
        for node in run_at_import(nodes(path)[0])
        if isinstance(node, ast.Call) and READS_A_CLOCK.fullmatch(ast.unparse(node.func))
    ]
    found += [
        place(path, node.lineno)
        for path in sources("tests")
        if not {"bench", "benchmarks"}
        & set(path.relative_to(ROOT).parts)  # a measurement notes its day
        for node in nodes(path)
        if isinstance(node, ast.Attribute) and node.attr in READS_THE_CALENDAR
        if ast.unparse(node.value).endswith(("date", "time"))
    ]
    assert found == []


def test_core_imports_only_what_is_pure() -> None:
    """The core has no clock, socket, file, thread, logger or global randomness."""
    allowed = {"zraft", "zraft.errors", "zraft.core"}
    found = [
        (place(path, line), name)
        for path in sources("zraft/core")
        for line, name in imports(path)
        if name not in allowed
        and not within(name, {"zraft.core", "zraft.errors"})
        and name.partition(".")[0] not in PURE_MODULES
    ]
    assert found == []


def test_core_calls_nothing_that_reaches_outside() -> None:
    """Built-in functions reach outside without an import; the core does not call these."""
    found = [
        (place(path, node.lineno), node.func.id)
        for path in sources("zraft/core")
        for node in nodes(path)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id in IMPURE_CALLS
    ]
    assert found == []


def test_core_never_depends_on_the_order_of_a_set() -> None:
    """Same seed, same trace, on every machine: no loop runs over a set display or a set call."""
    found = []
    for path in sources("zraft/core"):
        for node in nodes(path):
            if isinstance(node, ast.For | ast.comprehension):
                source = node.iter
                if isinstance(source, ast.Set | ast.SetComp) or (
                    isinstance(source, ast.Call)
                    and isinstance(source.func, ast.Name)
                    and source.func.id in {"set", "frozenset"}
                ):
                    found.append(place(path, source.lineno))
    assert found == []


def test_only_the_listed_files_catch_everything() -> None:
    """`except Exception` hides bugs, so it stands only in the files of `CATCH_ALL`."""
    found = [
        place(path, node.lineno)
        for path in EVERYTHING
        if str(path.relative_to(ROOT)) not in CATCH_ALL
        for node in nodes(path)
        if isinstance(node, ast.ExceptHandler) and catches_all(node.type) and not raises_again(node)
    ]
    assert found == []


def raises_again(handler: ast.ExceptHandler) -> bool:
    """Tell whether a handler only cleans up: it ends with a bare `raise`."""
    last = handler.body[-1]
    return isinstance(last, ast.Raise) and last.exc is None


def catches_all(caught: ast.expr | None) -> bool:
    """Tell whether an except clause catches Exception or more."""
    if caught is None:
        return True
    kinds = caught.elts if isinstance(caught, ast.Tuple) else [caught]
    return any(isinstance(k, ast.Name) and k.id in {"Exception", "BaseException"} for k in kinds)


def test_no_test_is_skipped_or_expected_to_fail() -> None:
    """A test that does not run tests nothing. Only the marker `needs` skips, and not in CI."""
    names = {"skip", "skipif", "xfail", "importorskip", "SkipTest"}
    found = [
        place(path, node.lineno)
        for path in sources("tests")
        if path.name not in {"needs.py", "test_needs.py"}
        for node in nodes(path)
        if isinstance(node, ast.Attribute) and node.attr in names
    ]
    assert found == []


def test_supervisor_directory_is_not_a_package() -> None:
    """An installed package `supervisor` would overwrite the well-known Supervisor project."""
    assert not (ROOT / "supervisor" / "__init__.py").exists()


def test_randomness_is_seeded() -> None:
    """The functions of the module `random` share one generator that nobody seeded."""
    drawn = {"random", "randint", "randrange", "choice", "choices", "shuffle", "sample", "uniform"}
    found = [
        place(path, node.lineno)
        for path in EVERYTHING
        if any(  # else `random` is an argument's name
            isinstance(node, ast.Import) and node.names[0].name == "random" for node in nodes(path)
        )
        for node in nodes(path)
        if isinstance(node, ast.Attribute)
        and isinstance(node.value, ast.Name)
        and node.value.id == "random"
        and node.attr in drawn
    ]
    assert found == []


@pytest.fixture
def project() -> dict[str, object]:
    """Return pyproject.toml."""
    return tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))


def test_development_extra_and_group_are_the_same(project: dict[str, dict[str, object]]) -> None:
    """pip knows extras, newer tools know groups; both give the same tools, and every extra."""
    extras = project["project"]["optional-dependencies"]
    assert isinstance(extras, dict)
    assert project["dependency-groups"]["dev"] == ["zraft[dev]"]
    assert f"zraft[{','.join(name for name in extras if name != 'dev')}]" in extras["dev"]


def test_no_folder_of_a_split_package_is_a_long_list() -> None:
    """Past 25 modules, make a package of those that share a job."""
    split = ("client", "cluster", "etcd", "cli/commands", "testing/live")
    modules = Counter(path.parent for path in sources(*(f"zraft/{name}" for name in split)))
    assert [folder for folder, count in modules.items() if count > 25] == []


def test_every_module_has_its_layer(project: dict[str, dict[str, object]]) -> None:
    """A module that no contract names could import upwards unseen."""
    tool = project["tool"]["importlinter"]
    assert isinstance(tool, dict)
    layers = " ".join(tool["contracts"][0]["layers"])
    named = set(re.findall(r"[a-z_.]+", layers))
    modules = {f"zraft.{p.stem}" for p in (ROOT / "zraft").glob("*.py") if p.stem[0] != "_"}
    modules |= {f"zraft.{p.parent.name}" for p in (ROOT / "zraft").glob("*/__init__.py")}
    assert modules - named == set()
