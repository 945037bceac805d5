"""The first promise: the names that the last release's user docs show are still there."""

import copy
import json
import re
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.releases.breaks import unlisted
from tests.releases.programs import LAST, ROOT, python, unpack
from tests.releases.spelled import FILES, import_paths, shown_in, spelled_words, user_docs
from zraft import errors
from zraft.cluster.checks.settings import by_key

pytestmark = pytest.mark.slow

POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
CONSTRUCTED = re.compile(r"zraft:(Client|AsyncClient|CommandError|KeyRange)|zraft\.(?!cluster).*")
"""The classes that programs construct. They get the other objects from zraft."""


def surface(source, docs, *, only_shown=False):
    """Return what the version in `source` has of the names in `docs`, and all its words."""
    asked = [import_paths(docs), sorted(set(re.findall(r"\w+", docs))) if only_shown else []]
    words = [*python(source), Path(__file__).with_name("surface.py")]
    found = json.loads(subprocess.check_output(words, input=json.dumps(asked).encode()))
    spelled = spelled_words(source)
    found["words"] += shown_in(docs, spelled) if only_shown else spelled
    return found


@pytest.fixture(scope="module")
def today():
    return surface(ROOT, user_docs(ROOT))


def lost_parameters(old, new):
    """Yield each way to call the old function that the new one refuses or takes differently."""
    kinds = {name: kind for name, kind, _ in new}
    in_order = [name for name, kind, _ in new if kind in POSITIONAL]
    for position, (name, kind, _) in enumerate(old):
        by_name = kinds.get(name) in {"POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY"}
        if kind.startswith("VAR_"):
            if kind not in kinds.values():
                yield f"*{name}"
        elif kind != "POSITIONAL_ONLY" and not by_name and "VAR_KEYWORD" not in kinds.values():
            yield f"{name}="
        elif kind == "POSITIONAL_OR_KEYWORD" and in_order[position : position + 1] != [name]:
            yield f"{name} at position {position}"
    was_required = {name for name, _, is_required in old if is_required}
    for name, kind, is_required in new:
        if is_required and name not in was_required and not kind.startswith("VAR_"):
            yield f"without {name}"


def lost_at(path, before, after):
    if after is None:
        yield path
        return
    ways = lost_parameters(before.get("parameters", []), after.get("parameters", []))
    yield from (f"{path}({way})" for way in ways if "parameters" in before)
    if before.get("fields") and before["fields"] != after.get("fields"):
        yield f"{path} unpacks"
    for name, member in before.get("members", {}).items():
        if name != "__init__" or CONSTRUCTED.fullmatch(path):
            yield from lost_at(f"{path}.{name}", member, after.get("members", {}).get(name))


def lost(old, new):
    """Return what the old surface has and the new one lacks, by the path that a program takes."""
    found = sorted(set(old["words"]) - set(new["words"]))
    for path, before in old["names"].items():
        found += lost_at(path, before, new["names"].get(path))
    return found


@pytest.mark.needs("history")
def test_what_the_last_release_showed_is_still_there_or_a_listed_break(tmp_path):
    source = unpack(LAST, tmp_path, *FILES)
    docs = user_docs(source)
    old = surface(source, docs, only_shown=True)
    assert {"zraft kv put --json", "exit code 2", "metric zraft_up"} <= set(old["words"])
    assert unlisted(lost(old, surface(ROOT, docs))) == []


def test_the_surface_has_each_kind_of_offer_and_no_internals(today):
    assert {
        "zraft kv put --ttl with a value",
        "zraft kv put with 2 arguments",
        "zraft kv put without flags",
        "zraft cluster wait --for twice",
        "zraft dashboard export --no-values without a value",
        "problem versions-differ",
        "event election.won",
        "error Busy is busy, exit 6",
        "error UpFailed is a ZraftError",
        "route /ready",
        "metric zraft_up",
        "etcd method etcdserverpb.KV/Txn",
        "schema zraft.kv.txn/1",
        "variable ZRAFT_LOCK_TOKEN",
        "pytest option --zraft-nodes",
        "exit code 11",
        "extra web",
        "program zraft",
        "zraft sqlite shell --csv",
        "entry point sqlalchemy.dialects sqlite.zraft_aio",
    } - set(today["words"]) == set()
    names = today["names"]
    assert {"zraft.machine.kv:KV", "zraft.sqlite:django"} <= set(names)
    assert "executemany" in names["zraft.sqlite:Connection"]["members"]
    assert "core" not in names["zraft:Client"]["members"]
    assert [path for path in names if path.startswith(("zraft.cli.", "zraft.web."))] == []


def test_the_comparison_notices_each_kind_of_loss(today):
    changed = copy.deepcopy(today)
    names = changed["names"]
    changed["words"].remove("setting store.max_bytes")
    del names["zraft.machine.kv:KV"], names["zraft:Busy"]
    names["zraft:KeyValue"]["fields"].append("more")
    del names["zraft:WriteOutcome"]["members"]["APPLIED"]
    del names["zraft:PutResult"]["members"]["revision"]
    names["zraft:KvClient"]["members"]["put"]["parameters"][2][0] = "renamed"
    assert set(lost(today, changed)) == {
        "setting store.max_bytes",
        "zraft.machine.kv:KV",
        "zraft:Busy",
        "zraft:KeyValue unpacks",
        "zraft:WriteOutcome.APPLIED",
        "zraft:PutResult.revision",
        "zraft:KvClient.put(value=)",
        "zraft:KvClient.put(without renamed)",
    }
    assert lost(today, today) == []


@pytest.mark.needs("history")
def test_no_setting_has_another_default_than_in_the_last_release(tmp_path):
    """A cluster records all values, so `cluster up --config` would refuse it as another one."""

    def defaults(source):
        return by_key(tomllib.loads((source / "configs/default.toml").read_text()))

    old = defaults(unpack(LAST, tmp_path, "configs"))
    assert len(old) > 40
    assert not old.items() - defaults(ROOT).items()


def test_every_error_and_every_type_that_the_api_returns_is_exported(today):
    names = {path: told for path, told in today["names"].items() if path.startswith("zraft:")}
    exported = {cls for told in names.values() for cls in told["gives"]}
    returned = {
        cls
        for path, told in names.items()
        if path != "zraft:Cluster"  # its module exports its results
        for name, member in told.get("members", {}).items()
        for cls in member["gives"]
        if name not in {"client", "advice"} and "kv.commands" not in cls  # for zraft's own use
    }
    raised = {
        f"zraft.errors:{name}"
        for name, value in vars(errors).items()
        if isinstance(value, type) and value.__module__ == errors.__name__ and name[0] != "_"
    }
    assert (returned | raised) - exported == set()
