"""Plays the pages for Compose and Helm on the engine of processes.

The real `docker-compose config` and `helm template` say what each container runs. This module has
only the order in which those platforms stop and start them.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from abc import ABC, abstractmethod
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import yaml

from tests.cluster.harness import wait_until
from tests.cluster.machines import PROGRAM
from tests.deploy.engine import ALL_HOSTS, HOSTS, TIMEOUT_MS, Container, Engine, Failed
from tests.deploy.playing import DEPLOY, ROOT, recipe, section
from zraft import clock

CHART = DEPLOY / "helm" / "zraft"
PROBE_EVERY_MS = 500


def render_chart(*flags: str | Path, name: str = "zraft") -> list[dict]:
    text = subprocess.check_output(["helm", "template", name, CHART, *flags])
    return [*filter(None, yaml.safe_load_all(text))]


def yaml_in(heading: str) -> dict:
    """Return the example of a section of the page for Helm."""
    return yaml.safe_load(re.search(r"(?s)```yaml\n(.*?)```", section(heading, "helm"))[1])


class Row(NamedTuple):
    """A row of the table that ends the page for Helm."""

    message: str  # what you see, in quotes
    code: list[str]  # of the way on


def row(beginning: str) -> Row:
    lines = section("When something goes wrong", "helm").splitlines()
    (line,) = (one for one in lines if one.startswith(f"| {beginning}"))
    _, seen, way_on = line.split(" | ")
    message = re.search('"(.*?)"', seen)
    return Row(message[1] if message else seen, re.findall("`(.*?)`", way_on))


class Player(ABC):
    """An operator's shell."""

    page: str
    first_start: str  # the headings that differ between the pages
    release: str

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.directory = engine.base / "bank"
        self.backups = self.directory / "backups"

    def recipe(self, heading: str) -> list[str]:
        return recipe(heading, self.page)

    def play(self, *lines: str) -> str:
        """Run these lines until one fails; return the last output."""
        output = b""
        for pipeline in " && ".join(lines).split(" && "):
            commands, _, source = pipeline.partition(" < ")
            commands, _, target = commands.partition(" > ")
            output = (self.directory / source).read_bytes() if source else b""
            for command in commands.split(" | "):
                output = self.run(shlex.split(command), output) or b""
            if target:
                (self.directory / target).write_bytes(output)
                output = b""
        return output.decode()

    def run(self, words: list[str], _stdin: bytes) -> bytes | None:
        assert words[0] == "zraft", f"no test plays this line of the guide: {words}"
        line = re.sub(r"zraft-\{0,1,2\}\S*", " ".join(HOSTS), " ".join(words[1:]))
        line = re.sub(r"zraft-\{3,4\}\S*", " ".join(ALL_HOSTS[3:]), line)
        command = [PROGRAM, *self.engine.with_addresses(line).split()]
        return subprocess.check_output(command, cwd=self.directory)

    @abstractmethod
    def is_ready(self, name: str) -> bool:
        """Run the platform's check of a host."""

    def wait_until_ready(self, *names: str) -> None:
        def look():
            return all(map(self.is_ready, names)) or clock.pause(PROBE_EVERY_MS)

        wait_until(f"{names} are ready", look, timeout_ms=TIMEOUT_MS)


