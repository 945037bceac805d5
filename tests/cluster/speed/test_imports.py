"""Imports are most of the time of a start. These modules must stay out of it."""

import re
import subprocess
import sys

import pytest

from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import live_cluster

pytestmark = pytest.mark.cluster

NEVER = "asyncio colorama pydantic rich ssl zraft.etcd zraft.lab zraft.testing zraft.web"
NEVER += " cryptography"
CLASSES = "zoneinfo zraft.machine.load zraft.machine.objects.classes zraft.machine.objects.machine"
CLASSES += " sqlite3 zraft.machine.durable zraft.node.server.user_code.databases.checkpoints"


@pytest.fixture(scope="module")
def live():
    with live_cluster(1, environ={"PYTHONPROFILEIMPORTTIME": "1"}) as live:
        yield live


def check_imports(report, needed, unwanted):
    """Python's report also lists an import that was refused, but no module below it."""
    imported = set(re.findall(r"(?m)^import time:.*\| +(\S+)$", report))
    assert needed in imported
    hidden = {"rich", "colorama"}  # from structlog, which tries them
    found = {name for name in imported - hidden for one in unwanted.split() if within(name, one)}
    assert found == set()


def within(name, package):
    return f"{name}.".startswith(f"{package}.")


def test_a_plain_command(live):
    report = Shell(live).run("kv", "get", "none", expect=4).stderr.decode()
    others = "psutil structlog zraft.cluster.control zraft.core.raft zraft.node zraft.storage"
    others += " tomli_w"
    check_imports(report, "zraft.client.sync.kv", f"{NEVER} {CLASSES} {others}")


@pytest.mark.slow
def test_a_command_that_starts_a_cluster(live):
    report = Shell(live).run("cluster", "up").stderr.decode()
    others = "psutil structlog zraft.client zraft.core.raft zraft.node zraft.storage.wal"
    check_imports(report, "zraft.cluster.control", f"{NEVER} {CLASSES} {others}")


def test_a_supervisor():
    words = [sys.executable, "-X", "importtime", "-c", "import zraft_supervisor.__main__"]
    report = subprocess.run(words, capture_output=True, text=True, check=True).stderr
    others = "psutil typer zraft.cli zraft.client zraft.machine zraft.node zraft.protocol.wire"
    check_imports(report, "zraft_supervisor.supervisor", f"{NEVER} {others}")


def test_a_node_of_the_store(live):
    report = (live.directory / "n1" / "err").read_text()
    others = "psutil shutil typer zraft.cli zraft.client zraft.cluster zraft.faults.power"
    others += " zraft.faults.calls.interceptor zraft.protocol.supervisor"
    check_imports(report, "zraft.core.raft", f"{NEVER} {CLASSES} {others}")
