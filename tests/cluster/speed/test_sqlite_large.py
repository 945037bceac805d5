"""The benchmark of a large database runs each of its tasks, with the results of a file."""

import pytest

from scripts.benchmarks.sqlite.large import tasks_of
from scripts.benchmarks.sqlite.mailbox import Mailbox
from tests.cluster.speed.test_bench import bench, running_in

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("linux")]


def test_each_task_gets_its_row(tmp_path):
    with bench(["sqlite-large", "--megabytes=2", "--rounds=1"], tmp_path) as process:
        out, err = process.communicate(timeout=600)
    assert process.returncode == 0, err.decode()
    titles = [line.split(" | ")[0].strip("| ") for line in out.decode().splitlines()[2:]]
    assert titles == [task.title for task in tasks_of(Mailbox(2, 1))]
    assert (running_in(tmp_path), list(tmp_path.iterdir())) == ([], [])
