"""`zraft key`: add, list and revoke the keys that give remote access to a cluster."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zraft.advice import suggest
from zraft.cli.errors import EXIT_OK, usage_error
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import Cell
from zraft.cli.stdout import make_file_private
from zraft.errors import ControlError
from zraft.inputs.text import printable
from zraft.topology.keys import Role, user_role

if TYPE_CHECKING:
    from zraft.cli.commands.key.etcd import EtcdCredential
    from zraft.topology.addresses import KnownMembers

app = noun(
    "key",
    "Give other machines access to a cluster, and revoke it.",
    [
        "zraft key add laptop --role client > prod.zraft",
        "zraft key list",
        "zraft key revoke laptop",
    ],
)

TIMEOUT_MS = 10_000
ROLES = (Role.CLIENT, Role.READER, Role.ADMIN)
MAY = {Role.CLIENT: "read and write", Role.READER: "read", Role.ADMIN: "do everything"}


@command(
    app,
    "key add",
    examples=[
        "zraft key add laptop --role client > prod.zraft",
        "zraft key add ops --role admin > prod.zraft",
        "zraft key add web --user app > web.zraft",
        "zraft key add patroni --etcd-password",
        "zraft key add kube --etcd-certificate kube.pem",
        "zraft key add kube --etcd-common-name kube-apiserver-etcd-client",
    ],
)
def add(
    run: CommandContext,
    label: Annotated[str, typer.Argument(metavar="LABEL", help="A name for the key.")],
    role: Annotated[
        str,
        typer.Option("--role", metavar="ROLE", help="client, reader, or admin: all commands."),
    ] = "client",
    etcd_password: Annotated[
        bool,
        typer.Option("--etcd-password", help="Print a password for the etcd API instead."),
    ] = False,
    etcd_certificate: Annotated[
        Path | None,
        typer.Option(
            "--etcd-certificate",
            metavar="FILE",
            help="Accept this client certificate at the etcd API instead.",
        ),
    ] = None,
    etcd_common_name: Annotated[
        str | None,
        typer.Option(
            "--etcd-common-name",
            metavar="NAME",
            help="Accept every certificate of --etcd-ca with this common name instead.",
        ),
    ] = None,
    user: Annotated[
        str | None, typer.Option("--user", metavar="USER", help="Limit it to this user's rights.")
    ] = None,
) -> int:
    """Create a key and print the file that gives access with it.

    Move the file to the other machine and install it there: zraft cluster use prod.zraft.
    """
    from msgspec.structs import replace

    from zraft.cluster.connect.credentials import render_access_file
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.keyring import MAX_LABEL, add_key

    role = role.strip().lower()
    if role not in ROLES:
        raise usage_error(f'--role: no role "{printable(role)}"', ROLES, role)
    if not label.isprintable() or not 0 < len(label.encode()) <= MAX_LABEL or " " in label:
        raise ControlError(
            f'"{printable(label)}" cannot name a key',
            why=f"a label is one word of up to {MAX_LABEL} bytes",
        )
    credentials = etcd_password + (etcd_certificate is not None) + (etcd_common_name is not None)
    if credentials > 1:
        raise ControlError(
            "--etcd-password, --etcd-certificate and --etcd-common-name exclude each other",
            try_="add two keys, each with its own label",
        )
    if user is not None and (credentials or role != Role.CLIENT):
        raise ControlError(
            "--user excludes --role and the flags for etcd",
            why="a user has its own roles and password, and a certificate with its name proves it",
            try_=suggest("user --help"),
        )
    if credentials:
        credential = etcd_credential(run, label, etcd_certificate, etcd_common_name)
        return add_etcd_credential(run, label, Role(role), credential)
    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working("adding a key"):
        user_id = 0 if user is None else _id_of(run, user)
        access = add_key(cluster, label, Role(role), run.timeout_ms(TIMEOUT_MS), user=user_id)
    text = render_access_file(replace(access, user=user or ""))
    document = {
        "schema": "zraft.key.add/1",
        "ok": True,
        "label": label,
        "role": user_role(user_id) if user_id else role,
        "key": access.key_pair.public.hex(),
        "file": text,
    }
    make_file_private(run.out.stdout)
    run.out.result(document, lambda: run.out.value(text.rstrip("\n")))
    may = f"act as the user {user}" if user else MAY[Role(role)]
    run.out.message(
        f"The holder of this file can {may}. To revoke: " + suggest("key revoke", label)
    )
    return EXIT_OK


def _id_of(run: CommandContext, user: str) -> int:
    from zraft.cli.shared.users import ask
    from zraft.machine.rights.messages import GetUser, UserInfo

    return ask(run, GetUser(user), UserInfo).user.id


def etcd_credential(
    run: CommandContext, label: str, certificate: Path | None, common_name: str | None
) -> EtcdCredential:
    """Return the credential that the flags ask for; without either, a new password."""
    from zraft.cli.commands.key.etcd import listed_certificate, listed_name, new_password

    if certificate is not None:
        return listed_certificate(run, certificate)
    if common_name is not None:
        return listed_name(run, common_name, run.timeout_ms(TIMEOUT_MS))
    make_file_private(run.out.stdout)
    return new_password(label)


def add_etcd_credential(
    run: CommandContext, label: str, role: Role, credential: EtcdCredential
) -> int:
    """Authorize a credential. A password is printed, only this once."""
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.keyring import add_row
    from zraft.machine.levels import WITH_NEW_CREDENTIALS
    from zraft.protocol.node import NewKey

    key, holder, details, warnings = credential
    cluster = Cluster.open(run.cluster, run.environ)
    is_ipc = cluster.file.transport == "ipc"
    level = WITH_NEW_CREDENTIALS if is_ipc or "common_name" in details else 0
    with run.out.working("adding a key"):
        new = NewKey(key=key, role=role, label=label)
        known = add_row(cluster, new, run.timeout_ms(TIMEOUT_MS), level=level)
    document = {"schema": "zraft.key.add/1", "ok": True, "label": label, "role": role, "key": key}
    line = details.get("password", f"added {label} ({role})")
    run.out.result({**document, **details, "warnings": warnings}, lambda: run.out.line(line))
    for warning in warnings:
        run.out.warning(warning)
    run.out.message(f"{holder} can {MAY[role]}. To revoke: " + suggest("key revoke", label))
    if is_ipc and len(known.keys) == 1:
        run.out.message("Other certificates of the CA are refused unless you add them, too.")
    return EXIT_OK


@command(app, "key list", examples=["zraft key list", "zraft key list --json"])
def list_(run: CommandContext) -> int:
    """List the keys that have access: hosts, machines, invitations."""
    from zraft.cli.shared.users import named_roles
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.keyring import known_keys

    cluster = Cluster.open(run.cluster, run.environ)
    document = keys_document(known_keys(cluster, run.timeout_ms(TIMEOUT_MS)))

    def human() -> None:
        named = named_roles(run, [key["role"] for key in document["keys"]])
        rows: list[list[Cell]] = [
            [
                key["label"],
                named[key["role"]],
                key["key"][:16] + "…",
                " ".join(key["nodes"]) or "–",
            ]
            for key in document["keys"]
        ]
        run.out.table(("LABEL", "ROLE", "KEY", "NODES"), rows)

    run.out.result(document, human)
    return EXIT_OK


def keys_document(known: KnownMembers) -> dict[str, Any]:
    """Return the document of `key list`: hosts first."""
    from zraft.topology.addresses import NodeAddress

    hosts: dict[str, dict[str, Any]] = {}
    for member in known.members:
        if member.key:
            address = NodeAddress.parse(member.address).host
            host = {"label": address, "role": Role.HOST, "key": member.key, "nodes": []}
            hosts.setdefault(member.key, host)["nodes"].append(member.name)
    others = [
        {"label": key.label, "role": key.role, "key": key.key, "nodes": []} for key in known.keys
    ]
    return {"schema": "zraft.key.list/1", "ok": True, "keys": [*hosts.values(), *others]}


@command(app, "key revoke", examples=["zraft key revoke laptop", "zraft key revoke 3f9a01c2d4"])
def revoke(
    run: CommandContext,
    which: Annotated[
        str,
        typer.Argument(metavar="LABEL", help="The label, or the first digits of a key."),
    ],
) -> int:
    """Refuse a key from now on, on all nodes. It can't be undone, but you can add a new one."""
    from zraft.cli.shared.users import named_roles
    from zraft.cluster.control import Cluster
    from zraft.cluster.provision.keyring import revoke_keys

    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working("revoking"):
        gone = revoke_keys(cluster, which, run.timeout_ms(TIMEOUT_MS))
    document = {
        "schema": "zraft.key.revoke/1",
        "ok": True,
        "revoked": [{"label": one.label, "role": one.role, "key": one.key} for one in gone],
    }

    def human() -> None:
        roles = ", ".join(sorted(named_roles(run, [key.role for key in gone]).values()))
        count = "" if len(gone) == 1 else f", {len(gone)} keys"
        run.out.line(f"revoked {gone[0].label} ({roles}{count})")

    run.out.result(document, human)
    return EXIT_OK
