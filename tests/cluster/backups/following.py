"""A follower whose rounds and clock a test drives, and the store that a backup holds."""

import contextlib
from types import SimpleNamespace

from tests.cluster.harness import wait_until
from tests.support.restores import RecordingReporter
from zraft import Client, clock
from zraft.cluster.backup.continuous import chains, changes, follow, full_backup
from zraft.cluster.backup.continuous.changes import ChainEnded
from zraft.cluster.backup.continuous.destinations import open_destination
from zraft.cluster.backup.continuous.fetch import FetchSpec, fetch
from zraft.cluster.backup.continuous.rights import rights_in
from zraft.cluster.backup.fold import store_reader
from zraft.machine.authorized_keys import KeyTable
from zraft.machine.rights.table import UserTable
from zraft.storage.backups import open_backup, read_sections

DAY_MS = 86_400_000


class Clock:
    """Both clocks of the followers. They run, and a test moves them ahead."""

    def __init__(self, monkeypatch):
        self.ahead_ms = 0
        fake = SimpleNamespace(
            now_ms=lambda: clock.now_ms() + self.ahead_ms,
            wall_time_ns=lambda: clock.wall_time_ns() + self.ahead_ms * 10**6,
            pause=self.advance,
        )
        for module in (follow, chains, changes, full_backup):
            monkeypatch.setattr(module, "clock", fake)

    def advance(self, ms):
        self.ahead_ms += ms


def client_of(live):
    return Client(live.cluster.name, environ=live.environ, timeout=30)


def spec_of(live, dest, **fields):
    defaults = {"every_ms": 10_000, "full_every_ms": DAY_MS, "keep_ms": 14 * DAY_MS}
    return follow.FollowSpec(
        cluster=live.cluster.name,
        environ=live.environ,
        connect=lambda: client_of(live),
        destination=open_destination(str(dest)),
        **defaults | fields,
    )


class Driven:
    """A follower. Each of its rounds comes ten seconds after the last."""

    def __init__(self, spec, time):
        self.destination, self.events, self._time = spec.destination, [], time
        self.report = RecordingReporter()
        self.follower = follow.Follower(spec, self.report, self.events.append)

    def round(self, after_ms=10_000):
        """Run a round. If it begins a full backup, also run the one that takes that over."""
        self._time.advance(after_ms)
        file = self.follower.run_round()
        if full := self.follower.full_backup:
            full.pruned.result()
        return self.follower.run_round() if self.follower.has_news else file

    @property
    def endings(self):
        return [str(event) for event in self.events if isinstance(event, ChainEnded)]

    def chains(self):
        return chains.chains_in(self.destination.paths())


@contextlib.contextmanager
def driven(live, dest, time, **fields):
    """Yield a follower that has stored its first full backup."""
    one = Driven(spec_of(live, dest, **fields), time)
    with contextlib.closing(one.follower):
        one.first = one.round()
        yield one


def fetched(dest, path, **fields):
    """Fetch a backup, and return the result, its items, and the TTLs of its leases."""
    spec = FetchSpec(destination=open_destination(str(dest)), path=path, **fields)
    result = fetch(spec, RecordingReporter())
    reader = store_reader(read_sections(open_backup(path)))
    assert reader.header.revision == result.revision
    items = [row for rows in reader.items() for row in rows]
    reader.skip_history(lambda _key: None)
    ttls_ms = {lease: ttl_ms for lease, ttl_ms, *_ in reader.lease_rows()}
    backup = open_backup(path)
    rights = rights_in(backup)
    path.unlink()
    return SimpleNamespace(
        result=result,
        meta=backup.meta,
        items=items,
        ttls_ms=ttls_ms,
        level=rights.level[0],
        keys=KeyTable.thaw([rights.access]),
        users=UserTable.thaw(rights.users),
    )


def stored(client, revision=0):
    """Return the items of a store, in the form of `fetched`."""
    return [tuple(item) for item in client.kv.scan(revision=revision)]


def wait_for_copy(dest, revision, follower):
    def is_there():
        assert follower.poll() is None, follower.stderr.read().decode()
        found = chains.chains_in(open_destination(str(dest)).paths())
        return any(chain.last.revision >= revision for chain in found) or None

    wait_until(f"the copy has revision {revision}", is_there, timeout_ms=120_000)
