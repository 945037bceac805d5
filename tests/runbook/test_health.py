"""The runbook's recipes for health, and the advice of each shipped alert, on one cluster."""

import contextlib
import http.client
import re
import shlex

import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import ROOT, recipe, three_hosts
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.health.conditions import leader_status

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

_RULES = re.split(r"- alert: (\w+)", (ROOT / "configs/observe/alerts.yaml").read_text())
ALERTS = dict(zip(_RULES[1::2], _RULES[2::2], strict=True))
WITH_A_SCENARIO = {
    "ZraftNodeStuck",
    "ZraftSlowDisk",
    "ZraftTargetsDown",
    "ZraftStoreNearlyFull",
    "ZraftNoLeader",
    "ZraftClusterUnreachable",
    "ZraftVoterDown",
}
SHORT_LOG = (
    "ZRAFT_SNAPSHOT_TRAILING_ENTRIES=0 ZRAFT_SNAPSHOT_TRAILING_BYTES=0 ZRAFT_SNAPSHOT_HELD_BYTES=0"
)
WAIT_MS = 60_000


def advice(alert, **words):
    """Return the commands of an alert about n3, with `words` for those in capitals."""
    text = ALERTS[alert].partition("description:")[2]
    words |= {
        "{{ $labels.cluster }}": "default",
        "{{ $labels.node }}": "n3",
        "{{ $labels.code }}": "link-broken",
        "{{ $labels.to }}": "n3",
    }
    for word, value in words.items():
        text = text.replace(word, value)
    commands = re.findall(r"`((?:echo \S+ \| )?zraft .*?)`", text)
    assert commands, f"{alert} names no command in backticks"
    return commands


def get(host, path):
    """Return status and body of a host's answer; 0 while its web server starts."""
    with contextlib.closing(http.client.HTTPConnection(host.address, 21099, timeout=30)) as web:
        try:
            web.request("GET", path)
        except ConnectionRefusedError:
            return 0, ""
        response = web.getresponse()
        return response.status, response.read().decode()


def wait_for_ready(*hosts):
    def all_ready():
        return all(get(host, "/ready")[0] == 200 for host in hosts) or None

    wait_until("they are ready", all_ready, timeout_ms=WAIT_MS)


def wait_for_leader(host, holds):
    """Wait until a leader's status satisfies `holds`."""
    with contextlib.closing(ClusterView.open("default", host.environ)) as view:

        def look():
            leader = leader_status(view.statuses())
            return (leader is not None and holds(leader)) or None

        wait_until("the leader sees it", look, timeout_ms=WAIT_MS)


def n3(leader):
    return next((peer for peer in leader.peers if peer.name == "n3"), None)


@pytest.fixture(scope="module")
def site():
    with three_hosts(variables=SHORT_LOG, http=True) as found:
        found.a.sh("zraft kv put hello world")
        yield found


@pytest.mark.thorough
def test_a_voter_that_gets_only_heartbeats_is_reported_until_it_catches_up(site):
    a, b, c = site.a, site.b, site.c
    a.sh("zraft fault drop --link '*:n3' --rate 100% --rpc snapshot")
    a.sh("zraft fault isolate n3 && zraft kv put one more && zraft snapshot take n1,n2")
    a.sh("zraft fault heal --kind isolate")
    wait_until("n3 is stuck", lambda: "stuck" in get(c, "/ready")[1] or None, timeout_ms=WAIT_MS)

    assert get(c, "/ready")[0] == 503
    wait_for_ready(a, b)
    assert 'zraft_server_is_stuck{cluster="default",node="n3"} 1.0' in get(c, "/metrics")[1]

    def no_tolerance():
        metrics = get(a, "/metrics")[1] + get(b, "/metrics")[1]
        return re.search(r"^zraft_server_failure_tolerance\{.*\} 0\.0$", metrics, re.MULTILINE)

    wait_until("the leader has no voter to spare", no_tolerance, timeout_ms=WAIT_MS)
    (doctor,) = {*advice("ZraftSlowDisk"), *advice("ZraftTargetsDown")}
    assert [step.command for step in recipe("Check the machine: `doctor`")] == [doctor]
    said = b.sh(doctor, expect=8)
    assert "✗ cluster default: n3 is stuck" in said
    assert "fsync p50" in said

    steps = recipe("A stuck node")
    *look, restart = advice("ZraftNodeStuck")
    for status, log in (site.run(steps[:2]), map(a.sh, look)):
        assert re.search(r"n3 .* stuck: lacks entries", status)
        assert "voters  no more may fail" in status
        assert "snapshot.send_" in log
    a.sh("zraft fault heal --all")
    wait_for_ready(c)
    a.sh(restart)
    site.run(steps[2:])
    assert "voters  1 more may fail" in site.run(recipe("Check the cluster"))[0]


