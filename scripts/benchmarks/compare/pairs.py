"""A leader and a learner, of etcd or zraft: the cheapest cluster whose follower can fall behind.

Both keep so little log that a follower which has missed `BEHIND` writes needs a snapshot.
"""

import contextlib
from collections.abc import Iterable, Sequence
from itertools import islice, starmap

import zraft
from scripts.benchmarks.compare.channel import Channel
from scripts.benchmarks.compare.contenders import free_addresses
from scripts.benchmarks.compare.servers import PATIENT_MS, Servers, revision
from scripts.benchmarks.compare.shell import TIMEOUT_MS, command_line
from scripts.benchmarks.place import Place
from tests.conformance.etcdctl import environment
from tests.conformance.processes import Background, background, eventually, output_of
from tests.support.etcd_server import Refused
from zraft import clock
from zraft.etcd.rpc.messages import pb
from zraft.machine.kv.commands import Put, Txn, encode_txn
from zraft.protocol.client import Consistency

ETCD_SNAPSHOT_COUNT = 1_000
BEHIND = 5_000 + 3 * ETCD_SNAPSHOT_COUNT  # etcd always keeps 5,000 entries
ETCD_KEEPS_LOG_MS = 31_000  # all of it, after it has sent a snapshot: `releaseDelayAfterSnapshot`
QUOTA_BYTES = 8 << 30
OUTSTANDING = 256

Puts = Iterable[tuple[bytes, bytes]]


def call_all(url: str, method: str, requests: Iterable[bytes]) -> None:
    """Send requests to etcd's API, and wait for their answers."""
    with contextlib.closing(Channel(url)) as channel:
        channel.call_all(method, ((request, len) for request in requests), OUTSTANDING)


def etcdctl(url: str, *words: str) -> list[str]:
    """Return a command line."""
    return ["etcdctl", f"--endpoints={url}", "--dial-timeout=1m", "--command-timeout=1h", *words]


class ZraftPair:
    """`url` and the first of `pids` are the leader's. The processes end with the stack."""

    def __init__(self, place: Place, stack: contextlib.ExitStack) -> None:
        no_log = {"trailing_entries": 0, "trailing_bytes": 0, "held_bytes": 0}
        settings = {
            "store": {"max_bytes": QUOTA_BYTES},
            "snapshot": {"min_log_bytes": QUOTA_BYTES, "max_bytes_per_s": 1 << 30, **no_log},
            "timing": {"election_min_ms": PATIENT_MS - 1000, "election_max_ms": PATIENT_MS},
        }
        self.environ, directory = place.environ(), place.make("zraft") / "cluster"
        local = zraft.start(
            nodes=1, etcd=True, directory=directory, settings=settings, environ=self.environ
        )
        self._cluster = stack.enter_context(local).up()
        output_of(self._command("node", "add", "--learner"), env=self.environ)
        self._cluster.reload()
        self.url = local.etcd_urls[0]

    def _command(self, *words: str) -> list[str]:
        return command_line(words, self._cluster.name)

    @property
    def pids(self) -> Sequence[int]:
        return [row.pid for row in self._cluster.table().values()]

    def act(self, action: str) -> None:
        """Pause, resume or restart the follower."""
        (result,) = self._cluster.act(action, ["n2"], timeout_ms=TIMEOUT_MS)
        assert not result.failure, result

    def fill(self, batches: Iterable[Puts]) -> None:
        """Write each batch in a transaction. That is not timed, so it bypasses the gateway."""
        bodies = (encode_txn(Txn((), [*starmap(Put, puts)])) for puts in batches)
        with zraft.Client(self._cluster.name, environ=self.environ) as client:
            in_flight = 0
            while True:
                for body in islice(bodies, OUTSTANDING - in_flight):
                    client.submit(body, Consistency.WRITE, timeout=TIMEOUT_MS / 1000)
                    in_flight += 1
                if not in_flight:
                    return
                for _, outcome, _, _ in client.wait():
                    assert not isinstance(outcome, zraft.ZraftError), outcome
                    in_flight -= 1

    def cut_log(self) -> None:
        take = self._command("snapshot", "take", "n1")
        output_of(take, env=self.environ, timeout=TIMEOUT_MS / 1000)

    def has_caught_up(self) -> bool:
        leader, follower = self._cluster.statuses().values()
        return bool(leader and follower and leader.applied == follower.applied)

    def received(self) -> int:
        """Return a number that grows when the follower gets a snapshot."""
        status = eventually("the follower answers", lambda: self._cluster.statuses()["n2"])
        return status.counters["snapshot.chunks_received"]

    def scan(self, prefix: str, *, as_json: bool) -> list[str]:
        return self._command("kv", "scan", prefix, "--timeout=1m", *["--json"] * as_json)

    def backup(self, path: str) -> list[str] | None:
        """Return the command for a backup, unless that is `etcdctl snapshot save`."""
        return self._command("backup", "save", path)


