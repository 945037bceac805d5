"""Plays the commands of the deployment guide, with `host run` processes in place of containers.

What a container runs comes from the files in configs/deploy. Its name becomes a loopback address.
An image with a class is a directory on the container's PYTHONPATH.
"""

import contextlib
import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import yaml

from tests.cluster.harness import end_everything, wait_until
from tests.cluster.machines import CODE, PROGRAM, Machine, machines
from tests.support import manual
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.topology.addresses import FIRST_PORT

ROOT = Path(__file__).parents[2]
DEPLOY = ROOT / "configs" / "deploy"
PAGES = {
    name: manual.read(f"operate/{name}.md")
    for name in ("compose", "helm", "kustomize", "systemd", "deployment")
}
GUIDE = "".join(PAGES.values())
WAIT_MS = 60_000
STEADY = {"ZRAFT_TIMING_ELECTION_MIN_MS": "1000", "ZRAFT_TIMING_ELECTION_MAX_MS": "2000"}


def section(heading: str, page: str = "") -> str:
    """Return the text between a heading and the next one, on a page or the only one that has it."""
    pages = [page] if page else [name for name in PAGES if f"# {heading}\n" in PAGES[name]]
    assert len(pages) == 1, f"the heading {heading!r} is on the pages {pages}"
    return manual.section(f"operate/{pages[0]}.md", heading)


def recipe(heading: str, page: str = "") -> list[str]:
    """Return the commands of a section."""
    commands = re.findall(r"^ {4,}[$#] (.*)", section(heading, page), re.MULTILINE)
    assert commands, f"no commands under {heading!r}"
    return commands


def pod_of(path: Path) -> dict:
    return yaml.safe_load(path.read_text())["spec"]["template"]["spec"]


