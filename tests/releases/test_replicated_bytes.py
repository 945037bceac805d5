"""The second promise: at a release's level, the same entries give that release's bytes."""

import random
import subprocess
from functools import cache

import msgspec
import pytest

import zraft
from tests.releases import replay
from tests.releases.programs import RELEASES, python, unpack, with_oldest_libraries
from tests.releases.test_stored_data import LIBRARIES, releases_from
from tests.support.kv_commands import draw
from zraft.core.model import EntryType
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import RETURNED, encode_call
from zraft.machine.objects.values import MISFITS, Codec
from zraft.machine.rights import messages as users
from zraft.machine.rights.ranges import Mode, Right
from zraft.machine.session_ops import SessionLimits, encode_open
from zraft.protocol.client import Code
from zraft.protocol.entries import pack

pytestmark = [pytest.mark.slow, pytest.mark.needs("history", "python-3.11")]

EXPORTED = {name: getattr(zraft, name) for name in zraft.__all__}
TYPES = {name: one for name, one in EXPORTED.items() if isinstance(one, type)}
FATAL = ("StateFilesError", "UnusableStateError")
"""The exceptions that stop a node, and so are never a result."""
EXCEPTIONS = [name for name, one in TYPES.items() if issubclass(one, Exception)]
ERRORS = [name for name in EXCEPTIONS if name not in FATAL]

RAISED = (
    "new(E)",
    "new(derived(E))",
    "new(derived(E, KeyError))",
    "ExceptionGroup('both', [new(E), ValueError(1)])",
    "zraft.CommandError(f'{new(E)} {new(E)!r}')",
    "(_ for _ in ()).throw(new(E))",  # not by a `raise`, so its arguments are left out
)
"""Expressions for what a command raises, for each exception `E` of zraft."""

FAULT = zraft.FaultView(kind="drop", links=[("n1", "n2")], id="f1", age_ms=1, left_ms=None, hits=2)
GROWN = {("0.5.0", "holder FaultView")}
"""Types that have grown since a release: today's leader would log another schema for them."""

FIELDS = ("self.stock", "self.tags", "self.queue", "self.order.tags", "self.order.sizes")
SEEN = (
    "ValueError(repr(ctx), ctx.random.random(), ctx.uuid(), ctx.now)",
    "ValueError(type(self).__name__)",
    *(f"ValueError(type({field}).__name__, repr({field}))" for field in FIELDS),
    *(f"{field}.missing" for field in FIELDS),
    "self.stock['a']",
    "self.queue[0]",
    "self.tags.pop()",
    "self.stock.update(a='b') or ValueError()",
    "self.tags.add(1) or ValueError()",
)
"""The same, for what a command sees of the objects that zraft hands to it."""

STATEMENTS = (
    "INSERT INTO t VALUES (NULL, 'größe', x'00ff'), (NULL, 'b', 1.5) RETURNING id",
    "INSERT INTO t VALUES (NULL, 'b', NULL)",
    "UPDATE t SET data = random() WHERE name = 'b'",
    "SELECT * FROM missing",
    "PRAGMA user_version = 1",
    "DELETE FROM t WHERE id = 1",
    "SELECT * FROM t",
)
"""What a command of a database runs; some fail, and one is refused."""

STATEMENTS_OF_LEVEL_8 = (
    "INSERT INTO t (name) VALUES (datetime('now')) RETURNING *",
    "INSERT INTO words VALUES ('große Äpfel'), ('kleine Birnen')",
    "SELECT rowid, highlight(words, 0, '[', ']') FROM words('apfel')",
    "DELETE FROM words WHERE rowid = 1",
    "SELECT * FROM t",
)
STAMPED = (
    "ValueError(ctx.wall_time)",
    "ValueError(repr(ValueError.with_traceback.__get__(OSError())))",  # it shows an address
    "zraft.CommandError(f'{ctx.wall_time} {id(ctx)}')",
)

