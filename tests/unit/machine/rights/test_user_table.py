"""The table of users and roles: its changes, queries, limits and snapshots."""

from zlib import crc32

import pytest

from tests.support.users import ENABLE, UsersLog, under
from zraft.core.model import EntryType
from zraft.errors import DecodeError, VersionError
from zraft.machine.authorized_keys import AddKey
from zraft.machine.base import CommandError
from zraft.machine.rights import messages as m
from zraft.machine.rights import refusals, table
from zraft.machine.rights.ranges import Mode, Right
from zraft.protocol.client import ANONYMOUS
from zraft.protocol.entries import pack
from zraft.protocol.wire import MAX_RESULT_BYTES


def ask(log, query, user=0, kind=object):
    code, body = log.replica.guard.query_users(user, pack(query))
    return body.decode() if code else m.decode_answer(body, kind)


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (m.AddUser(""), refusals.USER_EMPTY),
        (m.AddRole(""), refusals.ROLE_EMPTY),
        (m.AddUser("app"), refusals.USER_EXISTS),
        (m.AddRole("app"), refusals.ROLE_EXISTS),
        (m.AddUser("é" * 129), refusals.LONG_NAME),
        (m.AddRole("x" * 100_000), refusals.LONG_NAME),
        (m.SetPassword("x", b""), refusals.USER_NOT_FOUND),
        (m.GrantRole("app", "x"), refusals.ROLE_NOT_FOUND),
        (m.RevokeRole("app", "root"), refusals.ROLE_NOT_GRANTED),
        (m.RevokeRights("app", ((b"a/", None),)), refusals.RIGHT_NOT_GRANTED),
        (m.GrantRights("app", (under(b"x"), Right(b"b", b"a", 1))), refusals.EMPTY_RANGE),
        (m.GrantRights("app", (Right(b"", None, 1),)), refusals.EMPTY_RANGE),
        (m.GrantRights("app", (Right(b"a", None, 4),)), refusals.MALFORMED),
        (m.GrantRights("app", (under(b"a" * 8193),)), refusals.MALFORMED),
        (m.EnableAuth(b""), refusals.MALFORMED),
        (m.GetAuth(), refusals.MALFORMED),
        (m.DeleteUser("root"), refusals.LOCKS_OUT),
        (m.DeleteRole("root"), refusals.LOCKS_OUT),
        (m.RevokeRole("root", "root"), refusals.LOCKS_OUT),
    ],
)
def test_a_refused_change_changes_nothing(change, text):
    log = UsersLog()
    log.add("app", under(b"a/"))
    log.change(*ENABLE)
    before = log.replica.users.digest, [*log.replica.users.freeze()]
    assert log.refusal(change) == text
    assert (log.replica.users.digest, [*log.replica.users.freeze()]) == before


@pytest.mark.parametrize("body", [b"", b"\x92\x40\xa1\xff", b"\x92\x4a" + b"\x91" * 5000])
def test_malformed_bytes_are_a_result(body):
    assert UsersLog().refusal(body, kind=EntryType.USERS) == refusals.MALFORMED


def test_enabling_needs_root_keeps_the_first_secret_and_never_locks_out_the_owner():
    log = UsersLog()
    assert log.refusal(ENABLE[2]) == refusals.NO_ROOT_USER
    assert log.refusal(ENABLE[0], ANONYMOUS) == ""
    assert log.refusal(ENABLE[2]) == refusals.NO_ROOT_ROLE
    log.change(*ENABLE[1:], m.EnableAuth(bytes(32)))
    assert ask(log, m.GetAuth(), kind=m.AuthState).secret == b"s" * 32
    assert log.refusal(m.DisableAuth(), ANONYMOUS) == refusals.NO_USER
    assert ask(log, m.GetAuth(), ANONYMOUS) == refusals.NO_USER
    log.change(m.DisableAuth(), m.DeleteUser("root"))


def test_a_limited_user_sees_only_itself_and_no_secret():
    log = UsersLog()
    app, other = log.add("app", under(b"a/")), log.add("other")
    log.change(*ENABLE)
    for query in m.GetUser("app"), m.GetUser(), m.GetUser("app", other):
        info = ask(log, query, app, m.UserInfo)
        assert (info.user.id, info.user.password_hash, info.rights) == (app, b"", [under(b"a/")])
    assert ask(log, m.GetAuth(), app, m.AuthState).secret == b""
    assert ask(log, m.GetRole("app"), app, m.Role).rights == (under(b"a/"),)
    others = m.GetUser("other"), m.GetUser("x"), m.GetUser(id=other), m.GetRole("other")
    for query in *others, m.ListUsers(), m.ListRoles():
        assert ask(log, query, app) == refusals.NO_ADMIN
    assert log.refusal(m.GrantRole("app", "root"), app) == refusals.NO_ADMIN


