"""zraft runs no code and takes no settings from another user's file that it has found by itself."""

import importlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.in_process import run_in_process
from zraft.cli.commands.queue.work import import_handler
from zraft.config import Machine, load_config
from zraft.errors import ConfigError
from zraft.machine.object_settings import found_here, load_objects
from zraft.system import search_path

pytestmark = pytest.mark.needs("root")

OTHER = 65534
SETTINGS = "[timing]\nheartbeat_ms = 33\n"
CLASS = """
import zraft
class Cart(zraft.Replicated):
    @zraft.command
    def add(self) -> None: ...
"""
CART = Machine(objects="their_shop:Cart")


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [entry for entry in sys.path if entry])
    monkeypatch.setattr(search_path, "added", set())
    monkeypatch.setattr(search_path, "_skipped", {})
    yield
    sys.modules.pop("their_shop", None)


@pytest.fixture
def unshared(monkeypatch):
    """As if the test's directory were not below /tmp."""
    monkeypatch.setattr(search_path, "is_shared", lambda _directory: False)


def theirs(name, text):
    Path(name).write_text(text)
    os.chown(name, OTHER, -1)


@pytest.mark.parametrize(("name", "given"), [("zraft.toml", None), ("wan", Path("wan"))])
def test_their_settings_count_only_if_they_are_named(name, given):
    theirs(name, SETTINGS)
    with pytest.raises(ConfigError, match="belongs to another user") as refusal:
        load_config(given, {}, {})
    named = Path(refusal.value.try_[0].rpartition("--config ")[2])
    assert load_config(named, {}, {})[0].timing.heartbeat_ms == 33


def test_a_command_without_the_flag_for_settings_gets_advice_that_works():
    """Such as `backup restore`, and `host run` in a container with a mounted file."""
    theirs("zraft.toml", SETTINGS)
    with pytest.raises(ConfigError) as refusal:
        load_config(None, {}, {})
    subprocess.run(refusal.value.try_[1].partition(": ")[2], shell=True, check=True)
    assert load_config(None, {}, {})[0].timing.heartbeat_ms == 33


def test_their_link_to_our_settings_is_refused_too():
    Path("ours.toml").write_text(SETTINGS)
    Path("zraft.toml").symlink_to("ours.toml")
    assert load_config(None, {}, {})[0].timing.heartbeat_ms == 33
    os.lchown("zraft.toml", OTHER, -1)
    with pytest.raises(ConfigError, match="belongs to another user"):
        load_config(None, {}, {})


@pytest.mark.parametrize(("words", "code"), [([], 78), (["zraft.toml"], 0)])
def test_validate_checks_their_settings_only_if_they_are_named(words, code):
    theirs("zraft.toml", SETTINGS)
    assert run_in_process(["config", "validate", *words], os.environ).returncode == code


@pytest.mark.usefixtures("unshared")
@pytest.mark.parametrize("load", [found_here, lambda one: load_objects(one, Path.cwd())])
def test_a_backups_class_is_not_taken_from_their_module_in_the_working_directory(load):
    theirs("their_shop.py", CLASS)
    with pytest.raises(ConfigError, match=r"their_shop\.py belongs to another user"):
        load(CART)
    os.chown("their_shop.py", 0, -1)
    assert load(CART)


@pytest.mark.usefixtures("unshared")
def test_a_project_that_another_account_has_deployed_is_imported(tmp_path):
    theirs("their_shop.py", CLASS)
    assert found_here(Machine(objects=CART.objects, directory=str(tmp_path)))


def test_a_directory_where_everyone_can_write_serves_none_of_their_modules(tmp_path):
    tmp_path.chmod(0o1777)
    theirs("their_shop.py", CLASS)
    with pytest.raises(ConfigError, match="export PYTHONPATH="):
        load_objects(Machine(objects=CART.objects, directory=str(tmp_path)))
    with pytest.raises(ImportError):  # as a library tries an optional one
        importlib.import_module("their_shop")


def test_a_worker_takes_no_handler_from_there(tmp_path):
    tmp_path.chmod(0o1777)
    theirs("their_shop.py", "def send(job): ...")
    with pytest.raises(ConfigError, match="belongs to another user"):
        import_handler("their_shop:send", None)