class Compose(Player):
    page = "compose"
    first_start = "Start the application"
    release = "Release a new image, or roll back"
    without_prepare = "docker compose up -d"
    stop = "docker compose down"

    def configure(self, image: str, objects: str = "bank:Account") -> None:
        (self.directory / ".env").write_text(f'IMAGE={image}\nOBJECTS="{objects}"\n')

    def application(self) -> Container:
        return self._container("app")

    def back_up(self) -> None:
        before = {*self.backups.glob("*.zbak")}
        self.engine.remove("backup")
        self.engine.start("backup", self._container("backup"))
        wait_until(
            "a backup",
            lambda: {*self.backups.glob("*.zbak")} - before or None,
            timeout_ms=TIMEOUT_MS,
        )

    def make_new_keys(self) -> None:
        self.play(self.recipe("Restore with new keys")[0])

    def is_ready(self, name: str) -> bool:
        with contextlib.suppress(Failed):
            self.engine.exec(name, self._config["services"][name]["healthcheck"]["test"][1:])
            return True
        return False

    def run(self, words: list[str], stdin: bytes) -> bytes | None:
        variables = dict([words.pop(0).split("=")]) if "=" in words[0] else {}
        match words:
            case ["cp", "-r", source, "~/bank"]:
                shutil.copytree(ROOT / source, self.directory)
            case ["cd", "~/bank"]:
                pass
            case ["docker", "volume", "rm", volume]:
                volumes = {one["name"]: host for host, one in self._config["volumes"].items()}
                self.engine.delete_volume(volumes[volume])
            case ["docker", "compose", *rest]:
                command = ["docker-compose", "--profile", "*", "config", "--format", "json"]
                environ = {"PATH": os.environ["PATH"], "HOME": str(self.directory), **variables}
                text = subprocess.check_output(command, cwd=self.directory, env=environ, text=True)
                self._config = json.loads(text.replace("$$", "$"))
                return self._compose(rest, stdin)
            case _:
                return super().run(words, stdin)
        return None

    def _compose(self, words: list[str], stdin: bytes) -> bytes | None:
        usual = [name for name, one in self._config["services"].items() if "profiles" not in one]
        match words:
            case ["run", "--rm", name, *command]:
                return self.engine.run(self._container(name, command))
            case ["exec", "-T", name, *command] | ["exec", name, *command]:
                return self.engine.exec(name, command, stdin)
            case ["up", "-d", "--wait"]:
                self._up(usual)
                self.wait_until_ready(*HOSTS)
            case ["up", "-d", *names]:
                self._up(names or usual)
            case ["rm", "--stop", "--force", name]:
                self.engine.remove(name)
            case ["down", *flags]:
                for name in usual:
                    self.engine.remove(name)
                for name in HOSTS if "--volumes" in flags else ():
                    self.engine.delete_volume(name)
            case _:
                raise AssertionError(f"no test plays: docker compose {words}")
        return None

    def _up(self, names: list[str]) -> None:
        outdated = [one for one in names if self.engine.containers.get(one) != self._container(one)]
        for name in outdated:
            self.engine.remove(name)
        for name in outdated:
            self.engine.start(name, self._container(name))

    def _container(self, name: str, command: list[str] | None = None) -> Container:
        service, secrets = self._config["services"][name], self._config["secrets"]
        binds = [one for one in service.get("volumes", ()) if one["type"] == "bind"]
        mounts = {one["target"]: Path(one["source"]) for one in binds}
        mounts |= {
            one["target"]: Path(secrets[one["source"]]["file"]) for one in service["secrets"]
        }
        entrypoint = service.get("entrypoint") or []
        if service.get("user") == "0" and os.geteuid() != 0:
            entrypoint = []  # it only gives up root
        args = [*entrypoint, *(command or service["command"])]
        workdir = service.get("working_dir", "")
        return Container(service["image"], args, service["environment"], mounts, workdir)


