"""Clusters whose directory, lock or Python is deleted, replaced, moved or copied while they run."""

import os
import shutil
import signal
import site
import subprocess
import sys
import venv
from contextlib import closing

import pytest

import zraft
from tests.cluster.harness import wait_until
from tests.cluster.in_process import run_in_process
from tests.cluster.machines import machines
from tests.cluster.supervised import NAME, copy_files, delete, home, living
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.errors import Unavailable
from zraft_supervisor.lock import HeldLock, take_lock

pytestmark = [pytest.mark.cluster, pytest.mark.needs("linux")]

UNSHARE = ("unshare", "--map-root-user", "--mount")


def cli(place, line, expect=0):
    done = run_in_process(["-C", NAME, *line.split()], place.environ)
    assert done.returncode == expect, done.stderr.decode()
    return (done.stdout + done.stderr).decode()


def pids_of(place):
    return place.supervisor_pid(), place.cluster().table()["n1"].pid


def wait_for_exit(*pids):
    wait_until("they end", lambda: not any(map(living, pids)) or None, timeout_ms=30_000)


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.slow
def test_only_down_ends_the_processes_of_a_deleted_cluster():
    with home() as place:
        place.up(1, directory=str(place.base / "data"))
        pids = pids_of(place)
        delete(place.directory)
        for line, code in (("cluster status", 3), ("cluster up -n 1", 75)):
            said = cli(place, line, code)
            assert all(f"pid {pid}" in said and living(pid) for pid in pids)
        assert not place.directory.exists()
        assert "kept" not in cli(place, "cluster down")
        assert not any(map(living, pids))
        assert os.listdir(place.state) == []


@pytest.mark.slow
def test_nothing_is_written_or_started_in_a_directory_that_has_taken_the_path():
    with home() as place:
        place.up(1)
        supervisor, node = pids_of(place)
        copy_files(place.directory, place.base / "copy")
        before = [*contents(place.base / "copy").values()]
        with zraft.Client(NAME, environ=place.environ, timeout=30) as client:
            delete(place.directory)
            (place.base / "copy").rename(place.directory)
            client.kv.put("a", "1")
        os.kill(node, signal.SIGTERM)
        wait_for_exit(node)
        assert f"pid {supervisor}" in cli(place, "cluster up", 75)
        cli(place, "cluster down")
        assert not living(supervisor)
        assert [*contents(place.directory).values()] == before


@pytest.mark.slow
def test_deleted_locks_and_sockets_prove_nothing():
    with home() as place:
        place.up(1)
        pids = pids_of(place)
        for lock in [*place.directory.glob("*/lock")]:
            lock.unlink()
        shutil.rmtree(place.cluster().file.socket_dir, ignore_errors=True)
        wait_until("it has a lock", lambda: find_supervisor(place.directory), timeout_ms=30_000)
        cli(place, "cluster up")
        assert pids_of(place) == pids
        assert place.cluster().down().stopped == ["n1"]


@pytest.mark.thorough
def test_a_moved_cluster_goes_on_and_keeps_its_sockets():
    with home() as place:
        place.up(1)
        _, node = pids_of(place)
        place.directory.rename(place.state / "new")
        assert "was moved" in cli(place, "cluster down", 3)
        assert "zraft -C new cluster down --here" in cli(place, "cluster up -n 1", 75)
        assert living(node)
        for line in ("kv put a 1", "snapshot take all", "cluster restart"):
            cli(place, f"{line} -C new --timeout 60s")
        cli(place, "cluster up -n 1", 75)
        assert cli(place, "kv get a -C new") == "1\n"
        assert "kept" in cli(place, "cluster down -C new")
        assert os.listdir(place.state) == ["new"]


@pytest.mark.thorough
def test_a_crashed_node_starts_again_when_its_directory_is_back():
    with home() as place:
        place.up(1)
        supervisor, node = pids_of(place)
        place.directory.rename(place.state / "aside")
        os.kill(node, signal.SIGKILL)
        assert f"pid {supervisor}" in cli(place, "cluster up -n 1", 75)
        (place.state / "aside").rename(place.directory)
        assert place.wait_for_state("n1", "running", timeout_ms=30_000).pid != node
        assert place.supervisor_pid() == supervisor


def test_a_failed_look_up_is_not_taken_for_a_move(tmp_path):
    path = tmp_path / "supervisor"
    path.mkdir()
    with closing(HeldLock(tmp_path, take_lock(path / "lock"))) as lock:
        path.rename(tmp_path / "aside")
        assert not lock.confirm()
        path.touch()
        assert not lock.confirm()
        path.unlink()
        path.symlink_to(path)  # ELOOP stands for EIO and EACCES, which root cannot easily get
        assert lock.confirm()


