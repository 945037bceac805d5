"""Memory limits: reading them, the warnings before they are reached, and the report afterwards."""

import json
import os
import re
import resource
import signal
import subprocess
from contextlib import closing

import pytest

from tests.cluster.harness import read_events, wait_until
from tests.cluster.machines import PROGRAM, machines
from tests.deploy.playing import DEPLOY, STEADY, WAIT_MS, pod_of
from zraft import Client, ZraftError
from zraft.cluster.control import Cluster
from zraft.cluster.health.memory import MIB, node_memory, shortage
from zraft.config import load_config
from zraft.protocol.supervisor import LastExit
from zraft.system.memory import FAKE_PROC_VARIABLE, MemoryLimit, available_bytes, memory_limits
from zraft.web.health import ready
from zraft.web.metrics import HostCollector
from zraft.web.poller import HostSample
from zraft_supervisor.children import KILL_EXPIRY_MS, OomDetector

pytestmark = pytest.mark.needs("linux")

V1, V2 = "cgroup cgroup rw,cpu,memory", "cgroup2 cgroup2 rw"


@pytest.fixture
def cgroups(tmp_path, monkeypatch):
    """Return a function that puts every process into a cgroup with these files."""

    def write(files, member="0::/", kind=V2, root="/"):
        (tmp_path / "cgroup").write_text(f"{member}\n")
        (tmp_path / "mountinfo").write_text(f"1 0 0:1 {root} {tmp_path}/a\\040b rw - {kind}\n")
        for name, text in files.items():
            path = tmp_path / "a b" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{text}\n")

    monkeypatch.setenv(FAKE_PROC_VARIABLE, str(tmp_path))
    return write


@pytest.mark.parametrize(
    ("files", "place", "found"),
    [
        ({"memory.max": 500}, (), [500]),
        ({"memory.max": "max"}, (), []),
        ({"memory.max": 500, "memory.high": 400}, (), [400]),
        ({"pod/memory.max": 500, "pod/c:d/memory.max": 900}, ("0::/pod/c:d",), [500]),
        ({"memory.max": 500}, ("0::/../other",), []),
        ({"memory.limit_in_bytes": 500}, ("4:cpu,memory:/docker/1\n0::/", V1, "/docker/1"), [500]),
        ({"memory.limit_in_bytes": 500}, ("4:memory:/other", V1, "/docker/1"), []),
        ({"memory.limit_in_bytes": 2**63 - 4096}, ("4:memory:/", V1), []),
        ({"memory.stat": "rss 9\nhierarchical_memory_limit 500"}, ("4:memory:/a", V1, "/a"), [500]),
        ({"memory.stat": f"hierarchical_memory_limit {2**63 - 4096}"}, ("4:memory:/", V1), []),
        ({}, ("",), []),
    ],
)
def test_the_lowest_limit_of_a_cgroup_and_its_ancestors_counts(cgroups, files, place, found):
    cgroups(files, *place)
    limits = memory_limits(os.getpid())
    assert [one.limit_bytes for one in limits if one.source == "cgroup"] == found


@pytest.mark.parametrize(
    ("files", "place"),
    [
        ({"memory.max": 500, "memory.stat": "anon 90\nfile 400\nshmem 10"}, ()),
        (
            {"a/memory.max": 900, "a/memory.stat": "anon 500", "a/b/memory.max": 800},
            ("0::/a/b",),
        ),
        (
            {"memory.limit_in_bytes": 500, "memory.stat": "shmem 5\ntotal_rss 95\ntotal_shmem 5"},
            ("4:memory:/", V1),
        ),
    ],
)
def test_cached_files_are_available_and_what_other_processes_use_is_not(cgroups, files, place):
    cgroups(files, *place)
    assert available_bytes(os.getpid()) == 400


def share(source, limit_mib, nodes=1, used_mib=30, *, has_gateway=False):
    limit = MemoryLimit(source, limit_mib * MIB, used_mib * MIB)
    return node_memory([limit], nodes, has_gateway=has_gateway)


