"""The credentials of `zraft key add` for the etcd API: passwords, certificates, common names."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from zraft.advice import Text, suggest
from zraft.cli.options import CommandContext
from zraft.cluster.checks.gateway_tls import client_warnings
from zraft.cluster.connect.contexts import is_context
from zraft.cluster.control import Cluster
from zraft.cluster.provision import etcd_credentials as etcd
from zraft.cluster.provision.keyring import known_keys
from zraft.errors import ControlError
from zraft.inputs.files import name_of
from zraft.inputs.text import printable


class EtcdCredential(NamedTuple):
    """A row for the key table, and what to tell about it."""

    key: str
    holder: str
    details: dict[str, str]  # for JSON
    warnings: Sequence[Text] = ()


def new_password(label: str) -> EtcdCredential:
    """Return a random password for the user `label`."""
    password = etcd.new_password()
    key = etcd.login_key(etcd.login_of(label, password))
    return EtcdCredential(key, f"With this password, the etcd user {label}", {"password": password})


def listed_certificate(run: CommandContext, path: Path) -> EtcdCredential:
    """Return the credential for one client certificate."""
    chain = etcd.read_chain(path)
    ca, warnings = _client_ca(run)
    warnings += client_warnings(chain, name_of(path), ca)
    key = etcd.certificate_key(chain[0].der)
    return EtcdCredential(key, "The holder of this certificate's key", {}, warnings)


def listed_name(run: CommandContext, name: str, timeout_ms: int) -> EtcdCredential:
    """Return the credential for all certificates with a common name that has no row yet."""
    if not name or not name.isprintable() or re.match(r"(subject=\s*)?/?CN ?=", name):
        raise ControlError(
            f'--etcd-common-name: "{printable(name)}" is not a common name',
            try_="give only the name: for the subject CN=kube, that is kube",
        )
    known = known_keys(Cluster.open(run.cluster, run.environ), timeout_ms)
    for row in known.keys:
        if row.key.startswith(etcd.name_prefix(name)):
            raise ControlError(
                f'the key "{printable(row.label)}" has the common name {name} already',
                try_=suggest("key revoke", row.label, note="then add it again"),
            )
    holder = f"Every certificate of the CA with the common name {name}"
    _, warnings = _client_ca(run)
    if os.path.isfile(name):  # noqa: PTH113  # Path raises for a name that is too long
        warnings.append(
            f"{name} is a file, but was taken as a common name; for a file, use --etcd-certificate"
        )
    return EtcdCredential(etcd.new_name_key(name), holder, {"common_name": name}, warnings)


def _client_ca(run: CommandContext) -> tuple[str, list[Text]]:
    """Return this host's `etcd.ca`, and a warning if it should have one and has none."""
    file = run.cluster_file()
    ca = str(file.settings.get("etcd", {}).get("ca", ""))
    if ca or is_context(file):
        return ca, []
    return ca, ["no certificate is accepted until: " + suggest("cluster up --etcd-ca FILE")]
