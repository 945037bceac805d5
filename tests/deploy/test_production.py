"""The recipe with a class, word for word, and a service that moves to another environment."""

import json
import re
import shutil
import socket
import subprocess
import sysconfig
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.following import follow
from tests.cluster.harness import wait_until
from tests.cluster.machines import PROGRAM, machines
from tests.deploy.playing import DEPLOY, WAIT_MS, platform, recipe
from tests.support.accounts import make_environment
from zraft import Cluster
from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.system.processes import read_command

pytestmark = pytest.mark.cluster
BANK = DEPLOY / "bank" / "bank.py"


def first_start():
    """Return the commands that start the pods, with the guide's changes for a class."""
    start, _plain_up, *joins = recipe("Join the pods with codes")
    up, call = recipe("Run your class with Kubernetes")
    return [start, up, *joins, call]


def build_images(site, directory):
    for version, fee in ("1.0", 1), ("2.0", 5):
        image = site.images[f"bank:{version}"] = directory / version
        image.mkdir()
        (image / "bank.py").write_text(BANK.read_text().replace("FEE = 1", f"FEE = {fee}"))


@pytest.mark.thorough
def test_a_class_starts_is_deployed_and_rolls_back(tmp_path):
    with platform(3, in_process=False) as site:
        build_images(site, tmp_path)
        site.use_image("bank:1.0")
        assert site.play(first_start()) == "99\n"
        site.play(recipe("Give the jobs a key"))
        deploy = recipe("Deploy with Kubernetes")
        assert site.play(deploy) == "94\n"
        assert site.play([line.replace("bank:2.0", "bank:1.0") for line in deploy]) == "93\n"
        site.zraft(0, "cluster wait --for converged --for up=3")


@pytest.mark.thorough
def test_a_forgotten_hold_can_follow_the_first_pod(tmp_path):
    def replace_pod(number):
        site.zraft(number, "cluster down --here")
        site.stop(number)
        site.start(number)
        site.zraft(number, "cluster wait --for up=3 --for quorum --timeout 1m")

    def has_stopped():
        words = [PROGRAM, "cluster", "status", "--json"]
        status = subprocess.run(words, env=site.hosts[2].environ, capture_output=True, check=False)
        return b'"fatal"' in status.stdout or None

    with platform(3, in_process=False) as site:
        build_images(site, tmp_path)
        site.use_image("bank:1.0")
        assert site.play(first_start()) == "99\n"
        site.use_image("bank:2.0")
        replace_pod(2)
        assert site.zraft(0, "call Account.charge --timeout 1m") == "98\n"
        assert site.zraft(0, "call Account.charge --timeout 1m") == "97\n"
        wait_until("the new pod's node stops", has_stopped, timeout_ms=WAIT_MS)

        site.zraft(0, "cluster deploy --hold")
        site.zraft(2, "cluster wait --for up=3 --timeout 1m")
        replace_pod(1)
        replace_pod(0)
        assert site.zraft(0, "call Account.charge --timeout 1m") == "92\n"
        site.zraft(0, "cluster wait --for converged --for up=3")


@contextmanager
def service(host, *zraft):
    """Run `host run` as systemd does; give a function that reloads it with this test's zraft."""
    directory, address = host.home / "default", str(host.home.parent / "notify")
    words = [*zraft, "host", "run", "--http", "off", "--quiet"]
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        subprocess.Popen(words, env=host.environ) as first,
    ):
        systemd.bind(address)
        systemd.setblocking(False)

        def reload():
            old = find_supervisor(directory).pid
            environ = host.environ | {"MAINPID": str(old), "NOTIFY_SOCKET": address}
            subprocess.run([PROGRAM, "host", "reload"], env=environ, check=True)
            new = find_supervisor(directory)
            assert new.pid != old
            assert new.endpoint, "it does not serve yet"
            assert systemd.recv(100) == b"MAINPID=%d" % new.pid
            return new.pid

        try:
            wait_until("it runs", lambda: find_supervisor(directory), timeout_ms=WAIT_MS)
            yield reload
        finally:
            first.kill()


@pytest.mark.thorough
def test_a_reload_returns_when_a_supervisor_with_the_same_flags_has_taken_over():
    with machines(1, in_process=True) as (host,), service(host, PROGRAM) as reload:
        assert "systemctl reload zraft" in host.zraft("host", "reload", expect=2)
        host.zraft("cluster", "up", "-n", "1")
        node = find_owner(host.home / "default" / "n1")
        for _ in range(2):
            words = read_command(reload())
            assert words[-6:-1] == ["--stay", "--http", "off", "--quiet", "--ready-fd"]
        assert find_owner(host.home / "default" / "n1") == node
        assert host.json("cluster", "status")["nodes"][0]["start_warning"] is None


@pytest.mark.thorough
def test_status_and_doctor_warn_of_an_environment_without_the_class(tmp_path):
    python = make_environment(tmp_path / "old")
    packages = sysconfig.get_path("purelib", vars={"base": tmp_path / "old"})
    installed = Path(shutil.copy(BANK, packages))
    with machines(1, in_process=True) as (host,), service(host, python, "-m", "zraft") as reload:
        up = [python, "-m", "zraft", "cluster", "up", "-n", "1", "--object", "bank:Account"]
        subprocess.run(up, env=host.environ, check=True)

        def warning():
            return host.json("cluster", "status")["nodes"][0]["start_warning"]

        new_packages = tmp_path / "new"
        host.environ["PYTHONPATH"] = str(new_packages)
        reload()
        said = wait_until("it warns", warning, timeout_ms=WAIT_MS)
        assert said.startswith(f"would start with the bank of {packages}")

        installed.unlink()
        reload()
        said = wait_until("it warns", warning, timeout_ms=WAIT_MS)
        assert re.fullmatch("will not start again: in .*, there is no module bank", said)
        assert said in host.zraft("cluster", "status")
        assert f"n1 {said}" in json.dumps(host.json("doctor"))

        new_packages.mkdir()
        cluster = Cluster.open("default", host.environ)
        follow(cluster, "classes-missing", by_hand=lambda: shutil.copy(BANK, new_packages))
