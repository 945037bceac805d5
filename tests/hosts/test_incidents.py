"""The drill: each incident is caused for real, named in every view, and ended by its advice.

A seeded sample of the incidents also runs while the host b is lost.
"""

import contextlib
import inspect
import os
import random
import shlex
import shutil
import socket
import sys
import tempfile
from pathlib import Path

import pytest

from tests.hosts.clusters import invitation_in
from tests.hosts.disks import ext4
from tests.hosts.drill import DISK_MIB, SETTINGS, eventually, new_drill
from tests.hosts.network import PROGRAM, hosts
from tests.support.advice import commands_in
from zraft import clock

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.thorough,
    pytest.mark.needs("namespaces", "prometheus", "nft", "openssl", "faketime"),
]
needs_ext4 = pytest.mark.needs("loop-devices")

CONTROL_PORT, CLIENT_PORT, PEER_PORT = 21001, 21002, 21003
GATEWAY = "supervisor/etcd-n3"
ALWAYS_WITHOUT_B = [
    "test_the_leaders_disk_stalls",
    "test_a_restart_is_done_and_warns_if_the_voter_is_needed",
]


class IncidentRemains(Exception):
    """Skips the checks that need a working cluster."""


def is_incident(function):
    return not {"drill", "is_b_lost"}.isdisjoint(inspect.signature(function).parameters)


def pytest_generate_tests(metafunc):
    """Draw the sample from all incidents, so that a new one cannot be left out."""
    if not is_incident(metafunc.function):
        return
    tests = {name: one for name, one in globals().items() if name.startswith("test_")}
    incidents = sorted(name for name, one in tests.items() if is_incident(one))
    random.Random(1).shuffle(incidents)
    sample = [*incidents[: int(os.environ.get("ZRAFT_TEST_INCIDENTS", "5"))], *ALWAYS_WITHOUT_B]
    variants = [pytest.param(False, id="whole")]
    if metafunc.function.__name__ in sample:
        variants.append(pytest.param(True, id="b-lost", marks=needs_ext4))
    metafunc.parametrize("is_b_lost", variants)


@pytest.fixture(scope="module")
def shared():
    with contextlib.ExitStack() as stack:
        yield stack, [stack.enter_context(new_drill())]


@pytest.fixture
def drill(shared, request, is_b_lost):
    """Lend the drill. A test that fails leaves its incident behind, so the next gets a new one."""
    stack, kept = shared
    failures = request.session.testsfailed
    kept[-1].make_ready()
    with contextlib.suppress(IncidentRemains), kept[-1].writing():
        if is_b_lost:
            kept[-1].lose_b()
        yield kept[-1]
        if request.session.testsfailed > failures:
            raise IncidentRemains
        if kept[-1].is_b_lost:
            kept[-1].bring_back_b()
    if request.session.testsfailed > failures:
        stack.close()
        kept.append(stack.enter_context(new_drill()))


def program(*lines):
    return shlex.join([sys.executable, "-c", "\n".join(["import time, zraft", *lines])])


def fill_store(drill, kib):
    drill.a.run(
        program(
            "kv = zraft.Client(timeout=30).kv",
            f"for i in range({kib} // 64): kv.put(f'big/{{i}}', bytes(65536))",
        )
    )


# Hosts and the network


def test_a_followers_host_is_lost(drill):
    host, node = (drill.c, "n3") if drill.is_b_lost else (drill.b, "n2")
    host.power_off()
    problem = drill.expect("host-silent", node)
    host.power_on()
    drill.resolve(problem)


def test_the_quorum_is_lost(drill):
    drill.b.power_off()
    drill.is_b_lost = False  # its loss is a part of this incident
    drill.sh(drill.c, "kill -KILL -1")
    causes = ("host-silent", "n2"), ("host-silent", "n3")
    problem = drill.expect("no-quorum", "cluster", *causes)
    drill.b.power_on()
    problems = drill.wait_for_only(("no-quorum", "cluster"), *causes)
    for cause in causes:
        drill.follow(problems[cause])
    # The hosts have neither moved nor been replaced.
    drill.resolve(problem | {"advice": problem["advice"].partition("; if they")[0]})


