"""Hosts with the keys of `host keys --into` form their cluster, and never a second one."""

import json
import re
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from tests.cluster.harness import end_everything, wait_until
from tests.cluster.machines import PROGRAM, machines
from tests.deploy.playing import STEADY, WAIT_MS
from zraft.cluster.connect.supervisors.launch import START_TIMEOUT_MS

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]
CREATED = "created the cluster"
SERVES = "supervisor.started"
COUNTER = """
import zraft

class Counter(zraft.Replicated):
    count: int = 0

    @zraft.command
    def add(self) -> int:
        self.count += 1
        return self.count
"""


class Site:
    """Hosts that share a directory of keys, and a machine for their clients."""

    def __init__(self, stack, count):
        self._stack = stack
        *self.hosts, self.laptop = stack.enter_context(machines(count + 1))
        self.base = self.laptop.home.parent
        self.laptop.zraft("host", "keys", *(one.address for one in self.hosts), "--into", "keys")
        self.file = self.base / "keys/hosts.toml"
        self.running = {}

    def start(self, host, *flags):
        words = [PROGRAM, "host", "run", "--hosts", self.file, "--host", host.address]
        with (self.base / host.address).open("w") as log:
            process = subprocess.Popen(
                [*words, "--http", "off", *flags], env=host.environ | STEADY, stderr=log
            )
        self.running[host] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def kill(self, host):
        self.running[host].kill()
        end_everything(host.home)

    def wait_for(self, host, text):
        """Return the first message in a host's log that has this text. All lines must be JSON."""

        def find():
            events = map(json.loads, (self.base / host.address).read_text().split("\n")[:-1])
            return next((one["msg"] for one in events if text in one["event"] + one["msg"]), None)

        return wait_until(text, find, timeout_ms=2 * WAIT_MS)

    def use(self, name, line, expect=0):
        self.laptop.environ["ZRAFT_ACCESS_FILE"] = f"keys/{name}.zraft"
        return self.laptop.zraft(*line.split(), expect=expect)

    def give_class(self, host, source):
        image = self.base / f"image-{host.address}"
        image.mkdir(exist_ok=True)
        (image / "counter.py").write_text(source)
        host.environ |= {"PYTHONPATH": str(image), "ZRAFT_MACHINE_OBJECTS": "counter:Counter"}

    def let_a_day_pass(self):
        for path in self.file.parent.iterdir():
            path.write_text(re.sub(r"create_until = \d+", "create_until = 1", path.read_text()))


@pytest.fixture
def new_site():
    with ExitStack() as stack:
        yield lambda count: Site(stack, count)


def has_cluster(host):
    return (host.home / "default/cluster.toml").exists()


def test_the_first_host_with_a_lost_volume_waits_and_joins(new_site):
    site = new_site(3)
    a, b, c = site.hosts
    assert "not created yet" in site.use("app", "kv put color red", expect=6)
    for host in site.hosts:
        site.start(host)
    site.wait_for(a, CREATED)
    site.use("app", "kv put color blue")
    site.use("admin", "key revoke app")
    for host in site.hosts:
        site.kill(host)
    shutil.rmtree(a.home / "default")
    site.start(a)
    site.wait_for(a, f"waiting for {b.address}, {c.address}, which might have the cluster")
    assert not has_cluster(a)

    site.start(b)
    site.start(c)
    site.wait_for(a, "joined and votes")
    assert site.use("admin", "kv get color") == "blue\n"
    a.zraft("cluster", "up", "--hosts", str(site.file))
    assert "app" not in [key["label"] for key in a.json("key", "list")["keys"]]


def test_an_interrupted_creation_admits_no_client_and_is_finished_on_any_day(new_site):
    site = new_site(2)
    a, b = site.hosts
    site.give_class(a, COUNTER)
    site.give_class(b, "import a_library_that_is_missing")
    site.start(a)
    site.start(b)
    site.wait_for(b, "a_library_that_is_missing")
    site.use("app", "call Counter.add", expect=6)

    site.let_a_day_pass()
    site.give_class(b, COUNTER)
    for host in site.hosts:
        site.kill(host)
    for host in site.hosts:
        site.start(host)
    site.wait_for(a, CREATED)
    assert site.use("app", "call Counter.add") == "1\n"