def test_nodes_share_a_cgroup_but_not_an_rlimit():
    assert share("cgroup", 1024, nodes=3).fitting_quota_bytes == 98 * MIB
    assert share("RLIMIT_DATA", 1024, nodes=3).fitting_quota_bytes == 384 * MIB


@pytest.mark.parametrize(
    ("memory", "quota_mib", "store_mib", "says"),
    [
        (share("cgroup", 410), 100, 100, "^$"),
        (share("cgroup", 410), 101, 0, 'may grow to 101 MiB.*"100 MiB"'),
        (share("machine", 410), 2048, 80, "^$"),
        (share("machine", 410), 2048, 81, 'holds 81 MiB.*"100 MiB"'),
        (share("machine", 410, used_mib=260), 0, 0, "260 MiB are in use"),
        (share("cgroup", 128), 1, 0, "no room"),
    ],
)
def test_when_there_is_a_warning(memory, quota_mib, store_mib, says):
    assert re.search(says, shortage(memory, quota_mib * MIB, store_mib * MIB))


def test_a_pod_requests_what_its_quota_needs():
    (container,) = pod_of(DEPLOY / "kubernetes" / "statefulset.yaml")["containers"]
    variables = {one["name"]: one.get("value", "") for one in container["env"]}
    request_mib = 1024 * int(container["resources"]["requests"]["memory"].removesuffix("Gi"))
    memory = share("cgroup", request_mib, has_gateway=True)
    assert load_config(None, variables, {})[0].store.max_bytes <= memory.fitting_quota_bytes


def test_each_kill_of_the_kernel_explains_one_exit(cgroups):
    killed = LastExit(pid=1, signal="SIGKILL")
    cgroups({"memory.oom_control": "oom_kill_disable 0\noom_kill 4"}, "4:memory:/", V1)
    detector = OomDetector()
    assert not detector.explains(killed)
    cgroups({"memory.oom_control": "oom_kill_disable 0\noom_kill 5"}, "4:memory:/", V1)
    assert not detector.explains(LastExit(pid=1, code=70, stderr_tail="AssertionError"))
    assert not detector.explains(LastExit(pid=1, signal="SIGSEGV"))
    assert [detector.explains(killed), detector.explains(killed)] == [True, False]


@pytest.mark.parametrize(
    ("age_ms", "is_blamed"), [(0, True), (KILL_EXPIRY_MS - 1, True), (KILL_EXPIRY_MS, False)]
)
def test_a_kill_that_no_exit_follows_was_that_of_another_program(cgroups, age_ms, is_blamed):
    killed = LastExit(pid=1, signal="SIGKILL")
    cgroups({"memory.events": "oom_kill 0"})
    detector = OomDetector()
    cgroups({"memory.events": "oom_kill 1"})
    detector.on_timer(0)
    detector.on_timer(age_ms)
    assert detector.explains(killed) == is_blamed
    cgroups({"memory.events": "oom_kill 2"})
    assert detector.explains(killed)


def up_under_rlimit(host, limit_mib, *flags):
    """Start the cluster as after `ulimit -d`; return the warnings."""
    done = subprocess.run(
        [PROGRAM, "cluster", "up", "--json", *flags],
        env=host.environ | STEADY,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (limit_mib * MIB,) * 2),
        stdout=subprocess.PIPE,
        check=True,
    )
    return [text for text in json.loads(done.stdout)["warnings"] if "memory limit" in text]


