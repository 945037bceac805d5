"""A follower beside all that can happen to a cluster. Each state and each time is then checked."""

import contextlib
import os
import random
import signal
import subprocess
import time
from functools import partial
from itertools import takewhile
from typing import NamedTuple

import pytest

from tests.cluster.backups.following import fetched, wait_for_copy
from tests.cluster.harness import NAME
from tests.cluster.machines import machines
from tests.releases.programs import COMMAND, LAST, python, unpack
from tests.support.s3 import BUCKET, s3_server
from zraft import Client
from zraft.cluster.backup.continuous.chains import chains_in, list_chains
from zraft.cluster.backup.continuous.destinations import open_destination
from zraft.cluster.backup.continuous.records import decode_record
from zraft.errors import StorageError
from zraft.inputs.times import parse_time_us
from zraft.machine.levels import NEWEST

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.thorough,
    pytest.mark.local_paths,
    pytest.mark.needs("history"),
]

STATES = 15  # that are fetched by their files, and again by the times of writes


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


def write_something(kv, rng):
    key, value = f"k/{rng.randrange(40)}", rng.randbytes(rng.choice((0, 10, 3_000)))
    match rng.randrange(6):
        case 0:
            kv.delete(key)
        case 1:
            kv.put(key, value, ttl=rng.choice((0.2, 600)))
        case 2:
            with kv.txn() as txn:
                txn.then.put(key, value)
                txn.then.delete(f"k/{40 + rng.randrange(5)}")
                txn.then.put(f"k/{45 + rng.randrange(5)}", value)
        case _:
            kv.put(f"k/{rng.randrange(50)}", value)


class Write(NamedTuple):
    """An acknowledged write: a revision of the store, or the name of a user or an access key."""

    begun_us: int
    acknowledged_us: int
    what: int | str

    def is_in(self, found):
        if isinstance(self.what, int):
            return self.what <= found.result.revision
        labels = [grant.label.decode() for _, grant in found.keys]
        return self.what in (*labels, *found.users.users)


