"""The first promise: whatever a release offered to programs is still there."""

import copy
import json
import subprocess
from pathlib import Path

import pytest

from tests.releases.programs import RELEASES, ROOT, python, unpack

POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
CANNOT_BE_UNDONE = (".session.state", ".repeat.state")
"""Lost before 0.4.3, and listed in docs/UPGRADING.md. Nothing may be added."""
PLUMBING = {"client", "core", "run_in_background"}
"""How recipes and sessions reach their client."""


def surface(source, wanted=()):
    script = Path(__file__).with_name("surface.py")
    return json.loads(subprocess.check_output([*python(source), script, *wanted]))


@pytest.fixture(scope="module")
def today():
    return surface(ROOT)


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


@pytest.mark.slow
@pytest.mark.needs("history")
@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_what_a_release_offered_is_still_there(release, tmp_path):
    old = surface(unpack(release, tmp_path))
    assert "zraft kv put --json" in old["words"]
    gone = lost(old, surface(ROOT, old["names"]))
    assert [path for path in gone if not path.endswith(CANNOT_BE_UNDONE)] == []


def test_the_comparison_notices_each_kind_of_loss(today):
    changed = copy.deepcopy(today)
    changed["words"].remove("setting store.max_bytes")
    del changed["names"]["zraft:Busy"]
    del changed["classes"][today["names"]["zraft:PutResult"]["gives"][0]]["revision"]
    put = changed["classes"][today["names"]["zraft:KvClient"]["gives"][0]]["put"]
    put["parameters"][2][0] = "renamed"
    gone = " ".join(lost(today, changed))
    for expected in (
        "store.max_bytes",
        "zraft:Busy",
        ".put.revision",
        "(value=)",
        "without renamed",
    ):
        assert expected in gone
    assert lost(today, today) == []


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
