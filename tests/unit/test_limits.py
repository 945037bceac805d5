"""The sizes and counts of docs/reference/limits.md: at the limit, just above it, and far above it.

The numbers are those of the manual, not the constants of the code. Limits on time, memory and
connections need their own scenarios, and are tested with the part that enforces them;
`test_limits_page.py` compares their figures with the page.
"""

import functools
import itertools
import os
import re
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

import zraft
from tests.support.kv_store import Store
from tests.support.objects import Hosted
from zraft.cli.commands.kv.options import parse_ttl_ms
from zraft.cli.durations import parse_duration_ms
from zraft.cli.kv_text.json_stream import JsonStream
from zraft.cli.main import load_command, main
from zraft.client.values.arguments import to_ttl_ms
from zraft.cluster.checks.refusals import check_nodes
from zraft.cluster.connect.ports import parse_host
from zraft.cluster.logs.where import parse_where
from zraft.config import load_config
from zraft.core.configuration import ChangeRefused, changed
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberInfo
from zraft.errors import ZraftError
from zraft.inputs.files import parse_toml
from zraft.machine.apply import apply_safely
from zraft.machine.authorized_keys import AddKey, KeyTable
from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import Compare, Get, Range, Relation, Target, Txn, encode_put
from zraft.machine.objects.initial import record_initial
from zraft.node.server.ports import Limits
from zraft.node.server.requests.admission import Admission
from zraft.protocol.client import Code, Consistency, Request
from zraft.testing.checker.edn import read_forms
from zraft.testing.checker.history import decode_operation
from zraft.testing.rafttest.playing import play
from zraft.topology.paths import check_cluster_name, check_node_name

KIB, MIB = 1 << 10, 1 << 20


def refuse_if(is_refused, why):
    if is_refused:
        raise ValueError(why)


def members(count):
    added = [
        MemberChange(ChangeKind.ADD_LEARNER, MemberInfo(number, f"n{number}"))
        for number in range(2, count + 1)
    ]
    result = changed(Configuration(voters=(1,)), added)
    refuse_if(isinstance(result, ChangeRefused), result)


def access_keys(count=1, label_bytes=1):
    table = KeyTable()
    for number in range(count):
        change = AddKey(number.to_bytes(32), b"client", b"x" * label_bytes, 0, 0)
        result = table.apply(1000, msgspec.msgpack.encode(change))
        refuse_if(result.code != Code.OK, result)


