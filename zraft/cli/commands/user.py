"""`zraft user`: manage users, their passwords and their roles. Exit 4: no such user or role."""

import os
import sys
from typing import Any
lazy from getpass import getpass

from zraft.advice import suggest
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of
from zraft.cli.parameters import argument, switch
from zraft.cli.shared.users import RoleName, UserName, ask, change, print_rights, right_fields
from zraft.errors import ControlError
from zraft.machine.rights import messages
from zraft.text import printable
lazy from zraft.etcd.passwords import COUNTED_BYTES, hash_password
lazy from zraft.inputs.files import STDIN, read_text

MAX_INPUT_BYTES = 4096

app = noun(
    "user",
    "Manage users, whose roles limit them to some keys.",
    ["zraft user add app", "zraft user grant app shop", "zraft key add web --user app > web.zraft"],
)


@command(app, "user add", examples=["zraft user add app", "zraft user add app --password < file"])
def add(
    run: CommandContext,
    user: UserName,
    password: bool = switch("Ask for a password, or read it from the input."),
) -> None:
    """Add a user without roles. Only etcd's clients use a password."""
    if ":" in user:  # etcdctl's way to give a password, which must not become a public name
        raise ControlError("a user's name has no colon", try_=suggest("user add USER --password"))
    if user != user.strip():  # lists would show it like another user
        run.out.warning(f'"{printable(user)}" begins or ends with a space, which is part of it')
    request = messages.AddUser(user, _new_hash(run) if password else b"")
    change(run, "user.add", request, f"added the user {user}")


@command(app, "user passwd", examples=["zraft user passwd app", "zraft user passwd app < file"])
def passwd(run: CommandContext, user: UserName) -> None:
    """Ask for a new password, or read it from the input. The user's tokens stop working."""
    request = messages.SetPassword(user, _new_hash(run))
    change(run, "user.passwd", request, f"{user} has a new password")


def _new_hash(run: CommandContext) -> bytes:
    password = _read_password(run).encode(errors="surrogateescape")
    if not password or b"\n" in password:
        raise ControlError("a password is one line that is not empty; nothing changed")
    if password.decode(errors="ignore").encode() != password:
        run.out.warning(
            "the password is not UTF-8, and is stored as these bytes, so typing it will fail;"
            " convert the file first: iconv -f WINDOWS-1252 -t UTF-8"
        )
    if len(password) > COUNTED_BYTES:
        run.out.warning(f"only the first {COUNTED_BYTES} bytes of a password count")
    return hash_password(password)


def _read_password(run: CommandContext) -> str:
    if sys.stdin is None or not sys.stdin.isatty():
        text = read_text(STDIN, what="the password", limit_bytes=MAX_INPUT_BYTES, keep_bytes=True)
        return text.rstrip("\n")
    if run.no_input:
        raise ControlError("--no-input forbids asking for the password", try_="add: < FILE")
    try:
        password = getpass()
        if getpass("Again: ") != password:
            raise ControlError("the two passwords differ; nothing changed")
    except EOFError:
        return ""
    return password


@command(app, "user delete", examples=["zraft user delete app"])
def delete(run: CommandContext, user: UserName) -> None:
    """Delete a user. Its tokens and access files never work again; its data stays."""
    change(run, "user.delete", messages.DeleteUser(user), f"deleted the user {user}")


@command(app, "user grant", examples=["zraft user grant app shop", "zraft user grant ops root"])
def grant(run: CommandContext, user: UserName, role: RoleName) -> None:
    """Give a user a role. The role root covers all keys, and the management of users."""
    change(run, "user.grant", messages.GrantRole(user, role), f"{user} has the role {role}")


@command(app, "user revoke", examples=["zraft user revoke app shop"])
def revoke(run: CommandContext, user: UserName, role: RoleName) -> None:
    """Take a role from a user."""
    done = f"{user} no longer has the role {role}"
    change(run, "user.revoke", messages.RevokeRole(user, role), done)


@command(app, "user show", examples=["zraft user show app", "zraft user show"])
def show(
    run: CommandContext,
    user: str = argument("USER", "Default: that of your key.", default=""),
) -> None:
    """Show a user's roles, and the rights that they give."""
    info = ask(run, messages.GetUser(user), messages.UserInfo)
    rights = [*map(right_fields, info.rights)]
    document = document_of("zraft.user.show/1", **_fields(info.user), rights=rights)

    def human() -> None:
        run.out.line(f"user {info.user.name}, roles: {_roles(info.user)}")
        print_rights(run, info.rights)

    run.out.result(document, human)


@command(app, "user list", examples=["zraft user list"])
def list_(run: CommandContext) -> None:
    """List the users, and say whether etcd's authentication is enabled."""
    users = ask(run, messages.ListUsers(), list[messages.User])
    is_enabled = ask(run, messages.GetAuth(), messages.AuthState).is_enabled
    document = document_of(
        "zraft.user.list/1", auth_enabled=is_enabled, users=[*map(_fields, users)]
    )

    def human() -> None:
        rows = [
            (one.name, str(one.id), "yes" if one.password_id else "no", _roles(one))
            for one in users
        ]
        run.out.table(("USER", "ID", "PASSWORD", "ROLES"), rows)
        run.out.message(f"etcd's authentication is {'enabled' if is_enabled else 'not enabled'}")

    run.out.result(document, human)


def _fields(user: messages.User) -> dict[str, Any]:
    has_password = user.password_id > 0
    return {"name": user.name, "id": user.id, "has_password": has_password, "roles": [*user.roles]}


def _roles(user: messages.User) -> str:
    return ", ".join(user.roles) or "none"


@command(app, "user enable-auth", examples=["zraft user enable-auth"])
def enable_auth(run: CommandContext) -> None:
    """Make every etcd port ask for credentials. It needs a user root with the role root."""
    request = messages.EnableAuth(os.urandom(messages.SECRET_BYTES))
    change(run, "user.enable-auth", request, "authentication is enabled")


@command(app, "user disable-auth", examples=["zraft user disable-auth"])
def disable_auth(run: CommandContext) -> None:
    """Open the etcd ports again that only enable-auth protects. Users' keys stay limited."""
    change(run, "user.disable-auth", messages.DisableAuth(), "authentication is disabled")