def test_a_rule_drops_all_from_the_leader_to_a_follower(drill):
    drill.drop(drill.c, f"ip saddr {drill.a.address}")
    # Only b could tell that n3 is alive.
    seen = ("host-silent", "n3") if drill.is_b_lost else ("link-broken", "n1:n3")
    problem = drill.expect(*seen)
    drill.c.run("nft flush ruleset")
    drill.resolve(problem)


def test_a_rule_between_followers_costs_the_spare(drill):
    drill.drop(drill.c, f"ip saddr {drill.b.address} tcp dport {PEER_PORT}")
    if drill.is_b_lost:  # the rule hits nothing until b is back
        drill.wait_for_only()
        drill.bring_back_b()
    problem = drill.expect("link-broken", "n2:n3")
    assert (
        problem["text"] == f"n2 cannot reach n3 at {drill.c.address}:{PEER_PORT}; no more may fail"
    )
    assert drill.query("zraft_server_failure_tolerance == 0")
    drill.c.run("nft flush ruleset")
    drill.resolve(problem)


def test_the_client_ports_are_blocked(drill):
    for host in drill.living:
        drill.drop(host, f"tcp dport {CLIENT_PORT}", spares_loopback=False)
    problem = drill.expect("no-client-port", "cluster")
    drill.a.zraft("cluster status --exit-code", exits=10)
    for host in drill.living:
        host.run("nft flush ruleset")
    drill.resolve(problem)


@pytest.mark.parametrize(
    ("port", "code"), [(CLIENT_PORT, "client-port-closed"), (CONTROL_PORT, "node-unreachable")]
)
def test_one_port_is_blocked(drill, port, code):
    drill.drop(drill.c, f"tcp dport {port}")
    problem = drill.expect(code, "n3")
    assert f"{drill.c.address}:{port}" in problem["text"]
    drill.c.run("nft flush ruleset")
    drill.resolve(problem)


def test_a_port_that_is_blocked_only_for_clients_is_named_on_their_machine(drill):
    laptop = drill.monitor
    shutil.rmtree(laptop.cluster_directory(), ignore_errors=True)
    access = drill.a.zraft(f"key add laptop-{drill.is_b_lost:d} --role reader")
    (laptop.directory / "access").write_text(access)
    drill.sh(laptop, f"chmod 600 access && {PROGRAM} cluster use access -C default")
    status = laptop.json("cluster status --timeout 10s")
    assert status["status"] == ("degraded" if drill.is_b_lost else "ok")
    assert [one["why"] for one in status["unchecked"]] == ["no report from a supervisor"]
    drill.drop(laptop, f"tcp sport {CLIENT_PORT}")
    assert "no-client-port" in laptop.zraft("cluster status --exit-code --timeout 3s", exits=10)
    drill.wait_for_only()
    laptop.run("nft flush ruleset")


def test_a_member_never_catches_up(drill):
    """It is a learner, unless the quorum needs its vote."""
    if not drill.is_b_lost:
        drill.a.zraft("node demote n3")
    drill.drop(drill.c, f"tcp dport {PEER_PORT} meta length > 1200")
    if drill.is_b_lost:
        # The leader keeps losing its only follower, so this takes turns with `no-quorum`.
        key = "writes-stalled", "cluster"
        with drill.a.running(f"{PROGRAM} kv put large {'x' * 3000} --timeout 60s"):
            assert "MTU" in drill.wait_for_only(key)[key]["advice"]
        drill.c.run("nft flush ruleset")
        drill.wait_for_only()
        drill.wait_for_a_write()
        return
    fill_store(drill, 64)
    problem = drill.expect("node-stuck", "n3")
    drill.c.run("nft flush ruleset")
    drill.resolve(problem)
    drill.a.zraft("node promote n3")


