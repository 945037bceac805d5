"""What the three programs share: a small client of etcd's JSON API, and their command line.

It needs only the standard library, and works with real etcd too.
"""

import argparse
import base64
import http.client
import json
import os
import time
from collections.abc import Generator
from contextlib import closing
from typing import Any

Message = dict[str, Any]

BACKOFF_S = 0.05


class CallError(Exception):
    """A call has failed. If it was a write, it may still have been applied."""


class Etcd:
    """A client that moves to the next endpoint after each error."""

    def __init__(self, endpoints: str = "", timeout_s: float = 2) -> None:
        """`endpoints` are URLs with commas between them; default: $ETCDCTL_ENDPOINTS."""
        urls = (endpoints or os.environ["ETCDCTL_ENDPOINTS"]).split(",")
        self._addresses = [url.removeprefix("http://") for url in urls]
        self._timeout_s = timeout_s

    def stream(self, method: str, **request: Any) -> Generator[Message]:
        """Send a request, and yield its responses. The stream always ends with a `CallError`."""
        connection = http.client.HTTPConnection(self._addresses[0], timeout=self._timeout_s)
        reason = "the connection was closed"
        try:
            connection.request("POST", f"/v3/{method}", json.dumps(request))
            with connection.getresponse() as lines:
                for response in map(json.loads, lines):
                    if "error" in response:
                        reason = str(response["error"])
                        break
                    yield response.get("result", response)
        except (OSError, ValueError, http.client.HTTPException) as error:
            reason = str(error)
        finally:
            connection.close()
        self._addresses.append(self._addresses.pop(0))
        time.sleep(BACKOFF_S)
        raise CallError(reason)

    def call(self, method: str, **request: Any) -> Message:
        """Send a request once, and return its response."""
        with closing(self.stream(method, **request)) as responses:
            return next(responses)

    def insist(self, method: str, **request: Any) -> Message:
        """Send a request until it succeeds. That is right only if a repetition does no harm."""
        while True:
            try:
                return self.call(method, **request)
            except CallError:
                continue

    def get(self, key: str) -> tuple[str, int]:
        """Return a key's value and the revision of its last change; ("", 0) if it is missing."""
        for item in self.insist("kv/range", key=encode(key)).get("kvs", []):
            return decode(item["value"]), int(item["mod_revision"])
        return "", 0


def encode(text: object) -> str:
    """Return a key or a value as the API takes it."""
    return base64.b64encode(str(text).encode()).decode()


def decode(data: str) -> str:
    """Return a key or a value of a response as text."""
    return base64.b64decode(data).decode()


def put(key: str, value: object, lease: str = "0") -> Message:
    """Return a put for a transaction."""
    return {"request_put": {"key": encode(key), "value": encode(value), "lease": lease}}


def unchanged(key: str, revision: int) -> Message:
    """Return the condition that a key was last changed at a revision; 0: that it is missing."""
    return {"key": encode(key), "target": "MOD", "mod_revision": revision}


def arguments(usage: str | None) -> tuple[bool, float]:
    """Return whether to run the repair, and the `time.monotonic()` at which to stop."""
    parser = argparse.ArgumentParser(usage=usage)
    parser.add_argument("version", choices=["bug", "repair"])
    parser.add_argument("seconds", type=float, nargs="?", default=10)
    given = parser.parse_args()
    if "ETCDCTL_ENDPOINTS" not in os.environ:
        parser.error("ETCDCTL_ENDPOINTS is not set; run this under `zraft run --etcd`")
    return given.version == "repair", time.monotonic() + given.seconds