class Helm(Player):
    page = "helm"
    first_start = "Install the chart"
    release = "Release a new image"
    stop = "kubectl scale statefulset/zraft --replicas 0"

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        self.without_prepare = " && ".join(self.recipe("Roll back without a leader")[:2])
        self.backups.mkdir(parents=True)
        self._values = self.directory / "values.yaml"
        self._values.write_text(yaml.dump(yaml_in(self.first_start)))
        self._secrets: dict[str, dict[str, bytes]] = {}
        self._claims: dict[str, Path] = {}
        self._revisions: list[list[dict]] = []
        self._pods: dict[str, dict] = {}  # the spec with which each host has started
        self.pending: set[str] = set()  # pods that find no machine

    def configure(self, image: str, objects: str = "bank:Account", **others: object) -> None:
        values = {"image": f"registry.example/{image}", "objects": objects.split(), **others}
        self._values.write_text(yaml.dump(values))

    def application(self) -> Container:
        return self._container("app", yaml_in("Connect your application")["spec"])

    def back_up(self) -> None:
        self.play(*self.recipe("Backups"))

    def make_new_keys(self) -> None:
        self.play(*self.recipe(self.first_start)[:3])

    def run_hook(self, name: str, *flags: str) -> None:
        """Run one step of a release with the current values."""
        objects = render_chart("-f", self._values)
        (job,) = (one for one in objects if one["metadata"]["name"] == f"zraft-{name}")
        container = self._container("job", job["spec"]["template"]["spec"])
        self.engine.run(container._replace(args=[*container.args, *flags]))

    def is_ready(self, name: str) -> bool:
        (container,) = self._pods[name]["containers"]
        probe = container["readinessProbe"]["httpGet"]
        ports = {one["name"]: one["containerPort"] for one in container["ports"]}
        connection = HTTPConnection(self.engine.hosts[name].address, ports[probe["port"]], 5)
        if self.engine.ipv6_ports:
            connection = HTTPConnection("::1", self.engine.ipv6_ports[name], 5)
        with contextlib.suppress(OSError), contextlib.closing(connection):
            connection.request("GET", probe["path"])
            return connection.getresponse().status == 200
        return False

    def run(self, words: list[str], stdin: bytes) -> bytes | None:
        match [word for word in words if word not in {"--install", "-i"}]:
            case ["helm", "install" | "upgrade", "zraft", chart, "-f", "values.yaml", *flags]:
                assert ROOT / chart == CHART
                objects = render_chart("-f", self._values, *flags if "--set" in flags else ())
                self._release("upgrade" if self._revisions else "install", objects, flags)
            case ["helm", "rollback", "zraft", revision, *flags]:
                self._release("rollback", self._revisions[int(revision) - 1], flags)
            case ["helm", "uninstall", "zraft"]:
                self._scale(0)
                self._revisions.clear()
            case ["kubectl", "exec", name, "--", *command]:
                return self.engine.exec(name, command, stdin)
            case ["kubectl", *rest]:
                self._kubectl(rest)
            case _:
                return super().run(words, stdin)
        return None

    def _kubectl(self, words: list[str]) -> None:
        match words:
            case ["create", "secret", "generic", name, *sources]:
                files = (one.removeprefix("--from-file=").rpartition("=") for one in sources)
                self._secrets[name] = {
                    key or Path(file).name: (self.directory / file).read_bytes()
                    for key, _, file in files
                }
            case ["delete", "secret", name]:
                del self._secrets[name]
            case ["create", "job", name, "--from=cronjob/zraft-backup"]:
                job = self._spec("CronJob")["jobTemplate"]["spec"]
                self.engine.run(self._container(name, job["template"]["spec"]))
            case ["apply", "-f", file]:
                claim = yaml.safe_load((ROOT / file).read_text())
                self._claims[claim["metadata"]["name"]] = self.backups
            case ["scale", "statefulset/zraft", "--replicas", count]:
                self._scale(int(count))
            case ["rollout", "status", "statefulset/zraft"]:
                self._roll_out()
            case ["delete", *names]:
                pods = [host for host in HOSTS if f"pod/{host}" in names]
                for host in pods:
                    self.engine.remove(host)
                for host in (host for host in ALL_HOSTS if f"pvc/data-{host}" in names):
                    self.engine.delete_volume(host)
                for host in pods:
                    self._start(host)
            case _:
                raise AssertionError(f"no test plays: kubectl {words}")

    def _release(self, action: str, objects: list[dict], flags: list[str]) -> None:
        jobs = [one for one in objects if one["kind"] == "Job" and "--no-hooks" not in flags]

        def run_hooks(when: str) -> None:
            for job in jobs:
                if when in job["metadata"]["annotations"]["helm.sh/hook"].split(","):
                    self.engine.run(self._container("job", job["spec"]["template"]["spec"]))

        run_hooks(f"pre-{action}")
        self._revisions.append(objects)
        self._scale(self._spec("StatefulSet")["replicas"])
        self.engine.remove("zraft-backups")
        for pod in (one for one in objects if one["kind"] == "Pod"):
            name = pod["metadata"]["name"]
            self.engine.start(name, self._container(name, pod["spec"]))
        if "--wait" in flags:
            self._roll_out()
        run_hooks(f"post-{action}")

    def _spec(self, kind: str) -> dict:
        return next(one["spec"] for one in self._revisions[-1] if one["kind"] == kind)

    def _scale(self, count: int) -> None:
        for host in ALL_HOSTS[count:]:
            self.engine.remove(host)
        for host in ALL_HOSTS[:count]:
            if host not in {*self.engine.containers, *self.pending}:
                self._start(host)

    def _roll_out(self) -> None:
        for host in reversed(ALL_HOSTS[: self._spec("StatefulSet")["replicas"]]):
            if host in self.pending:
                raise Failed(f"the rollout waits for {host}")
            if self._pods[host] != self._spec("StatefulSet")["template"]["spec"]:
                self.engine.remove(host)
                self._start(host)
            self.wait_until_ready(host)

    def _start(self, host: str) -> None:
        self._pods[host] = self._spec("StatefulSet")["template"]["spec"]
        self.engine.start(host, self._container(host, self._pods[host]))

    def _container(self, name: str, pod: dict) -> Container:
        (container,) = pod["containers"]
        paths = {one["name"]: one["mountPath"] for one in container["volumeMounts"]}
        mounts = {}
        for volume in pod["volumes"]:
            if secret := volume.get("secret"):
                mounts[paths[volume["name"]]] = self._mount(secret)
            elif claim := volume.get("persistentVolumeClaim"):
                mounts[paths[volume["name"]]] = self._claims[claim["claimName"]]
        args = [
            word.replace("$(POD_NAME)", name).replace("$(POD_NAMESPACE)", "default")
            for word in container["args"]
        ]
        env = {one["name"]: one["value"] for one in container["env"] if "value" in one}
        return Container(container["image"], args, env, mounts, container.get("workingDir", ""))

    def _mount(self, secret: dict) -> Path:
        files = self._secrets[secret["secretName"]]
        directory = Path(tempfile.mkdtemp(dir=self.engine.base))
        for item in secret.get("items") or [{"key": key, "path": key} for key in files]:
            (directory / item["path"]).write_bytes(files[item["key"]])
        return directory