def fill(host, mib, byte=b"a"):
    with Client(environ=host.environ) as client:
        for number in range(4 * mib):
            client.kv.put(f"k/{number}", byte * (MIB // 4))


def wait_until_given_up(host):
    with closing(Cluster.open("default", host.environ)) as cluster:
        wait_until(
            "fatal", lambda: cluster.table()["n1"].state == "fatal" or None, timeout_ms=WAIT_MS
        )
    assert "raise the memory limit" in host.zraft("cluster", "status", expect=3)


@pytest.mark.cluster
@pytest.mark.thorough
def test_nodes_warn_while_keys_can_be_deleted_and_the_named_quota_is_safe():
    with machines(1, in_process=True) as (host,):
        (warning,) = up_under_rlimit(host, 214, "-n", "3")
        assert warning.endswith('set store.max_bytes to "60 MiB"')
        fill(host, 50)
        for words in (["cluster", "status", "--exit-code"], ["doctor"]):
            assert "n1, n2 and n3: the store holds 50 MiB" in host.zraft(*words)
        host.zraft("kv", "delete", "--prefix", "k/", "--yes")
        revision = host.json("cluster", "status")["store"]["revision"]
        host.zraft("kv", "compact", str(revision))
        host.zraft("cluster", "wait", "--for", "converged")
        assert "the store holds" not in host.zraft("cluster", "status")

        host.zraft("cluster", "down")
        host.environ["ZRAFT_STORE_MAX_BYTES"] = "60 MiB"
        assert up_under_rlimit(host, 214) == []
        with pytest.raises(ZraftError, match="full"):
            fill(host, 61)
        # The worst case: a follower with a full store gets a snapshot in which all values differ.
        host.zraft("node", "transfer-leadership", "--to", "n1")
        host.zraft("cluster", "wait", "--for", "converged")
        host.zraft("node", "stop", "n3")
        for byte in (b"b", b"c"):
            fill(host, 59, byte)
        host.zraft("snapshot", "take", "n1")
        host.zraft("node", "start", "n3")
        host.zraft("cluster", "wait", "--for", "converged", "--for", "up=3")
        events = {
            one["event"]
            for name in ("n3", "supervisor")
            for one in read_events(host.home / "default" / name)
        }
        assert "snapshot.installed" in events
        assert not {"process.out_of_memory", "process.backoff"} & events


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_node_that_its_rlimit_ends_comes_back_as_advised():
    with machines(1, in_process=True) as (host,):
        host.environ["ZRAFT_SUPERVISOR_CRASH_LIMIT"] = "1"
        up_under_rlimit(host, 100, "-n", "1")
        with pytest.raises(ZraftError):
            fill(host, 100)
        wait_until_given_up(host)
        host.zraft("cluster", "down", "--here")
        host.zraft("cluster", "up")
        host.zraft("kv", "delete", "k/0")


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_node_that_the_kernel_kills_is_reported(cgroups):
    cgroups({"memory.max": 410 * MIB, "memory.events": "oom_kill 0"})
    with machines(1, in_process=True) as (host,):
        host.environ["ZRAFT_SUPERVISOR_CRASH_LIMIT"] = "2"
        up = host.json("cluster", "up", "-n", "1")
        assert "410 MiB (cgroup) has room for 100 MiB" in up["warnings"][-1]
        cgroups({"memory.events": "oom_kill 1"})
        os.kill(up["nodes"][0]["pid"], signal.SIGKILL)
        host.zraft("cluster", "wait")
        status = host.json("cluster", "status")
        (text,) = (one["text"] for one in status["problems"] if one["code"] == "out-of-memory")
        assert re.fullmatch("n1 ran out of memory.*, and was restarted", text)
        with closing(Cluster.open("default", host.environ)) as cluster:
            sample = HostSample("default", 50, cluster.table(), cluster.statuses())
        metrics = {one.name: one.samples for one in HostCollector(sample).collect()}
        assert metrics["zraft_memory_fitting_quota_bytes"][0].value == 100 * MIB
        assert ready(sample).good

        cgroups({"memory.events": "oom_kill 2"})
        os.kill(status["nodes"][0]["pid"], signal.SIGKILL)
        wait_until_given_up(host)
        events = {one["event"] for one in read_events(host.home / "default" / "supervisor")}
        assert {"process.memory_low", "process.out_of_memory"} <= events
        host.zraft("cluster", "down")
        assert "has room for 100 MiB" in host.zraft("doctor")
