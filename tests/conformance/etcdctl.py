"""etcdctl 3.4 or newer, pointed at some endpoints."""

import base64
import json
import os
import subprocess
import tempfile
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from tests.conformance.processes import Background, attempt, background, output_of

TIMEOUTS = ("--dial-timeout=30s", "--command-timeout=30s")  # for a busy machine; a later flag wins


def environment() -> dict[str, str]:
    """Return this environment without the user's settings for etcd's clients and for proxies."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("ETCDCTL_") and not name.lower().endswith("_proxy")
    }


def decoded(text: str) -> str:
    """Return a key or value of etcdctl's JSON as text."""
    return base64.b64decode(text).decode()


class Etcdctl:
    """Calling it runs a command that must succeed, and returns the lines that are not empty."""

    def __init__(self, endpoints: str, directory: Path) -> None:
        self._directory = directory
        self._environ = environment() | {"ETCDCTL_ENDPOINTS": endpoints}

    def at(self, endpoints: str) -> Etcdctl:
        """Return one for other endpoints."""
        return Etcdctl(endpoints, self._directory)

    def __call__(self, *words: object, stdin: str = "") -> list[str]:
        said = output_of(_command(words), stdin=stdin, env=self._environ)
        return [line for line in said.splitlines() if line]

    def json(self, *words: object, stdin: str = "") -> Any:
        (line,) = self("--write-out=json", *words, stdin=stdin)
        return json.loads(line)

    def attempt(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return attempt(_command(words), stdin=stdin, env=self._environ)

    def error(self, *words: object, stdin: str = "") -> str:
        """Run a command that must fail, and return its last line."""
        done = self.attempt(*words, stdin=stdin)
        assert done.returncode != 0, done.stdout
        return done.stderr.splitlines()[-1]

    def background(self, *words: object, **options: Any) -> AbstractContextManager[Background]:
        log = Path(tempfile.mkdtemp(prefix="etcdctl", dir=self._directory)) / "output"
        return background(_command(words), log, env=self._environ, **options)

    def put(self, key: str, value: str, *flags: str) -> int:
        """Write a key, and return the revision."""
        return self.json("put", key, *flags, stdin=value)["header"]["revision"]

    def count(self, prefix: str) -> int:
        return self.json("get", "--prefix", "--limit=1", "--keys-only", prefix).get("count", 0)

    def grant(self, ttl_s: int) -> str:
        """Grant a lease, and return its id as the commands take it."""
        return f"{self.json('lease', 'grant', ttl_s)['ID']:016x}"


def _command(words: tuple[object, ...]) -> list[str]:
    return ["etcdctl", *TIMEOUTS, *map(str, words)]
