"""The TLS files of the etcd gateways: loading them, and saying what is wrong with them.

OpenSSL alone decides whether files are usable. Its errors name neither the file nor the cause, so
the files are examined after it has refused them. Files that load but that clients may refuse get
warnings, because the clients may be set up to accept them.
"""

import base64
import codecs
import json
import os
import re
import ssl
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from zraft import clock
from zraft.advice import quoted
from zraft.config import MIB, Etcd
from zraft.errors import ConfigError
from zraft.inputs.certificates import Certificate, leads_to, parse_der, parse_pem
from zraft.protocol.supervisor import UNUSABLE_FILE, Validity
from zraft.text import printable

EXAMINED_BYTES = 4 * MIB  # of each file; a bundle of all public authorities has 0.2 MB

_LABEL = re.compile(rb"-----BEGIN ([A-Z0-9 ]{1,40})-----")
_STRAY_TEXT = re.compile(rb"[^\n](?<!\n\xef\xbb\xbf)-----BEGIN ")
_IS_ENCRYPTED = re.compile(rb"BEGIN ENCRYPTED PRIVATE KEY|Proc-Type: 4,ENCRYPTED")
_CERTIFICATE, _KEY = "certificate", "private key"

Cause = tuple[str, str]
"""Why a file is unusable, and what to try."""


def load_tls(settings: Etcd) -> ssl.SSLContext:
    """Return a server's TLS settings; ConfigError, with the file and the cause, if it cannot.

    With a CA, a client may send a certificate that it signed. Others can still use a password.
    """
    if not (settings.cert and settings.key):
        raise ConfigError(
            "TLS for the etcd API needs a certificate and its key",
            try_="give both --etcd-cert FILE and --etcd-key FILE",
        )
    for path in filter(None, (settings.cert, settings.key, settings.ca)):
        _check_readable(path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_alpn_protocols(["h2", "http/1.1"])
    try:
        context.load_cert_chain(settings.cert, settings.key, password="")  # never prompt for one
    except OSError as error:
        raise _refusal_of_pair(settings, error) from error
    if settings.ca:
        context.verify_mode = ssl.CERT_OPTIONAL
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA need not be a root
        try:
            context.load_verify_locations(settings.ca)
        except OSError as error:
            cause = _examine(settings.ca, _CERTIFICATE) or _damaged(_CERTIFICATE)
            raise _refusal(settings.ca, *cause) from error
    return context


def reason_of(error: OSError) -> str:
    """Return OpenSSL's reason for an error in words, without its codes and source lines."""
    reason = getattr(error, "verify_message", None) or getattr(error, "reason", None)
    return str(reason or error.strerror or error).lower().replace("_", " ")


# Files that are refused


def _check_readable(path: str) -> None:
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):  # opening a pipe would block
            why = "it is not a regular file, and the gateways read it at each start"
            raise _refusal(path, why, "give the path of a PEM file")
        os.close(os.open(path, os.O_RDONLY | os.O_CLOEXEC))
    except (OSError, ValueError) as error:  # ValueError: a path with NUL
        why = getattr(error, "strerror", None) or str(error)
        raise _refusal(path, why, "check the path, and that this user may read it") from error


def _refusal_of_pair(settings: Etcd, error: OSError) -> ConfigError:
    cert, key, reason = settings.cert, settings.key, reason_of(error)
    for path, kind in ((cert, _CERTIFICATE), (key, _KEY)):
        if cause := _examine(path, kind):
            return _refusal(path, *cause)
    if reason.endswith(("mismatch", "no certificate assigned")):  # the latter: another algorithm
        why = f"it is not the key of the first certificate in {printable(cert)}"
        return _refusal(key, why, "give a matching pair; in a chain, the server's comes first")
    if reason.endswith(("too small", "too weak")):
        return _refusal(cert, f"it is too weak for OpenSSL: {reason}", "issue a new one")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cert)
    except OSError:
        return _refusal(cert, *_damaged(_CERTIFICATE))
    return _refusal(key, *_damaged(_KEY))


def _examine(path: str, kind: str) -> Cause | None:
    """Return why a file does not hold a certificate or a key, if that is evident."""
    data, name = _read(path), quoted(path)
    labels = [label.decode() for label in _LABEL.findall(data)]
    if not data.strip():
        return "it is empty", f"give a {kind} in PEM form"
    encoding = json.detect_encoding(data).upper().replace("-LE", "LE").replace("-BE", "BE")
    if b"BEGIN" not in data and "BEGIN" in data.decode(encoding, errors="replace"):
        return f"it is {encoding}, and PEM must be ASCII", f"iconv -f {encoding} -t ASCII {name}"
    if not labels:
        return _examine_other_format(data, name, kind)
    if not any(label.endswith(kind.upper()) for label in labels):
        held = " and ".join(dict.fromkeys(labels))
        return (
            f"it holds no {kind}, but only {held}",
            "--etcd-cert and --etcd-ca take certificates, and --etcd-key a private key",
        )
    if kind == _KEY and b"BEGIN OPENSSH" in data:
        return "it is a key for SSH", "give the key for which the certificate was issued"
    if kind == _KEY and _IS_ENCRYPTED.search(data):
        return "it is encrypted with a passphrase", f"openssl pkey -in {name}    removes that"
    if data.count(b"-----END ") < len(labels):
        return "it is cut off: a block has no END line", "copy the file again"
    if _has_stray_text(data) or b"\n" not in data:
        why = "a BEGIN line is indented or quoted, or the lines do not end with LF or CRLF"
        return why, "restore the lines, and begin each in the first column"
    return None


