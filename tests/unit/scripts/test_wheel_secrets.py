"""`scripts/wheel` packs no keys and no backups."""

import shutil
import subprocess
from pathlib import Path

import pytest

from zraft.cluster.provision.hosts_file import new_entries, render_hosts_file, write_keys

ROOT = Path(__file__).parents[3]


@pytest.mark.slow
def test_it_names_each_secret_in_configs_and_builds_nothing(tmp_path):
    configs = shutil.copytree(ROOT / "configs", tmp_path / "configs")
    script = shutil.copy(ROOT / "scripts/wheel", tmp_path)
    (tmp_path / "bootstrap").write_text(f"set -eu; root='{tmp_path}'")
    (tmp_path / ".venv/bin").mkdir(parents=True)
    (tmp_path / ".venv/bin/python3").symlink_to(shutil.which("echo"))
    assert "pip" in subprocess.check_output([script], text=True)

    hosts = write_keys(new_entries(["a"], None, 30000), "default", configs / "keys")
    (configs / "keys/admin.zraft").rename(configs / "my key")
    (configs / "more.toml").write_text(render_hosts_file(hosts))
    (configs / "monday.zbak").touch()
    (configs / "host.key").write_text("5e" * 32 + "\n")
    done = subprocess.run([script], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    named = {Path(line).name for line in done.stderr.splitlines()[1:]}
    assert named == {"hosts.toml", "app.zraft", "my key", "more.toml", "monday.zbak", "host.key"}