class EtcdPair:
    """The same for etcd."""

    def __init__(self, place: Place, stack: contextlib.ExitStack) -> None:
        urls = [f"http://{address}" for address in free_addresses(4)]
        self._urls, self._peers, self.url = urls[:2], urls[2:], urls[0]
        self._stack, self._directory, self.environ = stack, place.make("etcd"), environment()
        self._received = self._keeps_log_until_ms = 0
        self._leader = self._start(0)
        Servers([self.url], ()).leader()
        add = etcdctl(self.url, "member", "add", "e1", "--learner", f"--peer-urls={urls[3]}")
        output_of(add, env=self.environ)
        self._follower = self._start(1)

    def _start(self, number: int) -> Background:
        url, peer = self._urls[number], self._peers[number]
        members = ",".join(f"e{n}={self._peers[n]}" for n in range(number + 1))
        command = ["etcd", f"--name=e{number}", f"--data-dir={self._directory}/{number}"]
        command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        command += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        command += [f"--initial-cluster={members}", "--strict-reconfig-check=false"]
        command += [f"--initial-cluster-state={'existing' if number else 'new'}"]
        command += [f"--snapshot-count={ETCD_SNAPSHOT_COUNT}"]
        command += [f"--quota-backend-bytes={QUOTA_BYTES}", f"--election-timeout={PATIENT_MS}"]
        return self._stack.enter_context(background(command, self._directory / f"{number}.log"))

    @property
    def pids(self) -> Sequence[int]:
        return self._leader.process.pid, self._follower.process.pid

    def act(self, action: str) -> None:
        """A pause ends the process, so that the leader queues nothing for it."""
        if action == "pause":
            clock.pause(max(0, self._keeps_log_until_ms - clock.now_ms()))
        if action != "resume":
            self._follower.process.terminate()
            self._follower.process.wait()
        if action != "pause":
            self._follower = self._start(1)

    def fill(self, batches: Iterable[Puts]) -> None:
        def request(puts: Puts) -> bytes:
            operations = [{"request_put": {"key": key, "value": value}} for key, value in puts]
            return pb.TxnRequest(success=operations).SerializeToString()

        call_all(self.url, "KV/Txn", map(request, batches))

    def cut_log(self) -> None:
        """It does so on its own."""

    def has_caught_up(self) -> bool:
        assert self._follower.is_running, self._follower.output()[-2_000:]
        try:
            revisions = {*map(revision, self._urls)}
        except OSError, Refused:
            return False
        if (received := self.received()) > self._received:
            self._received, self._keeps_log_until_ms = received, clock.now_ms() + ETCD_KEEPS_LOG_MS
        return len(revisions) == 1

    def received(self) -> int:
        return self._follower.output().count("applying snapshot")

    def scan(self, prefix: str, *, as_json: bool) -> list[str]:
        return etcdctl(self.url, "get", "--prefix", prefix, "-w", "json" if as_json else "fields")

    def backup(self, _path: str) -> list[str] | None:
        return None


Pair = ZraftPair | EtcdPair
