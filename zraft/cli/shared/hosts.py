"""Hosts files on the command line: finding one, and waiting until all its hosts vote."""

from collections.abc import Sequence
from pathlib import Path

from zraft.cli.options import CommandContext
from zraft.cluster.health.voters import may_fail
from zraft.errors import ControlError
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.health.quorum import failed_voters
lazy from zraft.cluster.provision.first_start import admit_clients, admit_hosts
lazy from zraft.cluster.provision.hosts_file import HostsFile

HOSTS_VARIABLE = "ZRAFT_HOSTS"
AUTHORIZE_TIMEOUT_MS = 30_000


def hosts_path(run: CommandContext, given: Path | None) -> Path | None:
    """Return the hosts file that a flag or the environment names."""
    named = run.environ.get(HOSTS_VARIABLE)
    return given or (Path(named) if named else None)


def check_absent(absent: Sequence[str] | None, path: Path | None) -> None:
    """Refuse `--absent` without a hosts file: ControlError (exit 2)."""
    if absent and path is None:
        raise ControlError("--absent needs --hosts", why="it leaves out a host of that file")


def wait_for_hosts(run: CommandContext, hosts: HostsFile, absent: Sequence[str]) -> list[str]:
    """Authorize all hosts of the file and wait until they vote; return the lines to print."""
    cluster = Cluster.open(run.cluster, run.environ)
    timeout_ms = run.timeout_ms(AUTHORIZE_TIMEOUT_MS)
    admit_hosts(cluster, hosts, timeout_ms, run.out.warning)
    with run.out.working("waiting for the other hosts"):
        leader = admit_clients(cluster, hosts, absent, timeout_ms, run.out.warning)
    tick = run.out.paint("✓", "green")
    voters, failed = leader.voters, failed_voters(leader)
    ticks = "  ".join(f"{tick} {name}" for name in voters if name not in failed)
    return [f"  {ticks} vote", may_fail(len(voters), failed)]