class Torture:
    """The steps, and what they have done to the cluster."""

    def __init__(self, seed, dest, host, client):
        self.rng, self.dest, self.host, self.kv = random.Random(seed), dest, host, client.kv
        self.zraft = lambda *words: host.zraft(*words, "-C", NAME)
        self.writes, self.events, self.revision = [], [], 1
        self.follower, self.log = None, []

    def note(self, write):
        begun_us = time.time_ns() // 1000
        what = write()
        self.writes.append(Write(begun_us, time.time_ns() // 1000, what))

    def mark(self):
        """Make a timed write, and read the changes up to it before they are compacted."""
        self.note(lambda: self.kv.put("count", self.rng.randbytes(4)).revision)
        for batch in self.kv.changes(from_revision=self.revision + 1):
            self.events += batch.events
            self.revision = batch.through
            if self.revision >= self.writes[-1].what:
                return

    def write(self):
        for _ in range(self.rng.randrange(1, 6)):
            for _ in range(self.rng.randrange(12)):
                write_something(self.kv, self.rng)
            self.mark()

    def write_and_wait(self):
        self.write()
        wait_for_copy(self.dest, self.revision, self.follower)

    def stop_follower(self):
        if self.follower is not None:
            self.follower.kill()
            self.log += self.follower.communicate()[1].splitlines()
            self.follower = None

    def restart_follower(self):
        self.stop_follower()
        options = "--every", "50ms", "--full-every", "3s", "-C", NAME
        self.follower = self.host.start("backup", "follow", self.dest, *options)

    def kill_leader(self):
        self.zraft("node", "kill", "leader", "--wait")
        self.write()
        self.zraft("cluster", "up")

    def lose_destination(self, outage):
        with outage():
            self.write()
            while b"warning: " not in (line := self.follower.stderr.readline()):
                assert line, "the follower has ended"
                self.log.append(line)

    def add(self, kind):
        name = f"{kind}{len(self.writes)}"
        self.note(lambda: (self.zraft(kind, "add", name), name)[1])

    def upgrade(self):
        self.zraft("cluster", "up")
        self.zraft("cluster", "restart", "--rolling")

    def migrate(self):
        """Rewrite more than the history holds, faster than the follower reads."""
        self.follower.send_signal(signal.SIGSTOP)
        for number in range(30):
            self.kv.put(f"page/{number % 6}", self.rng.randbytes(4) + bytes(100_000))
            self.kv.delete(f"k/{self.rng.randrange(200)}")
            self.mark()
        self.follower.send_signal(signal.SIGCONT)

    def burst(self):
        for number in range(200):
            self.kv.put(f"session/{number}", "open", ttl=self.rng.choice((0.5, 600)))

    def join(self, other):
        code = self.host.json("cluster", "invite", "--uses", "1", "-C", NAME)["join"]
        self.write_and_wait()
        other.zraft("cluster", "join", code, "-C", NAME, "--host", other.address)

    def items_at(self, revision):
        rows = {}
        for kind, key, value, modified, created, version, lease in self.events:
            if modified <= revision:
                rows[key] = (
                    (key, value, created, modified, version, lease) if kind == "put" else None
                )
        return sorted(filter(None, rows.values()))

    def check(self, found):
        """The state is one that the cluster has had, and is no older than it is said to be."""
        assert found.items == self.items_at(found.result.revision)
        inside = [*takewhile(lambda write: write.is_in(found), self.writes)]
        lacking = self.writes[len(inside) :]
        assert not [write for write in lacking if write.is_in(found)], "it is of no single moment"
        as_of_us = parse_time_us(found.result.time, 0)
        assert not [write for write in lacking if write.acknowledged_us < as_of_us]

    def check_all(self, path):
        destination = open_destination(self.dest)
        chains = chains_in(destination.paths())
        files = [file for chain in chains for file in chain.files]
        assert len(chains) >= 5
        for line in self.log:  # only old nodes and restarts are reasons
            assert b"has ended" not in line or b"newer nodes" in line or b"have restarted" in line
        for listed in list_chains(destination).chains:
            as_of_us = parse_time_us(listed.last_time, 0)
            earlier = [one.what for one in self.writes if one.acknowledged_us < as_of_us]
            assert all(what <= listed.revision for what in earlier if isinstance(what, int))

        self.check(newest := fetched(self.dest, path))
        assert self.writes[-1].is_in(newest)
        assert newest.level == NEWEST.number
        heads = {
            file: decode_record(b"".join(destination.get(file.path)))[0]
            for file in files
            if file.number
        }
        rare = [file for file, head in heads.items() if head.is_listing or head.rights]
        for file in {*rare, *self.rng.sample(files, min(STATES, len(files)))}:
            until_ms = heads[file].until_ms if file.number else file.time_ms
            found = fetched(self.dest, path, chain=file.chain, before_us=1000 * until_ms + 1)
            assert found.result.records == file.number
            self.check(found)
        first_us = 1000 * min(chain.files[0].time_ms for chain in chains)
        later = [write for write in self.writes if write.begun_us > first_us]
        for write in self.rng.sample(later, STATES):
            self.check(found := fetched(self.dest, path, before_us=write.begun_us))
            assert not write.is_in(found)


def torture(seed, dest, outage, outages, tmp_path):
    """Begin with the last release, and take all steps in a random order."""
    with machines(2) as (host, other), contextlib.ExitStack() as stack:
        host.in_process = other.in_process = True
        host.environ["ZRAFT_STORE_HISTORY_BYTES"] = str(1 << 20)
        old = *python(unpack(LAST, tmp_path / "old")), "-c", COMMAND
        up = "cluster", "up", "-n", "3", "--host", host.address, "-C", NAME
        subprocess.run([*old, *up], env=host.environ, check=True, capture_output=True)
        client = stack.enter_context(Client(NAME, environ=host.environ, timeout=60, once=True))
        one = Torture(seed, dest, host, client)
        stack.callback(one.stop_follower)
        steps = [one.restart_follower] * 4 + [one.kill_leader] * 2 + [one.migrate] * 2
        steps += [partial(one.add, kind) for kind in ("key", "user") * 2]
        steps += [one.upgrade, one.burst, *[partial(one.lose_destination, outage)] * outages]
        one.rng.shuffle(steps)
        for step in (one.restart_follower, *steps, partial(one.join, other)):
            step()
            one.write_and_wait()
            one.write()
        one.write_and_wait()
        one.stop_follower()
        one.mark()  # the last record may have expiries from after the last write
        one.writes.pop()
        one.zraft("cluster", "down")
    one.check_all(tmp_path / "fetched.zbak")


SEEDS = range(*map(int, os.environ.get("ZRAFT_TEST_SEEDS", "0:1").split(":")))


@pytest.mark.thorough
@pytest.mark.parametrize("seed", SEEDS)
def test_each_fetch_from_a_folder_is_true(seed, tmp_path):
    (dest := tmp_path / "copy").mkdir()

    @contextlib.contextmanager
    def unmounted():
        dest.rename(tmp_path / "away")
        yield
        (tmp_path / "away").rename(dest)

    torture(seed, str(dest), unmounted, 2, tmp_path)


@pytest.mark.thorough
@pytest.mark.needs("seaweedfs")
@pytest.mark.parametrize("seed", SEEDS)
def test_each_fetch_from_s3_is_true(seed, s3, tmp_path):
    dest = f"s3://{BUCKET}/torture-{seed}"

    @contextlib.contextmanager
    def killed():
        s3.kill()
        with pytest.raises(StorageError, match="cannot list"):
            open_destination(dest).paths()
        yield
        s3.start()

    torture(seed, dest, killed, 1, tmp_path)
