"""Reads X.509 certificates, to explain what is wrong with them.

It checks no signature: nothing here may decide who gets access. Only the extra `etcd` brings
cryptography, and its import is slow, so that waits until a certificate is read.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import NamedTuple

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives.serialization import Encoding
lazy from cryptography.x509.oid import ExtendedKeyUsageOID

from zraft.errors import ConfigError
from zraft.text import install_hint


class Certificate(NamedTuple):
    """The parts of a certificate that commonly make it useless."""

    der: bytes
    name: str
    """Its common name; empty if it has none."""
    subject: x509.Name
    issuer: x509.Name
    key_id: bytes
    issuer_key_id: bytes
    not_before: datetime
    not_after: datetime
    hosts: tuple[str, ...]
    """The DNS names and IP addresses for which it is valid."""
    is_for_clients: bool
    is_authority: bool

    def names_as_issuer(self, other: Certificate) -> bool:
        """Return whether it says that `other` has signed it."""
        if self.issuer_key_id and other.key_id:
            return self.issuer_key_id == other.key_id
        return self.issuer == other.subject

    def covers(self, host: str) -> bool:
        """Return whether a client that connects to this name or address finds it in `hosts`."""
        wanted = {host.lower(), f"*.{host.lower().partition('.')[2]}"}
        return not wanted.isdisjoint(self.hosts)


def parse_pem(data: bytes) -> list[Certificate]:
    """Return the certificates of a PEM file.

    Raises:
        ValueError: it has none, or one is damaged.
        ConfigError: cryptography is not installed.
    """
    text = data.decode(json.detect_encoding(data), errors="replace")
    with _parsing():
        from cryptography.x509 import load_pem_x509_certificates

        return [*map(_summary, load_pem_x509_certificates(text.encode()))]


def parse_der(der: bytes) -> Certificate:
    """Return the certificate of a DER file. It raises what `parse_pem` raises."""
    with _parsing():
        from cryptography.x509 import load_der_x509_certificate

        return _summary(load_der_x509_certificate(der))


def leads_to(chain: Sequence[Certificate], authorities: Sequence[Certificate]) -> bool:
    """Return whether the first certificate leads to an authority, perhaps through the others."""
    reached, unused = [chain[0]], [*chain[1:]]
    for one in reached:
        if one in authorities or any(map(one.names_as_issuer, authorities)):
            return True
        reached += filter(one.names_as_issuer, unused)
        unused = [other for other in unused if not one.names_as_issuer(other)]
    return False


@contextmanager
def _parsing() -> Iterator[None]:
    try:
        from cryptography import x509
    except ImportError as error:
        raise ConfigError(
            "this zraft cannot examine certificates",
            why="its etcd part lacks the library cryptography",
            try_=install_hint("etcd"),
        ) from error
    refusals = (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)
    try:
        with warnings.catch_warnings(action="ignore"):  # of what OpenSSL accepts, like serial 0
            yield
    except (*refusals, KeyError, TypeError) as error:  # the last two: a name of an unknown type
        raise ValueError(str(error)) from error


def _summary(certificate: x509.Certificate) -> Certificate:
    key_id = issuer_key_id = b""
    hosts: list[object] = []
    is_for_clients, is_authority = True, False
    for extension in certificate.extensions:
        match value := extension.value:
            case x509.SubjectKeyIdentifier():
                key_id = value.digest
            case x509.AuthorityKeyIdentifier():
                issuer_key_id = value.key_identifier or b""
            case x509.SubjectAlternativeName():
                hosts = [one.value for one in value if type(one) in {x509.DNSName, x509.IPAddress}]
            case x509.ExtendedKeyUsage():
                is_for_clients = ExtendedKeyUsageOID.CLIENT_AUTH in value
            case x509.BasicConstraints():
                is_authority = value.ca
            case _:
                pass
    names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return Certificate(
        der=certificate.public_bytes(Encoding.DER),
        name=str(names[0].value) if names else "",
        subject=certificate.subject,
        issuer=certificate.issuer,
        key_id=key_id,
        issuer_key_id=issuer_key_id,
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        hosts=tuple(str(host).lower() for host in hosts),
        is_for_clients=is_for_clients,
        is_authority=is_authority,
    )
