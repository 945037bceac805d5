"""Hosts, join codes, hosts files and access files: one set of rules, however they are pasted."""

import contextlib
import textwrap

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from zraft.cluster.connect.credentials import (
    AccessFile,
    JoinCode,
    parse_access_file,
    render_access_file,
)
from zraft.cluster.connect.pasted import LIMIT_BYTES
from zraft.cluster.connect.ports import parse_address, parse_host, parse_http
from zraft.cluster.provision.hosts_file import (
    HostEntry,
    HostsFile,
    new_entries,
    parse_hosts_file,
    read_hosts_file,
    render_hosts_file,
)
from zraft.errors import ConfigError, ControlError, ForeignDataError
from zraft.topology.addresses import KnownMember, NodeAddress, host_and_port
from zraft.topology.keys import Role, pair_of

quick = settings(derandomize=True, max_examples=200, deadline=None)

KEYS = [pair_of(bytes(range(first, first + 32))) for first in (1, 101, 201)]


def hosts_file(*names):
    """Return a hosts file with fixed keys."""
    entries = zip(names, KEYS, strict=False)
    return HostsFile(1, [HostEntry(n, keys.public.hex(), keys.secret.hex()) for n, keys in entries])


CODE = JoinCode("fd00::1", 21000, KEYS[0].public, KEYS[1].secret)
HOSTS = hosts_file("db-1.example.net", "[fd00::2]:21100", "10.0.0.3")
HOSTS_TEXT = render_hosts_file(HOSTS)
ACCESS = AccessFile(
    cluster="default",
    cluster_id="ab" * 8,
    label="o'neil",
    role=Role.CLIENT,
    secret=KEYS[0].secret.hex(),
    index=7,
    members=[KnownMember(f"n{i}", f"{i:016x}", f"[fd00::{i}]:21000/0", "cd" * 32) for i in (1, 2)],
)


def cut(text, width, end):
    """Break lines at a column, as a terminal does."""
    lines = text.splitlines()
    return "\n".join(
        end.join(line[i : i + width] for i in range(0, len(line), width)) for line in lines
    )


PASTES = {
    "indented": lambda text: textwrap.indent(text, "    "),
    "cut at 40": lambda text: cut(text, 40, "\n"),
    "cut and indented": lambda text: cut(text, 60, "\n  "),
    "wrapped at words": lambda text: "\n".join(textwrap.fill(x, 72) for x in text.splitlines()),
    "one line": lambda text: " ".join(text.split()),
    "mail": lambda text: textwrap.indent(cut(text, 70, "\n"), "> > ", lambda _: True),
    "in quotes": lambda text: f"'{text}'",
    "fenced": lambda text: f"```\n{text}\n```\n",
    "typographic": lambda text: "“" + text.replace(' "', " “").replace('"', "”") + "”",
    "no-break spaces": lambda text: "\u00a0" + text.replace(" ", "\u00a0"),
    "zero-width spaces": lambda text: cut(text, 30, "\u200b"),
    "with prompts": lambda text: f"me@a:~$ zraft key add x\n{text}\nEnd it: zraft key\nme@a:~$ ",
}


@pytest.mark.parametrize("paste", PASTES.values(), ids=PASTES)
def test_what_zraft_prints_is_read_back_as_it_is_pasted(paste):
    """The values are those of the clean text."""
    assert JoinCode.parse(paste(str(CODE))) == CODE
    assert JoinCode.parse(paste(f"Within 1h:\n  zraft cluster join '{CODE}'")) == CODE
    assert parse_hosts_file(paste(HOSTS_TEXT), "f") == HOSTS
    assert parse_access_file(paste(render_access_file(ACCESS)), "f") == ACCESS


@pytest.mark.slow
@quick
@given(width=st.integers(1, 120), end=st.sampled_from(["\n", "\r\n  ", " \\\n", " ", "\n> "]))
def test_a_join_code_may_be_wrapped_anywhere(width, end):
    """Also inside its prefix and its address."""
    assert JoinCode.parse(cut(f"$ zraft cluster join {CODE}.", width, end)) == CODE


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"{CODE} {CODE._replace(port=21100)}", "2 join codes"),
        (f"zraft cluster join {CODE} --replace n2", "also has --replace"),
        (f"{str(CODE)[:-6]} thanks", "not all of it"),
        (f"{str(CODE)[:40]}…", "not all of it"),
        (str(CODE).replace("21000", "9" * 5000), "not all of it"),
    ],
    ids=range(5),
)
def test_an_ambiguous_or_shortened_code_is_refused(text, reason):
    """No guess, and no flag is dropped in silence."""
    with pytest.raises(ControlError, match=reason):
        JoinCode.parse(text)


def by_flag(text):
    """Return host and port as `--host` reads them."""
    return parse_host(text, "--host", ours=False)


def by_host_keys(text):
    """Return them as `host keys` prints them, read back."""
    (host,) = parse_hosts_file(render_hosts_file(new_entries([text])), "f").hosts
    return host.address, host.port


def by_file(text):
    """Return them from a hosts file that was edited."""
    (host,) = parse_hosts_file(render_hosts_file(hosts_file(text)), "f").hosts
    return host.address, host.port


def by_code(text):
    """Return them from a join code."""
    return JoinCode.parse(f"zr1:{text}:{str(CODE).rpartition(':')[2]}")[:2]


