"""`zraft key`: add, list and revoke the keys that give remote access to a cluster."""

from pathlib import Path

lazy from msgspec.structs import replace

from zraft.advice import suggest
from zraft.cli.errors import EXIT_OK, usage_error
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.parameters import argument, option, switch
from zraft.cli.stdout import make_file_private
from zraft.errors import ControlError
from zraft.protocol.results import Result
from zraft.text import printable
from zraft.topology.keys import Role, user_role
lazy from zraft.cli.shared.users import ask, named_roles
lazy from zraft.cluster.connect.credentials import render_access_file
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.provision import etcd_keys
lazy from zraft.cluster.provision.keyring import MAX_LABEL, add_key, list_keys, revoke_keys
lazy from zraft.machine.rights.messages import GetUser, UserInfo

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


class AddedKey(Result, tag="zraft.key.add/1"):
    """A new key, and the text of its access file."""

    label: str
    role: str
    key: str
    file: str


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
    label: str = argument("LABEL", "A name for the key."),
    role: str = option("ROLE", "client, reader, or admin: all commands.", default="client"),
    etcd_password: bool = switch("Print a password for the etcd API instead."),
    etcd_certificate: Path | None = option(
        "FILE", "Accept this client certificate at the etcd API instead."
    ),
    etcd_common_name: str | None = option(
        "NAME", "Accept every certificate of --etcd-ca with this common name instead."
    ),
    user: str | None = option("USER", "Limit it to this user's rights."),
) -> int:
    """Create a key and print the file that gives access with it.

    Move the file to the other machine and install it there: zraft cluster use prod.zraft.
    """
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
        return _add_for_etcd(run, label, Role(role), etcd_certificate, etcd_common_name)
    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working("adding a key"):
        user_id = 0 if user is None else _id_of(run, user)
        access = add_key(cluster, label, Role(role), run.timeout_ms(TIMEOUT_MS), user=user_id)
    text = render_access_file(replace(access, user=user or ""))
    key = access.key_pair.public.hex()
    result = AddedKey(label, user_role(user_id) if user_id else role, key, text)
    make_file_private(run.out.stdout)
    run.out.result(result, lambda: run.out.value(text.rstrip("\n")))
    may = f"act as the user {user}" if user else MAY[Role(role)]
    run.out.message(
        f"The holder of this file can {may}. To revoke: " + suggest("key revoke", label)
    )
    return EXIT_OK


def _id_of(run: CommandContext, user: str) -> int:
    return ask(run, GetUser(user), UserInfo).user.id


def _add_for_etcd(
    run: CommandContext, label: str, role: Role, certificate: Path | None, common_name: str | None
) -> int:
    """Authorize the credential that the flags ask for; without either, a new password."""
    cluster, timeout_ms = Cluster.open(run.cluster, run.environ), run.timeout_ms(TIMEOUT_MS)
    if certificate is not None:
        new = etcd_keys.for_certificate(cluster.file, label, role, certificate)
        holder = "The holder of this certificate's key"
    elif common_name is not None:
        new = etcd_keys.for_common_name(cluster, label, role, common_name, timeout_ms)
        holder = f"Every certificate of the CA with the common name {common_name}"
    else:
        make_file_private(run.out.stdout)
        new = etcd_keys.for_password(label, role)
        holder = f"With this password, the etcd user {label}"
    with run.out.working("adding a key"):
        known = etcd_keys.add_etcd_key(cluster, new, timeout_ms)
    run.out.result(new, lambda: run.out.line(new.password or f"added {label} ({role})"))
    for warning in new.warnings:
        run.out.warning(warning)
    run.out.message(f"{holder} can {MAY[role]}. To revoke: " + suggest("key revoke", label))
    if cluster.file.transport == "ipc" and len(known.keys) == 1:
        run.out.message("Other certificates of the CA are refused unless you add them, too.")
    return EXIT_OK


@command(app, "key list", examples=["zraft key list", "zraft key list --json"])
def list_(run: CommandContext) -> None:
    """List the keys that have access: hosts, machines, invitations."""
    cluster = Cluster.open(run.cluster, run.environ)
    result = list_keys(cluster, run.timeout_ms(TIMEOUT_MS))

    def human() -> None:
        named = named_roles(run, [key.role for key in result.keys])
        rows = [
            [key.label, named[key.role], key.key[:16] + "…", " ".join(key.nodes) or "–"]
            for key in result.keys
        ]
        run.out.table(("LABEL", "ROLE", "KEY", "NODES"), rows)

    run.out.result(result, human)


class Revoked(Result, tag="zraft.key.revoke/1"):
    """The label, the role and the digits of each key that was revoked."""

    revoked: list[dict[str, str]]


@command(app, "key revoke", examples=["zraft key revoke laptop", "zraft key revoke 3f9a01c2d4"])
def revoke(
    run: CommandContext,
    which: str = argument("LABEL", "The label, or the first digits of a key."),
) -> None:
    """Refuse a key from now on, on all nodes. It can't be undone, but you can add a new one."""
    cluster = Cluster.open(run.cluster, run.environ)
    with run.out.working("revoking"):
        gone = revoke_keys(cluster, which, run.timeout_ms(TIMEOUT_MS))
    result = Revoked([{"label": one.label, "role": one.role, "key": one.key} for one in gone])

    def human() -> None:
        roles = ", ".join(sorted(named_roles(run, [key.role for key in gone]).values()))
        count = "" if len(gone) == 1 else f", {len(gone)} keys"
        run.out.line(f"revoked {gone[0].label} ({roles}{count})")

    run.out.result(result, human)