def host_name(length):
    parse_host(("a" * 49 + ".") * (length // 50) + "b" * (length % 50 or 1), "--host")


def flag(*words):
    noun, verb, *rest = map(str, words)
    load_command(noun).get_command(None, verb).make_context(verb, rest)


def admitted(size_bytes, *, has_store):
    request = Request(1, 0, 0, 0, 1000, Consistency.WRITE, 0, bytes(size_bytes))
    refusal = Admission(Limits(), has_store=has_store).refusal(
        request, uncommitted_bytes=0, waited_ms=0, is_renewal=False
    )
    refuse_if(refusal is not None, refusal)


def operations_in_all(count):
    branches = [Txn([], [Get(b"k")] * min(128, count - at)) for at in range(0, count, 128)]
    Store().txn(Txn([], branches))


def levels(count):
    Store().txn(functools.reduce(lambda inner, _: Txn([], [inner]), range(count), Get(b"k")))


def store_of(keys, value_bytes=0):
    store = Store()
    for number in range(keys):
        store.put(b"%05d" % number, bytes(value_bytes))
    return store


def compared_keys(count):
    store_of(count).txn(Txn([Compare(Target.VERSION, Relation.GREATER, b"0", 0, b"")], []))


def result(size_bytes):
    class Machine:
        def apply(self, ctx, command):
            return bytes(size_bytes)

    is_ok, text = apply_safely(Machine(), Ctx(1, 1, 1), b"")
    refuse_if(not is_ok, text)


class Box(zraft.Replicated):
    value: Any = None

    @zraft.command
    def keep(self, value: Any) -> None:
        self.value = value


def keep(value):
    Hosted(Box).proxy.keep(value)


def nested(depth):
    return functools.reduce(lambda inner, _: [inner], range(depth), 0)


def initial_values(size_bytes):
    """Two fields, each of which takes five bytes more in the log."""
    sizes = {"a": 100_000, "b": size_bytes - 100_010}
    fields = {name: SimpleNamespace(initial=bytes(n), misfit=None) for name, n in sizes.items()}
    recorded = record_initial(fields, {}, has_old_data=False)
    assert recorded["a"].rows is not None
    refuse_if(recorded["b"].rows is None, "only a checksum")


def setting(key, value):
    load_config(Path(os.devnull), {}, {key: value})


def operation_at(time):
    line = '{"process":1,"op":"get","key":"k","invoke":%d,"status":"unknown"}'
    decode_operation((line % time).encode())


EQUAL = Compare(Target.VERSION, Relation.EQUAL, b"k", 0)
ROWS = {  # the limit; a size far above it; what has this size; the refusal
    "members": (64, 1000, members, "TOO_MANY"),
    "nodes of a host": (9, 10**9, check_nodes, "1 to 9"),
    "cluster name": (32, MIB, lambda n: check_cluster_name("a" * n), "32"),
    "node name": (12, MIB, lambda n: check_node_name("a" * n), "cannot name a node"),
    "host name": (253, MIB, host_name, "--host"),
    "first port": (32_600, 10**30, lambda n: parse_host(f"host:{n}", "--host"), "32600"),
    "lowest port": (-1024, -1, lambda n: parse_host(f"host:{-n}", "--host"), "1024"),
    "access keys": (1000, 10**6, access_keys, "1000 keys"),
    "label": (64, MIB, lambda n: access_keys(label_bytes=n), "INVALID"),
    "uses": (64, 10**30, lambda n: flag("cluster", "invite", "--uses", n), "to 64"),
    "key": (8 * KIB, 8 * MIB, lambda n: encode_put(bytes(n), b""), "at most 8192 bytes"),
    "request": (1600 * KIB, 8 * MIB, lambda n: admitted(n, has_store=True), "TOO_LARGE"),
    "ttl": (10**9, 10**30, to_ttl_ms, "at most 1000000000 seconds"),
    "conditions": (128, 10_000, lambda n: Store().txn(Txn([EQUAL] * n, [])), "128"),
    "branch": (128, 10_000, lambda n: Store().txn(Txn([], [], [Get(b"k")] * n)), "128"),
    "operations in all": (512, 10_000, operations_in_all, "512"),
    "levels": (8, 10_000, levels, "8 deep"),
    "compared keys": (2000, 6000, compared_keys, "ranges to compare"),
    "call": (1020 * KIB, 8 * MIB, lambda n: admitted(n, has_store=False), "TOO_LARGE"),
    "result": (4092 * KIB, 16 * MIB, result, "at most 4190208"),
    "nested argument": (64, 10_000, lambda n: keep(nested(n)), "64 deep"),
    "integers": (2**64 - 1, 10**400, keep, "2**64 - 1"),
    "initial values": (256 * KIB, 8 * MIB, initial_values, "only a checksum"),
    "names of classes": (4000, MIB, lambda n: setting("machine.objects", "a" * n), "4000"),
    "their directories": (1000, MIB, lambda n: setting("machine.directory", "a" * n), "1000"),
    "dots": (256, 60_000, lambda n: parse_toml("a." * n + "a = 1"), "256 dots"),
    "times in a history": (2**62 - 1, 10**30, operation_at, "invoke"),
    "EDN": (100, 100_000, lambda n: [*read_forms([(1, "[" * n + "]" * n)])], "100"),
    "members of a script": (64, 10**9, lambda n: play(f"nodes {n}"), "1 to 64"),
    "condition": (1000, MIB, lambda n: parse_where("a" * n), "1000 characters"),
    "levels of a condition": (50, 240, lambda n: parse_where("not " * (n - 1) + "a"), "50 levels"),
    "number": (2**63 - 1, 10**400, lambda n: flag("kv", "scan", "--limit", n), "--limit"),
    "duration": (100, 10**30, lambda n: parse_duration_ms(f"{n * 24}h", "--for"), "--for"),
    "ttl in a flag": (10**9, 10**30, lambda n: parse_ttl_ms(f"{n}s", "--ttl"), "--ttl"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "far", "attempt", "refusal"), ROWS.values(), ids=ROWS)
def test_the_limit_is_accepted_and_more_is_refused(limit, far, attempt, refusal):
    attempt(limit)
    for size in (limit + 1, far):
        with pytest.raises(
            (ZraftError, CommandError, ValueError, TypeError), match=re.escape(refusal)
        ):
            attempt(size)


@pytest.mark.parametrize(
    ("keys", "value_bytes", "most"),
    [(1001, 0, 1000), (4000, 0, 1000), (9, 64 * KIB, 8), (100, 64 * KIB, 8)],
)
def test_a_page_ends_at_its_keys_or_bytes(keys, value_bytes, most):
    page = store_of(keys, value_bytes).range(Range(b"0", b"a"))
    assert (len(page.items), page.more) == (most, True)


FILES = {
    "config validate FILE": (MIB, 78),
    "cluster up --hosts FILE": (64 * KIB, 78),
    "cluster use FILE": (64 * KIB, 2),
    "cluster join -": (64 * KIB, 2),
    "kv put key -": (1600 * KIB, 2),
    "kv put key - --encoding hex": (10 * MIB, 2),
    "kv txn FILE": (13 * MIB, 2),
    "kv import FILE --dry-run": (16 << 30, 2),
    "check file FILE": (256 * MIB, 65),
    "sim play FILE": (MIB, 2),
}


@pytest.mark.parametrize("line", FILES)
def test_a_file_above_its_limit_is_refused_unread(line, tmp_path, monkeypatch, capsys):
    limit_bytes, code = FILES[line]
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "home"))
    path = tmp_path / "sparse"
    for size_bytes in (limit_bytes + 1, 50 * limit_bytes):
        with path.open("w+") as file:
            file.truncate(size_bytes)
            monkeypatch.setattr(sys, "stdin", file)
            assert main(line.replace("FILE", str(path)).split()) == code
        path.unlink()
        assert f"({limit_bytes:,} bytes)" in capsys.readouterr().err


@pytest.mark.parametrize("entries", [1_000_001, 10**18])
def test_a_script_cannot_ask_for_a_longer_log(entries):
    with pytest.raises(ZraftError, match="1,000,000 entries"):
        play(f"nodes 1\ndisk 1 term=1 log=1x{entries}")


@pytest.mark.slow
def test_an_entry_of_an_import_is_read_to_10_mib_and_never_much_beyond_20():
    def read(size):
        pieces = itertools.repeat("x" * 256 * KIB, size // (256 * KIB))
        return JsonStream(itertools.chain('"', pieces, '"'), "dump").value()

    assert len(read(10 * MIB)) == 10 * MIB
    for size in (21 * MIB, 1 << 40):
        with pytest.raises(ZraftError, match="the limit is 10 MiB"):
            read(size)