def test_firewalls_close_the_client_ports_to_other_hosts(drill):
    for host in drill.living:
        drill.drop(host, f"tcp dport {CLIENT_PORT}")
    if drill.is_b_lost:  # one other host is too few to blame more than its own firewall
        problem = drill.expect("client-port-closed", "n3")
    else:
        ports = ("client-port-closed", "n2"), ("client-port-closed", "n3")
        problem = drill.expect("remote-ports-closed", "cluster", *ports)
        drill.a.zraft("cluster status --exit-code --timeout 3s")
    for host in drill.living:
        host.run("nft flush ruleset")
    drill.resolve(problem)


def lead_from_c(drill):
    drill.a.zraft("node transfer-leadership --to n3 --timeout 30s")


def watch(drill, rounds=8):
    """Return the problems of several looks at an incident that has no code of its own."""
    return [one for _ in range(rounds) for one in drill.problems().values()]


@pytest.mark.parametrize(
    ("how", "word"), [({"loss": 0.25}, "packets"), ({"most_bytes": 1200}, "MTU")]
)
def test_the_leaders_network_loses_packets(drill, how, word):
    lead_from_c(drill)
    ways = [way for host in (drill.a, drill.b) for way in ((drill.c, host), (host, drill.c))]
    for source, target in ways:
        source.way_to(target, **how)
    with drill.a.running(f"{PROGRAM} kv put large {'x' * 3000}"):
        seen = eventually("it shows", lambda: watch(drill))
    assert any(word in one["advice"] for one in seen)
    for source, target in ways:
        source.way_to(target)
    drill.wait_for_only()


def test_a_hosts_address_changes(drill):
    address = drill.c.address
    drill.c.move("10.77.0.33")
    problem = drill.expect("host-silent", "n3")
    assert "its address" in problem["advice"]
    drill.c.move(address)
    drill.resolve(problem)


def named_on(host):
    problems = host.json("cluster status --timeout 3s")["problems"]
    sys.stderr.write(f"status: {[(one['code'], one['text']) for one in problems]}\n")
    return {one["code"]: one for one in problems if one["severity"] != "note"}


def test_one_host_cannot_resolve_a_name(is_b_lost):
    with hosts(3) as (a, b, c):
        name = {c.full_name: c.address}
        for host in (b, c):
            host.know(name)
        join = invitation_in(
            b.run(f"env {SETTINGS} {PROGRAM} cluster up --host {b.address} --http off")
        )
        a.zraft(join)
        c.zraft(f"{join} --host {c.full_name}")
        for host in (a, b):
            eventually("it is named", lambda host=host: [*named_on(host)] == ["name-unresolved"])
        assert named_on(b)["name-unresolved"]["advice"].startswith(f"on {a.address}: ")
        if is_b_lost:
            b.power_off()
            seen = {"no-quorum", "host-silent", "name-unresolved"}
            eventually("it is still named", lambda: named_on(c).keys() == seen)
        a.know(name)
        left = ["host-silent"] if is_b_lost else []
        eventually("it ends", lambda: [*named_on(a)] == left)


# Disks and clocks


@needs_ext4
def test_the_leaders_disk_stalls(drill):
    lead_from_c(drill)
    drill.true_codes.add("disk-stalled")  # until its supervisor logs that, and stops too
    with drill.disk.frozen():
        problem = drill.expect("host-silent", "n3")
    assert problem["text"].endswith("takes connections but does not answer")
    assert "stalled disk" in problem["advice"]
    drill.resolve(problem)


