"""A database's command has the same stack on every node, by whichever path it is reached."""

import sqlite3
import sys
from contextlib import closing

import pytest

from tests.releases.class_results import COMMAND_ENTRY, LEVEL_ENTRY, Evaluates, ledger
from tests.support.durable_logs import OnDisk
from zraft.machine.kv import KV
from zraft.machine.levels import NEWEST, encode_class_version
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.replica import Replica
from zraft.protocol.entries import decode_entry, pack

LEVEL = NEWEST.number


def payload(entry_type, body):
    return pack([entry_type, 1, 0, 0, 0, 0, body])


def apply_run(replica, entries):
    return replica.start(replica.applied.index + 1, entries, lambda: 0, 1).results


def apply_run_deeper(replica, entries):
    return apply_run(replica, entries)


def test_a_command_overflows_at_the_same_depth_wherever_it_is_in_a_run():
    kinds = [Evaluates, ledger()]
    with closing(Replica(KV(), objects=kinds)) as replica:
        calls = []
        for index, kind in enumerate(kinds, 1):
            name = kind.__name__
            version = replica.objects.loaded[name].describe(1, with_schema=True, level=LEVEL)
            body = encode_class_version(LEVEL, version._replace(name=name))
            replica.apply(index, payload(LEVEL_ENTRY, body))
            call = encode_addressed(name, encode_call(kind, kind.room, "None"))
            calls.append(decode_entry(payload(COMMAND_ENTRY, call)))
        alone = [result for call in calls for result in apply_run(replica, [call])]
        assert apply_run(replica, 2 * calls) == 2 * alone
        assert apply_run(replica, 2 * calls[::-1]) == 2 * alone[::-1]
        assert apply_run_deeper(replica, calls) == alone


def from_deeper(frames, function, *arguments):
    return from_deeper(frames - 1, function, *arguments) if frames else function(*arguments)


def test_the_stack_of_a_database_without_the_store_does_not_depend_on_the_caller(tmp_path):
    room = OnDisk(ledger(), tmp_path).proxy.room
    assert from_deeper(30, room, "None") == room("None") > sys.getrecursionlimit()


@pytest.mark.parametrize("level", [7, LEVEL])
def test_a_command_that_is_repeated_after_a_rollback_has_the_stack_that_it_had(tmp_path, level):
    node = OnDisk(ledger(), tmp_path, level=level)
    run = node.proxy.run
    room = node.proxy.room("None")
    is_alike = f"abs(room_for(int) - {room}) < 8"  # Python's warm-up shifts it by a few frames
    run(f"self.db.execute('INSERT INTO t VALUES (1, ?)', [{is_alike}])")
    digest = node.runner.digest()
    with pytest.raises(sqlite3.IntegrityError):
        run("self.db.execute('INSERT OR ROLLBACK INTO t (id) VALUES (1)')")
    assert node.runner.digest() == digest
