"""Hosts for tests: network namespaces with an address each, and a network that can be broken.

    with hosts(3) as (a, b, c):
        a.zraft(f"cluster up --host {a.address}")
        a.way_to(b, delay_ms=40, loss=0.01)     # the way back stays as it is
        c.firewall("reject")                    # answers whatever comes to c with a reset
        b.power_off()

A host has its own processes, addresses, boot id and directories; only the kernel and the clock are
shared. None of it has a name outside, so two runs cannot meet, and all of it ends with the process
that made it, even by kill -9.
"""

import contextlib
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import psutil

from tests.cluster.harness import print_last_events
from tests.hosts.switch import MOST_BYTES

HERE = Path(__file__).parent
PROGRAM = str(Path(sys.executable).with_name("zraft"))
NAMESPACES = ("--net", "--mount", "--pid")
SILENT_NAME_SERVER = "10.77.0.53"
"""The address of no host: questions about names are never answered."""

Gate = Literal["open", "drop", "reject"]


class Network:
    """The switch between hosts, in a process of its own."""

    def __init__(self) -> None:
        self._orders, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            command = [sys.executable, "-S", str(HERE / "switch.py"), str(theirs.fileno())]
            self._process = subprocess.Popen(command, pass_fds=[theirs.fileno()])

    def order(self, do: str, *descriptors: int, **arguments: object) -> None:
        """Have the switch do something; when this returns, it is in force."""
        text = json.dumps({"do": do, **arguments}).encode()
        socket.send_fds(self._orders, [text], descriptors)
        assert self._orders.recv(16) == b"done", "the switch ended: see its stderr"

    def close(self) -> None:
        """End the switch."""
        self._orders.close()
        self._process.wait()