@needs_ext4
def test_a_disk_stalls_that_has_only_the_nodes_files(is_b_lost):
    with hosts(3) as (a, b, c):
        up = f"env {SETTINGS} {PROGRAM} cluster up --host {a.address} --http off"
        join = invitation_in(a.run(up))
        for host in (b, c):
            host.zraft(join)
        a.zraft("cluster down --here")
        node = a.cluster_directory() / "n1"
        a.run(f"cp -a {node} copy")
        with ext4(a, node, DISK_MIB) as disk:
            a.run(f"cp -a copy/. {node}")
            a.zraft("cluster up")
            if is_b_lost:
                b.power_off()
            with disk.frozen():
                eventually("it is named", lambda: "disk-stalled" in named_on(c))
            left = ["host-silent"] if is_b_lost else []
            eventually("it ends", lambda: [*named_on(c)] == left)


@needs_ext4
def test_a_file_system_turns_read_only(drill):
    drill.disk.order("remount abort")  # as after an I/O error
    problem = drill.expect("disk-unwritable", "n3")
    drill.c.power_off()
    drill.disk.order("repair")
    drill.c.power_on()
    drill.resolve(problem)


@needs_ext4
def test_a_disk_is_full_for_a_user_other_than_root(drill):
    """The user has another id in its namespace, and no right to the reserved blocks."""
    drill.disk.order("remount resuid=1")
    drill.restart_c(f"unshare --map-user=1000 --map-group=1000 {PROGRAM}")
    test_a_disk_is_full(drill)
    drill.disk.order("remount resuid=0")
    drill.restart_c()


@pytest.mark.parametrize(
    "damage",
    ["rm -r *", "find . -name '*.sqlite*' -o -name '*.db' | xargs shred -n 1 -x"],
    ids=["deleted", "damaged"],
)
def test_a_nodes_data_is_unusable(drill, damage):
    drill.a.zraft("snapshot take n3")
    drill.a.zraft("node stop n3")
    drill.sh(drill.c, f"cd {drill.n3} && {damage}")
    drill.a.zraft("node start n3", exits=65)
    problem = drill.expect("node-down", "n3")
    assert "its data is unusable" in problem["text"]
    if drill.is_b_lost:
        assert "start those that are down" in problem["advice"]
        drill.bring_back_b(exits=65)  # its `cluster up` starts n2, and tries n3 too
        problem = drill.expect("node-down", "n3")
    drill.resolve(problem | {"advice": f"{problem['advice']} --yes"})


def test_a_disk_is_97_percent_full(drill):
    free, total, block = map(int, drill.c.run(f"stat -fc '%f %b %S' {drill.n3}").split())
    drill.c.run(f"fallocate -l {(free - total * 28 // 1000) * block} {drill.ballast}")
    problem = drill.expect("disk-filling", "n3")
    assert "97 % full" in problem["text"]
    drill.c.run(f"rm {drill.ballast}")
    drill.resolve(problem)


def test_a_disk_is_full(drill):
    drill.true_codes.add("disk-filling")
    drill.sh(drill.c, f"! cat /dev/zero >{drill.ballast}")
    writer = program(
        "kv = zraft.Client(timeout=30).kv", "while kv.put('big/0', bytes(65536)): pass"
    )
    with drill.a.running(writer):  # without b, its last put gets no answer
        eventually("n3 stops", lambda: not drill.pid("n3"))
    problem = drill.expect("disk-full", "n3")
    drill.c.run(f"rm {drill.ballast}")
    drill.resolve(problem)


@pytest.mark.needs("strace")
def test_a_sync_takes_120_ms(drill):
    writer = program("kv = zraft.Client(timeout=30).kv", "while kv.put('a', '1'): time.sleep(0.5)")
    with drill.delay_syncs("delay_exit=120ms"), drill.a.running(writer):
        problem = drill.expect("disk-slow", "n3")
    drill.resolve(problem)


def test_snapshots_keep_failing(drill):
    drill.sh(drill.c, f"cd {drill.n3} && mkdir -p snap && mount --bind -o ro snap snap")
    drill.sh(drill.a, f"{PROGRAM} kv put a 1 && ! {PROGRAM} snapshot take n3")
    problem = drill.expect("snapshot-failing", "n3")
    assert "Read-only file system" in problem["text"]
    drill.c.run(f"umount -l {drill.n3}/snap")
    drill.resolve(problem)


