"""Files, quantities and text as people supply them."""

import gzip
import io
import itertools
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.advice import quoted
from zraft.cli.main import load_command, main
from zraft.cluster.checks.refusals import check_data_dir
from zraft.config import load_config
from zraft.errors import ConfigError, ControlError
from zraft.inputs import files, units
from zraft.text import EXTRAS, install_hint

TEXT = "größe = 1\n\n日本 😀 \u2028\x0c\nlast"
ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


def text_of(path, **options):
    return files.read_text(path, what="the list", **{"limit_bytes": 1000} | options)


def lines_of(path, **options):
    return list(files.read_lines(path, what="the list", **{"limit_bytes": None} | options))


@pytest.mark.parametrize("block_bytes", [1, 3, 1000])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_text_is_the_same_however_it_was_saved(tmp_path, monkeypatch, encoding, end, block_bytes):
    monkeypatch.setattr(files, "_BLOCK_BYTES", block_bytes)
    path = tmp_path / "f"
    for mark, tail in itertools.product(("", "\ufeff"), ("", "\n")):
        path.write_bytes((mark + TEXT + tail).replace("\n", end).encode(encoding))
        assert text_of(path, keep_bytes=True) == TEXT + tail
        assert lines_of(path, keep_returns=True) == TEXT.split("\n")
        assert text_of(path) == TEXT + tail
        assert lines_of(path) == TEXT.split("\n")


def test_pipes_and_standard_input_are_read_once(monkeypatch):
    reader, writer = os.pipe()
    os.write(writer, TEXT.encode("utf-16"))
    os.close(writer)
    assert text_of(f"/dev/fd/{reader}") == TEXT
    os.close(reader)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"a\r\nb")))
    assert lines_of("-") == ["a", "b"]
    monkeypatch.setattr(sys, "stdin", io.StringIO(TEXT))
    assert text_of("-") == TEXT


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"a\r\nb\rcaf\xe9\n", "line 3: the list is not UTF-8"),
        (b"a\n\xc3", "line 2: the list is not UTF-8"),
        ("a\nb".encode("utf-16")[:-1], "line 2: the list is not UTF-8 or UTF-16"),
        (b"\xef\xbb\xbfa\n\xe9\n", "line 2: the list is not UTF-8"),
        ("a\n日本".encode("shift-jis"), "another encoding"),
        (gzip.compress(b"abc", mtime=0), "compressed"),
        (b"x" * 1001, "the limit is 1000 bytes"),
    ],
)
def test_a_refusal_names_file_and_cause(tmp_path, data, said):
    (tmp_path / "f").write_bytes(data)
    with pytest.raises(ConfigError, match=said) as caught:
        text_of(tmp_path / "f", error=ConfigError)
    assert caught.value.what.startswith(str(tmp_path / "f"))


def test_what_cannot_be_opened_or_never_ends_is_refused(tmp_path):
    with pytest.raises(ControlError, match="Is a directory"):
        text_of(tmp_path)
    with pytest.raises(ControlError, match="too large"):
        files.read_bytes("/dev/zero", what="the value", limit_bytes=1 << 20)
    with pytest.raises(ControlError, match="line 1: the line is too long"):
        lines_of("/dev/zero", line_limit=1 << 20)


def test_bytes_that_are_not_text_can_be_kept(tmp_path):
    (tmp_path / "f").write_bytes(b"caf\xe9")
    assert os.fsencode(text_of(tmp_path / "f", keep_bytes=True)) == b"caf\xe9"


MEANINGS = {
    units.parse_size: {
        "4096": 4096,
        "64 MiB": 64 << 20,
        "64mi": 64 << 20,
        "4k": 4096,
        "64MB": 64_000_000,
        "1.5 GiB": 3 << 29,
        "1,024 bytes": 1024,
    },
    units.parse_count: {
        "10k": 10_000,
        "1.5M": 1_500_000,
        "10,000": 10_000,
        "1_000": 1000,
        "1e6": 10**6,
        "-3": -3,
        "9223372036854775807": 2**63 - 1,
    },
    units.parse_percentage: {"90": 90, "90 %": 90},
    units.parse_duration_ms: {
        "2min": 120_000,
        "2 Min": 120_000,
        "30sec": 30_000,
        "1h 30m": 5_400_000,
        "1 hour 30 minutes": 5_400_000,
        ".5s": 500,
        "0": 0,
        "0.1ms": 1,
        "1500us": 2,
    },
}


@pytest.mark.parametrize("parse", MEANINGS)
def test_quantities_are_read_as_meant(parse):
    assert {text: parse(text) for text in MEANINGS[parse]} == MEANINGS[parse]


