"""`scripts/long mutants`: what it changes, how it draws, and a whole run on a tiny project."""

import pytest

from tests.mutants.__main__ import main, near_tests, within
from tests.mutants.mutations import draw, mutants_of
from tests.mutants.workspace import ROOT, Workspace


def changed_lines(body):
    source = f"def f():\n    {body}\n".encode()
    return {one.mutated().decode().splitlines()[1].strip() for one in mutants_of("f.py", source)}


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("é = a < b", {"é = (a <= b)", "é = (a > b)"}),
        ("x = a + 1", {"x = (a - 1)", "x = a + 0", "x = a + 2"}),
        ("x = a and b", {"x = (a or b)", "x = (a)", "x = (b)"}),
        ("if a: x = b", {"if True: x = b", "if False: x = b", "if (not (a)): x = b"}),
        ("x = min(a, b)", {"x = (max(a, b))"}),
        ("a.b = True", {"pass", "a.b = False"}),
        ("x = R.A, R.B", {"x = (R.B), R.B", "x = R.A, (R.A)"}),
        ("raise Error(a + 1)", {"pass"}),
        ('"""A docstring."""', set()),
        ("if a: assert b < 1", set()),
        ("x: Literal[1] = f'{a + 1}'", set()),
    ],
)
def test_the_mutants_of_a_statement(body, expected):
    assert changed_lines(body) == expected


def test_a_seed_determines_the_draw_and_an_edit_elsewhere_keeps_it():
    source = (ROOT / "zraft/core/quorum.py").read_bytes()
    mutants, moved = ([*mutants_of("quorum.py", text)] for text in (source, b"\n" + source))
    drawn = [
        [one.name for one in draw(*args)]
        for args in [(mutants, 5, 1), (moved, 9, 1), (mutants, 5, 2)]
    ]
    assert drawn[0] == drawn[1][:5] != drawn[2]
    assert len({one.name for one in mutants}) == len(mutants)
    for mutant in mutants:
        compile(mutant.mutated(), mutant.name, "exec")


def test_the_tests_near_the_code_and_their_budget():
    near = near_tests(ROOT)
    assert {"tests/paper/test_reads.py", "tests/unit/client/engine/test_witnesses.py"} < {*near}
    assert "tests/unit/test_config.py" not in near
    assert within(3, ["c", "a", "b"], {"a": 2, "b": 1, "c": 2}) == {"c": 2, "a": 2}


SOURCE = b"""\
def count_down(n):
    while n > 0:
        n -= 1
    return n

def unused(n):
    return n > 0
"""
TEST = """\
from tiny.counting import count_down

def test_it():
    assert count_down(3) <= 0
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.mutants.__main__.SOURCES", ["tiny"])
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # most of pytest's start
    monkeypatch.setenv("PYTEST_PLUGINS", "pytest_timeout")
    files = {"tiny/counting.py": SOURCE.decode()}
    files |= {"tests/paper/test_tiny.py": TEST, "pytest.ini": "[pytest]"}
    for name, text in files.items():
        path = tmp_path / "project" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return tmp_path / "project"


def name_of(line, replacement):
    mutants = mutants_of("tiny/counting.py", SOURCE)
    return next(one.name for one in mutants if (one.line, one.replacement) == (line, replacement))


@pytest.mark.thorough
@pytest.mark.cluster
def test_a_run_tells_the_outcomes_apart_and_resumes(project, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("tests.mutants.workspace.SPARE_S", 0.5)
    fates = {
        name_of(2, "(n < 0)"): "killed by tests/paper/test_tiny.py::test_it",
        name_of(3, "pass"): "killed by the time limit, in tests/paper/test_tiny.py::test_it",
        name_of(2, "(n >= 0)"): "survived 1 of the 1 tests that reach it",
        name_of(7, "(n >= 0)"): "survived 0 of the 0 tests that reach it",
    }
    files, progress = {*project.rglob("*")}, ["--progress", str(tmp_path / "progress")]
    assert main(["--only", ",".join(fates), *progress], project) == 8
    out, err = capsys.readouterr()
    assert [line.split(" ", 3)[1::2] for line in err.splitlines()[1:]] == [
        *map(list, fates.items())
    ]
    assert "-    while n > 0:\n+    while (n >= 0):\n" in out
    assert out.endswith("# 2 killed, 2 survived\n")
    assert ({*project.rglob("*")}, (project / "tiny/counting.py").read_bytes()) == (files, SOURCE)

    monkeypatch.delattr(Workspace, "_pytest")  # all is known
    monkeypatch.setattr(
        "tests.mutants.__main__.draw", lambda ms, *_: [m for m in ms if m.name in fates]
    )
    assert main(progress, project) == 8
    assert capsys.readouterr().out == out

    (project / "tests/paper/test_tiny.py").write_text(TEST + "\n")
    assert main(progress, project) == 78
    assert "the code or the tests have changed" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.cluster
def test_a_test_that_fails_by_itself_kills_nothing(project, capsys):
    (project / "tests/paper/test_tiny.py").write_text(TEST.replace("<=", ">"))
    assert main([], project) == 78
    assert "FAILED tests/paper/test_tiny.py::test_it" in capsys.readouterr().err