def test_the_mark_is_deleted(drill):
    drill.sh(drill.c, f"rm {drill.n3}/mark")
    problem = drill.expect("file-lost", "n3")
    if drill.is_b_lost:
        assert problem["advice"].startswith("stop no node")
        assert problem["advice"].endswith("then bring back n2")
        drill.follow(problem)
        drill.bring_back_b()
        problem = drill.expect("file-lost", "n3")
    drill.resolve(problem | {"advice": f"{problem['advice']} --yes"})


def test_a_clock_is_ten_minutes_off(drill):
    """Hosts share the kernel's clock, so a library shifts it for all processes of one."""
    offset = drill.c.directory / "offset"
    offset.write_text("+10m")
    # libfaketime 0.9.10 breaks the call behind Python's sleep.
    mend = "import select, time; time.sleep = lambda s: select.select([], [], [], s)"
    (drill.c.directory / "sitecustomize.py").write_text(mend)
    library = drill.c.run("faketime -m -f +0 printenv LD_PRELOAD").strip()
    drill.restart_c(
        f"env LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE={offset} FAKETIME_CACHE_DURATION=1"
        " NO_FAKE_STAT=1"  # or each process would find all bytecode stale, and compile it again
        f" DONT_FAKE_MONOTONIC=1 PYTHONPATH={drill.c.directory} {PROGRAM}"
    )
    problem = drill.expect("clock-off", "n3")
    assert "10m00s ahead" in problem["text"]
    offset.write_text("+0")
    drill.resolve(problem)
    drill.restart_c()


# Processes


def test_the_leader_is_starved_of_cpu(drill):
    lead_from_c(drill)
    pid, core = drill.pid("n3"), min(os.sched_getaffinity(0))
    # The scheduler shares a core fairly between sessions first.
    drill.sh(
        drill.c, f"echo 19 >/proc/{pid}/autogroup; taskset -apc {core} {pid} && chrt -aip 0 {pid}"
    )
    hogs = "for _ in 1 2 3 4 5 6 7 8; do while :; do :; done & done; wait"
    with drill.c.running(f"taskset -c {core} sh -c '{hogs}'"):
        eventually("it shows", lambda: any("CPU" in one["advice"] for one in watch(drill, 1)))
    drill.a.zraft("node restart n3", timeout_s=180)
    drill.wait_for_only()


def test_a_node_hangs(drill):
    drill.signal("STOP", "n3")
    drill.resolve(drill.expect("node-hung", "n3"))


@pytest.mark.needs("strace")
def test_a_node_hangs_in_a_sync(drill):
    with drill.delay_syncs("delay_enter=900s"):
        eventually("n3 hangs", lambda: not drill.status()["nodes"][2]["up"])
        problem = drill.expect("node-hung", "n3")
        drill.signal("STOP", "n3")  # a tracer would hold up its exit, so it hangs on without one
    assert "stalled disk" in problem["advice"]
    drill.resolve(problem)


@pytest.mark.parametrize(("every_s", "crashes"), [(2, 5), (17, 3)])
def test_a_node_keeps_crashing(drill, every_s, crashes):
    for _ in range(crashes):
        clock.pause(every_s * 1000)
        drill.signal("SEGV", "n3")
    problem = drill.expect("node-crashing", "n3")
    assert "SIGSEGV" in problem["text"]
    drill.resolve(problem)


def test_a_supervisor_is_dead(drill):
    drill.signal("KILL", "supervisor")
    drill.resolve(drill.expect("supervisor-down", "n3"))


