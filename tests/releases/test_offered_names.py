"""The first promise: whatever a release offered to programs is still there."""

import copy
import json
import subprocess
import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.releases.programs import RELEASES, ROOT, ends_in_ci, python, unpack
from tests.releases.spelled import FILES, documented_paths, spelled_words
from zraft.cluster.checks.settings import by_key

pytestmark = pytest.mark.slow

POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
CANNOT_BE_UNDONE = (".session.state", ".repeat.state")
"""Lost before 0.4.3, and listed in docs/operate/older-releases.md. Nothing may be added."""
PLUMBING = {"client", "core", "run_in_background"}
"""How recipes and sessions reach their client."""


def surface(source, earlier=None):
    """Return what a version offers, and what it has of the paths of an `earlier` surface."""
    paths, wanted = documented_paths(source), []
    if earlier:
        paths, wanted = earlier["importable"], [*earlier["names"], *earlier["enums"]]
    words = [*python(source), Path(__file__).with_name("surface.py")]
    found = json.loads(subprocess.check_output(words, input=json.dumps([paths, wanted]).encode()))
    found["words"] += spelled_words(source)
    return found


@pytest.fixture(scope="module")
def today():
    return surface(ROOT)


@pytest.fixture(scope="module")
def surfaces(tmp_path_factory):
    """Give a function that returns a release's surface, and today's for the same paths."""

    @cache
    def of(release):
        old = surface(unpack(release, tmp_path_factory.mktemp("release"), *FILES))
        return old, surface(ROOT, old)

    return of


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


def lost(old, new):
    """Return what the old surface has and the new one lacks, by the path that a program takes."""
    found = sorted(set(old["words"]) - set(new["words"]))
    found += sorted(set(old["importable"]) - set(new["importable"]))
    for path, fields in old["tuples"].items():
        if path in old["offered"] and new["tuples"].get(path, fields) != fields:
            found.append(f"{path} unpacks")
    for path, members in old["enums"].items():
        found += [f"{path}.{one}" for one in members if one not in new["enums"].get(path, ())]
    compared = set()

    def compare(path, before, after):
        if after is None:
            found.append(path)
            return
        if "parameters" in before:
            ways = lost_parameters(before["parameters"], after.get("parameters", []))
            found.extend(f"{path}({way})" for way in ways)
        for position, cls in enumerate(before["gives"]):
            same = [one for one in after["gives"] if one.endswith(cls[cls.index(":") :])]
            renamed = new["names"].get(cls, {}).get("gives", [])  # what its old path leads to
            same += [one for one in after["gives"] if one in renamed]
            successor = next(iter(same or after["gives"][position:]), None)
            if successor is not None and (cls, successor) not in compared:
                compared.add((cls, successor))
                for name, member in old["classes"][cls].items():
                    # Programs get these objects from zraft, and do not construct them.
                    if name != "__init__" or path in old["offered"]:
                        compare(f"{path}.{name}", member, new["classes"][successor].get(name))

    for path, before in old["names"].items():
        compare(path, before, new["names"].get(path))
    return found


@pytest.mark.needs("history")
@pytest.mark.parametrize("release", ends_in_ci(RELEASES))
def test_what_a_release_offered_is_still_there(release, surfaces):
    old, new = surfaces(release)
    assert "zraft kv put --json" in old["words"]
    assert ("exit code 2" in old["words"]) == (release.level >= 5), "0.5.0 added their page"
    gone = lost(old, new)
    assert [path for path in gone if not path.endswith(CANNOT_BE_UNDONE)] == []


@pytest.mark.needs("history")
def test_a_new_type_is_exported_or_declared_internal_and_a_released_one_stays(today, surfaces):
    """See "Keep new types internal" in docs/internals/hacking.md."""
    old, new = surfaces(RELEASES[-1])
    names = new["names"]
    released = {path: names[path]["gives"] for path in old["classes"]}  # also if they have moved
    assert [path for path, classes in released.items() if not classes] == []
    # Examples import from modules of these packages, which offers all their names by accident.
    by_accident = ("zraft.core.", "zraft.protocol.")
    exported = [today["names"][one] for one in today["offered"] if not one.startswith(by_accident)]
    exported = [one["gives"] for one in exported if "parameters" not in one]
    assert set(today["classes"]).difference(*released.values(), *exported) == set()


def test_the_surface_has_each_kind_of_offer_and_no_internals(today):
    assert {
        "zraft kv put --ttl with a value",
        "zraft kv put with 2 arguments",
        "zraft kv put without flags",
        "zraft cluster wait --for twice",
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
    assert {"zraft.config:Config", "zraft.errors:EXIT_DATA"} <= set(today["offered"])
    assert {"zraft.storage.base:HardState", "zraft.sqlite.django"} <= set(today["importable"])
    assert "executemany" in today["classes"][today["names"]["zraft.sqlite:connect"]["gives"][0]]
    assert [path for path in today["names"] if path.startswith(("zraft.cli.", "zraft.web."))] == []


def test_the_comparison_notices_each_kind_of_loss(today):
    changed = copy.deepcopy(today)
    changed["words"].remove("setting store.max_bytes")
    changed["importable"].remove("zraft.machine.kv:KV")
    changed["tuples"]["zraft:KeyValue"].append("more")
    changed["enums"]["zraft.protocol.client:Flag"].remove("WITNESSED = 64")
    del changed["names"]["zraft:Busy"]
    del changed["classes"][today["names"]["zraft:PutResult"]["gives"][0]]["revision"]
    put = changed["classes"][today["names"]["zraft:KvClient"]["gives"][0]]["put"]
    put["parameters"][2][0] = "renamed"
    gone = " ".join(lost(today, changed))
    for expected in (
        "store.max_bytes",
        "zraft.machine.kv:KV",
        "zraft:KeyValue unpacks",
        "Flag.WITNESSED",
        "zraft:Busy",
        ".put.revision",
        "(value=)",
        "without renamed",
    ):
        assert expected in gone
    assert lost(today, today) == []


@pytest.mark.needs("history")
def test_no_setting_has_another_default_than_in_the_last_release(tmp_path):
    """A cluster records all values, so `cluster up --config` would refuse it as another one."""

    def defaults(source):
        return by_key(tomllib.loads((source / "configs/default.toml").read_text()))

    old = defaults(unpack(RELEASES[-1], tmp_path, "configs"))
    assert len(old) > 40
    assert not old.items() - defaults(ROOT).items()


def test_every_error_and_every_type_that_the_api_returns_is_exported(today):
    def given_by(prefix):
        offered = (name for name in today["offered"] if name.startswith(prefix))
        return {cls for name in offered for cls in today["names"][name]["gives"]}

    exported = given_by("zraft:")
    returned = {
        cls
        for owner in exported - {"zraft.cluster.control:Cluster"}  # its module exports its results
        for name, member in today["classes"][owner].items()
        for cls in member["gives"]
        if name not in PLUMBING and "kv.commands" not in cls
    }
    assert (returned | given_by("zraft.errors:")) - exported == set()