def test_a_crash_before_the_last_step_brings_no_revoked_key_back(new_site):
    site = new_site(1)
    (a,) = site.hosts
    site.start(a)
    site.wait_for(a, CREATED)
    a.zraft(
        *re.search("cluster: zraft (.*)", (site.base / "keys/app.zraft").read_text())[1].split()
    )
    site.kill(a)
    (a.home / "default/first-start").touch()
    site.start(a)
    site.wait_for(a, "app.zraft is not valid")
    site.wait_for(a, SERVES)
    assert {key["role"] for key in a.json("key", "list")["keys"]} == {"host", "admin"}


def test_a_cluster_in_use_starts_with_other_voters_than_its_file_has(new_site):
    site = new_site(1)
    (a,) = site.hosts
    site.start(a)
    site.wait_for(a, SERVES)
    a.zraft("node", "add", "n2")
    site.kill(a)
    marker = a.home / "default/first-start"
    marker.touch()  # as an interrupted restore with the original keys leaves it
    site.start(a)
    site.wait_for(a, SERVES)
    assert not marker.exists()
    site.use("app", "kv put color blue")
    a.zraft("cluster", "up", "--hosts", str(site.base / "keys/hosts.toml"), "--host", a.address)


def test_the_files_that_a_job_makes_have_the_name_of_its_cluster(new_site):
    site = new_site(1)
    (a,) = site.hosts
    site.start(a)
    site.wait_for(a, SERVES)
    assert 'cluster = "default"' in site.use("admin", "key add web")
    assert json.loads(site.use("admin", "backup save job.zbak --json"))["cluster"] == "default"


@pytest.mark.parametrize("cause", ["over a day old", "creation is off"])
def test_without_the_permission_a_host_waits_and_says_how_to_start_afresh(new_site, cause):
    site = new_site(1)
    (a,) = site.hosts
    if cause == "over a day old":
        site.let_a_day_pass()
        site.start(a)
    else:
        site.start(a, "--no-create")
    advice = site.wait_for(a, cause)
    assert "zraft -C default backup restore" in advice
    assert not has_cluster(a)
    a.zraft(*advice.rpartition("zraft ")[2].replace("HOSTS_FILE", str(site.file)).split())
    site.use("app", "kv put color blue")

    site.laptop.zraft("cluster", "use", "keys/app.zraft")
    assert site.laptop.zraft("kv", "get", "color", "-C", "app") == "blue\n"
    code = a.json("host", "code")["code"]
    assert not site.laptop.json("cluster", "renew", code, "--file", "keys/app.zraft")["switched"]
    assert site.use("app", "kv get color") == "blue\n"


def test_an_image_without_the_class_fails_and_creates_nothing(new_site):
    site = new_site(1)
    (a,) = site.hosts
    site.give_class(a, "import a_library_that_is_missing")
    site.start(a)
    assert site.running[a].wait(WAIT_MS / 1000) == 78
    assert not has_cluster(a)


def test_host_run_outlives_a_node_that_starts_slowly(new_site):
    site = new_site(1)
    (a,) = site.hosts
    seconds = START_TIMEOUT_MS / 1000 + 3
    site.give_class(a, f"import sys, time\nif 'up' not in sys.argv: time.sleep({seconds}){COUNTER}")
    a.environ["ZRAFT_SUPERVISOR_START_TIMEOUT_S"] = "60"
    site.start(a, "--no-create")
    site.wait_for(a, "creation is off")
    a.zraft("cluster", "up", "--hosts", str(site.file), "--host", a.address, "--timeout", "1m")
    site.wait_for(a, SERVES)
    assert site.use("app", "call Counter.add") == "1\n"


@pytest.mark.parametrize("step", ["--prepare", "--check"])
def test_a_release_passes_without_any_host_only_on_the_first_day(new_site, step):
    site = new_site(1)
    line = f"cluster deploy {step} --timeout 1s --json"
    (warning,) = json.loads(site.use("admin", line))["warnings"]
    assert "nothing was checked or held" in warning
    site.let_a_day_pass()
    site.use("admin", line, expect=6)
