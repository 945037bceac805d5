"""A real S3 server on loopback: SeaweedFS. Mark its tests with `needs("seaweedfs")`."""

import contextlib
import json
import os
import subprocess
import urllib.request
from pathlib import Path

import pytest
from obstore.store import MemoryStore

from tests.cluster.harness import wait_until
from tests.support.ports import reserved_ports

BUCKET = "backups"
KEYS = {"owner": ["Admin", "Read", "Write", "List"], "reader": ["Read", "List"]}
SECRET = "only-for-this-test"
_PORTS = [
    f"-{part}.port{kind}" for part in ("s3", "filer", "master", "volume") for kind in ("", ".grpc")
]


class S3Server:
    """It has one bucket, and the keys of `KEYS`."""

    def __init__(self, directory, port):
        self._directory, self._port, self._process = directory, port, None
        self.environ = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
            "AWS_ACCESS_KEY_ID": "owner",
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": "us-east-1",
            "NO_PROXY": "*",
        }
        """With a key and an endpoint, obstore turns to no other address."""
        identities = [
            {"name": key, "credentials": [{"accessKey": key, "secretKey": SECRET}], "actions": may}
            for key, may in KEYS.items()
        ]
        (directory / "s3.json").write_text(json.dumps({"identities": identities}))

    def start(self):
        """Start it, and wait until it stores a file."""
        directory = self._directory
        command = ["weed", "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=."]
        command += [f"{flag}={self._port + step}" for step, flag in enumerate(_PORTS)]
        command += ["-master.telemetry=false", "-master.peers=none", "-s3.port.iceberg=0"]
        command += [
            "-s3.config=s3.json",
            "-s3.localSocket=s3.sock",
            "-filer.localSocket=filer.sock",
        ]
        command += ["-master.volumeSizeLimitMB=256", "-volume.max=30", "-volume.minFreeSpace=0"]
        with (directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                command, cwd=directory, stdout=log, stderr=log, env={"PATH": os.environ["PATH"]}
            )
        wait_until("SeaweedFS serves", self._serves, timeout_ms=120_000)

    def _serves(self):
        assert self._process.poll() is None, (self._directory / "log").read_text()[-2000:]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        in_filer = f"http://127.0.0.1:{self._port + 2}/buckets/{BUCKET}/ready"  # makes the bucket
        with contextlib.suppress(OSError):
            opener.open(f"{self.environ['AWS_ENDPOINT_URL']}/healthz", timeout=10).close()
            opener.open(urllib.request.Request(in_filer, b"1", method="PUT"), timeout=10).close()
            return True
        return None

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            for step in range(len(_PORTS)):  # no flag moves these sockets
                for path in Path("/tmp").glob(f"seaweedfs-*-grpc-{self._port + step}.sock"):
                    path.unlink()


def start_obstore():
    """Let obstore open the descriptors that it never closes. Call this outside of any test."""
    MemoryStore().put("file", b"")


@contextlib.contextmanager
def s3_server(directory):
    """Yield a running server. Meanwhile this process's variables `AWS_*` are only the server's."""
    start_obstore()
    with reserved_ports() as port, pytest.MonkeyPatch.context() as patch:
        server = S3Server(directory, port)
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in server.environ.items():
            patch.setenv(name, value)
        try:
            server.start()
            yield server
        finally:
            server.kill()
