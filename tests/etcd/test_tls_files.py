"""The gateways' TLS files: errors, warnings, renewal, and handshakes that fail."""

import asyncio
import base64
import os
import random
import socket
import ssl
import sys
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from types import SimpleNamespace

import pytest

from tests.etcd.certificates import AUTHORITY, issue, openssl
from zraft import clock
from zraft.cluster.checks.gateway_tls import (
    certificates_in,
    client_warnings,
    load_tls,
    server_warnings,
    validities,
)
from zraft.cluster.provision.etcd_credentials import read_chain
from zraft.config import Etcd
from zraft.errors import ConfigError
from zraft.etcd.access import handshakes
from zraft.etcd.access.tls import LINES_PER_WINDOW, WINDOW_MS, ServerTls
from zraft.etcd.http.server import HttpServer
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.inputs.certificates import parse_der

pytestmark = pytest.mark.needs("openssl")


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    files = tmp_path_factory.mktemp("certificates")
    issue(files, "root", None, AUTHORITY)
    issue(files, "ca", "root", AUTHORITY)
    issue(files, "twin", None, AUTHORITY, subject="/CN=ca")
    for name, issuer in {"server": "ca", "renewed": "ca", "app": "ca", "foreign": "twin"}.items():
        issue(files, name, issuer)
    issue(files, "two", "ca", subject="/CN=app/CN=other")
    issue(files, "web", "ca", ["extendedKeyUsage=serverAuth", "subjectAltName=DNS:*.Db.test"])
    pem, key = (files / "server.pem").read_bytes(), (files / "server.key").read_bytes()
    for name, data in {
        "empty": b"",
        "cut.pem": pem[:300],
        "utf16.pem": pem.decode().encode("utf-16"),
        "unmarked.key": key.decode().encode("utf-16-be"),
        "base64.pem": base64.b64encode(pem),
        "indented.pem": b"".join(b"  " + line for line in pem.splitlines(keepends=True)),
        "damaged.pem": pem[:40] + pem[45:],
        "damaged.key": key[:40] + key[45:],
        "der": ssl.PEM_cert_to_DER_cert(pem.decode()),
        "windows.pem": b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"),
        "both.pem": key + pem,
        "chain.pem": pem + (files / "ca.pem").read_bytes(),
        "locked.key": openssl(files, "pkey -in server.key -aes256 -passout pass:secret"),
        "other.key": openssl(files, "genpkey -algorithm ed25519"),
    }.items():
        (files / name).write_bytes(data)
    os.mkfifo(files / "pipe")
    return files


def settings_of(directory, **names):
    names = {"cert": "server.pem", "key": "server.key", "ca": "ca.pem"} | names
    return Etcd(**{setting: str(directory / name) for setting, name in names.items()})


@pytest.mark.parametrize(
    ("setting", "name", "cause"),
    [
        ("cert", "absent", "No such file"),
        ("key", "pipe", "not a regular file"),
        ("ca", ".", "not a regular file"),
        ("cert", "empty", "empty"),
        ("cert", "server.key", "no certificate, but only PRIVATE KEY"),
        ("ca", "ca.key", "no certificate"),
        ("key", "server.pem", "no private key, but only CERTIFICATE"),
        ("key", "locked.key", "passphrase"),
        ("key", "app.key", "not the key of the first certificate"),
        ("key", "other.key", "not the key of the first certificate"),
        ("key", "damaged.key", "damaged"),
        ("cert", "damaged.pem", "damaged"),
        ("ca", "cut.pem", "cut off"),
        ("cert", "utf16.pem", "UTF-16"),
        ("key", "unmarked.key", "UTF-16BE"),
        ("cert", "base64.pem", "base64"),
        ("cert", "indented.pem", "indented"),
        ("ca", "der", "DER"),
    ],
)
def test_a_wrong_file_is_named_with_its_cause(files, setting, name, cause):
    with pytest.raises(ConfigError) as refused:
        load_tls(settings_of(files, **{setting: name}))
    assert refused.value.what == f"the etcd API cannot use {files / name}"
    assert cause in refused.value.why