CHANGES_OF_USERS = (
    users.AddRole("shop"),
    users.GrantRights("shop", (Right(b"k", b"k5", Mode.READWRITE),)),
    users.AddUser("app", b"hash"),
    users.AddUser("app"),
    users.GrantRole("app", "shop"),
    users.GrantRole("app", "missing"),
    users.EnableAuth(bytes(users.SECRET_BYTES)),
    users.AddUser(users.ROOT, b"hash"),
    users.GrantRole(users.ROOT, users.ROOT),
    users.EnableAuth(bytes(users.SECRET_BYTES)),
    users.AddUser("gone"),
    users.DeleteUser("gone"),
)


def entry(body, kind=EntryType.COMMAND, session=0, sequence=0, log_time_ms=0):
    return pack([kind, 1, log_time_ms, session, sequence, 0, body])


def holds(commands):
    """Return a log with a hold that has ended before some commands, and one that is in force."""
    begin, renew, end = ([True, [7]], [True, [8, 9]], [False, []])
    before = [entry(pack(change), EntryType.HOLD) for change in (begin, end)]
    after = [entry(pack(begin), EntryType.HOLD), entry(pack(renew), EntryType.HOLD, log_time_ms=5)]
    return [*before, *map(replay.stamped, commands), *after]


def calls(name, **arguments):
    """Return a call as the clients of 0.4 send it, and as today's do."""
    shop = replay.shop("ZraftError")
    return [pack([name, 1, arguments]), encode_call(shop, getattr(shop, name), **arguments)]


def failing(codes):
    return [body for code in codes for body in calls("fail", code=code)]


def holding(value):
    holder = replay.holder(type(value).__name__)
    return entry(encode_call(holder, holder.hold, value=value))


def crowded():
    """Return a log in which the length of the kept results decides when a session is evicted."""
    opening = entry(encode_open(SessionLimits(max_bytes=4000)), EntryType.SESSION)
    sell, fail = calls("sell")[1], calls("fail", code="new(E)")[1]
    log = [opening, opening]  # the sessions 2 and 3
    for number in range(1, 40):
        log += [entry(sell, session=2, sequence=number), entry(fail, session=3, sequence=number)]
    return log


def of_users(commands):
    """Return a log that adds users, and then has commands in the names of the first few ids."""
    log = [entry(pack(change), EntryType.USERS) for change in CHANGES_OF_USERS]
    for number, (body, time_ms) in enumerate(commands):
        log.append(pack([EntryType.COMMAND, 1, time_ms, 0, 0, 0, body, 1 + number % 8]))
    return log


def is_data(kind):
    try:
        Codec(kind)
    except (*MISFITS, NameError):
        return False
    return True


