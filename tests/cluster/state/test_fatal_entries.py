"""A command that stops every node: doctor finds it, and a new cluster has everything else."""

import json
import subprocess
import sys

import pytest

import zraft
from tests.cluster.harness import wait_until
from tests.cluster.supervised import NAME, home

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

MODULE = """
import os, pathlib, resource, time, zraft

class Jobs(zraft.Replicated):
    done: list[str]

    @zraft.command
    def run(self, job: str) -> None:
        self.done.append(job)
        if not pathlib.Path(__file__).with_name("armed").exists():
            return
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        match job:
            case "crash": os.abort()
            case "exit": os._exit(0)
            case "memory": raise MemoryError
            case "hang": time.sleep(600)

    @zraft.query
    def all(self) -> list[str]:
        return list(self.done)
"""


@pytest.fixture
def jobs(tmp_path):
    """Give a function that types a command, one that calls the class, and the directory."""
    (tmp_path / "jobs.py").write_text(MODULE)
    with home() as place:
        how = {"env": place.environ | {"ZRAFT_CLUSTER": NAME}, "cwd": tmp_path, "text": True}

        def run(*words, expect=0):
            done = subprocess.run([sys.executable, *words], capture_output=True, check=False, **how)
            assert done.returncode == expect, done.stderr
            return json.loads(done.stdout or done.stderr)

        def command(line, expect=0):
            return run("-m", "zraft", *line.split(), "--json", expect=expect)

        def call(expression, cluster=NAME):
            start = f"import json, jobs, zraft; p = zraft.Client({cluster!r}).proxy(jobs.Jobs)"
            return run("-c", f"{start}\n{expression}")

        yield command, call, place.directory


def test_a_cluster_that_crashes_at_each_start_is_recovered(jobs, tmp_path):
    command, call, directory = jobs
    (tmp_path / "armed").touch()
    (tmp_path / "zraft.toml").write_text("[sessions]\nmax_sessions = 77\n")
    command("cluster up -n 3 --state-machine jobs:Jobs")
    (tmp_path / "zraft.toml").unlink()
    call("p.run('before'); print(1)")
    command("snapshot take all")
    call("p.run('after the snapshot'); print(1)")
    crash = "try: p.run('crash')\nexcept zraft.ZraftError as e: print(json.dumps(e.code))"
    assert call(crash) == zraft.OutcomeUnknown.code
    command("cluster down")

    [fatal] = command(f"doctor {directory} --replay", expect=8)["fatal"]
    assert "crash" in fatal["command"]
    assert "Aborted" in fatal["effect"]
    rescued = command(f"doctor {directory} --new-cluster rescued --skip-entry {fatal['index']}")
    assert len(rescued["nodes"]) == 3
    assert command("config show -C rescued")["settings"]["sessions"]["max_sessions"] == 77
    done = call("p.run('new'); print(json.dumps(p.all()))", "rescued")
    assert done == ["before", "after the snapshot", "new"]
    command("cluster down -C rescued")


def test_each_way_to_stop_is_found_and_nothing_else_is_skipped(jobs, tmp_path):
    command, call, directory = jobs
    command("cluster up -n 1 --state-machine jobs:Jobs")
    call("[p.run(job) for job in ('a', 'exit', 'b', 'memory', 'hang', 'c')]; print(1)")
    command("cluster down --now")  # a clean stop would leave nothing to replay
    assert command(f"doctor {directory} --replay")["fatal"] == []
    (tmp_path / "armed").touch()

    fatal = command(f"doctor {directory} --replay --timeout 3s", expect=8)["fatal"]
    for one, said in zip(fatal, ("exit code 0", "MemoryError", "did not return"), strict=True):
        assert said in one["effect"]
    skips = [f"--skip-entry {one['index']}" for one in fatal]
    rescue = f"doctor {directory} --new-cluster rescued --timeout 3s {skips[0]} {skips[1]}"
    assert skips[2] in command(rescue, expect=5)["error"]["try"][0]
    harmless = f"{rescue} {skips[2]} --skip-entry {fatal[0]['index'] + 1}"
    assert "does not stop" in command(harmless, expect=5)["error"]["message"]
    assert "not a command" in command(f"{rescue} --skip-entry 1", expect=2)["error"]["message"]

    command(f"{rescue} {skips[2]}")
    assert call("print(json.dumps(p.all()))", "rescued") == ["a", "b", "c"]
    command("cluster down -C rescued")


SCORES = """
import zraft

class Jobs(zraft.Database):
    schema = {1: "CREATE TABLE jobs (size INTEGER)", %s}

    @zraft.command
    def fill(self) -> None:
        self.db.executemany("INSERT INTO jobs VALUES (?)", zip(range(2000)))

    @zraft.query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM jobs").fetchone()[0]
"""
ENDLESS = "CREATE TABLE n AS SELECT sum(a.size) FROM jobs a, jobs b, jobs c, jobs d"


@pytest.mark.parametrize("flag", ["--object", "--state-machine"])
def test_an_endless_migration_is_named_abandoned_at_a_stop_and_skipped(jobs, tmp_path, flag):
    command, call, directory = jobs
    (tmp_path / "jobs.py").write_text(SCORES % "")
    command(f"cluster up -n 1 {flag} jobs:Jobs")
    call("p.fill(); print(1)")
    (tmp_path / "jobs.py").write_text(SCORES % f"2: {ENDLESS!r}")
    command("node stop n1")
    command("node start n1")

    def running_entry():
        return command("cluster status")["nodes"][0]["running_entry"]

    entry = wait_until("status names the entry", running_entry, timeout_ms=30_000)
    assert entry["what"] == "the migration of Jobs to version 2"
    command("cluster down")
    assert json.loads((directory / "n1" / "exit.json").read_text())["code"] == 0

    (tmp_path / "jobs.py").write_text(SCORES % "")
    [fatal] = command(f"doctor {directory} --replay --timeout 2s", expect=8)["fatal"]
    assert fatal["index"] == entry["index"]
    assert fatal["command"] == f'the migration of Jobs: schema[2] = "{ENDLESS}"'
    rescue = f"doctor {directory} --new-cluster rescued --skip-entry {entry['index']}"
    command(f"{rescue} --timeout 1s")  # less than the start may take
    assert call("print(p.count())", "rescued") == 2000
    command("cluster down -C rescued")