def _has_stray_text(data: bytes) -> bool:
    """Return whether something precedes a BEGIN in its line. OpenSSL skips such a block."""
    return _STRAY_TEXT.search(data.removeprefix(codecs.BOM_UTF8)) is not None


def _examine_other_format(data: bytes, name: str, kind: str) -> Cause:
    with suppress(ValueError):
        if _LABEL.search(base64.b64decode(data)):
            return "it is base64, as in a Kubernetes Secret", f"base64 -d {name}"
    with suppress(ValueError, ConfigError):
        parse_der(data)
        return "it is a certificate in DER form, not PEM", f"openssl x509 -inform der -in {name}"
    if data.startswith(b"\x30") and not data.isascii():  # a sequence in DER
        return "it is binary, like DER or PKCS #12, and not PEM", "convert it with openssl"
    return "it is not PEM: it has no BEGIN line", f"give a {kind} in PEM form"


def _damaged(kind: str) -> Cause:
    return f"the {kind} in it is damaged, or of a kind that OpenSSL lacks", "copy the file again"


def _refusal(path: str, why: str, try_: str) -> ConfigError:
    return ConfigError(f"{UNUSABLE_FILE} {printable(path)}", why=why, try_=try_)


# Files that are doubtful


def server_warnings(
    settings: Etcd, hosts: Sequence[str] = (), *, is_setup: bool = False
) -> Iterator[str]:
    """Yield why the gateways and their clients may refuse each other.

    Args:
        hosts: the names or addresses in the gateways' URLs.
        is_setup: whether the cluster is being set up. Separate CAs for the server and its clients
            are a sound choice, so they are pointed out only then.
    """
    cert, ca = printable(settings.cert), printable(settings.ca)
    for path in filter(None, (settings.cert, settings.ca)):
        try:
            parse_pem(_read(path))
        except ConfigError as error:  # an upgrade that lacks a library must not close the port
            yield f"{error.what}: {error.why}; try: {error.try_[0]}"
            return
        except ValueError:
            yield (
                f"{printable(path)} is not checked for expiry: a certificate in it is not plain"
                " X.509, such as a TRUSTED CERTIFICATE or one with faulty DER"
            )
    chain, authorities = certificates_in(settings.cert), certificates_in(settings.ca)
    yield from _outside_their_time(chain, cert)
    yield from _outside_their_time(authorities, ca)
    for path in (settings.cert, settings.ca):
        if _has_stray_text(_read(path)):
            yield f"{printable(path)} has a block that is ignored: its BEGIN does not start a line"
    if chain and authorities and not leads_to(chain, authorities):
        is_namesake = any(one.issuer == other.subject for one in chain for other in authorities)
        if is_setup or is_namesake:  # the latter is a CA that was made anew
            yield f"{cert} was not signed by {ca}, so clients need another CA to verify it"
    for host in hosts:
        if chain and not chain[0].covers(host):
            names = printable(", ".join(chain[0].hosts)) or "it has no subjectAltName"
            yield f"{cert} is not valid for {host} ({names}): clients will refuse it there"


def client_warnings(chain: Sequence[Certificate], name: str, ca: str) -> Iterator[str]:
    """Yield why the gateways will refuse the client certificate in the file `name`.

    Args:
        ca: the path of `etcd.ca`; empty if it is not known.
    """
    yield from _outside_their_time(chain, name)
    if chain[0].is_authority:
        yield f"{name} is a CA's certificate: adding it admits none of those that the CA signed"
    if not chain[0].is_for_clients:
        yield f"{name} lacks clientAuth in its extended key usage, so TLS will refuse it"
    if (authorities := certificates_in(ca)) and not leads_to(chain, authorities):
        yield (
            f"{name} was not signed by {printable(ca)}: TLS will refuse it, unless the client"
            " also sends an intermediate certificate that was"
        )


def certificates_in(path: str) -> list[Certificate]:
    """Return the certificates of a PEM file, or none; `server_warnings` then says why."""
    with suppress(ValueError, ConfigError):
        return parse_pem(_read(path))
    return []


def validities(settings: Etcd) -> tuple[list[Validity], list[Validity]]:
    """Return the times of the certificates that all clients depend on, and of the other CAs.

    The first are the server's chain and the CA that ends last. A CA is left out if a later one has
    its subject, because the file holds both while it is being replaced.
    """
    by_end = sorted(certificates_in(settings.ca), key=lambda one: one.not_after)
    latest = {one.subject: one for one in by_end}
    authorities = [_validity(one, settings.ca) for one in by_end if one is latest[one.subject]]
    chain = [_validity(one, settings.cert) for one in certificates_in(settings.cert)]
    return chain + authorities[-1:], authorities[:-1]


def _validity(certificate: Certificate, path: str) -> Validity:
    return Validity(
        _which(certificate, printable(path)),
        int(certificate.not_before.timestamp()),
        int(certificate.not_after.timestamp()),
    )


def _which(certificate: Certificate, file: str) -> str:
    return f'the certificate "{printable(certificate.name)}" in {file}'


def _outside_their_time(certificates: Sequence[Certificate], file: str) -> Iterator[str]:
    now = datetime.fromtimestamp(clock.wall_time_ns() / 1e9, UTC)
    for one in certificates:
        which = _which(one, file)
        if now > one.not_after:
            yield f"{which} expired on {one.not_after:%Y-%m-%d %H:%M} UTC"
        elif now < one.not_before:
            yield f"{which} is not valid before {one.not_before:%Y-%m-%d %H:%M} UTC"


def _read(path: str) -> bytes:
    """Return the start of a regular file; nothing if it cannot be read."""
    with suppress(OSError):
        if Path(path).is_file():
            with Path(path).open("rb") as file:
                return file.read(EXAMINED_BYTES)
    return b""