def test_the_descriptors_are_exhausted(drill):
    drill.restart_c(f"prlimit --nofile=256 {PROGRAM}")
    # It keeps asking: if a probe frees its place just after a refusal, the node keeps the client.
    hog = program(
        "clients = [zraft.Client(timeout=10)]",
        "while True:",
        "    try: clients[-1].kv.get('a', at='n3')",
        "    except zraft.Unavailable: time.sleep(1)",
        "    else: clients.append(zraft.Client(timeout=10))",
    )
    with drill.a.running(hog):
        problem = drill.expect("too-many-clients", "n3")
    drill.resolve(problem)
    drill.restart_c()


def test_an_upgrade_is_half_finished(drill):
    """The real last release may not know this cluster's level, so c only has its number."""
    directory = Path(tempfile.mkdtemp(dir=drill.c.directory))
    code = "import zraft._version as v; zraft.__version__ = v.__version__ = v.LAST_RELEASE"
    (directory / "sitecustomize.py").write_text(f"import zraft\n{code}")
    drill.restart_c(f"env PYTHONPATH={directory} {PROGRAM}")
    problem = drill.expect("versions-differ", "cluster")
    drill.c.zraft("cluster up")  # "on each host"
    drill.resolve(problem)


def test_a_setting_differs(drill):
    drill.restart_c(f"env ZRAFT_STORE_MAX_BYTES=5MiB {PROGRAM}")
    problem = drill.expect("settings-differ", "cluster")
    for _, command in commands_in(problem["advice"]):  # c is the host with the wrong value
        drill.c.run(f"env ZRAFT_STORE_MAX_BYTES=4MiB {PROGRAM} {command}")
    drill.expect_end(problem)


# The etcd API


def test_a_gateway_is_dead(drill):
    """Another program takes its port."""
    drill.signal("STOP", "supervisor")
    drill.signal("KILL", GATEWAY)
    eventually("it has ended", lambda: not drill.c.run("ss -Hltn sport = 2379"))
    with drill.c.socket() as rival:
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        rival.bind(("127.0.0.1", 2379))
        rival.listen()
        drill.signal("CONT", "supervisor")
        problem = drill.expect("gateway-down", "n3")
    drill.resolve(problem)


def test_a_gateway_hangs(drill):
    drill.signal("STOP", GATEWAY)
    drill.resolve(drill.expect("gateway-hung", "n3"))


def test_a_hung_gateway_is_restarted_without_its_node(drill):
    node, gateway = drill.pid("n3"), drill.pid(GATEWAY)
    drill.signal("STOP", GATEWAY)
    eventually("another one runs", lambda: drill.pid(GATEWAY) not in {None, gateway})
    drill.wait_for_only()
    assert drill.pid("n3") == node
    drill.a.zraft("node start n3")  # forgets the crash


def test_a_certificate_is_renewed_by_another_ca(drill):
    drill.c.run("cp tls.pem trusted.pem")
    drill.issue_certificate(drill.c, age_days=2)
    connect = "openssl s_client -verify_return_error -CAfile trusted.pem -connect 127.0.0.1:2379"
    with drill.c.running(f"sh -c 'while sleep 2; do {connect} >/dev/null 2>&1; done'"):
        problem = drill.expect("handshakes-failing", "n3")
        assert "the client refuses the gateway" in problem["text"]
        drill.c.run("cp tls.pem trusted.pem")
        drill.resolve(problem)


def test_a_gateway_keeps_crashing(drill):
    for _ in range(3):
        drill.signal("KILL", GATEWAY)
        eventually("it is back", lambda: drill.status()["nodes"][2]["etcd"]["state"] == "running")
    drill.resolve(drill.expect("gateway-crashing", "n3"))


@pytest.mark.parametrize(
    ("age_days", "code"),
    [(364, "certificate-expiring"), (366, "certificate-expired"), (-1, "tls-files")],
)
def test_a_certificate_is_outside_its_time_or_nearly(drill, age_days, code):
    drill.issue_certificate(drill.c, age_days=age_days)
    problem = drill.expect(code, "n3")
    drill.issue_certificate(drill.c, age_days=1)
    drill.resolve(problem)


# The state, and the user's code


