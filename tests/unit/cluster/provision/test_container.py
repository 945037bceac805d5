"""Volumes as Kubernetes prepares them. PID 1 is tried in tests/deploy/test_containers.py."""

import stat

import pytest

from zraft.cluster.provision.container import is_own_volume, remove_group_access


@pytest.mark.parametrize(
    ("mode", "is_own"), [(0o2775, True), (0o2770, True), (0o775, False), (0o2777, False)]
)
def test_a_volume_of_our_group_is_told_from_a_shared_directory(tmp_path, mode, is_own):
    """The setgid bit and the group are the kubelet's marks; other users must not write."""
    tmp_path.chmod(mode)
    assert is_own_volume(tmp_path) is is_own


@pytest.mark.parametrize(("volume_mode", "key_mode"), [(0o2775, 0o600), (0o755, 0o660)])
def test_only_on_a_volume_are_open_files_closed_again(tmp_path, volume_mode, key_mode):
    """Elsewhere an open key is a finding to report. Links are never followed."""
    cluster, other = tmp_path / "default", tmp_path / "other"
    cluster.mkdir()
    for file in (cluster / "host.key", other):
        file.touch()
        file.chmod(0o660)
    (cluster / "link").symlink_to(other)
    tmp_path.chmod(volume_mode)
    remove_group_access(cluster)
    assert stat.S_IMODE((cluster / "host.key").stat().st_mode) == key_mode
    assert stat.S_IMODE(other.stat().st_mode) == 0o660