@pytest.mark.thorough
def test_the_recipes_that_read_disks_reach_all_hosts(site):
    meta, wal = site.run(recipe("Look at a node's disk: `node inspect`"))
    assert "voters n1 n2 n3" in meta
    assert "committed" in wal
    taken, listed, shown = site.run(recipe("Take, list and check snapshots"))
    for text in (taken, listed):
        assert {*re.findall(r"^n\d", text, re.MULTILINE)} == {"n1", "n2", "n3"}
    assert "every byte was checked" in shown


@pytest.mark.thorough
def test_the_advice_for_a_full_store_deletes_only_the_prefix(site):
    site.a.sh("zraft kv put old/1 x")
    for command in advice("ZraftStoreNearlyFull", PREFIX="old/"):
        site.b.sh(command)
    assert site.a.sh("zraft kv count old/ && zraft kv get hello").split() == ["0", "world"]


@pytest.mark.parametrize("alert", sorted(ALERTS.keys() - WITH_A_SCENARIO))
def test_other_advice_runs_on_a_sound_cluster(site, alert):
    for command in advice(alert, FILE="advised"):
        assert site.b.sh(command)


@pytest.mark.thorough
def test_the_advice_for_hosts_that_lost_power_brings_them_back(site):
    a, b, c = site.a, site.b, site.c
    status, up = advice("ZraftNoLeader")
    b.power_off()
    c.power_off()
    assert "quorum 1/3 LOST" in a.sh(status)
    a.power_off()
    assert advice("ZraftClusterUnreachable") == [up]
    with contextlib.ExitStack() as stack:
        started = [stack.enter_context(host.start(*shlex.split(up)[1:])) for host in (a, b, c)]
        for process in started:
            assert process.wait() == 0, process.communicate()
    assert c.sh("zraft kv get hello") == "world\n"


@pytest.mark.thorough
def test_a_machine_that_moves_is_found_by_the_others(site):
    site.run(recipe("Change the IP address of a host"))
    assert site.b.sh("zraft kv get hello --at n1") == "world\n"
    assert site.a.new_address in site.b.sh("zraft cluster status")


@pytest.mark.thorough
def test_the_advice_for_a_silent_voter_works_whether_or_not_its_host_is_left(site):
    """It comes last, because it leaves two hosts."""
    a, c, d = site.a, site.c, site.d
    start, replace, invite, join, remove = advice(
        "ZraftVoterDown", CODE="zr1:…", ADDRESS="10.77.0.4"
    )
    c.power_off()
    c.sh(start)
    c.power_off()
    next((c.home / "default/n3/wal").glob("*.wal")).write_bytes(b"damaged")
    c.sh(start, expect=None)
    c.sh(replace)
    assert c.sh("zraft kv get hello --at n3") == "world\n"

    c.power_off()
    a.sh(invite)
    wait_for_leader(a, lambda leader: n3(leader) and n3(leader).contact_ms > 11_000)
    d.sh(join)
    assert d.sh("zraft kv get hello --at n3") == "world\n"

    d.power_off()
    a.sh(remove)
    wait_for_leader(a, lambda leader: leader.voters == ["n1", "n2"])
