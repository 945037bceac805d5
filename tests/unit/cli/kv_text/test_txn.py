"""The text of `zraft kv txn` is read as it was meant, or is refused with its line."""

import pytest

from zraft.cli.kv_text.txn_text import parse_txn
from zraft.errors import ControlError
from zraft.machine.kv.commands import (
    Compare,
    Delete,
    DeleteRange,
    Get,
    Put,
    Range,
    RangeFlag,
    Relation,
    Set,
    Take,
    Target,
    Txn,
)


def refusal(text, **options):
    with pytest.raises(ControlError) as caught:
        parse_txn(text, **options)
    return str(caught.value)


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("http://x/p#top  # a comment", "http://x/p#top"),
        ("'#fff'", "#fff"),
        (r"\#fff", "#fff"),
        ("'a b'#c", "a b#c"),
        ("''", ""),
        (r'"say \"hi\""', 'say "hi"'),
        (r'"C:\temp\\new"', r"C:\temp\new"),
        ("""'{"name":"Ada"}'""", '{"name":"Ada"}'),
        (r"{\"a\":1}", '{"a":1}'),
        (r"'it'\''s'", "it's"),
        ("'it'\"'\"'s'", "it's"),
        (r"two\ words", "two words"),
        ('job/"my key"', "job/my key"),
        ('"app"/key', "app/key"),
        ("a\u2028b\fc\x85d", "a\u2028b\fc\x85d"),
        ("東\u3000京", "東\u3000京"),
        ("$HOME*", "$HOME*"),
    ],
)
def test_words_mean_what_they_mean_in_a_shell(written, value):
    assert parse_txn(f"put a {written}\r\n") == Txn([], [Put(b"a", value.encode())], [])


def test_a_hash_in_a_key_is_part_of_the_key():
    txn = parse_txn("delete job#1\ndelete-prefix tmp#")
    assert txn.then == [Delete(b"job#1"), DeleteRange(b"tmp#", b"tmp$")]


@pytest.mark.parametrize(
    "written",
    [
        '{"name":"Ada"}',
        '["a b"]',
        "{'a':1}",
        "b'abc'",
        '"a","b"',
        "rock'n'roll",
        "it's o'clock",
        '5"x7"',
        r"C:\temp\new",
        r"^a\.b",
        'x="a b"c#d',
        'name="Ada L"',
        '"db1":5432',
        'user"7"',
        r"a\=b",
        "\u201cmine\u201d",
        "mine\u00a0",
    ],
)
def test_a_word_that_a_shell_would_change_by_surprise_is_refused(written):
    assert "line 2 of the transaction" in (text := refusal(f"get a\nput a {written}"))
    assert "is ambiguous" in text


def test_the_suggested_spelling_keeps_the_word():
    suggested = refusal("""put a {"it's":1,"x'":2}""").split("write ")[1].splitlines()[0]
    assert parse_txn(f"put a {suggested}").then == [Put(b"a", b"""{"it's":1,"x'":2}""")]


@pytest.mark.parametrize(
    "rest", ["1f", "0x1F", "000000000000001f", "'1f'", "--lease 1f", "--lease=1f"]
)
def test_a_lease_follows_the_value(rest):
    assert parse_txn(f"put a v {rest}").then == [Set(b"a", b"v", 31)]


@pytest.mark.parametrize("text", ['put a "port" 0', "put a port --lease 0"])
def test_lease_zero_is_accepted_where_it_cannot_be_a_word_of_the_value(text):
    assert parse_txn(text) == Txn([], [Put(b"a", b"port")], [])


def test_encoding_decodes_values_and_leaves_keys():
    txn = parse_txn("if\nvalue 61 = 00\nthen\nput 61 'ff 00'", encoding="hex")
    assert txn == Txn(
        [Compare(Target.VALUE, Relation.EQUAL, b"61", b"\0")], [Put(b"61", b"\xff\0")], []
    )
    assert "is not base64" in refusal("put a hello!", encoding="base64")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("put a hello world", "not a lease id"),
        ("put a sha " + "3f" * 20, "not a lease id"),
        ("put a --lease 1f", "not a lease id"),
        ("put colour #fff", "begins with #"),
        ("put '' 1", "key is empty"),
        ("get " + "k" * 9000, "at most 8192 bytes"),
        ("put a 1\\", "backslash"),
        ("PUT a 1", "did you mean put?"),
        ("delete --prefix a", "--format etcdctl"),
        ("version a = 0", 'write "if"'),
        ("if\nput a 1", 'write "then"'),
        ("if\nevery", "not a condition"),
        ("if\nversion a >= 1", "not a condition"),
        ("if\nversion a < " + "9" * 20, "not a number"),
        ("if\nversion a < " + "9" * 5000, "not a number"),
        ("if\nversion a > -1", "not a number"),
        ("put a up 0", "not a lease id"),
        ("put a 1# one", "not a lease id"),
        ("if\nversion a = 1_000", "not a number"),
        ("then\nif\nthen\nget a\nput b always", 'line 2 has no "end"'),
        ("if\nthen\nif\nthen\nget a\nelse\nget b\nelse", '"else" cannot follow "else"'),
        ("else\nget a\nthen", '"then" cannot follow "else"'),
        ("get a\nthen", '"then" cannot follow "then"'),
        ("if\nif", '"if" cannot follow "if"'),
        ("\nput a ok\n\nput b failed", "etcdctl would skip it"),
        ("delete job#1 --prefix", "--format etcdctl"),
        ("if\nthen\n" * 8 + "if", "at most 8 deep"),
        ("put a 1\ndelete a", "changes a key twice"),
        ("get a\n" * 1024 + "get a", "at most 1024 operations"),
        ("if" + "\nversion a = 0" * 1025, "at most 1024 conditions"),
        ("put a" + " b" * 100, "too many words"),
    ],
    ids=lambda value: value[:30],
)
def test_a_mistake_is_refused_with_its_line_and_cause(text, cause):
    message = refusal(text, name="my.txn")
    assert f"my.txn, line {text.count(chr(10)) + 1} of the transaction" in message
    assert cause in message
    assert len(message) < 600


