"""A follower whose rounds and clock a test drives, and the store that a backup holds."""

import contextlib
from types import SimpleNamespace

from tests.support.restores import RecordingReporter
from zraft import Client, clock
from zraft.cluster.backup.continuous import chains, follow
from zraft.cluster.backup.continuous.changes import ChainEnded
from zraft.cluster.backup.continuous.destinations import open_destination
from zraft.cluster.backup.continuous.fetch import FetchSpec, fetch
from zraft.cluster.backup.fold import store_reader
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
        monkeypatch.setattr(follow, "clock", fake)
        monkeypatch.setattr(chains, "clock", fake)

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
        self.follower = follow.Follower(spec, RecordingReporter(), self.events.append)

    def round(self, after_ms=10_000):
        self._time.advance(after_ms)
        return self.follower.run_round()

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
    path.unlink()
    return SimpleNamespace(result=result, items=items, ttls_ms=ttls_ms)


def stored(client, revision=0):
    """Return the items of a store, in the form of `fetched`."""
    return [tuple(item) for item in client.kv.scan(revision=revision)]