def logs_at(level):
    rng = random.Random(level)
    commands = [(draw(rng, index, index // 2), 10 * index) for index in range(2, 1000)]
    logs = {"store": [entry(body, log_time_ms=time_ms) for body, time_ms in commands]}
    for name in ERRORS:
        logs[f"raising {name}"] = [entry(code.encode()) for code in RAISED]
    if level >= replay.WITH_CLASSES:
        logs |= {f"shop {name}": [*map(entry, failing(RAISED))] for name in ERRORS}
        logs["shop ZraftError"] += map(entry, failing(SEEN))
        logs["crowded NotFound"] = crowded()
    if level >= replay.WITH_SCHEMA:
        logs |= {f"holder {name}": [] for name, kind in TYPES.items() if is_data(kind)}
        logs["holder FaultView"] = [holding(FAULT)]
    if level >= replay.WITH_OBJECTS:
        logs["beside NotFound"] = [entry(encode_addressed("Shop", one)) for one in failing(RAISED)]
    if level >= replay.WITH_USERS:
        logs["users"] = of_users(commands[:200])
    if level >= replay.WITH_DATABASES:
        ledger = replay.ledger()
        logs["ledger Database"] = [entry(encode_call(ledger, ledger.run, s)) for s in STATEMENTS]
    if level >= replay.WITH_HOLDS:
        logs["held NotFound"] = holds(failing(STAMPED))
        logs["beside NotFound"] += holds(encode_addressed("Shop", one) for one in failing(STAMPED))
        logs["raising ZraftError"] += holds(code.encode() for code in STAMPED)
        archive = replay.archive()
        runs = [encode_call(archive, archive.run, sql) for sql in STATEMENTS_OF_LEVEL_8]
        logs["archive Database"] = [*map(replay.stamped, runs)]
    if level >= replay.WITH_ROLLOUTS:  # a member has missed one deploy, and the next is pending
        changes = [True, [7], [8], []], [False, [], [8], [3]], [True, [8], [9], []]
        logs["deployed NotFound"] = [entry(pack(change), EntryType.HOLD) for change in changes]
    return logs


def reports_of(source, level, logs):
    """Return the version of a program, and what it computes from each log."""
    words = [*python(source), replay.__file__]
    return msgspec.msgpack.decode(subprocess.check_output(words, input=pack([level, logs])))


@cache  # several releases have the same level
def todays_report(machine, level, first):
    return replay.replay(machine, level, logs_at(level)[machine], first)


@pytest.mark.parametrize("release", releases_from(1))
@pytest.mark.parametrize(
    "libraries", [pytest.param(name, marks=marks) for name, marks in LIBRARIES.items()]
)
def test_the_same_entries_give_the_same_results_digests_and_snapshots(release, libraries, tmp_path):
    logs, source = logs_at(release.level), unpack(release, tmp_path)
    if libraries == "oldest":
        with_oldest_libraries(source, release)
    version, reports = reports_of(source, release.level, logs)
    assert version == release.version
    assert {name.split()[0] for name in reports} == {name.split()[0] for name in logs}
    if libraries == "oldest" and release.level == replay.WITH_CLASSES:
        del reports["shop ZraftError"]  # at this level, a field raises msgspec's own error
    for machine, old in reports.items():
        first = old["level"] if (version, machine) in GROWN else None
        new = todays_report(machine, release.level, first)
        if libraries == "oldest" and machine.endswith(" Database"):
            old["snapshot"] = new["snapshot"]  # SQLite's file names the version that wrote it
        assert new == old, machine


def test_the_logs_raise_each_exception_and_evict_a_session():
    level = RELEASES[-1].level
    logs = logs_at(level)

    def applied(machine):
        return replay.replay(machine, level, logs[machine])["applied"][1:]

    for name in FATAL:
        with pytest.raises(TYPES[name]):
            replay.replay(f"raising {name}", level, [entry(b"new(E)")])
    for name in ERRORS:
        assert applied(f"raising {name}")[0][1].endswith((name.encode(), b"no"))
        assert name.encode() in applied(f"shop {name}")[0][1]
    assert b"NotFound" in applied("beside NotFound")[0][1]
    assert applied("holder FaultView")[0][:2] == [Code.OK, pack([RETURNED, None])]
    assert Code.SESSION_EXPIRED in [code for code, _, _ in applied("crowded NotFound")]
    assert applied("ledger Database")[0][1] == pack([RETURNED, [[1], [2]]])
    changes = applied("users")[: len(CHANGES_OF_USERS)]
    assert [code for code, _, _ in changes].count(Code.OK) == len(changes) - 3
    assert any(b"permission" in result for _, result, _ in applied("users"))


def test_the_logs_read_the_clock_hide_addresses_and_end_in_a_hold():
    level = RELEASES[-1].level
    logs = logs_at(level)
    for machine in "held NotFound", "beside NotFound", "raising ZraftError":
        report = replay.replay(machine, level, logs[machine])
        assert any(b"2027-01-15 08:00:00+00:00 0x..." in one for _, one, _ in report["applied"])
        assert "hold" in dict(report["snapshot"])
    deployed = replay.replay("deployed NotFound", level, logs["deployed NotFound"])
    assert [name for name, _ in deployed["snapshot"]].count("hold") == 3
    applied = replay.replay("archive Database", level, logs["archive Database"])["applied"]
    rows = [msgspec.msgpack.decode(result)[1] for _, result, _ in applied[1:4]]
    assert rows == [[[8, *["2027-01-15 08:00:00"] * 2]], [], [[1, "große [Äpfel]"]]]
