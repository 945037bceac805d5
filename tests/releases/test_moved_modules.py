"""Import paths and names of earlier releases."""

import importlib
import subprocess
import sys

import pytest

import zraft.machine.kv
from zraft._moved import MODULES, NAMES


@pytest.mark.parametrize(("old", "new"), MODULES.items())
def test_an_old_path_gives_todays_module_and_warns_the_importer(old, new, monkeypatch):
    monkeypatch.delitem(sys.modules, old, raising=False)
    with pytest.warns(DeprecationWarning, match="has moved") as caught:
        __import__(old)
    assert sys.modules[old] is importlib.import_module(new)
    assert sys.modules[old].__spec__.name == new
    assert str(caught[-1].message) == f"{old} has moved: import {new}"
    assert caught[-1].filename == __file__


@pytest.mark.parametrize("path", NAMES)
def test_an_old_name_gives_todays_value_and_warns_its_user(path):
    module = importlib.import_module(path)
    for old, new in NAMES[path].items():
        new_path, _, new_name = new.rpartition(":")
        today = vars(importlib.import_module(new_path or path))[new_name]
        if old in vars(module):  # it imports the name for its own use
            assert vars(module)[old] is today
            continue
        with pytest.warns(DeprecationWarning, match=f"use .*{new_name}$") as caught:
            assert getattr(module, old) is today
        assert caught[0].filename == __file__


def test_a_path_or_name_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("zraft.client.nonsense")
    with pytest.raises(ImportError, match="cannot import name 'nonsense'"):
        from zraft.events import nonsense  # noqa: F401


def test_the_store_keeps_the_name_that_users_files_hold():
    store = zraft.machine.kv.KV  # without a warning
    assert f"{store.__module__}:{store.__qualname__}" == "zraft.machine.kv:KV"


def test_a_moved_module_still_runs_as_a_program():
    words = [sys.executable, "-m", "zraft.telemetry"]
    assert subprocess.run(words, capture_output=True, check=False).returncode == 0