@pytest.mark.thorough
def test_a_node_behind_a_link_is_adopted_by_the_next_supervisor():
    with home() as place:
        place.up(1)
        cli(place, "node stop n1")
        (place.directory / "n1").symlink_to((place.directory / "n1").rename(place.base / "n1"))
        cli(place, "node start n1")
        _, node = pids_of(place)
        place.end_supervisor()
        cli(place, "cluster up")
        assert pids_of(place)[1] == node


@pytest.mark.thorough
def test_a_copy_of_a_host_leaves_the_other_hosts_alone():
    with machines(3, in_process=True) as (a, b, elsewhere):
        a.zraft("cluster", "up", "--host", a.address, "--http", "off")
        b.zraft("cluster", "join", a.invitation(), "--host", b.address)
        a.zraft("node", "stop", "all")
        copy_files(a.home / "default", elsewhere.home / "default")
        for _ in range(2):  # the first attempt makes the copy forget its old path
            elsewhere.zraft("cluster", "up", expect=75)
            assert str(a.home) in elsewhere.zraft("cluster", "status", expect=3)
        assert "nothing was changed" in elsewhere.zraft("host", "rekey", expect=3)
        elsewhere.zraft("cluster", "down")
        assert find_supervisor(b.home / "default")
        assert a.json("node", "start", "n2")["results"][0]["changed"]


@pytest.mark.thorough
@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_a_client_of_a_stopped_copy_names_the_original(transport, port):
    with home() as place:
        place.up(1, transport=transport, http="off", port=port if transport == "tcp" else 0)
        cli(place, "kv put a kept --timeout 30s")
        copy_files(place.directory, place.state / "copy")
        (place.state / "link").symlink_to(NAME)
        for line in ("kv delete a", "cluster status"):
            assert f"from {place.directory}," in cli(place, f"{line} -C copy", 3)
        with (
            zraft.Client("copy", environ=place.environ, timeout=0.1) as client,
            pytest.raises(Unavailable, match=str(place.directory)),
        ):
            client.kv.delete("a")
        assert "was not running" in cli(place, "cluster down -C copy")
        assert cli(place, "kv get a -C link") == "kept\n"


@pytest.mark.thorough
@pytest.mark.needs("namespaces")
def test_other_namespaces_connect_and_send_no_signal():
    with home() as place:

        def elsewhere(script, *flags):
            script = script.replace("zraft", f"{sys.executable} -m zraft")
            words = [*UNSHARE, *flags, "sh", "-ec", script]
            return subprocess.run(
                words,
                env=place.environ,
                cwd=place.state,
                capture_output=True,
                text=True,
                check=False,
            )

        place.up(1)
        pids = pids_of(place)
        bind = f"mkdir bound; mount --bind {NAME} bound; zraft -C bound kv put a 1 --timeout 30s"
        assert elsewhere(bind, "--pid", "--fork", "--mount-proc").returncode == 0
        delete(place.directory)
        assert elsewhere(f"zraft -C {NAME} cluster down").returncode != 0
        assert all(map(living, pids))
        cli(place, "cluster down")

        assert elsewhere(f"zraft -C {NAME} cluster up -n 1").returncode == 0
        pids = pids_of(place)
        delete(place.directory)
        assert f"kill -9 {pids[0]} {pids[1]}" in cli(place, "cluster down", 75)
        assert all(map(living, pids))
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_for_exit(*pids)
        for line in ("cluster up -n 1", "cluster down"):
            cli(place, line)


@pytest.mark.thorough
def test_no_node_is_stopped_for_a_restart_without_its_python():
    with home() as place:
        old = place.base / "env"
        venv.create(old, symlinks=True)
        (packages,) = old.glob("lib/*/site-packages")
        (packages / "ours.pth").write_text(
            f"import site; site.addsitedir({site.getsitepackages()[0]!r})"
        )
        up = [old / "bin/python", "-m", "zraft", "cluster", "up", "-n", "1", "-C", NAME]
        subprocess.run(up, env=place.environ, check=True)
        pids = pids_of(place)
        shutil.rmtree(old)
        for line in ("node restart n1", "cluster restart"):
            said = cli(place, line, 78)
            assert str(old) in said
            assert "cluster up" in said
        assert place.cluster().restart(rolling=False).results[0].failure.exit_code == 78
        assert pids_of(place) == pids
        cli(place, "cluster up")
        cli(place, "node restart n1")


def test_a_missing_data_directory_is_explained():
    with home() as place:
        (place.state / NAME).symlink_to(place.base / "gone")
        lines = {"cluster list": 0, "kv get a": 3, f"cluster up --dir {place.base}/new": 2}
        for line, code in lines.items():
            assert "gone, which does not exist" in cli(place, line, code)
