"""A cluster on three hosts for incidents, and a Prometheus with the shipped rules on a fourth.

n1 leads on a, where the operator is. Most incidents strike n3 on c, whose disk is a small ext4
(without loop devices: a tmpfs). A client on a writes during every incident.
The rules wait for seconds instead of minutes, unless ZRAFT_TEST_AT_LENGTH is 1.
tests/observe/alerts.yaml tests their real durations.
"""

import contextlib
import http.client
import json
import re
import shlex
import shutil
import sys
import textwrap
from urllib.parse import urlencode

from tests.cluster.harness import read_events, wait_until
from tests.hosts.clusters import AT_LENGTH, invitation_in
from tests.hosts.disks import ext4
from tests.hosts.network import PROGRAM, hosts
from tests.releases.programs import ROOT
from tests.support.advice import commands_in
from tests.support.needs import is_missing
from zraft import clock
from zraft.cluster.health.problems.codes import CODES

DISK_MIB = 400
WAIT_MS = 600_000 if AT_LENGTH else 120_000
SETTINGS = (
    "ZRAFT_TIMING_ELECTION_MIN_MS=1000 ZRAFT_TIMING_ELECTION_MAX_MS=1500"
    " ZRAFT_TIMING_HEARTBEAT_MS=100 ZRAFT_STORE_MAX_BYTES=4MiB"
)
OBSERVATIONS = {
    *"no-quorum writes-stalled overloaded link-broken no-contact node-unreachable".split(),
    *"client-port-closed many-elections timeouts-grown node-stuck host-silent node-down".split(),
    *"node-hung supervisor-down gateway-down disk-slow".split(),
}
"""These may show while an incident begins or ends. Any other code must be its true cause."""
STOPS = r"node (stop|restart)|cluster (down|restart|deploy)"
WRITER = """
import contextlib, time, uuid, zraft
kv = zraft.Client(timeout=5).kv
while not time.sleep(0.5):
    with contextlib.suppress(zraft.ZraftError):
        kv.put(key := f"written/{uuid.uuid4().hex[:12]}", "")
        print(key, flush=True)
"""


def eventually(what, look):
    """Return the first true result of `look`, which may start processes."""
    return wait_until(what, lambda: look() or clock.pause(1000), timeout_ms=WAIT_MS)


