"""`zraft role`: manage roles, and their rights on keys. Exit 4: no such role or right."""

from typing import Any, NamedTuple

from zraft.cli.errors import usage_error
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of, plural
from zraft.cli.parameters import argument, option
from zraft.cli.shared.users import RoleName, ask, change, print_rights, right_fields
from zraft.cli.shared.values import to_bytes
from zraft.errors import ControlError
from zraft.machine.kv.commands import prefix_end
from zraft.machine.rights import messages
from zraft.machine.rights.needs import OBJECT_PREFIX
from zraft.machine.rights.ranges import KeyRange, Mode, Right
from zraft.text import printable
lazy from zraft.client.recipes.wait_queue import KINDS, recipe_prefix

MODES = {mode.name.lower(): mode for mode in Mode}

app = noun(
    "role",
    "Manage roles: named sets of rights on keys, which you give to users.",
    ["zraft role add shop", "zraft role grant shop readwrite --prefix shop/", "zraft role list"],
)


class Scope(NamedTuple):
    """The flags that name the keys of a right."""

    key: list[str] | None = option("KEY", "One key.")
    prefix: list[str] | None = option("PREFIX", "The keys that begin so; '' for all.")
    between: tuple[str, str] | None = option(
        "START END", "The keys before END; '' for no end.", names="--range"
    )
    names: list[str] | None = option("PREFIX", "Locks and other recipes whose names begin so.")
    classes: list[str] | None = option("CLASS", "A class beside the store.", names="--object")


@command(app, "role add", examples=["zraft role add shop"])
def add(run: CommandContext, role: RoleName) -> None:
    """Add a role without rights."""
    change(run, "role.add", messages.AddRole(role), f"added the role {role}")


@command(app, "role delete", examples=["zraft role delete shop"])
def delete(run: CommandContext, role: RoleName) -> None:
    """Delete a role, and take it from its users."""
    change(run, "role.delete", messages.DeleteRole(role), f"deleted the role {role}")


@command(
    app,
    "role grant",
    examples=[
        "zraft role grant shop readwrite --prefix shop/ --names shop-",
        "zraft role grant shop read --key motd --object Stock",
    ],
)
def grant(
    run: CommandContext,
    role: RoleName,
    mode: str = argument("MODE", "read, write or readwrite."),
    *,
    scope: Scope,
) -> None:
    """Give a role rights. Each replaces the one that it had on the very same keys."""
    if mode not in MODES:
        raise usage_error(f'no mode "{printable(mode)}"', [*MODES], mode)
    rights = [Right(*one, MODES[mode]) for one in _ranges(scope)]
    if any(
        one.endswith("*")
        for one in (*(scope.key or ()), *(scope.prefix or ()), *(scope.names or ()))
    ):
        run.out.warning("* is no wildcard here: it stands for itself")
    done = f"granted {plural(len(rights), 'right')} to {role}"
    change(run, "role.grant", messages.GrantRights(role, tuple(rights)), done)


@command(app, "role revoke", examples=["zraft role revoke shop --prefix shop/"])
def revoke(run: CommandContext, role: RoleName, scope: Scope) -> None:
    """Take rights from a role. Name the keys as they were granted."""
    ranges = _ranges(scope)
    done = f"revoked {plural(len(ranges), 'right')} from {role}"
    change(run, "role.revoke", messages.RevokeRights(role, tuple(ranges)), done)


def _ranges(scope: Scope) -> list[KeyRange]:
    """Return the ranges that the flags name."""
    keys, prefixes, between, names, classes = scope
    starts = [*map(to_bytes, prefixes or ())]
    starts += [recipe_prefix(kind, one).removesuffix(b"/") for one in names or () for kind in KINDS]
    ranges: list[KeyRange] = [(start, prefix_end(start)) for start in starts]
    ranges += [(to_bytes(key), None) for key in keys or ()]
    # A class is known without its module, which `cluster up --object` needs.
    ranges += [(OBJECT_PREFIX + to_bytes(one.rpartition(":")[2]), None) for one in classes or ()]
    if between:
        ranges.append((to_bytes(between[0]), to_bytes(between[1])))
    if not ranges:
        raise ControlError(
            "no keys are named", try_="add --prefix, --key, --range, --names or --object"
        )
    return ranges


@command(app, "role show", examples=["zraft role show shop"])
def show(run: CommandContext, role: RoleName) -> None:
    """Show the rights of a role."""
    found = ask(run, messages.GetRole(role), messages.Role)
    run.out.result(document_of("zraft.role.show/1", **_fields(found)), lambda: _print(run, [found]))


@command(app, "role list", examples=["zraft role list"])
def list_(run: CommandContext) -> None:
    """List the roles with their rights."""
    roles = ask(run, messages.ListRoles(), list[messages.Role])
    document = document_of("zraft.role.list/1", roles=[*map(_fields, roles)])
    run.out.result(document, lambda: _print(run, roles) if roles else run.out.message("no roles"))


def _fields(role: messages.Role) -> dict[str, Any]:
    return {"name": role.name, "rights": [*map(right_fields, role.rights)]}


def _print(run: CommandContext, roles: list[messages.Role]) -> None:
    for role in roles:
        run.out.line(f"role {role.name}, {plural(len(role.rights), 'right')}")
        print_rights(run, role.rights)