@pytest.mark.parametrize("name", ["server.pem", "windows.pem", "both.pem", "chain.pem"])
def test_good_files_load_without_a_warning(files, name):
    load_tls(settings := settings_of(files, cert=name))
    assert [*server_warnings(settings, ["127.0.0.1"])] == []


@pytest.mark.parametrize(("between", "loaded"), [(b"", 2), (b"\xef\xbb\xbf", 2), (b"  ", 1)])
def test_a_bundle_gets_a_warning_if_openssl_skips_a_part(files, tmp_path, between, loaded):
    parts = [(files / name).read_bytes() for name in ("ca.pem", "twin.pem")]
    (tmp_path / "bundle").write_bytes(between.join(parts))
    settings = settings_of(files, ca=tmp_path / "bundle")
    assert len(load_tls(settings).get_ca_certs()) == loaded
    assert ["is ignored" in text for text in server_warnings(settings)] == [True] * (2 - loaded)


def test_certificates_are_read_as_openssl_reads_them(files):
    (ours,) = certificates_in(str(files / "ca.pem"))
    (theirs,) = load_tls(settings_of(files)).get_ca_certs()
    assert ours.name == "ca"
    assert ours.not_before.timestamp() == ssl.cert_time_to_seconds(theirs["notBefore"])
    assert ours.not_after.timestamp() == ssl.cert_time_to_seconds(theirs["notAfter"])


def test_a_damaged_certificate_raises_only_value_error(files):
    der, draws, refused = (files / "der").read_bytes(), random.Random(1), 0
    for position in range(len(der)):
        for damaged in (der[:position], der[:position] + draws.randbytes(1) + der[position + 1 :]):
            try:
                parse_der(damaged)
            except ValueError:
                refused += 1
    assert refused > len(der)


