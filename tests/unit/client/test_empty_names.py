"""A client takes no empty name or variable for the cluster `default`."""

import sqlite3

import pytest

import zraft
import zraft.sqlite

VARIABLES = ["ZRAFT_CLUSTER", "ZRAFT_ACCESS_FILE", "ZRAFT_HOME"]


@pytest.fixture(autouse=True)
def no_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for variable in VARIABLES:
        monkeypatch.delenv(variable, raising=False)


@pytest.mark.parametrize("lazy", [False, True])
@pytest.mark.parametrize("client", [zraft.Client, zraft.AsyncClient])
def test_an_empty_name_is_refused(client, lazy):
    with pytest.raises(zraft.ControlError, match="the cluster's name is empty"):
        client("", lazy=lazy)


@pytest.mark.parametrize("lazy", [False, True])
@pytest.mark.parametrize("variable", VARIABLES)
def test_an_empty_variable_is_refused(variable, lazy, monkeypatch):
    monkeypatch.setenv(variable, "")
    with (
        pytest.raises(zraft.ControlError, match=f"unset {variable}"),
        zraft.Client(lazy=lazy) as client,
    ):
        client.kv.delete("a")


def test_a_name_wins_over_an_empty_variable(monkeypatch):
    monkeypatch.setenv("ZRAFT_CLUSTER", "")
    with pytest.raises(zraft.NotRunning, match='no cluster "prod"'):
        zraft.Client("prod")


def test_a_database_is_not_opened_with_an_empty_name():
    with pytest.raises(sqlite3.OperationalError, match="the cluster's name is empty"):
        zraft.sqlite.connect("app", cluster="")


@pytest.mark.parametrize("variable", VARIABLES)
def test_a_database_is_not_opened_with_an_empty_variable(variable, monkeypatch):
    monkeypatch.setenv(variable, "")
    with pytest.raises(sqlite3.OperationalError, match=f"unset {variable}"):
        zraft.sqlite.connect("app")


def test_djangos_dbshell_passes_an_empty_name_on_to_be_refused():
    from zraft.sqlite.django.client import DatabaseClient

    settings = {"NAME": "app", "OPTIONS": {"cluster": ""}}
    command, _ = DatabaseClient.settings_to_cmd_args_env(settings, [])
    assert command[-2:] == ["-C", ""]
