"""The samples of the guide to queues run as written, and print what their comments say."""

import asyncio
import re
import sqlite3
import subprocess
import sys
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

import zraft
from tests.cluster.client.test_guides import GUIDES, output_of
from tests.cluster.recipe_fixtures import client, cluster, eventually, shared  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.cluster
GUIDE = (GUIDES / "queues.md").read_text("utf-8")


def blocks(*, are_programs):
    found = re.findall(r"(?s)```python\n(?!#)(.*?)```", GUIDE)
    return [block for block in found if ("__main__" in block) == are_programs]


def stated_output(code):
    lines = re.findall(r"(?m)^ *print\(.*\)  # (.*)$", code)
    assert len(lines) == code.count("print(") > 0
    return lines


@pytest.mark.slow
def test_the_samples(client, capsys):
    code = "".join(blocks(are_programs=False))
    names = {"client": client, "zraft": zraft, "UTC": UTC, "__name__": __name__}
    imported = suppress, dataclass, date, datetime, Decimal, ZoneInfo
    names |= {used.__name__: used for used in imported}
    exec(code, names)
    assert capsys.readouterr().out.splitlines() == stated_output(code)


@pytest.fixture
def files(cluster, tmp_path, monkeypatch):
    """Save the samples that begin with the name of a file."""
    monkeypatch.setenv("ZRAFT_HOME", cluster.environ["ZRAFT_HOME"])
    monkeypatch.setenv("ZRAFT_CLUSTER", cluster.name)
    monkeypatch.chdir(tmp_path)
    for name, code in re.findall(r"(?s)```python\n# (\S+)\n(.*?)```", GUIDE):
        (tmp_path / name).write_text(code)
    return tmp_path


@pytest.mark.slow
def test_the_first_worker(client, files):
    client.queue("mail").put({"to": "ada"})
    words = re.search(r"\$ (zraft queue work .*)", GUIDE)[1].split()
    printed = subprocess.check_output([sys.executable, "-m", *words, "--burst"], text=True)
    assert re.fullmatch(r"sending to ada\n[\d:]{8}  \w{12}  done    attempt 1  \S+\n", printed)


@pytest.mark.slow
def test_the_worker_as_a_script(files):
    def rows():
        with suppress(sqlite3.OperationalError), closing(sqlite3.connect("archive.db")) as archive:
            return archive.execute("SELECT keys FROM counts").fetchone()

    with subprocess.Popen([sys.executable, "worker.py"]) as worker:
        try:
            assert eventually("the job has run", rows) == (0,)
        finally:
            worker.terminate()
    assert worker.returncode == 0


@pytest.mark.slow
def test_the_periodic_job_of_several_web_workers(files):
    from fastapi import FastAPI

    async def serve():
        jobs = asyncio.Queue()
        names = {used.__name__: used for used in (asynccontextmanager, zraft, FastAPI)}
        exec((files / "app.py").read_text(), names := names | {"clean_up": jobs.put})
        async with names["lifespan"](None), names["lifespan"](None):
            first = await jobs.get()
        assert first.value == "sessions"
        assert jobs.empty() or jobs.get_nowait().due > first.due

    asyncio.run(serve())


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["Accounts", "Users"])
def test_the_programs_with_a_database(tmp_path, name):
    (code,) = [block for block in blocks(are_programs=True) if f"class {name}(" in block]
    assert output_of(code, tmp_path).splitlines() == stated_output(code)