def test_without_cryptography_the_port_opens_and_says_what_to_install(files, monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    load_tls(settings := settings_of(files))
    (warning,) = server_warnings(settings)
    assert "'cryptography>=" in warning
    assert validities(settings) == ([], [])
    with pytest.raises(ConfigError, match=r"(?s)cannot examine certificates.*pip install"):
        read_chain(files / "app.pem")


def test_a_certificate_that_only_openssl_reads_gets_a_warning(files, tmp_path):
    """DER leaves out a default value, such as `critical: false`."""
    der = certificates_in(str(files / "ca.pem"))[0].der.replace(b"\1\1\xff", b"\1\1\0")
    (tmp_path / "ca").write_text(ssl.DER_cert_to_PEM_cert(der))
    load_tls(settings := settings_of(files, ca=tmp_path / "ca"))
    assert ["not checked for expiry" in text for text in server_warnings(settings)] == [True]


@pytest.mark.parametrize(("days", "text"), [(3, "expired on"), (-1, "is not valid before")])
def test_a_certificate_outside_its_time_gets_a_warning(files, monkeypatch, days, text):
    chain = read_chain(files / "app.pem")
    then = chain[0].not_before + timedelta(days=days)
    monkeypatch.setattr(clock, "wall_time_ns", lambda: int(then.timestamp() * 1e9))
    of_server, of_ca = server_warnings(settings_of(files))
    assert f'"server" in {files}/server.pem {text}' in of_server
    assert f'"ca" in {files}/ca.pem {text}' in of_ca
    assert [text in warning for warning in client_warnings(chain, "app.pem", "")] == [True]


def test_a_foreign_certificate_gets_a_warning(files):
    def of_client(name, ca):
        return " ".join(client_warnings(read_chain(files / name), name, str(files / ca)))

    assert of_client("app.pem", "ca.pem") == of_client("chain.pem", "root.pem") == ""
    assert "not signed by" in of_client("foreign.pem", "ca.pem")  # whose name its issuer has
    assert "not signed by" in of_client("app.pem", "root.pem")
    assert "clientAuth" in of_client("web.pem", "ca.pem")
    assert "not signed by" in next(server_warnings(settings_of(files, cert="foreign.pem")))
    (warning,) = server_warnings(settings_of(files, cert="web.pem"), ["a.db.test", "10.0.0.1"])
    assert "not valid for 10.0.0.1 (*.db.test)" in warning


@pytest.mark.parametrize("name", ["der", "utf16.pem", "windows.pem", "indented.pem", "both.pem"])
def test_a_client_certificate_is_read_in_any_usual_form(files, name):
    assert read_chain(files / name)[0].der == (files / "der").read_bytes()


@pytest.mark.parametrize(
    ("name", "cause"), [("server.key", "private key"), ("cut.pem", "cut off"), ("empty", "X.509")]
)
def test_a_file_without_a_client_certificate_is_refused(files, name, cause):
    with pytest.raises(ConfigError, match=f"holds no certificate\nwhy: .*{cause}"):
        read_chain(files / name)


@asynccontextmanager
async def serving(files, settings):
    """Yield a client of a server that answers with the common name of the client's certificate."""

    async def application(exchange):
        exchange.respond(200, (), exchange.connection.common_name.encode())

    async def get(certificate=None, ca="ca"):
        """Return the common names of the server and of the client."""
        tls = ssl.create_default_context(cafile=files / f"{ca}.pem")
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if certificate:
            tls.load_cert_chain(files / f"{certificate}.pem", files / f"{certificate}.key")
        reader, writer = await asyncio.open_connection(*address, ssl=tls)
        try:
            subject = writer.get_extra_info("peercert")["subject"]
            writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            return subject[0][0][1], (await reader.read()).partition(b"\r\n\r\n")[2].decode()
        finally:
            writer.transport.abort()

    events, outcomes = [], []
    tls = ServerTls(
        settings, "n1", lambda event, **fields: events.append((event, fields)), outcomes.append
    )
    server = HttpServer(application, Limits(handshake_ms=600_000), MemoryBudget(1 << 20), bool)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        server.start(listener, tls.context_for)
        try:
            async with asyncio.timeout(60):
                yield SimpleNamespace(get=get, events=events, outcomes=outcomes, address=address)
                while server.clients:  # noqa: ASYNC110  # no connection is left open
                    await asyncio.sleep(0)
        finally:
            server.close()
            await asyncio.sleep(0)


def install(files, directory, **sources):
    directory.mkdir(exist_ok=True)
    for name, source in sources.items():
        (directory / name).write_bytes((files / source).read_bytes())


def test_an_intermediate_authority_is_enough_and_only_one_common_name_counts(files):
    async def run():
        async with serving(files, settings_of(files)) as port:
            assert [(await port.get(name))[1] for name in ("app", "two", None)] == ["app", "", ""]
            assert port.events == []

    asyncio.run(run())


def test_a_renewal_takes_effect_once_both_files_are_written(files, tmp_path):
    async def run():
        install(files, tmp_path, cert="server.pem", key="server.key", ca="ca.pem")
        async with serving(files, settings_of(tmp_path, cert="cert", key="key", ca="ca")) as port:
            for half in ("empty", "cut.pem", "renewed.pem"):
                install(files, tmp_path, cert=half)
                assert await port.get() == await port.get() == ("server", "")
            (tmp_path / "key").unlink()
            assert await port.get() == ("server", "")
            install(files, tmp_path, key="renewed.key")
            assert await port.get() == await port.get() == ("renewed", "")
        assert [event for event, _ in port.events] == [*["tls.reload_failed"] * 4, "tls.reloaded"]
        assert "not the key of the first certificate" in port.events[2][1]["text"]

    asyncio.run(run())


def test_a_swap_of_a_link_renews_the_certificate_and_the_authority(files, tmp_path):
    """Kubernetes updates a mounted Secret this way."""

    async def run():
        install(files, tmp_path / "old", cert="server.pem", key="server.key", ca="ca.pem")
        install(files, tmp_path / "new", cert="renewed.pem", key="renewed.key", ca="twin.pem")
        (tmp_path / "..data").symlink_to("old")
        for name in ("cert", "key", "ca"):
            (tmp_path / name).symlink_to(f"..data/{name}")
        async with serving(files, settings_of(tmp_path, cert="cert", key="key", ca="ca")) as port:
            assert await port.get("app") == ("server", "app")
            (tmp_path / "..next").symlink_to("new")
            (tmp_path / "..next").replace(tmp_path / "..data")
            assert await port.get("foreign") == ("renewed", "foreign")
            with pytest.raises(ssl.SSLError):
                await port.get("app")

    asyncio.run(run())


@pytest.mark.slow
def test_a_refused_client_is_told_and_logged_a_few_times_for_each_reason(files, monkeypatch):
    async def refuse(port, times):
        for _ in range(times):
            with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
                await port.get("foreign")

    async def run():
        async with serving(files, settings_of(files)) as port:
            await refuse(port, LINES_PER_WINDOW + 3)
            reader, writer = await asyncio.open_connection(*port.address)
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            with suppress(ConnectionResetError):
                await reader.read()
            writer.close()
            times_ms.append(WINDOW_MS)
            await refuse(port, 1)
        return [fields for _, fields in port.events]

    times_ms = [0]
    monkeypatch.setattr(clock, "now_ms", lambda: times_ms[-1])
    *foreign, plain, later = asyncio.run(run())
    assert [fields["skipped"] for fields in (*foreign, later)] == [0] * LINES_PER_WINDOW + [3]
    assert "has not signed the client's certificate" in later["reason"]
    assert "needs an https URL" in plain["reason"]
    assert plain["client"].startswith("127.0.0.1:")


def test_a_client_that_hangs_up_in_the_handshake_has_failed_and_a_probe_has_not(files):
    async def run():
        async with serving(files, settings_of(files)) as port:
            socket.create_connection(port.address).close()
            with pytest.raises(ssl.SSLCertVerificationError):
                await asyncio.open_connection(
                    *port.address, ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                )
            await port.get()
        assert sorted(map(bool, port.outcomes)) == [False, True]

    asyncio.run(run())


@pytest.mark.parametrize(
    ("outcomes", "has_client", "is_told"),
    [
        (["bad"] * 5, False, True),
        (["bad"] * 4, False, False),
        (["bad"] * 5, True, False),
        (["", *["bad"] * 5], False, False),
    ],
)
def test_only_a_gateway_that_serves_nothing_reports_its_handshakes(
    tmp_path, monkeypatch, outcomes, has_client, is_told
):
    async def run():
        watch = handshakes.HandshakeWatch(path, lambda: has_client)
        for outcome in outcomes:
            watch.on_handshake(outcome)
        assert path.read_text().endswith("bad") == is_told
        later_ms = clock.now_ms() + handshakes.WINDOW_MS
        monkeypatch.setattr(clock, "now_ms", lambda: later_ms)
        for _ in range(3):
            await asyncio.sleep(0)
        assert not path.read_text().endswith("bad")

    (path := tmp_path / "handshakes").touch()
    monkeypatch.setattr(handshakes, "CHECK_S", 0)
    asyncio.run(run())


def test_only_a_ca_with_the_same_subject_replaces_another(files, tmp_path):
    bundle = tmp_path / "all.pem"
    bundle.write_text("".join((files / f"{one}.pem").read_text() for one in ("ca", "root", "twin")))
    (last,), (other,) = validities(Etcd(ca=str(bundle)))
    assert {one.what.split('"')[1] for one in (last, other)} == {"ca", "root"}
