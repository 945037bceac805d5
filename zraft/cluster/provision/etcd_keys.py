"""Adding credentials for the etcd API: passwords, certificates and common names."""

import os
import re
from pathlib import Path

import msgspec

from zraft.advice import Text, suggest
from zraft.cluster.checks.gateway_tls import client_warnings
from zraft.cluster.connect.contexts import is_context
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.provision import etcd_credentials as etcd
from zraft.cluster.provision.keyring import add_row, known_keys
from zraft.errors import ControlError
from zraft.inputs.files import name_of
from zraft.machine.levels import WITH_NEW_CREDENTIALS
from zraft.protocol.node import NewKey
from zraft.protocol.results import Result
from zraft.text import printable
from zraft.topology.addresses import KnownMembers
from zraft.topology.keys import Role
from zraft.topology.paths import ClusterFile


class EtcdKey(Result, tag="zraft.key.add/1", kw_only=True):
    """A credential's row for the key table. A password is known only this once."""

    label: str
    role: Role
    key: str
    password: str | msgspec.UnsetType = msgspec.UNSET
    common_name: str | msgspec.UnsetType = msgspec.UNSET
    warnings: list[Text] = msgspec.field(default_factory=list)


def for_password(label: str, role: Role) -> EtcdKey:
    """Return a random password for the user `label`."""
    password = etcd.new_password()
    key = etcd.login_key(etcd.login_of(label, password))
    return EtcdKey(label=label, role=role, key=key, password=password)


def for_certificate(file: ClusterFile, label: str, role: Role, path: Path) -> EtcdKey:
    """Return the credential for one client certificate."""
    chain = etcd.read_chain(path)
    ca, warnings = _client_ca(file)
    warnings += client_warnings(chain, name_of(path), ca)
    return EtcdKey(
        label=label, role=role, key=etcd.certificate_key(chain[0].der), warnings=warnings
    )


def for_common_name(
    cluster: ClusterView, label: str, role: Role, name: str, timeout_ms: int
) -> EtcdKey:
    """Return the credential for all certificates with a common name that has no row yet."""
    if not name or not name.isprintable() or re.match(r"(subject=\s*)?/?CN ?=", name):
        raise ControlError(
            f'--etcd-common-name: "{printable(name)}" is not a common name',
            try_="give only the name: for the subject CN=kube, that is kube",
        )
    for row in known_keys(cluster, timeout_ms).keys:
        if row.key.startswith(etcd.name_prefix(name)):
            raise ControlError(
                f'the key "{printable(row.label)}" has the common name {name} already',
                try_=suggest("key revoke", row.label, note="then add it again"),
            )
    _, warnings = _client_ca(cluster.file)
    if os.path.isfile(name):  # noqa: PTH113  # Path raises for a name that is too long
        warnings.append(
            f"{name} is a file, but was taken as a common name; for a file, use --etcd-certificate"
        )
    key = etcd.new_name_key(name)
    return EtcdKey(label=label, role=role, key=key, common_name=name, warnings=warnings)


def add_etcd_key(cluster: ClusterView, new: EtcdKey, timeout_ms: int) -> KnownMembers:
    """Authorize a credential, and return the table of keys. Raises as `add_key`."""
    level = WITH_NEW_CREDENTIALS if cluster.file.transport == "ipc" or new.common_name else 0
    row = NewKey(key=new.key, role=new.role, label=new.label)
    return add_row(cluster, row, timeout_ms, level=level)


def _client_ca(file: ClusterFile) -> tuple[str, list[Text]]:
    """Return this host's `etcd.ca`, and a warning if it should have one and has none."""
    ca = str(file.settings.get("etcd", {}).get("ca", ""))
    if ca or is_context(file):
        return ca, []
    return ca, ["no certificate is accepted until: " + suggest("cluster up --etcd-ca FILE")]
