"""The child process that scans the copy of a database."""

import psutil
import pytest

from tests.support.databases import Sql
from tests.support.durable_logs import OnDisk, close_replicas  # noqa: F401
from zraft.machine.base import run_steps
from zraft.machine.database.scans import MALFORMED, copy_directory, write_copy
from zraft.node import scanning
from zraft.node.scanning import scan_in_child

pytestmark = pytest.mark.slow


@pytest.fixture
def directory(tmp_path):
    node = OnDisk(Sql, tmp_path)
    node.proxy.run("INSERT INTO t (name, data) VALUES ('indexed', 'plain')")
    run_steps(write_copy(node.runner.directory, node.runner.freeze_files()))
    return node.runner.directory


def start(directory, on_progress=lambda: None):
    before = set(psutil.Process().children())
    steps = scan_in_child(directory, on_progress)
    next(steps)
    (child,) = set(psutil.Process().children()) - before
    return steps, child


@pytest.mark.parametrize(("text", "is_malformed"), [(b"plain", False), (b"indexed", True)])
def test_it_finds_a_changed_row_or_index_and_deletes_the_copy(directory, text, is_malformed):
    file = copy_directory(directory) / "tables.sqlite"
    head, _, tail = file.read_bytes().rpartition(b"indexedplain")
    file.write_bytes(head + b"indexedplain".replace(text, text.upper()) + tail)
    steps, child = start(directory)
    child.wait(60)
    finding = run_steps(steps)
    assert finding.code != 0
    assert (finding.code == MALFORMED) == is_malformed
    assert not copy_directory(directory).exists()


def test_a_child_that_dies_has_found_nothing(directory):
    steps, child = start(directory)
    child.kill()
    with pytest.raises(OSError, match="exit code -9"):
        run_steps(steps)


def test_only_a_child_that_uses_the_cpu_makes_progress(directory, monkeypatch):
    ticks, reports = [0, 1, 1, 1, 3, 0], []
    monkeypatch.setattr(scanning, "cpu_ticks", lambda pid: ticks.pop(0))
    steps, child = start(directory, lambda: reports.append(len(ticks)))
    child.suspend()
    while ticks:
        next(steps)
    steps.close()
    assert reports == [4, 1]


def test_closing_the_steps_ends_the_child(directory):
    steps, child = start(directory)
    steps.close()
    assert not child.is_running()