def test_a_grant_replaces_that_of_its_range_and_a_deleted_role_leaves_its_users():
    log = UsersLog()
    log.add("app", under(b"b"), under(b"a"))
    log.change(m.GrantRights("app", (under(b"b", Mode.READ),)))
    assert log.replica.users.roles["app"].rights == (under(b"a"), under(b"b", Mode.READ))
    log.change(m.DeleteRole("app"), m.AddRole("app"))
    assert log.replica.users.users["app"].roles == ()


def test_no_id_returns_even_after_a_snapshot():
    log = UsersLog()
    app = log.add("app")
    first = log.replica.users.users["app"].password_id
    log.change(m.SetPassword("app", b"hash"))
    used = {first, *log.replica.users.by_id}
    assert ask(log, m.GetAuth(), first) == refusals.UNKNOWN_USER
    assert app in log.replica.users.by_id
    log.change(m.DeleteUser("app"))
    log.restore()
    log.change(m.AddUser("app", b"hash"))
    assert used.isdisjoint(log.replica.users.by_id)


def test_a_snapshot_is_frozen_and_the_digest_covers_the_rights():
    one, other = UsersLog(), UsersLog()
    one.add("app", under(b"a"))
    other.add("app", under(b"b"))
    assert one.replica.digest() != other.replica.digest()
    digest, chunks = one.replica.users.digest, one.replica.users.freeze()
    one.change(m.DeleteRole("app"))
    assert table.UserTable.thaw(chunks).digest == digest
    with pytest.raises(VersionError):
        table.UserTable.thaw([pack([2, 1, 1, b""])])
    with pytest.raises(DecodeError):
        table.UserTable.thaw([b"x"])


def test_below_the_level_there_are_no_users_and_no_section():
    log = UsersLog(level=6)
    log.change(m.AddUser("app"))
    assert log.refusal(pack([1, b"k", b""]), 2) == ""
    assert log.replica.users.digest == 0
    for replica in log.replica, UsersLog().replica:
        assert "users" not in dict(replica.snapshot())


@pytest.mark.parametrize("role", [b"user", b"user:0", b"user:1", b"user:9", b"user:02", b"\xff"])
def test_a_key_names_a_user_that_exists(role):
    log = UsersLog()
    assert log.add("app") == 2
    assert log.refusal(pack(AddKey(bytes(32), role, b"", 0, 0)), kind=EntryType.ACCESS)
    assert not log.refusal(pack(AddKey(bytes(32), b"user:2", b"", 0, 0)), kind=EntryType.ACCESS)


@pytest.mark.slow
def test_the_table_has_limits_and_its_answers_fit_into_a_frame():
    users = table.UserTable()
    for number in range(table.MAX_USERS):
        users.change(m.AddUser(f"user-{number}", bytes(60)))
        users.change(m.AddRole(f"role-{number}"))
    rights = tuple(under(b"%d/" % number) for number in range(table.MAX_RIGHTS))
    huge = tuple(under(b"%08000d" % number) for number in range(150))
    with pytest.raises(CommandError, match=refusals.FULL):
        users.change(m.GrantRights("role-0", huge))
    users.change(m.GrantRights("role-0", rights))
    for change in m.AddUser("x"), m.AddRole("x"), m.GrantRights("role-1", rights[:1]):
        with pytest.raises(CommandError, match=refusals.FULL):
            users.change(change)
    for number in range(table.MAX_ROLES_OF_USER):
        users.change(m.GrantRole("user-0", f"role-{number}"))
    with pytest.raises(CommandError, match=refusals.MANY_ROLES):
        users.change(m.GrantRole("user-0", "root"))
    assert table.UserTable.thaw(users.freeze()).digest == users.digest
    assert table.MAX_BYTES < MAX_RESULT_BYTES


def test_the_replicated_bytes_of_level_7_stay():
    log = UsersLog()
    log.add("app", under(b"a/"))
    log.change(*ENABLE)
    texts = sorted(text for name, text in vars(refusals).items() if name.isupper())
    users = log.replica.users
    assert crc32(pack([texts, users.digest, *users.freeze(), *log.payloads[1:]])) == 4026368681
