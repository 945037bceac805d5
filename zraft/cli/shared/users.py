"""How `zraft user`, `zraft role` and `zraft key` reach the table of users, and show its rights."""

import contextlib
from collections.abc import Sequence
from typing import Annotated, Any

from zraft.advice import suggest
from zraft.cli.kv_text.values import encode_text, excerpt, key_fields
from zraft.cli.options import CommandContext
from zraft.cli.output import document_of
from zraft.cli.parameters import argument
from zraft.cli.shared.connect import connected
from zraft.cli.shared.values import shown
from zraft.client.engine.reasons import Reason, reason_of
from zraft.errors import Conflict, ControlError, InvalidCommand, NotFound, ZraftError
from zraft.machine.kv.commands import prefix_end
from zraft.machine.rights import messages
from zraft.machine.rights.ranges import Right
from zraft.protocol.client import Consistency, Flag
from zraft.protocol.entries import pack
from zraft.topology.keys import Role, user_in, user_role

UserName = Annotated[str, argument("USER", "The name of the user.")]
RoleName = Annotated[str, argument("ROLE", "The name of the role.")]


def change(run: CommandContext, verb: str, request: messages.Change, done: str) -> None:
    """Make a change once, and report it as the result of a command such as `user.add`."""
    _call(run, request, Consistency.WRITE)
    run.out.result(document_of(f"zraft.{verb}/1"), lambda: run.out.line(done))


def ask[T](run: CommandContext, query: messages.Query, kind: type[T]) -> T:
    """Return the answer to a query."""
    return messages.decode_answer(_call(run, query, Consistency.LINEARIZABLE), kind)


def named_roles(run: CommandContext, roles: Sequence[str]) -> dict[str, str]:
    """Return how to show each role of an access key: `user:ID` becomes `user:NAME` if possible."""
    users: list[messages.User] = []
    if any(map(user_in, roles)):
        # Only admins may list the users, and the keys are worth showing without the names.
        with contextlib.suppress(ZraftError):
            users = ask(run, messages.ListUsers(), list[messages.User])
    names = {user_role(user.id): f"{Role.USER}:{user.name}" for user in users}
    return {role: names.get(role, role) for role in roles}


def _call(
    run: CommandContext, request: messages.Change | messages.Query, consistency: Consistency
) -> bytes:
    try:
        body = pack(request)
    except UnicodeEncodeError:
        raise ControlError("the name of a user or role has to be UTF-8") from None
    with connected(run, None) as (client, _), client.session() as session:
        try:
            return session.call(body, consistency, flags=Flag.USERS).body
        except InvalidCommand as refusal:
            user, role = getattr(request, "name", ""), getattr(request, "role", "")
            raise _explained(refusal, user, role) from None


def _explained(refusal: InvalidCommand, user: str, role: str) -> ZraftError:
    """Return a refusal in etcd's words as an error with advice."""
    show_user, show_role = suggest("user show", user), suggest("role show", role)
    user, role = excerpt(user), excerpt(role)
    match reason_of(refusal):
        case Reason.USER_NOT_FOUND:
            what = f'no user "{user}"' if user else "you are an admin, so name a user"
            return NotFound(what, try_=suggest("user list"))
        case Reason.ROLE_NOT_FOUND:
            return NotFound(f'no role "{role}"', try_=suggest("role list"))
        case Reason.USER_EXISTS:
            return Conflict(f'there is a user "{user}" already', try_=show_user)
        case Reason.ROLE_EXISTS:
            return Conflict(f'there is a role "{role}" already', try_=show_role)
        case Reason.ROLE_NOT_GRANTED:
            return NotFound(f'"{user}" does not have the role "{role}"', try_=show_user)
        case Reason.RIGHT_NOT_GRANTED:
            why = "only the very range that was granted can be revoked"
            return NotFound(f'"{role}" has no such right', why=why, try_=show_role)
        case Reason.NO_ROOT_USER | Reason.NO_ROOT_ROLE:
            refusal.advice = suggest("user add root --password"), suggest("user grant root root")
        case Reason.LOCKS_OUT:
            refusal.why = "while authentication is enabled, the user root keeps the role root"
            refusal.advice = (suggest("user disable-auth"),)
        case _:
            pass
    return refusal


def right_fields(right: Right) -> dict[str, Any]:
    """Return a right for JSON. Its end is null for one key, and empty for all that follow."""
    end, encoding = (None, "utf-8") if right.end is None else encode_text(right.end, None)
    mode = right.mode.name.lower()
    return {"mode": mode, **key_fields(right.start), "end": end, "end_encoding": encoding}


def print_rights(run: CommandContext, rights: Sequence[Right]) -> None:
    """Print rights with the names of the flags that grant them."""
    for start, end, mode in rights:
        keys = f"key {shown(start)}"
        if end == prefix_end(start):
            keys = f"prefix {shown(start) or repr('')}"
        elif end is not None:
            keys = f"range {shown(start) or repr('')} {shown(end) or repr('')}"
        run.out.line(f"  {mode.name.lower():9}  {keys}")