@dataclass(eq=False)
class Host:
    """A machine of a test. It is on when `hosts` returns it."""

    name: str
    address: str
    directory: Path
    network: Network
    environ: dict[str, str] = field(repr=False)  # a failure would print all variables
    boot_prefix: tuple[str, ...] = ()  # gives it the mounts of another namespace
    _boot: subprocess.Popen[bytes] | None = None
    _alive: socket.socket | None = None
    _first_pid: int = 0
    _others: list[Host] = field(default_factory=list, repr=False)

    @property
    def full_name(self) -> str:
        """The name at which others find it, if they were told to."""
        return f"{self.name}.test"

    def power_on(self) -> None:
        """Start the host, without any process of its past."""
        self._alive, theirs = socket.socketpair()
        unshare = ["unshare", "--map-root-user", *NAMESPACES, "--fork", "--mount-proc"]
        with theirs:
            boot = [sys.executable, "-S", str(HERE / "boot.py"), str(theirs.fileno())]
            self._boot = subprocess.Popen(
                [*self.boot_prefix, *unshare, *boot, self.directory, self.address],
                pass_fds=[theirs.fileno()],
            )
        _, (device,), _, _ = socket.recv_fds(self._alive, 16, 1)
        self._first_pid = psutil.Process(self._boot.pid).children()[0].pid
        self.network.order("plug", device, host=self.name)
        self.network.order("locate", host=self.name, address=self.address)
        os.close(device)

    def power_off(self) -> None:
        """Take the host off the network, then kill all its processes at once."""
        if self._boot is None or self._alive is None:
            return
        self.network.order("unplug", host=self.name)
        self._alive.close()  # its first process ends, and the kernel kills the others
        self._boot.wait()
        self._boot = self._alive = None

    def move(self, address: str) -> None:
        """Give the host another address; the old one is gone, with all its connections."""
        self.run(f"ip address add {address} dev eth0")
        self.run(f"ip address del {self.address} dev eth0")
        self.network.order("locate", host=self.name, address=address)
        self.address = address

    def know(self, names: Mapping[str, str]) -> None:
        """Have the host find these names; other ones it asks a name server that is silent."""
        lines = [f"{address} {name}\n" for name, address in names.items()]
        (self.directory / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

    def way_to(
        self,
        other: Host,
        *,
        delay_ms: float = 0,
        jitter_ms: float = 0,
        loss: float = 0,
        gate: Gate = "open",
        most_bytes: int = MOST_BYTES,
    ) -> None:
        """Decide what happens to packets from here to another host; the way back stays as it is.

        Args:
            other: where they go.
            delay_ms: how long each is under way at least.
            jitter_ms: by how much some take longer.
            loss: the share that is lost, 0 to 1.
            gate: `drop` swallows all of them, `reject` answers them with a reset.
            most_bytes: larger ones vanish, as on a path with a wrong MTU.
        """
        how = {"delay_ms": delay_ms, "jitter_ms": jitter_ms, "loss": loss, "gate": gate}
        self.network.order(
            "set_way", source=self.name, target=other.name, most_bytes=most_bytes, **how
        )

    def firewall(self, gate: Gate) -> None:
        """Let in what others send, or swallow it, or refuse it; what goes out is not touched."""
        for other in self._others:
            other.way_to(self, gate=gate)

    def socket(self, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
        """Return an IPv4 socket of this host, for a test that talks by itself."""
        assert self._alive is not None, f"{self.name} is off"
        self._alive.send(bytes([kind]))
        _, (descriptor,), _, _ = socket.recv_fds(self._alive, 1, 1)
        made = socket.socket(fileno=descriptor)
        made.settimeout(5)
        return made

    @contextlib.contextmanager
    def running(self, line: str, **options: Any) -> Iterator[subprocess.Popen[str]]:
        """Run a command in the host's directory until the block ends; then kill it.

        Args:
            line: the command.
            options: arguments of `Popen`.
        """
        enter = ["nsenter", f"--target={self._first_pid}", "--user", *NAMESPACES]
        enter += ["--preserve-credentials", f"--wd={self.directory}"]
        options = {"env": self.environ, "stdin": subprocess.DEVNULL, "text": True, **options}
        with subprocess.Popen(
            [*enter, *shlex.split(line)], start_new_session=True, **options
        ) as process:
            try:
                yield process
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)  # nsenter alone would leave it behind

    def run(self, line: str, *, exits: int = 0, timeout_s: float = 60) -> str:
        """Run a command on the host to its end; return what it printed and check its exit code."""
        with self.running(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            out, err = process.communicate(timeout=timeout_s)
        told = f"{self.name}$ {line}\n{out}{err}"
        assert process.returncode == exits, f"exit {process.returncode}, wanted {exits}\n{told}"
        assert "Traceback" not in err, told
        return out

    def processes(self) -> list[psutil.Process]:
        """Return the processes that run on the host without a command that waits for them."""
        return psutil.Process(self._first_pid).children(recursive=True) if self._boot else []

    def kill(self, pid: int) -> None:
        """Kill a process by the number that it has on the host."""
        for process in self.processes():
            status = Path(f"/proc/{process.pid}/status").read_text()
            if f"\t{pid}\n" in status[status.index("NSpid:") :].splitlines(keepends=True)[0]:
                process.kill()
                return
        raise AssertionError(f"{self.name} has no process {pid}")

    def zraft(self, line: str, *, exits: int = 0, timeout_s: float = 60) -> str:
        """Run a command of zraft on the host."""
        return self.run(f"{PROGRAM} {line}", exits=exits, timeout_s=timeout_s)

    def cluster_directory(self) -> Path:
        """Return where the host keeps its part of the cluster."""
        return self.directory / "state" / "zraft" / "default"

    def json(self, line: str, *, exits: int = 0, timeout_s: float = 60) -> dict[str, Any]:
        """Run a command of zraft with `--json` and return its document."""
        printed = self.zraft(f"{line} --json", exits=exits, timeout_s=timeout_s)
        document: dict[str, Any] = json.loads(printed)
        return document


@contextlib.contextmanager
def hosts(count: int, environ: Mapping[str, str] | None = None) -> Iterator[list[Host]]:
    """Make hosts a, b, c …, each reaching all others; afterwards nothing of them is left.

    Args:
        count: how many.
        environ: variables of their commands, on top of this process's own.
    """
    with contextlib.ExitStack() as stack:
        base = Path(tempfile.mkdtemp(prefix="zh"))
        stack.callback(shutil.rmtree, base)
        network = Network()
        stack.callback(network.close)
        made = [_host(base, number, network, environ or {}) for number in range(count)]
        for host in made:
            host._others = [other for other in made if other is not host]
            stack.callback(host.power_off)
            host.power_on()
        with contextlib.ExitStack() as on_failure:
            for host in made:
                on_failure.callback(_print_events, host)
            yield made
            on_failure.pop_all()


def _host(base: Path, number: int, network: Network, environ: Mapping[str, str]) -> Host:
    name = "abcdefghij"[number]
    directory = base / name
    for part in ("", "state", "run"):
        (directory / part).mkdir(mode=0o700)
    (directory / "resolv.conf").write_text(f"nameserver {SILENT_NAME_SERVER}\n")
    (directory / "hosts").write_text("127.0.0.1 localhost\n")
    own = {
        key: value for key, value in os.environ.items() if not key.startswith(("ZRAFT_", "XDG_"))
    }
    own |= {"XDG_STATE_HOME": str(directory / "state"), "XDG_RUNTIME_DIR": str(directory / "run")}
    own |= {"XDG_CACHE_HOME": str(directory / "cache"), "NO_COLOR": "1", **environ}
    return Host(name, f"10.77.0.{number + 1}", directory, network, own)


def _print_events(host: Host) -> None:
    for directory in (host.directory / "state" / "zraft").glob("*/"):
        sys.stderr.write(f"=== host {host.name}, {directory.name}\n")
        print_last_events(directory)
