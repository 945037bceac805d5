"""Rights in the log: each way of applying an entry checks them alike."""

import random

import pytest

from tests.support.users import UsersLog, under
from zraft.core.model import EntryType
from zraft.machine.kv import commands as kv
from zraft.machine.kv import refusals as of_store
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.store import KV
from zraft.machine.objects.addressed import NO_CLASS, Fence, encode_addressed
from zraft.machine.replica import Replica
from zraft.machine.rights import messages as m
from zraft.machine.rights.needs import needs_of
from zraft.machine.rights.ranges import Mode, Right
from zraft.machine.rights.refusals import NO_RIGHT, UNKNOWN_USER
from zraft.machine.session_ops import SessionLimits, SessionOp, encode_op, encode_open
from zraft.protocol.client import Code
from zraft.protocol.entries import decode_each


def guarded_put(key, *, compared=None, otherwise=None):
    guard = kv.Compare(kv.Target.MOD_REVISION, kv.Relation.EQUAL, compared or key, 0)
    return kv.encode_txn(kv.Txn([guard], [kv.Set(key, b"")], [kv.Range(otherwise or key, None)]))


def open_session(log, user):
    return log.apply(encode_open(SessionLimits()), user, kind=EntryType.SESSION).index


def test_a_change_of_rights_holds_for_the_next_entry():
    log, put = UsersLog(), kv.encode_put(b"a/1", b"")
    app = log.add("app", under(b"a/"))
    for change, refusal in [
        (m.AddRole("other"), ""),
        (m.GrantRights("app", (under(b"a/", Mode.READ),)), NO_RIGHT),
        (m.GrantRole("app", "root"), ""),
        (m.RevokeRole("app", "root"), NO_RIGHT),
        (m.GrantRights("app", (under(b""),)), ""),
        (m.DeleteRole("app"), NO_RIGHT),
        (m.DeleteUser("app"), UNKNOWN_USER),
    ]:
        log.change(change)
        assert log.refusal(put, app) == refusal, change


def test_all_keys_do_not_make_an_admin():
    log = UsersLog()
    app = log.add("app", Right(b"\0", b"", Mode.READWRITE))  # as etcd spells it
    assert log.refusal(kv.encode_raise(5), app) == ""
    assert log.refusal(kv.encode_raise(9), log.add("small", under(b"a"))) == NO_RIGHT
    for command in kv.encode_bounds(Bounds()), kv.encode_expire([1]), kv.encode_advance(1):
        assert log.refusal(command, app) == NO_RIGHT
    assert log.refusal(b"\x91\x63", app) == of_store.UNKNOWN_COMMAND
    assert needs_of(object()).is_admin
    assert needs_of(kv.Txn([], [], [kv.Txn([], [object()])])).is_admin


def test_a_lease_needs_a_right_on_each_of_its_keys():
    log = UsersLog()
    app = log.add("app", under(b"a"), under(b"c"))
    assert log.refusal(kv.encode_grant(5000, 7), app) == ""
    uses = [kv.encode_set(kv.Set(key, b"", 7)) for key in (b"a", b"c")] + [kv.encode_renew([7])]
    assert [log.refusal(one, app) for one in uses] == ["", "", ""]
    log.apply(kv.encode_set(kv.Set(b"b", b"", 7)))
    log.restore()
    assert {log.refusal(one, app) for one in [*uses, kv.encode_revoke(7)]} == {NO_RIGHT}
    assert log.replica.guard.query_refusal(app, kv.encode_lease_query(7))


def test_a_class_has_a_key_and_a_fence_is_read():
    log = UsersLog()
    app = log.add("app", under(b"zraft/object/Shop"), under(b"zraft/object/Bank", Mode.READ))
    assert log.refusal(encode_addressed("Shop", b""), app).startswith(NO_CLASS)
    assert log.refusal(encode_addressed("Shop", b"", Fence(b"lock", 1)), app) == NO_RIGHT
    assert log.refusal(encode_addressed("Bank", b""), app) == NO_RIGHT
    assert not log.replica.guard.query_refusal(app, encode_addressed("Bank", b""))
    assert log.replica.guard.query_refusal(app, encode_addressed("Mail", b""))


def test_another_machine_needs_all_keys():
    log, put = UsersLog(machine=type("Own", (KV,), {})), kv.encode_put(b"a", b"")
    app = log.add("app", under(b"a"))
    assert log.refusal(put, app) == NO_RIGHT
    assert log.replica.guard.query_refusal(app, kv.encode_get(b"a"))
    assert log.refusal(put, log.add("all", under(b""))) == ""


def test_a_session_belongs_to_its_user_and_a_repeat_gets_its_first_result():
    log, incr = UsersLog(), kv.encode_incr(b"a", 1)
    app, other = log.add("app", under(b"a")), log.add("other", under(b"a"))
    name, owners = (open_session(log, app), 1), (open_session(log, 0), 1)
    first = log.apply(incr, app, name=name)
    assert [log.refusal(m.DeleteRole("app"), name=owners) for _ in range(2)] == ["", ""]
    log.restore()
    for foreign in name, owners:
        assert log.replica.sessions.find(*foreign, other) is None
        assert log.apply(incr, other, name=foreign).code == Code.SESSION_EXPIRED
        for op in SessionOp.RESOLVE, SessionOp.KEEP, SessionOp.CLOSE:
            outcome = log.apply(encode_op(op), other, kind=EntryType.SESSION, name=foreign)
            assert outcome.code == Code.SESSION_EXPIRED
    assert log.apply(incr, app, name=name) == first


def test_a_guarded_put_needs_what_any_transaction_needs():
    log = UsersLog()
    app = log.add("app", under(b"a"), under(b"w", Mode.WRITE), under(b"r", Mode.READ))
    elsewhere = guarded_put(b"a", compared=b"x"), guarded_put(b"a", otherwise=b"x")
    for command in guarded_put(b"w"), guarded_put(b"r"), *elsewhere:
        assert log.refusal(command, app) == NO_RIGHT
    assert log.refusal(guarded_put(b"a"), app) == ""


@pytest.mark.parametrize("seed", range(6))
def test_runs_give_the_results_of_single_entries(seed):
    rng, log = random.Random(seed), UsersLog()
    users = [0, log.add("app", under(b"a"), under(b"c")), log.add("all", under(b"")), 99]
    sessions = {user: open_session(log, user) * (seed % 3 == 0) for user in users}
    for number in range(1, 400):
        user = rng.choices(users, (3, 40, 3, 1))[0]
        key = rng.choices((b"a", b"b", b"c"), (20, 1, 20))[0] + b"%d" % number
        session = sessions[user if rng.random() < 0.97 else 0]
        body = guarded_put(key) if seed % 2 else kv.encode_put(key, b"")
        log.apply(body, user, name=(session, number))
    twin, entries, longest = Replica(KV()), decode_each(log.payloads), 0
    while (at := twin.applied.index) < len(entries):
        outcome = twin.start(at + 1, entries[at : at + rng.randrange(1, 30)], lambda: 0, 0)
        longest = max(longest, len(outcome.results))
    assert longest >= 8, "without time left, only a plan applies several"
    assert twin.digest() == log.replica.digest()
