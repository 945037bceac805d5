"""`zraft check file` on the histories of Jepsen and Porcupine, and the EDN that they are in."""

import json

import pytest

from zraft.cli.main import main
from zraft.testing.checker import jepsen
from zraft.testing.checker.edn import EdnError, read_forms, spell

GOOD, BAD, UNDECIDED, REFUSED = 0, 8, 9, 65


def events(text):
    """Return process, type, function and value of events that are separated by |."""
    return [part.strip().split(maxsplit=3) for part in text.split("|")]


def maps(text):
    return [f"{{:process {p}, :type :{t}, :f :{f}, :value {v}}}" for p, t, f, v in events(text)]


def log(text, prefix="INFO  jepsen.util - "):
    return "".join(f"{prefix}{p}\t:{t}\t:{f}\t{v}\n" for p, t, f, v in events(text))


def edn(text):
    return "\n".join(maps(text))


@pytest.fixture
def check(tmp_path):
    def run(text, *flags):
        (tmp_path / "h").write_text(text)
        return main(["check", "file", str(tmp_path / "h"), *flags])

    return run


WROTE_1 = "0 invoke write 1 | 0 ok write 1"
NEMESIS = ':nemesis info start nil | :nemesis info start [:isolated {"n1" #{"n2" "n3"}}]'
FORMS = {
    "lines": edn,
    "vector": lambda text: "; a run\n[" + "\n ".join(maps(text)) + "]",
    "list on one line": lambda text: f"({' ' * 20_000}{' '.join(maps(text))})",
    "records": lambda text: "\n".join(f"#jepsen.history.Op{one}" for one in maps(text)),
    "pretty": lambda text: edn(text).replace(",", " ; remark ]\n"),
    "old log": log,
    "jepsen.log": lambda text: (
        "[2020-01-01] INFO jepsen.core: Running {:type :ok}\n"
        + log(text, "2020-01-01 10:00:00,123{GMT}\tINFO\t[jepsen worker 3] jepsen.print: ")
    ),
    "history.txt": lambda text: log(text, "").replace("\t", "   "),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("read", "verdict"), [(2, GOOD), (1, BAD)])
def test_every_form_gives_the_same_verdict(check, form, read, verdict):
    text = f"{WROTE_1} | {NEMESIS} | 1 invoke cas [1 2] | 1 ok cas [1 2]"
    assert check(FORMS[form](f"{text} | 2 invoke read nil | 2 ok read {read}")) == verdict


def read(value, process=9):
    return f"{process} invoke read nil | {process} ok read {value}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "knossos", "porcupine"),
    [
        (f"0 invoke write 1 | 0 fail write 1 | {read(1)}", BAD, BAD),
        (f"{WROTE_1} | 1 invoke write 2 | 1 info write :timed-out | {read(1)} | {read(2)}", 0, 0),
        (f"0 invoke write 1 | {read(1)}", GOOD, GOOD),
        (f"{read(1)} | {WROTE_1}", BAD, BAD),
        (f"{WROTE_1} | {read('nil')}", GOOD, BAD),
        (f"{WROTE_1} | 1 invoke cas [1 2] | 1 fail cas [1 2]", GOOD, BAD),
        (f"{WROTE_1} | 1 invoke cas [1 2] | 1 fail cas :timed-out", GOOD, GOOD),
        (read(0), GOOD, BAD),
        (f"{WROTE_1} | {read(0)}", BAD, BAD),
        (f"0 invoke cas [nil 1] | 0 ok cas [nil 1] | 1 invoke cas [0 2] | {read(1)}", GOOD, GOOD),
        (f"0 invoke write :a | 0 ok write :a | {read(':a')}", GOOD, GOOD),
        (f"0 invoke write :a | 0 ok write :a | {read(json.dumps('a'))}", BAD, BAD),
        (f"{WROTE_1} | {read('1.0')}", BAD, BAD),
        (f"{WROTE_1} | {read('true')}", BAD, BAD),
        (f"0 invoke write [1 2] | 0 ok write [1 2] | {read('[1 3]')}", BAD, BAD),
        (f"{WROTE_1} | 0 invoke write nil | 0 ok write nil | {read(1)}", BAD, BAD),
        (NEMESIS, UNDECIDED, UNDECIDED),
        ("0 invoke cas [1 2] | 0 fail cas [1 2] | 0 invoke write 1", UNDECIDED, UNDECIDED),
        (read("nil"), UNDECIDED, GOOD),
    ],
)
def test_each_model_keeps_its_owners_rules(check, text, knossos, porcupine):
    assert (check(edn(text)), check(log(text), "--model", "knossos")) == (knossos, knossos)
    assert (check(log(text)), check(edn(text), "--model", "porcupine")) == (porcupine, porcupine)


def test_a_cas_that_failed_with_an_error_compared_nothing(check):
    assert check(log(f'{WROTE_1} | 1 invoke cas [1 2] | 1 fail cas [1 2]\tno "leader (')) == GOOD


def test_the_first_value_can_be_given(check, capsys):
    assert check(edn(read(0)), "--initial", "nil") == BAD
    assert "a register begins as nil;" in capsys.readouterr().out
    assert check(edn(read('"x"')), "--initial", '"x"', "--json") == GOOD
    document = json.loads(capsys.readouterr().out)
    told = [document[name] for name in ("format", "model", "operations", "succeeded")]
    assert told == ["jepsen-edn", "knossos", 1, 1]
    assert check(edn(read(0)), "--initial", "[") == 2
    assert check(edn(read(0)), "--model", "elle") == 2