class Drill:
    """The hosts, and what an operator does on them."""

    def __init__(self, made, disk):
        self.a, self.b, self.c, self.monitor = made
        self.servers = made[:3]
        self.disk = disk
        self.is_b_lost = False
        self.true_codes = set()
        self.acknowledged = self.a.directory / "acknowledged"
        if disk is None:
            self.c.run(f"mount -t tmpfs -o size={DISK_MIB}m,mode=700 disk {self.c.directory}/state")
        self.ballast = self.c.directory / "state/ballast"
        self.n3 = self.c.cluster_directory() / "n3"
        shutil.copy(ROOT / "tests/support/long_commands.py", self.a.directory)
        up = f"cluster up --host {self.a.address} --object long_commands:Waiter --http off"
        join = invitation_in(self.a.run(f"env {SETTINGS} {PROGRAM} {up}"))
        for host in (self.b, self.c):
            host.zraft(join)
        for host in self.servers:
            self.issue_certificate(host, age_days=1)
            tls = "--etcd 2379 --etcd-cert tls.pem --etcd-key tls.key"
            host.zraft(f"cluster up --http {host.address}:21099 {tls}")

    @property
    def living(self):
        return [self.a, self.c] if self.is_b_lost else self.servers

    # Causes

    def sh(self, host, line):
        return host.run(f"sh -c {shlex.quote(line)}")

    def issue_certificate(self, host, *, age_days):
        """Give a host a certificate for 365 days."""
        host.run(
            f"faketime -f {-age_days:+}d openssl req -x509 -config /dev/null -nodes -days 365"
            " -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=gateway"
            " -addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out tls.pem"
        )

    def drop(self, host, packets, *, spares_loopback=True):
        packets = f"iif eth0 {packets}" if spares_loopback else packets
        chain = f"type filter hook input priority 0; {packets} drop;"
        host.run(f"nft 'table inet t {{ chain i {{ {chain} }}; }}'")

    def delay_syncs(self, how):
        inject = f"-e fdatasync -e inject=fdatasync:{how}"
        return self.c.running(f"strace -o /dev/null {inject} -p {self.pid('n3')}")

    def pid(self, lock):
        """Return the process of c that holds the lock in this directory of the cluster."""
        inode = self.c.run(f"stat -c %i {self.c.cluster_directory() / lock}/lock").strip()
        found = re.search(rf"WRITE (\d+) \S+:{inode} ", self.c.run("cat /proc/locks"))
        return found and found[1]

    def signal(self, name, lock):
        self.sh(self.c, f"kill -{name} {eventually(f'{lock} runs', lambda: self.pid(lock))}")

    def restart_c(self, program=PROGRAM):
        self.c.zraft("cluster down --here")
        self.c.run(f"{program} cluster up")

    def lose_b(self):
        self.b.power_off()
        self.wait_for_only(("host-silent", "n2"))
        self.is_b_lost = True

    def bring_back_b(self, *, exits=0):
        self.b.power_on()
        self.b.zraft("cluster up", exits=exits, timeout_s=180)
        self.is_b_lost = False

    # Writes

    @contextlib.contextmanager
    def writing(self):
        """Write all the time, and check at the end that no acknowledged write is lost."""
        writer = shlex.join([sys.executable, "-c", WRITER])
        with self.acknowledged.open("w") as out, self.a.running(writer, stdout=out):
            self.wait_for_a_write()
            yield
        stored = self.a.zraft("kv ls written/ --timeout 30s")
        assert [key for key in self.acknowledged.read_text().split() if key not in stored] == []
        self.a.zraft("kv delete --prefix written/ --timeout 30s")

    def wait_for_a_write(self):
        before = self.acknowledged.read_text()
        eventually("a write is acknowledged", lambda: self.acknowledged.read_text() != before)

    # Views

    def query(self, expression):
        """Return the labels of each series."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1")) as web:
            web.sock = self.monitor.socket()
            web.sock.settimeout(60)
            if web.sock.connect_ex(("127.0.0.1", 9090)):
                return []
            web.request("GET", f"/api/v1/query?{urlencode({'query': expression})}")
            reply = web.getresponse()
            series = json.load(reply)["data"]["result"] if reply.status == 200 else []
        return [one["metric"] for one in series]

    def status(self):
        return self.a.json("cluster status --timeout 3s")

    def problems(self):
        """Return what status names, by code and subject. Fail on a false cause."""
        problems = [one for one in self.status()["problems"] if one["severity"] != "note"]
        sys.stderr.write(f"status: {[(one['code'], one['text']) for one in problems]}\n")
        assert {one["code"] for one in problems} <= OBSERVATIONS | self.true_codes, problems
        return {(one["code"], one["subject"]): one for one in problems}

    def wait_for_only(self, *wanted):
        """Wait until status names exactly these codes and subjects; return its problems by them."""
        self.true_codes |= {code for code, _ in wanted}

        def look():
            named = self.problems()
            named.pop(("many-elections", "cluster"), None)  # of the earlier incidents
            if self.is_b_lost:
                named.pop(("host-silent", "n2"), None)
                if wanted:
                    named.pop(("no-quorum", "cluster"), None)
            return named.keys() == {*wanted} and [named]

        return eventually(f"status names only {wanted}", look)[0]

    def events(self, code, subject):
        found = read_events(self.a.cluster_directory() / "supervisor")
        return [e["event"] for e in found if (e.get("code"), e.get("subject")) == (code, subject)]

    def firing(self, code, subject):
        kind = CODES[code]
        if self.is_b_lost and kind.alert == "ZraftVoterDown":  # that takes a leader
            kind = CODES["no-quorum"]
        labels = (
            f'alertname="{kind.alert}"' if kind.alert else f'code="{code}", subject="{subject}"'
        )
        return self.query(f'ALERTS{{alertstate="firing", {labels}}}')

    def expect(self, code, subject, *beside):
        """Check that every view names a problem, and status nothing else; return the problem."""
        eventually(
            f"{code} is logged", lambda: self.events(code, subject)[-1:] == ["problem.began"]
        )
        eventually(f"{code} fires an alert", lambda: self.firing(code, subject))
        assert self.query(
            f'last_over_time(zraft_problem{{code="{code}", subject="{subject}"}}[10s])'
        )
        problem = self.wait_for_only((code, subject), *beside)[code, subject]
        doctor = self.a.json("doctor", exits=8 if code in {"node-stuck", "file-lost"} else 0)
        named = [(one["code"], one["subject"]) for one in doctor["problems"]]
        assert (code, subject) in named, doctor["problems"]
        return problem

    def follow(self, problem):
        """Run the commands of a problem's advice, each on its host."""
        if problem["advice"].startswith("first bring back n2,"):
            self.bring_back_b()
        elif self.is_b_lost and re.search(STOPS, problem["advice"]):
            assert not self.status()["quorum"]["ok"], f"this would stop the writes: {problem}"
        by_address = {host.address: host for host in self.servers}
        for address, command in commands_in(problem["advice"].replace("PREFIX", "big/")):
            by_address.get(address, self.a).zraft(command, timeout_s=180)

    def resolve(self, problem):
        """Follow the advice, and check that the problem ends."""
        self.follow(problem)
        self.expect_end(problem)

    def expect_end(self, problem):
        """Check that a problem ends, and can still be read. a's supervisor must not restart."""
        key = problem["code"], problem["subject"]
        eventually(f"{key} ends", lambda: self.events(*key)[-1] == "problem.ended")
        self.wait_for_only()
        self.wait_for_a_write()
        logs = self.c.zraft("logs tail -n 40 -e problem.*")
        assert f"{key[0]}: " in logs
        assert f"{key[0]} of {key[1]} has ended" in logs

    def make_ready(self):
        self.true_codes.clear()
        eventually("all are scraped", lambda: len(self.query("zraft_server_has_leader == 1")) == 3)
        if self.status()["leader"] != "n1":
            self.a.zraft("node transfer-leadership --to n1")
        # These look back for minutes, and one incident at most is about each.
        others = 'alertname!~"Zraft(SlowDisk|ManyElections|BackupOld)"'
        eventually("no alert is left", lambda: not self.query(f"ALERTS{{{others}}}"))


