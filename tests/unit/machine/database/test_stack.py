"""A run measures its stack once, but a database's commands begin deeper in it than a class's."""

from contextlib import closing

from tests.releases.class_results import COMMAND_ENTRY, LEVEL_ENTRY, Evaluates, ledger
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
