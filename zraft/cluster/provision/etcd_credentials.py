"""Credentials for the etcd API, as rows of the key table.

A row's key is a SHA-256 digest: of a name and password, or of a certificate. Every role can read
the table, so a digest must never serve as a credential. It does not work as a CURVE key either,
because no secret key exists for it. Passwords are random, so a slow hash would add nothing.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import ssl
from pathlib import Path

from zraft.errors import ConfigError

PASSWORD_BYTES = 32
MAX_FILE_BYTES = 1 << 20

_PASSWORD_DOMAIN = b"zraft etcd password\0"  # so that no login has the digest of a certificate
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


def new_password() -> str:
    """Return a random password that needs no quoting in a shell, a URL or YAML."""
    return secrets.token_hex(PASSWORD_BYTES)


def login_of(name: str, password: str) -> bytes:
    """Return a name and password as one secret."""
    return f"{name}\0{password}".encode()


def login_key(login: bytes) -> str:
    """Return the key of a login's row."""
    return hashlib.sha256(_PASSWORD_DOMAIN + login).hexdigest()


def certificate_key(der: bytes) -> str:
    """Return the key of a certificate's row: its usual SHA-256 fingerprint."""
    return hashlib.sha256(der).hexdigest()


def read_certificate(path: Path) -> bytes:
    """Return the first certificate of a PEM file, as DER; ConfigError if it has none."""
    try:
        with path.open("rb") as file:
            found = _PEM.search(file.read(MAX_FILE_BYTES))
    except OSError as error:
        raise ConfigError(f"cannot read {path}", why=error.strerror or "") from None
    try:
        der = ssl.PEM_cert_to_DER_cert(found[0].decode() if found else "")
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=der)  # parses it
    except (ValueError, ssl.SSLError):
        raise ConfigError(
            f"{path} holds no certificate",
            why="it must be an X.509 certificate in PEM form, not its private key",
            try_="pass the file that the client sends, as in etcdctl --cert FILE",
        ) from None
    return der