@contextlib.contextmanager
def new_drill(*, is_shortened=not AT_LENGTH):
    """Make the hosts, the cluster and its Prometheus."""
    rules = (ROOT / "configs/observe/alerts.yaml").read_text()
    guide = (ROOT / "docs/operate/monitoring.md").read_text()
    example = re.search(r"(?m)^    - alert: JobsWaiting\n(    .*\n)+", guide)[0]
    rules += textwrap.indent(example.replace("> 600", "> 10") if is_shortened else example, "  ")
    interval = "3s" if is_shortened else "5s"
    with hosts(4) as made, contextlib.ExitStack() as stack:
        disk = None
        if not is_missing("loop-devices"):
            disk = stack.enter_context(ext4(made[2], made[2].directory / "state", DISK_MIB))
        drill = Drill(made, disk)
        targets = [f"{host.address}:21099" for host in drill.servers]
        config = {
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "scrape_configs": [{"job_name": "zraft", "static_configs": [{"targets": targets}]}],
            "rule_files": ["alerts.yaml"],
        }
        directory = drill.monitor.directory
        (directory / "prometheus.yml").write_text(json.dumps(config))
        (directory / "alerts.yaml").write_text(
            re.sub(r"for: \d+[ms]", "for: 6s", rules.replace("[30s]", "[5s]"))
            if is_shortened
            else rules
        )
        line = "prometheus --config.file=prometheus.yml --storage.tsdb.path=data"
        with drill.monitor.running(f"env -C {directory} {line} --log.level=error"):
            yield drill