class Platform:
    """Containers by their number. A volume is a machine's home."""

    def __init__(self, hosts: list[Machine]) -> None:
        self.hosts = hosts
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.command = "zraft host run --host zraft-N"
        self.code = ""
        self.images: dict[str, Path] = {}
        self._base = hosts[0].home.parent
        self._variables = {**STEADY}

    def start(self, *numbers: int) -> None:
        """Start containers, and wait until they have a supervisor or listen for other hosts."""
        for number in numbers:
            host = self.hosts[number]
            host.environ |= self._variables
            words = self._words(self.command.replace("zraft-N", f"zraft-{number}"))
            with (self._base / f"{number}.log").open("wb") as log:
                self.running[number] = subprocess.Popen(
                    [PROGRAM, *words[1:], "--http", "off"], env=host.environ, stderr=log
                )
        hosts = [self.hosts[number] for number in numbers]
        wait_until("they run", lambda: all(map(_runs, hosts)) or None, timeout_ms=WAIT_MS)

    def stop(self, number: int) -> None:
        """End a container with all that is in it."""
        with self.running.pop(number) as process:
            process.kill()
        end_everything(self.hosts[number].home)

    def use_image(self, name: str) -> None:
        """Give an image to the containers that start from now on."""
        self._variables["PYTHONPATH"] = str(self.images[name.rpartition("/")[2]])

    def _stop_outdated(self, numbers: list[int]) -> None:
        """Stop those of these containers that have another image, as their first process would."""
        for number in numbers:
            if self.hosts[number].environ.get("PYTHONPATH") != self._variables.get("PYTHONPATH"):
                self.zraft(number, "cluster down --here")
                self.stop(number)

    def _roll_out(self) -> None:
        for number in sorted(self.running, reverse=True):
            self._stop_outdated([number])
            self.start(number)
            self.zraft(
                number, f"cluster wait --for up={len(self.running)} --for quorum --timeout 1m"
            )

    def wipe(self, number: int) -> None:
        volume = self.hosts[number].home / "default"
        while volume.exists():  # its processes may create a file while the others are deleted
            shutil.rmtree(volume, ignore_errors=True)

    def events(self, number: int) -> list[dict]:
        """Return what `kubectl logs` would show."""
        return [*map(json.loads, (self._base / f"{number}.log").read_bytes().split(b"\n")[:-1])]

    def zraft(self, number: int, line: str, expect: int = 0) -> str:
        """Run a command in a container, and remember the code that it prints."""
        said = self.hosts[number].zraft(*self._words(line), expect=expect)
        if found := CODE.search(said):
            self.code = found[0]
        return said

    def play(self, lines: list[str]) -> str:
        """Do what these lines say; return the output of the last command in a container."""
        said = ""
        for line in lines:
            line = re.sub(r"^echo (\S+) \| (.* exec -[iT] .* join) -", r"\2 \1", line)
            if inside := re.search(r" exec (?:-[iT] )?zraft-(\d) (?:-- )?zraft (.*)", line):
                command, _, file = inside[2].replace("/dev/stdin < ", "").partition(" > ")
                said = self.zraft(int(inside[1]), command)
                if file:
                    (self._base / file).write_text(said)
            else:
                self._outside(line)
        return said

    def _outside(self, line: str) -> None:
        match line.split():
            case ["zraft", *words, ">", file]:
                (self._base / file).write_text(self.zraft(0, " ".join(words)))
            case ["docker", "compose", "-f", file, "up", "--detach"]:
                services = yaml.safe_load((ROOT / file).read_text())["services"]
                self.command = " ".join(services["zraft-0"]["command"]).replace("-0", "-N")
                self._scale(len(services))
            case ["configs/deploy/kubernetes/run-job", image, *words]:
                self._run_job(image, words)
            case ["kubectl", "set", "image", "statefulset/zraft", container]:
                self.use_image(container.removeprefix("zraft="))
            case ["kubectl", "rollout", "status", "statefulset/zraft"]:
                self._roll_out()
            case ["kubectl", "apply", "-k", directory]:
                self._apply(ROOT / directory)
            case ["kubectl", "scale", "statefulset/zraft", "--replicas", count]:
                self._scale(int(count))
            case ["kubectl", "create", "secret", "generic", name, source]:
                key, _, file = source.removeprefix("--from-file=").partition("=")
                (self._base / name).mkdir()
                shutil.copy(self._base / (file or key), self._base / name / key)
            case ["kubectl", "delete", "secret", name]:
                shutil.rmtree(self._base / name)
            case ["kubectl", "delete", *names]:
                pods = [int(name[-1]) for name in names if name.startswith("pod/zraft-")]
                for number in pods:
                    self.stop(number)
                for name in names:
                    if name.startswith("pvc/data-zraft-"):
                        self.wipe(int(name[-1]))
                self.start(*pods)
            case _:
                raise AssertionError(f"no test plays this line of the guide: {line}")

    def _run_job(self, image: str, words: list[str]) -> None:
        pod = json.loads((DEPLOY / "kubernetes/job-pod.json").read_text())["spec"]
        (container,), secret = pod["containers"], pod["volumes"][0]["secret"]["secretName"]
        (variable,), mount = container["env"], container["volumeMounts"][0]["mountPath"]
        environ = self.hosts[0].environ | {
            variable["name"]: variable["value"].replace(mount, str(self._base / secret)),
            "PYTHONPATH": str(self.images[image.rpartition("/")[2]]),
        }
        subprocess.run([PROGRAM, *words], env=environ, cwd=self._base, check=True)

    def _apply(self, directory: Path) -> None:
        stateful_set = DEPLOY / "kubernetes" / "statefulset.yaml"
        (container,) = pod_of(stateful_set)["containers"]
        command = " ".join(container["args"]).partition(" --http")[0]
        self.command = command.replace("$(POD_NAME)", "zraft-N").replace(
            "$(POD_NAMESPACE)", "default"
        )
        self._variables |= {one["name"]: one["value"] for one in container["env"] if "value" in one}
        for patch in yaml.safe_load((directory / "kustomization.yaml").read_text()).get(
            "patches", ()
        ):
            pod = pod_of(directory / patch["path"])
            (container,), (volume,) = pod["containers"], pod["volumes"]
            (mount,), (variable,) = container["volumeMounts"], container["env"]
            assert mount["name"] == volume["name"]
            secret = str(self._base / volume["secret"]["secretName"])
            self._variables[variable["name"]] = variable["value"].replace(
                mount["mountPath"], secret
            )
        self._scale(yaml.safe_load(stateful_set.read_text())["spec"]["replicas"])

    def _scale(self, count: int) -> None:
        for number in self.running.keys() - range(count):
            self.stop(number)
        self.start(*({*range(count)} - self.running.keys()))

    def _words(self, line: str) -> list[str]:
        def addresses(name: re.Match[str]) -> str:
            return " ".join(self.hosts[int(number)].address for number in name[1].split(","))

        line = re.sub(r"zraft-\{?([\d,]+)\}?(\.zraft\.default\.svc)?", addresses, line)
        return CODE.sub(self.code, line).split()


def _runs(host: Machine) -> bool:
    with socket.socket() as probe:
        listens = probe.connect_ex((host.address, FIRST_PORT)) == 0
    return listens or find_supervisor(host.home / "default") is not None


@contextlib.contextmanager
def platform(count: int, *, in_process: bool = True) -> Iterator[Platform]:
    """Make room for that many containers; none runs yet."""
    with machines(count, in_process=in_process) as hosts:
        made = Platform(hosts)
        try:
            yield made
        finally:
            for number in [*made.running]:
                made.stop(number)