@pytest.mark.parametrize("form", [edn, log])
def test_independent_keys_are_checked_apart(check, capsys, form):
    text = """0 invoke write [1 5] | 0 ok write [1 5] | 0 invoke write [2 6] | 0 ok write [2 6]
    | 0 invoke cas [2 [6 7]] | 0 ok cas [2 [6 7]] | 0 invoke read [1 nil] | 0 ok read [1 5]
    | 0 invoke read [2 nil] | 0 ok read [2 6]""".replace("\n", "")
    assert check(form(text), "--json") == BAD
    (found,) = json.loads(capsys.readouterr().out)["counterexamples"]
    assert (found["key"], found["operation"]["note"]) == ("2", {"line": 9})


@pytest.mark.parametrize(("seen", "verdict"), [("ab", GOOD), ("b", BAD), ("", BAD)])
def test_a_missing_key_of_a_store_reads_as_empty(check, seen, verdict):
    steps = [("get", ""), ("put", ""), ("get", ""), ("append", "a"), ("append", "b"), ("get", seen)]
    lines = [
        f'{{:process 0, :type :{kind}, :f :{f}, :key "k", :value "{value}"}}'
        for f, value in steps
        for kind in ("invoke", "ok")
    ]
    assert check("\n".join(lines)) == verdict


@pytest.mark.parametrize(
    ("between", "verdict"),
    [
        ("0 invoke release nil | 0 ok release nil", GOOD),
        ("0 invoke release nil | 0 info release nil", GOOD),
        ("0 invoke release nil | 0 fail release nil", BAD),
    ],
)
def test_a_mutex_has_one_holder(check, between, verdict):
    first, second = (f"{n} invoke acquire nil | {n} ok acquire nil" for n in (0, 1))
    assert check(edn(f"{first} | {between} | {second}")) == verdict


def test_too_many_operations_are_refused(check, capsys, monkeypatch):
    monkeypatch.setattr(jepsen, "MAX_OPERATIONS", 1)
    assert check(log(WROTE_1)) == GOOD
    for count in (1, 500):
        assert check(log(" | ".join([WROTE_1, *[read(1)] * count]))) == REFUSED
        assert "h:3: the history is too long" in capsys.readouterr().err


def test_jepsens_events_in_json(check):
    rows = events(f"{WROTE_1} | {read(2)}")
    lines = [
        json.dumps({"process": int(p), "type": t, "f": f, "value": None if v == "nil" else int(v)})
        for p, t, f, v in rows
    ]
    assert check("\n".join(lines)) == BAD


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (edn(f"{WROTE_1} | 1 invoke txn [[:r 1 nil]]"), "h:3: this Jepsen history has :f :txn"),
        (log("1 invoke add 3"), "h:1: this Jepsen history has :f :add"),
        (edn("0 invoke write [nil 3] | 0 ok write [1 3]"), "h:2: this Jepsen history has a :write"),
        (edn("0 invoke cas 3"), "h:1: this Jepsen history has a :cas of 3"),
        (edn("0 invoke append [1]"), "an :append of [1]"),
        (edn("0 ok read 1"), "h:1: process 0 completes an operation"),
        (edn("0 invoke read nil | 0 invoke read nil"), "h:2: process 0 begins a second"),
        (edn("0 invoke read nil | 0 ok write 1"), "h:2: process 0 completes :write"),
        (edn("0 invoke read [1 nil] | 0 ok read 3"), "h:2: a read of one key returns 3"),
        (edn("0 done read 1"), "its :type is :done"),
        ("{:process 0, :type :ok}", "it has no :f"),
        ("\n[" + edn(WROTE_1), "h:2: this is not EDN"),
        ("0\t:invoke\t:write\n", "h:1: this is not an operation of Jepsen"),
        ("process,op,key\n1,put,k\n", "h:1: this is not a history"),
        ("[]", "has no operations"),
    ],
)
def test_what_cannot_be_checked_is_named(check, capsys, text, said):
    assert check(text) == REFUSED
    assert said in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "spelled"),
    [
        ("(1 -2 +3 4N nil true)", "[1 -2 3 4 nil true]"),
        ('"a\\"b\\n\\u00e9\\ud83d\\ude00 ; ]"', '"a\\"b\\né😀 ; ]"'),
        ('["two\nlines" 1]', '["two\\nlines" 1]'),
        ("{:b 1, [1] {:a/x 2}}", "{:b 1, [1] {:a/x 2}}"),
        ("#{2 1}", "#{1 2}"),
        ("[1 #_ 2 #_#_ [3] 4 5]", "[1 5]"),
        ('[\\] \\" \\newline ##Inf 1/2 1.5M]', '[\\] \\" \\newline ##Inf 1/2 1.5M]'),
        ('#object[java.net.Socket 0x1f "x"]', '#object [java.net.Socket 0x1f "x"]'),
        ("[#<Timeout java.net.Timeout: (read>]", "[#<Timeout java.net.Timeout: (read>]"),
    ],
)
def test_edn_is_read_as_clojure_prints_it(text, spelled):
    assert [spell(form) for _, form in read_forms(enumerate(text.split("\n"), 1))] == [spelled]


@pytest.mark.parametrize("text", ["[1}", "]", "{:a}", '"a\\', "#tag", "[#_]", "[" * 5000])
def test_broken_edn_is_refused(text):
    with pytest.raises(EdnError) as caught:
        [*read_forms([(7, text)])]
    assert caught.value.line == 7