@pytest.mark.parametrize("read", [by_flag, by_host_keys, by_file, by_code])
def test_hosts_obey_the_same_rules_everywhere(read):
    """Each host has one spelling."""
    assert read("DB1.Example.NET.:21100") == ("db1.example.net", 21100)
    assert read("[FD00:0::0001]:21100") == ("fd00::1", 21100)
    assert read("[::ffff:10.0.0.1]:21100") == ("10.0.0.1", 21100)
    wrong = "a,b 10.0.0.300 <script> 0.0.0.0 [::] 224.0.0.1 [fe80::1%eth0] [fd00::1 http://a -a"
    for text in [*(f"{host}:21000" for host in wrong.split()), "a:99999", "a:80", "a:²"]:
        with pytest.raises((ControlError, ConfigError)):
            read(text)


@pytest.mark.slow
@quick
@given(st.text("aB0129.:[]%- ") | st.from_regex(r"\[?[0-9a-f:]{2,12}\]?(:2[0-9]{4})?") | st.text())
def test_a_host_is_refused_or_fit_for_the_log(text):
    """And its spelling reads back unchanged."""
    with contextlib.suppress(ControlError):
        host, port = by_flag(text)
        port = port or 21000
        try:
            assert by_flag(host_and_port(host, port)) == (host, port)
            assert NodeAddress.parse(str(NodeAddress(host, port, 0))).host == host
        except ControlError as error:
            raise AssertionError(host) from error


def test_places_to_listen_take_the_same_spellings():
    """`--http` and `--listen`."""
    assert parse_http("OFF") == "off"
    assert parse_http("LocalHost:8080") == "127.0.0.1:8080"
    assert parse_http("[0:0::0]:8080") == "[::]:8080"
    assert parse_address("a", "[::]") == parse_address("a", "::") == ("a", 0, "::")
    with pytest.raises(ControlError, match="not a valid listen address"):
        parse_http("9" * 5000)


def test_a_machine_is_found_in_any_spelling_and_never_guessed(monkeypatch):
    """`host keys` of 0.4.3 kept capitals and took any port."""
    file = hosts_file("DB.east:40000", "db.west", "FD00::1")
    assert parse_hosts_file(render_hosts_file(file), "f") == file
    monkeypatch.setattr("socket.gethostname", lambda: "DB.West")
    assert file.find("") is file.hosts[1]
    assert file.find("fd00::1") is file.hosts[2]
    assert file.find("db.east", 40000) is file.hosts[0]
    assert file.without(["[fd00:0::1]", "db.EAST"]) == [file.hosts[1]]
    with pytest.raises(ControlError, match="--absent"):
        file.without(["db.north"])
    with pytest.raises(ControlError, match="one more host"):
        new_entries(["db.WEST:21000"], file)
    monkeypatch.setattr("socket.gethostname", lambda: "db")
    assert file.find("db.west.prod.svc") is file.hosts[1]
    with pytest.raises(ControlError, match="fits several hosts"):
        file.find("")


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (HOSTS_TEXT.replace("10.0.0.3", "10.0.0.300"), "host 3, at line 14"),
        (HOSTS_TEXT.replace("10.0.0.3", "DB-1.example.net"), "same name or key"),
        (HOSTS_TEXT.replace(KEYS[1].public.hex(), "00" * 32), "does not belong"),
        (HOSTS_TEXT.replace("[[hosts]]", "[[host]]", 1), 'table "host"'),
        (HOSTS_TEXT.replace('"10.0.0.3"', "10.0.0.3"), "line 15"),
        (HOSTS_TEXT.replace('\n[[hosts]]\nname = "10', '\nhosts]]\nname = "10'), "line 14"),
        (HOSTS_TEXT.replace("format = 1", "format = 3"), "formats up to 2"),
        ("a = " + "[" * 5000, "nested too deeply"),
        ("a." * 30_000 + "a = 1", "line 1 has more than 256 dots"),
    ],
    ids=range(9),
)
def test_a_damaged_hosts_file_is_refused_with_the_cause(text, why):
    """No host is left out in silence."""
    with pytest.raises(ConfigError) as caught:
        parse_hosts_file(text, "f")
    assert why in caught.value.why


def test_a_hosts_file_may_come_from_windows_and_has_a_limit(tmp_path):
    """PowerShell's `>` writes UTF-16."""
    path = tmp_path / "hosts.toml"
    path.write_text(HOSTS_TEXT, "utf-16", newline="\r\n")
    assert read_hosts_file(path) == HOSTS
    path.write_text(HOSTS_TEXT + "#" * LIMIT_BYTES)
    with pytest.raises(ConfigError, match="too large"):
        read_hosts_file(path)


def edited(text):
    """Return a strategy for a text in which a part was replaced."""
    scraps = st.text("\"'[]=#.:\\\n >0a“\x00\x1b") | st.text(max_size=5)
    return st.builds(
        lambda at, length, new: text[:at] + new + text[at + length :],
        st.integers(0, len(text)),
        st.integers(0, 12),
        scraps,
    )


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("parse", "render", "clean"),
    [
        (lambda text, _: JoinCode.parse(text), str, CODE),
        (parse_hosts_file, render_hosts_file, HOSTS),
        (parse_access_file, render_access_file, ACCESS),
    ],
    ids=["code", "hosts", "access"],
)
@quick
@given(data=st.data())
def test_any_text_gives_a_value_or_a_printable_refusal(parse, render, clean, data):
    """A value can be printed and read again."""
    text = data.draw(edited(render(clean)) | st.text())
    try:
        value = parse(text, "f")
    except (ControlError, ConfigError, ForeignDataError) as error:
        refusal = error.what + error.why
    else:
        refusal = ""
        assert parse(render(value), "f") == value
    assert refusal.isprintable()
