"""The purge that `cluster down` offers acts on the cluster that was stopped."""

import pytest

from tests.support.data_directories import make_cluster
from zraft.cli.main import main


@pytest.mark.parametrize(("selected", "flags"), [("t", ()), ("other", ("-C", "t"))])
def test_the_purge_names_its_cluster_however_that_was_chosen(
    tmp_path, monkeypatch, capsys, selected, flags
):
    make_cluster(tmp_path / "state")
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("ZRAFT_CLUSTER", selected)
    assert main(("cluster", "down", *flags)) == 0
    assert capsys.readouterr().out.endswith("delete: zraft -C t cluster down --purge\n")


def test_a_check_of_a_stopped_cluster_names_the_start_of_the_cluster(tmp_path, monkeypatch, capsys):
    make_cluster(tmp_path / "state")
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "state"))
    assert main(("cluster", "deploy", "--check", "-C", "t")) == 6
    assert capsys.readouterr().err.endswith("try: zraft -C t cluster up\n")
