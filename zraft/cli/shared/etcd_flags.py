"""The `--etcd…` flags, which `cluster up` and `backup restore` share."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, NamedTuple

from zraft.cli.parameters import option, switch
from zraft.errors import ControlError
from zraft.inputs.settings import TLS_FILES
from zraft.text import printable
lazy from zraft.cluster.checks.gateways import DEFAULT_LISTEN

Etcd = Annotated[
    str | None,
    option(
        "[[ADDR:]PORT]",
        "Serve etcd's API, one port per node (default: 127.0.0.1:2379; 0: free ports; off).",
    ),
]
EtcdCert = Annotated[Path | None, option("FILE", "Serve it over TLS, with this certificate.")]
EtcdKey = Annotated[Path | None, option("FILE", "The private key of that certificate.")]
EtcdCa = Annotated[Path | None, option("FILE", "Require a password, or a certificate of this CA.")]
EtcdInsecure = Annotated[
    bool, switch("Give all rights to everyone who reaches the plain port, on any address.")
]


class EtcdFlags(NamedTuple):
    """The flags as the user gave them, by the names of their settings."""

    listen: str | None
    cert: Path | None
    key: Path | None
    ca: Path | None
    insecure: bool

    def overrides(
        self, given: Mapping[str, object], recorded: Mapping[str, object]
    ) -> dict[str, str | bool]:
        """Return the `etcd` settings that result from the flags and these two `etcd` sections.

        Settings without `etcd.listen` keep the recorded address, TLS files and `etcd.insecure`:
        only `--etcd off` closes the ports. A flag for TLS ends `etcd.insecure`.
        """
        if self.listen is not None and self.listen.strip().lower() == "off":
            return dict.fromkeys(("listen", *TLS_FILES), "")
        if not given.get("listen"):
            given = {**recorded, **{key: value for key, value in given.items() if value}}
        paths = {key: getattr(self, key) or given.get(key) for key in TLS_FILES}
        overrides: dict[str, str | bool] = {
            key: str(Path(str(path)).absolute()) for key, path in paths.items() if path
        }
        wants_tls = any((self.cert, self.key, self.ca))
        if self.insecure or given.get("insecure"):
            overrides["insecure"] = self.insecure or not wants_tls
        is_wanted = self.listen is not None or wants_tls or self.insecure
        if listen := self.listen or given.get("listen") or (DEFAULT_LISTEN if is_wanted else ""):
            address = _without_scheme(str(listen), has_tls="cert" in overrides)
            overrides["listen"] = re.sub(r"(?i)^localhost:", "", address)
        return overrides


def _without_scheme(listen: str, *, has_tls: bool) -> str:
    """Return the address in a URL, as etcd's own flags take it. Its scheme must be true."""
    url = re.fullmatch(r"(?i)http(s?)://([^/]*)/?", listen.strip())
    if url is None:
        return listen
    if bool(url[1]) != has_tls:
        raise ControlError(
            f"--etcd {printable(listen)} does not fit the other flags",
            why=f"{'with' if has_tls else 'without'} a certificate, the port serves"
            f" {'https' if has_tls else 'http'}",
            try_=f"--etcd https://{printable(url[2])} --etcd-cert FILE --etcd-key FILE",
        )
    return url[2]
