"""Credentials for the etcd API, as rows of the key table.

A row's key is a SHA-256 digest: of a name and password, or of a certificate. Every role can read
the table, so a digest must never serve as a credential. It does not work as a CURVE key either,
because no secret key exists for it. Passwords are random, so a slow hash would add nothing.

The key of a common name is a part of its digest, and then random digits: a revoked key is refused
forever, but a name must be able to return. Gateways before 0.6.0 never compute such a key, so the
row gives nothing there.
"""

import hashlib
import secrets
import ssl

from zraft.errors import ConfigError
from zraft.inputs.certificates import Certificate, parse_der, parse_pem
from zraft.inputs.files import Source, name_of, read_bytes
from zraft.topology.keys import KEY_BYTES

PASSWORD_BYTES = 32
MAX_FILE_BYTES = 16 << 20
NAME_DIGITS = 48

_PASSWORD_DOMAIN = b"zraft etcd password\0"  # so that no login has the digest of a certificate
_NAME_DOMAIN = b"zraft etcd common name\0"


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


def name_prefix(common_name: str) -> str:
    """Return the digits with which the key of a common name's row begins."""
    digest = hashlib.sha256(_NAME_DOMAIN + common_name.encode(errors="surrogatepass"))
    return digest.hexdigest()[:NAME_DIGITS]


def new_name_key(common_name: str) -> str:
    """Return a key for a common name's row that was never used."""
    return name_prefix(common_name) + secrets.token_hex(KEY_BYTES - NAME_DIGITS // 2)


def read_chain(source: Source) -> list[Certificate]:
    """Return the certificates of a file, the client's first; ConfigError if it has none."""
    data = read_bytes(source, what="the certificate", limit_bytes=MAX_FILE_BYTES, error=ConfigError)
    try:
        is_der = data.startswith((b"\x30\x81", b"\x30\x82"))  # a sequence, and its length
        chain = [parse_der(data)] if is_der else parse_pem(data)
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=chain[0].der)
    except ValueError, ssl.SSLError:
        why = "it must be an X.509 certificate in PEM or DER form"
        if b"PRIVATE KEY-----" in data:
            why = "it holds a private key"
        if b"BEGIN CERTIFICATE-----" in data:
            why = "one in it is damaged or cut off"
        raise ConfigError(
            f"{name_of(source)} holds no certificate",
            why=why,
            try_="pass the file that the client sends, as in etcdctl --cert FILE",
        ) from None
    return chain