@pytest.mark.parametrize("parse", MEANINGS)
@pytest.mark.parametrize("text", ["", "1,5", "1.000", "0.9", "1,500k", "1 2", "nan", "9" * 5000])
def test_what_has_no_reading_or_two_is_refused(parse, text):
    with pytest.raises(ValueError, match=r"write|unit|could mean"):
        parse(text)


@pytest.mark.slow
@given(st.sampled_from(list(MEANINGS)), st.text("0123456789.,_-+e kmgibsh%²٣", max_size=12))
def test_any_text_gives_a_number_or_a_reason(parse, text):
    try:
        outcome = parse(text)
    except ValueError as error:
        outcome = str(error)
    assert type(outcome) is int or any(word in outcome for word in ("write", "unit", "could mean"))


def test_settings_take_units_in_files_and_variables(tmp_path):
    path = tmp_path / "zraft.toml"
    text = '[store]\r\nmax_bytes = "1 GiB"\r\nhistory_ms = "1h 30m"\r\nhistory_revisions = "10k"'
    path.write_bytes(text.encode("utf-16"))
    environ = {
        "ZRAFT_SUPERVISOR_START_TIMEOUT_S": "2min",
        "ZRAFT_SUPERVISOR_STOP_TIMEOUT_S": "7",
        "ZRAFT_SUPERVISOR_RESTART": "Off",
        "ZRAFT_SNAPSHOT_SIZE_PERCENT": "90%",
        "ZRAFT_SNAPSHOT_MAX_BYTES_PER_S": "10 MB/s",
        "ZRAFT_LOGGING_TRACE": "Full",
    }
    config, _ = load_config(path, environ, {})
    store, supervisor = config.store, config.supervisor
    assert (store.max_bytes, store.history_ms) == (1 << 30, 5_400_000)
    assert store.history_revisions == 10_000
    assert (supervisor.start_timeout_s, supervisor.stop_timeout_s) == (120, 7)
    assert (config.snapshot.size_percent, config.snapshot.max_bytes_per_s) == (90, 10**7)
    assert (supervisor.restart, config.logging.trace) == (False, "full")


@pytest.mark.parametrize(
    ("key", "value", "said"),
    [
        ("logging.trace", "all", "off, auto, full"),
        ("reads.lease", "maybe", "true, false"),
        ("store.max_bytes", "5 KiB", "from 1 MiB to 1 TiB"),
        ("store.max_bytes", "2min", "write a size"),
        ("supervisor.stop_timeout_s", "1500ms", "whole seconds"),
    ],
)
def test_a_wrong_setting_says_what_is_right(key, value, said):
    with pytest.raises(ConfigError, match=said):
        load_config(None, {}, {key: value})


@pytest.mark.parametrize("text", ["a." * 100_000 + "a = 1", "a = " + "[" * 100_000])
def test_settings_that_would_exhaust_the_parser_are_refused(tmp_path, text):
    (tmp_path / "f").write_text(text)
    with pytest.raises(ConfigError, match=r"dots|too deeply"):
        load_config(tmp_path / "f", {}, {})


def test_a_directory_whose_path_is_not_text_is_refused(tmp_path):
    with pytest.raises(ControlError, match="not UTF-8"):
        check_data_dir(tmp_path / "link", tmp_path / "caf\udce9", ephemeral=False)


def test_a_shell_reads_a_quoted_word_back():
    words = [b"", b"a b", b"$(x) `y` 'z'", b"\x1b]0;\x07", b"caf\xe9a\\'\n1", "é\u202e".encode()]
    line = " ".join(map(quoted, words))
    assert line.isprintable()
    printed = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {line}"])
    assert printed.split(b"\0")[:-1] == words


def test_install_hints_name_the_packages_of_the_extras():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())
    extras = project["project"]["optional-dependencies"]
    del extras["dev"]
    on_all_systems = {name: tuple(one for one in extras[name] if ";" not in one) for name in extras}
    assert on_all_systems == EXTRAS
    assert install_hint("dask").endswith(" 'distributed>=2027.1'")


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("bench run --size 4KiB", 4096),
        ("bench run --reads 90%", 90),
        ("bench run --keys 10k", 10_000),
        ("kv incr k --by -1,000", -1000),
    ],
)
def test_flags_take_units(words, expected):
    noun, verb, *arguments = words.split()
    context = load_command(noun).commands[verb].make_context("zraft", arguments.copy())
    assert context.params[arguments[-2].removeprefix("--")] == expected


@pytest.mark.parametrize("words", ["kv scan --limit", "logs tail --term", "node kill n1 --seed"])
def test_a_number_beyond_64_bits_is_a_usage_error(words, capsys):
    assert main([*words.split(), str(2**64)]) == 2
    assert words.split()[-1] in capsys.readouterr().err