@pytest.mark.parametrize("text", ["", "\n\n", "# nothing\n", "if\nthen\nend"])
def test_a_transaction_may_be_empty(text):
    assert parse_txn(text) == Txn([], [], [])


@pytest.mark.slow
def test_comments_of_any_number_of_lines_are_skipped():
    assert parse_txn("#\n" * 100_001 + "put a 1") == parse_txn("put a 1")


@pytest.mark.slow
@pytest.mark.parametrize("format_", ["zraft", "etcdctl"])
@pytest.mark.parametrize("filler", ["x", r"\"", " "])
def test_a_value_of_a_megabyte_is_read(format_, filler):
    """A quadratic parser takes minutes for these."""
    txn = parse_txn(f'\nput a "{filler * 1_000_000}"', format_=format_)
    assert txn.then == [Put(b"a", filler[-1].encode() * 1_000_000)]


ETCDCTL = r"""mod("key1") > "0"
val("a \"b\"") = "\x00\377\u00e9"

put key1 "two\nlines"

put key1 {"a":"C:\temp"}#1
put key2 'some extra key'
"""


@pytest.mark.parametrize("around", ["{}", "\n{}\n\n", "# compares:\n{}", "compares:\n{}"])
def test_a_compare_of_etcdctl_selects_its_format(around):
    assert parse_txn(around.format(ETCDCTL)) == Txn(
        [
            Compare(Target.MOD_REVISION, Relation.GREATER, b"key1", 0),
            Compare(Target.VALUE, Relation.EQUAL, b'a "b"', b"\0\xff\xc3\xa9"),
        ],
        [Put(b"key1", b"two\nlines")],
        [Put(b"key1", rb'{"a":"C:\temp"}#1'), Put(b"key2", b"some extra key")],
    )


def test_two_empty_lines_are_an_empty_success_block():
    txn = parse_txn('lease("a") = "1f"\n\n\nget a\n')
    assert txn == Txn([Compare(Target.LEASE, Relation.EQUAL, b"a", 31)], [], [Get(b"a")])


def test_blocks_without_compares_need_a_format():
    text = "\nput a ok\n\nput b failed\n"
    ok, failed = Put(b"a", b"ok"), Put(b"b", b"failed")
    prompted = "# compares:\n" + text
    assert "line 5 of the transaction: this block is ambiguous" in refusal(prompted)
    assert parse_txn(text, format_="etcdctl") == Txn([], [ok], [failed])
    for ours in (text.lstrip(), "# two puts\n" + text, "\nthen" + text):
        assert parse_txn(ours) == Txn([], [ok, failed], [])
    assert parse_txn(text, format_="zraft") == Txn([], [ok, failed], [])


@pytest.mark.parametrize(
    ("line", "operation"),
    [
        ("put a 1 --lease=1f", Set(b"a", b"1", 31)),
        ("put --lease 1f a --ignore-value", Set(b"a", None, 31)),
        ("put a 1 --ignore-lease --prev-kv", Set(b"a", b"1", None, previous=True)),
        ("put -- --a --b", Put(b"--a", b"--b")),
        ("get a c --limit 2", Range(b"a", b"c", 2)),
        ('get --prefix "" --keys-only', Range(b"", b"", 0, RangeFlag.KEYS_ONLY)),
        ("del a --prefix=false", Delete(b"a")),
        ("del a --prefix", DeleteRange(b"a", b"b")),
        ("del a --from-key", DeleteRange(b"a", b"")),
        ('del a ""', Delete(b"a")),
        ("del a --prev-kv", Take(b"a", None)),
    ],
)
def test_requests_of_etcdctl(line, operation):
    assert parse_txn(f"\n{line}", format_="etcdctl").then == [operation]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('mod("a") > "0"\nput a 1', "an empty line ends the compares"),
        ('mod("a") >= "0"', "not a compare"),
        ("mod(a) > 0", "not a compare"),
        ('mod("a") > "0"\n\n\n\nput a 1', "third block"),
        ('mod("a") > "0"\n\nput a two words', "expected put KEY VALUE"),
        ('mod("a") > "0"\n\nput a "open', "not closed"),
        ('mod("a") > "0"\n\nput a "C:\\data"', "not an escape"),
        ('mod("a") > "0"\n\ndel a #old', "no comments"),
        ('mod("a") > "0"\n\ndel a b --prefix', "at most one"),
        ('mod("a") > "0"\n\nget a --rev 4', "only --rev 0"),
        ('mod("a") > "0"\n\nget a --prefx', "no flag --prefx"),
    ],
)
def test_a_mistake_in_etcdctl_s_format_is_refused(text, cause):
    assert f"line {text.count(chr(10)) + 1} of the transaction" in refusal(text)
    assert cause in refusal(text)
