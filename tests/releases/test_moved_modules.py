"""Import paths of earlier releases."""

import importlib
import sys

import pytest

from zraft._moved import MODULES


@pytest.mark.parametrize(("old", "new"), MODULES.items())
def test_an_old_path_gives_todays_module_and_warns_the_importer(old, new, monkeypatch):
    monkeypatch.delitem(sys.modules, old, raising=False)
    with pytest.warns(DeprecationWarning, match=f"import {new}") as caught:
        __import__(old)
    assert sys.modules[old] is importlib.import_module(new)
    assert sys.modules[old].__spec__.name == new
    assert caught[0].filename == __file__


def test_a_path_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("zraft.client.nonsense")
