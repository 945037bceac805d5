"""Two PostgreSQL servers, each under its Patroni. Root runs them as `nobody`."""

import contextlib
import json
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import psutil

from tests.conformance import programs
from tests.conformance.processes import (
    Background,
    attempt,
    background,
    eventually,
    has_ended,
    output_of,
)
from tests.support.ports import reserved_ports

HOST = "127.0.0.1"
SCOPE = "test"
USER, FIRST_PASSWORD = "patroni", "first"  # for etcd's API, once authentication is enabled
TTL_S = 25  # of the leader key; at least loop_wait + 2 × retry_timeout
TIMING = {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 10}
START_TIMEOUT_S = 300


class Member:
    """A Patroni and its PostgreSQL."""

    program: Background

    def __init__(self, name: str, port: int, home: Path, password: str) -> None:
        self.name = name
        self._api_port, self._sql_port = port, port + 1
        self._home, self._password = home, password
        self._config = home / f"{name}.yml"
        self._environ = {"PATH": os.defpath, "HOME": str(home), "PGPASSWORD": password}

    def start(self, stack: contextlib.ExitStack, endpoints: str, log: Path) -> None:
        self._config.write_text(json.dumps(self._settings(endpoints)))  # JSON is YAML
        command = [programs.patroni() / "patroni", self._config]
        self.program = stack.enter_context(
            background(command, log, env=self._environ, cwd=self._home, **_unprivileged())
        )
        stack.callback(self.kill)

    def reload_with_password(self, password: str) -> None:
        """Put another password for etcd's API into the file, and wait until Patroni has read it."""
        settings = json.loads(self._config.read_text())
        settings["etcd3"]["password"] = password
        self._config.write_text(json.dumps(settings))
        loops = self.program.output().count("no action")
        self.program.process.send_signal(signal.SIGHUP)
        # Patroni reloads between two runs of its loop, each of which logs a line.
        self.program.wait_for(
            "it has reloaded", lambda: self.program.output().count("no action") >= loops + 2
        )

    def kill(self) -> None:
        """End Patroni, which thus cannot release its key, and then PostgreSQL."""
        self.program.kill()
        data = (self._home / self.name).resolve()
        with contextlib.suppress(FileNotFoundError, psutil.NoSuchProcess):
            # Patroni detaches PostgreSQL, so that is none of its descendants.
            postmaster = psutil.Process(int((data / "postmaster.pid").read_text().split()[0]))
            if Path(postmaster.cwd()) == data:
                postmaster.send_signal(signal.SIGQUIT)  # immediate shutdown, with its children
                eventually("PostgreSQL has ended", lambda: has_ended(postmaster))

    def status(self) -> dict[str, Any]:
        """Return what Patroni says of itself; nothing if it does not answer."""
        with contextlib.closing(HTTPConnection(HOST, self._api_port, timeout=30)) as connection:
            try:
                connection.request("GET", "/patroni")
                return json.load(connection.getresponse())
            except OSError:
                return {}

    def is_primary(self) -> bool:
        status = self.status()
        return (status.get("role"), status.get("state")) == ("primary", "running")

    def is_streaming(self) -> bool:
        return self.status().get("replication_state") == "streaming"

    def remote_ports(self) -> set[int]:
        """Return the ports that Patroni is connected to."""
        connections = psutil.Process(self.program.process.pid).net_connections()
        return {one.raddr.port for one in connections if one.status == psutil.CONN_ESTABLISHED}

    def patronictl(self, *words: str) -> str:
        command = [programs.patroni() / "patronictl", "--config-file", self._config, *words]
        return output_of(command, env=self._environ)

    def sql(self, statement: str) -> subprocess.CompletedProcess[str]:
        command = [programs.postgresql() / "psql", "--no-psqlrc", "--tuples-only", "--no-align"]
        command += [f"--host={HOST}", f"--port={self._sql_port}", "--username=postgres"]
        return attempt([*command, "--command", statement], env=self._environ)

    def _settings(self, endpoints: str) -> dict[str, Any]:
        api, sql = f"{HOST}:{self._api_port}", f"{HOST}:{self._sql_port}"
        users = {"superuser": "postgres", "replication": "replicator"}
        return {
            "scope": SCOPE,
            "name": self.name,
            "etcd3": {
                "hosts": endpoints.replace("http://", "").split(","),
                "username": USER,
                "password": FIRST_PASSWORD,
            },
            "restapi": {
                "listen": api,
                "connect_address": api,
                "authentication": {"username": "patroni", "password": self._password},
            },
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": TIMING, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "bin_dir": str(programs.postgresql()),
                "data_dir": str(self._home / self.name),
                "pgpass": str(self._home / f"{self.name}.pgpass"),
                "authentication": {
                    role: {"username": user, "password": self._password}
                    for role, user in users.items()
                },
                "pg_hba": [f"host {what} all {HOST}/32 md5" for what in ("all", "replication")],
                "basebackup": {"checkpoint": "fast"},
                "parameters": {
                    "unix_socket_directories": "",
                    "shared_buffers": "16MB",
                },
            },
        }


def _unprivileged() -> dict[str, Any]:
    """Return the arguments of Popen for a user other than root, whom PostgreSQL refuses."""
    if os.geteuid() != 0:
        return {}
    nobody = pwd.getpwnam("nobody")
    return {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}


@contextlib.contextmanager
def open_members(endpoints: str, logs: Path) -> Iterator[list[Member]]:
    """Run a primary and a replica that coordinate at these endpoints."""
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zraft-patroni-")))
        if owner := _unprivileged():
            shutil.chown(home, owner["user"], owner["group"])
        port, password = stack.enter_context(reserved_ports()), secrets.token_hex()
        members = [Member(f"pg{n}", port + 10 * n, home, password) for n in (1, 2)]
        for member in members:  # at the same time: they race for the right to run initdb
            member.start(stack, endpoints, logs / f"{member.name}.log")
        members[0].program.wait_for(
            "a replica streams",
            lambda: any(member.is_streaming() for member in members),
            timeout_s=START_TIMEOUT_S,
        )
        yield members
