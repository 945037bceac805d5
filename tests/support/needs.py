"""What a test may need that not every machine has: the one reason to skip a test.

    @pytest.mark.needs("namespaces")

The test is skipped where that is missing, and the summary says how to get it. Under `CI=true` it
fails instead: CI runs everything.
"""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterable
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.releases.programs import OLD_PYTHON, has_history
from tests.support.uptime import can_set_uptime
from zraft.node.gc import HAS_GENERATIONS
from zraft.system import IS_LINUX


class Need(NamedTuple):
    """How to find out whether something is here, and how to get it."""

    is_here: Callable[[], bool]
    install: str


def can_make_namespaces() -> bool:
    """Tell whether this user may make hosts: a network, processes and mounts of their own."""
    unshare = "unshare --map-root-user --net --mount --pid --fork --mount-proc"
    command = [*unshare.split(), "ip", "tuntap", "add", "eth0", "mode", "tun"]
    return on_path("unshare") and subprocess.run(command, check=False).returncode == 0


def on_path(program: str) -> bool:
    """Tell whether a program is installed."""
    return shutil.which(program) is not None


def can_trace() -> bool:
    """Tell whether strace may attach to another process of this user."""
    scope = Path("/proc/sys/kernel/yama/ptrace_scope")
    is_allowed = os.geteuid() == 0 or not scope.exists() or scope.read_text().strip() == "0"
    return is_allowed and on_path("strace")


def has_ipv6() -> bool:
    """Tell whether the loopback interface has an IPv6 address."""
    table = Path("/proc/net/if_inet6")
    return table.exists() and " lo\n" in table.read_text()


NEEDS = {
    "linux": Need(lambda: IS_LINUX, "use Linux, for /proc, its own calls, and all of 127.0.0.0/8"),
    "history": Need(  # the releases up to 0.5.0 run only on Linux
        lambda: IS_LINUX and has_history(),
        "git clone the repository on Linux, or git fetch --unshallow",
    ),
    "python-3.11": Need(lambda: OLD_PYTHON is not None, "apt install python3.11"),
    "generations": Need(lambda: HAS_GENERATIONS, "use a Python that is not free-threaded"),
    "ipv6": Need(has_ipv6, "sysctl -w net.ipv6.conf.lo.disable_ipv6=0"),
    "namespaces": Need(
        can_make_namespaces,
        "apt install util-linux iproute2; modprobe tun; "
        "sysctl -w kernel.apparmor_restrict_unprivileged_userns=0",
    ),
    "time-namespaces": Need(
        can_set_uptime,
        "apt install util-linux; sysctl -w kernel.apparmor_restrict_unprivileged_userns=0",
    ),
    "loop-devices": Need(
        lambda: os.geteuid() == 0 and Path("/dev/loop-control").exists() and on_path("mkfs.ext4"),
        "apt install e2fsprogs; modprobe loop; run as root",
    ),
    "root": Need(lambda: os.geteuid() == 0, "use root, who can give files to another user"),
    "delays": Need(
        lambda: os.geteuid() == 0 and on_path("cc") and can_make_namespaces(),
        "apt install gcc libc6-dev iproute2; run as root, on Linux 5.19 or later",
    ),
    "chromium": Need(partial(on_path, "chromium"), "apt install chromium"),
    "jq": Need(partial(on_path, "jq"), "apt install jq"),
    "node": Need(partial(on_path, "node"), "micromamba install nodejs=26"),
    "npm": Need(partial(on_path, "npm"), "micromamba install nodejs=26"),
    "systemd": Need(partial(on_path, "systemd-analyze"), "apt install systemd"),
    "etcd": Need(partial(on_path, "etcd"), "apt install etcd-server"),
    "etcdctl": Need(partial(on_path, "etcdctl"), "apt install etcd-client"),
    "helm": Need(partial(on_path, "helm"), "micromamba install kubernetes-helm"),
    "docker-compose": Need(partial(on_path, "docker-compose"), "micromamba install docker-compose"),
    "kubernetes": Need(
        lambda: all(map(on_path, ("kube-apiserver", "kube-controller-manager", "kubectl"))),
        "micromamba install kubernetes-server kubernetes-client",
    ),
    "seaweedfs": Need(partial(on_path, "weed"), "micromamba install seaweedfs"),
    "openssl": Need(partial(on_path, "openssl"), "apt install openssl"),
    "strace": Need(can_trace, "apt install strace; sysctl -w kernel.yama.ptrace_scope=0"),
    "nft": Need(partial(on_path, "nft"), "apt install nftables"),
    "faketime": Need(partial(on_path, "faketime"), "apt install faketime"),
    "prometheus": Need(partial(on_path, "prometheus"), "apt install prometheus"),
    "promtool": Need(partial(on_path, "promtool"), "apt install prometheus"),
}


@cache
def is_missing(name: str) -> bool:
    """Tell whether a need is not met; looked up once a run."""
    return not NEEDS[name].is_here()


def skip_or_fail(names: Iterable[str]) -> None:
    """Skip the test that needs these if one is missing; in CI, fail it."""
    for name in filter(is_missing, names):
        message = f"needs {name}: {NEEDS[name].install}"
        if os.environ.get("CI") == "true":
            pytest.fail(message, pytrace=False)
        pytest.skip(message)
