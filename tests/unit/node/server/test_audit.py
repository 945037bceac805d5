"""The audit trail of a node, and the notes beside its refusals."""

import pytest

from tests.support import server_bench
from tests.support.users import ENABLE, under
from tests.unit.node.server.test_users import APP, GET, PUT, READ, change, started
from zraft.events.catalog import EVENTS
from zraft.events.throttle import LINES_PER_SUBJECT, LINES_PER_WINDOW, WINDOW_MS, Throttle
from zraft.machine.kv import commands as kv
from zraft.machine.rights import messages as m
from zraft.machine.rights import table
from zraft.machine.rights.refusals import FULL, NO_RIGHT
from zraft.protocol.client import ANONYMOUS, Consistency, Flag, as_user
from zraft.protocol.entries import pack

WRITE = Consistency.WRITE


@pytest.fixture
def lines(monkeypatch):
    """The sentences of the audit events that the nodes of a bench write."""
    written = []

    def report(event, /, **fields):
        if event in {"users.changed", "keys.changed", "access.refused"}:
            written.append(EVENTS[event].template.format_map(fields))

    monkeypatch.setattr(server_bench, "ignore", report)
    return written


def test_each_change_names_who_asked_for_what_and_no_secret(lines):
    bench = started(1)
    change(
        bench, *ENABLE, m.SetPassword("app", b"HASH"), m.AddUser("app"), m.GrantRole("app", "root")
    )
    bench.request(1, pack(m.DeleteUser("app")), flags=as_user(2) | Flag.USERS)
    bench.settle()
    assert (
        lines[2]
        == '(admin) changed the users: grant rights (role "app", readwrite on the prefix "a")'
    )
    assert lines[-4:] == [
        "(admin) changed the users: enable auth (the cluster)",
        '(admin) changed the users: set password (user "app")',
        '(admin) changed the users: grant role (user "app", role "root")',
        'app changed the users: delete user (user "app")',
    ]


def test_a_change_by_a_caller_without_credentials_is_not_put_down_to_an_admin(lines):
    bench = started(1)
    bench.request(1, pack(m.GrantRole("app", "root")), flags=as_user(ANONYMOUS) | Flag.USERS)
    bench.settle()
    assert lines[-1] == '(anonymous) changed the users: grant role (user "app", role "root")'


@pytest.mark.parametrize(
    ("body", "consistency", "operation", "missing"),
    [
        (kv.encode_put(b"b\n", b"VALUE"), WRITE, "put", 'write on the key "b\\n"'),
        (kv.encode_range(kv.Range(b"a", b"c")), READ, "range", 'read on the range from "a" to "c"'),
        (kv.encode_list_leases(), READ, "list leases", "read on all keys"),
        (kv.encode_revoke(7), WRITE, "revoke", f"write on the keys of the lease {7:016x}"),
        (kv.encode_lease_query(7), READ, "lease query", f"read on the keys of the lease {7:016x}"),
    ],
)
def test_a_refusal_is_one_event_and_has_a_note(lines, body, consistency, operation, missing):
    bench = started()
    for command in kv.encode_grant(9000, 7), kv.encode_set(kv.Set(b"unnamed", b"", 7)):
        bench.request(bench.leader(), command)
    bench.run_for(60)
    lines.clear()
    request = bench.request(bench.follower(), body, consistency=consistency, flags=APP)
    bench.run_for(60)
    reply = bench.only_answer(request)
    assert (reply.body.decode(), reply.note.decode()) == (NO_RIGHT, f"app needs {missing}")
    assert "note=b'app needs" in repr(reply)
    assert lines == [f"refused {operation} of app, which needs {missing}"]


def test_a_flood_of_refusals_hides_no_other_user(lines):
    bench = started(1)
    lines.clear()
    asked = [bench.request(1, GET, consistency=READ, flags=as_user(4)) for _ in range(50)]
    bench.request(1, pack(m.AddUser("x", b"HASH")), flags=APP | Flag.USERS)
    bench.request(1, PUT, flags=as_user(99))
    bench.settle()
    assert all(bench.only_answer(request).note for request in asked)
    assert len(lines) == LINES_PER_SUBJECT + 2
    assert [line for line in lines if "of other" not in line] == [
        'refused add user (user "x") of app, which needs the role root',
        "refused put of (unknown), which needs credentials that are still valid",
    ]


def test_the_throttle_limits_all_subjects_together_and_counts_what_it_leaves_out():
    throttle = Throttle()
    answers = [throttle.admit(str(number), 0) for number in range(LINES_PER_WINDOW + 3)]
    assert answers == [0] * LINES_PER_WINDOW + [None] * 3
    assert [throttle.admit("0", now_ms) for now_ms in (WINDOW_MS - 1, WINDOW_MS)] == [None, 4]


@pytest.mark.parametrize(
    ("limit", "value", "request_", "note"),
    [
        ("MAX_USERS", 2, m.AddUser("x"), "2 users"),
        ("MAX_ROLES", 2, m.AddRole("x"), "2 roles"),
        ("MAX_RIGHTS", 2, m.GrantRights("app", (under(b"x"),)), "2 rights"),
        ("MAX_BYTES", 1, m.AddRole("x"), "MiB"),
    ],
)
def test_a_full_table_names_the_limit_that_was_reached(monkeypatch, limit, value, request_, note):
    bench = started(1)
    monkeypatch.setattr(table, limit, value)
    (asked,) = change(bench, request_)
    bench.settle()
    assert bench.only_answer(asked).body.decode() == FULL
    assert note in bench.only_answer(asked).note.decode()