def test_the_store_is_89_percent_full(drill):
    fill_store(drill, 3648)
    problem = drill.expect("store-filling", "cluster")
    store = drill.status()["store"]  # the drill's own writes have gone on meanwhile
    most = 100 * store["bytes"] // store["max_bytes"]
    assert problem["text"] in [f"the store is {used} % full" for used in range(89, most + 1)]
    drill.resolve(problem)


def test_the_store_is_full(drill):
    with pytest.raises(AssertionError, match="Full"):
        fill_store(drill, 8192)
    drill.resolve(drill.expect("store-full", "cluster"))


def test_a_command_never_returns(drill):
    """tests/cluster/state/test_fatal_entries.py follows the page that the advice names."""
    end = Path(tempfile.mkdtemp(dir=drill.a.directory)) / "end"
    drill.a.zraft(f"call Waiter.wait_for path={end} --timeout 5s", exits=7)
    problem = drill.expect("command-running", "cluster")
    assert "Waiter.wait_for" in problem["text"]
    end.touch()
    drill.resolve(problem)


@pytest.mark.parametrize("code", ["deploy-held", "builds-differ"])
def test_new_code_reaches_only_one_node(drill, code):
    if code == "deploy-held":
        drill.a.zraft("cluster deploy --hold")
    drill.sh(drill.a, f"echo 'EDIT = \"{code} {drill.is_b_lost}\"' >>long_commands.py")
    drill.a.zraft("node restart n3")
    drill.resolve(drill.expect(code, "cluster"))


def test_the_applications_workers_hang(drill):
    queue = "queue = zraft.Client(timeout=30).queue('mail')"
    worker = program(queue, "queue.put(1), queue.put(2)", "with queue.consume(): time.sleep(900)")
    alert = 'ALERTS{alertname="JobsWaiting", alertstate="firing"}'
    with drill.a.running(worker):
        eventually("the guide's rule fires", lambda: drill.query(alert))
        drill.wait_for_only()
    drill.a.run(
        program(queue, "for _ in range(2):", "    with queue.consume(): pass"), timeout_s=180
    )
    eventually("it ends", lambda: not drill.query(alert))


def test_a_dependency_of_the_class_is_missing_after_a_reboot(drill):
    source = drill.a.directory / "long_commands.py"
    drill.sh(drill.c, "kill -KILL -1")
    drill.sh(drill.c, f"echo 'import vanished' >broken.py && mount --bind broken.py {source}")
    with drill.c.running(f"{PROGRAM} host run"):  # as its service does
        problem = drill.expect("node-down", "n3")
        assert "vanished" in drill.a.zraft("doctor")
        drill.c.run(f"umount {source}")
        drill.resolve(problem)
    drill.c.zraft("cluster up")


# Routine


def test_a_restart_is_done_and_warns_if_the_voter_is_needed(drill):
    said = drill.sh(drill.a, f"{PROGRAM} node restart n3 2>&1 >/dev/null")
    if drill.is_b_lost:
        assert "first bring back n2, or writes stop while n3 is down" in said
    else:
        assert "writes stop" not in said


def test_routine_work_fires_no_alert():
    """A start, joins, a restart, a deploy, a backup and a failover, with the rules as shipped."""
    with new_drill(is_shortened=False) as drill:
        drill.make_ready()
        drill.a.zraft("cluster restart --rolling", timeout_s=180)
        drill.sh(drill.a, "echo 'EDIT = 1' >>long_commands.py")
        for line in (
            "cluster deploy",
            "backup save daily",
            "node add",
            "node kill leader --for 1s",
        ):
            drill.a.zraft(line, timeout_s=180)
        drill.a.zraft("cluster wait --for up=4 --for converged")
        eventually("nothing is pending", lambda: not drill.query("ALERTS"))
        assert drill.query('last_over_time(ALERTS{alertstate="firing"}[1h])') == []
        assert "tls.refused" not in drill.a.zraft("logs tail -e tls.* --json")
