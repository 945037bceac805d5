"""The import contracts of pyproject.toml fail for what they are meant to forbid."""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]
PLANTED = {
    "layers": ("storage/wal.py", "zraft.node.setup"),
    "server": ("node/server/members/digests.py", "zraft.node.server.requests.tickets"),
    "kernel": ("node/loop.py", "zraft.machine.database.rules"),
    "client": ("client/engine/core.py", "zraft.client.net.threads"),
    "cluster": ("cluster/health/stuck.py", "zraft.cluster.connect.supervisors.record"),
    "etcd": ("etcd/rpc/errors.py", "zraft.etcd.store.codec"),
    "testing-live": ("testing/live/faults/target.py", "zraft.testing.live.run.replay"),
    "cli": ("cli/output.py", "zraft.cli.words"),
    "cli-commands": ("cli/commands/version.py", "zraft.cli.commands.config"),
    "commands-parse-and-print": ("cli/commands/snapshot.py", "zraft.storage.directory"),
    "no-circles": ("cluster/health/stuck.py", "zraft.cluster.health.quorum"),
    "production": ("web/tokens.py", "zraft.testing.rng"),
}
"""For each contract, a file and an import that breaks it."""


def test_each_planted_import_breaks_its_contract_and_no_other(tmp_path):
    only_source = shutil.ignore_patterns("__pycache__")
    for package in ROOT / "zraft", ROOT / "supervisor/zraft_supervisor":
        shutil.copytree(package, tmp_path / package.name, ignore=only_source)
    settings = Path(shutil.copy(ROOT / "pyproject.toml", tmp_path))
    for file, module in PLANTED.values():
        path = tmp_path / "zraft" / file
        path.write_text(f"{path.read_text()}import {module}\n")

    linter = Path(sys.executable).with_name("lint-imports")
    done = subprocess.run([linter], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 1, done.stderr
    printed = re.sub(r"\s", "", done.stdout)  # it wraps its lines
    contracts = tomllib.loads(settings.read_text())["tool"]["importlinter"]["contracts"]
    broken = {one["id"] for one in contracts if f"{one['name'].replace(' ', '')}BROKEN" in printed}
    assert broken == PLANTED.keys()


def test_a_node_with_only_the_store_loads_nothing_for_the_users_code():
    program = "import sys, zraft.node.__main__, zraft.node.process; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    (kernel,) = (one for one in contracts["contracts"] if one["id"] == "kernel")
    optional = tuple(kernel["protected_modules"])

    assert "zraft.node.server.server" in loaded
    assert {name for name in loaded if name.startswith(optional)} == {
        "zraft.machine.objects",
        "zraft.machine.objects.addressed",
        "zraft.machine.objects.table",
    }
