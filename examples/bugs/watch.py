"""A watch that misses a compaction: it goes on after the gap, and its copy lacks the changes in it.

    zraft run --etcd --nemesis client -- python examples/bugs/watch.py bug       # or: repair

It registers services, and keeps a copy of them by a watch. It exits with 1 if the copy is wrong.
"""

import itertools
import sys
import time
from collections.abc import Generator

from etcd_json import CallError, Etcd, Message, arguments, decode, encode

SERVICES = {"key": encode("services/"), "range_end": encode("services0")}  # "0" follows "/"


class SkippingMirror:
    """A copy of the services, complete up to `revision`."""

    def __init__(self, etcd: Etcd) -> None:
        """Read all services."""
        self.etcd = etcd
        self.services, self.revision = list_services(etcd)
        self._watch: Generator[Message] | None = None

    def on_compaction(self, oldest: int) -> None:
        """The bug: the watch goes on with the oldest revision that is left."""
        self.revision = oldest - 1

    def catch_up(self, revision: int) -> None:
        """Apply changes up to a revision. A watch that breaks resumes where it was."""
        while self.revision < revision:
            request = {**SERVICES, "start_revision": self.revision + 1}
            self._watch = self._watch or self.etcd.stream("watch", create_request=request)
            try:
                self._apply(next(self._watch))
            except CallError:
                self.close()

    def close(self) -> None:
        """End the watch. `catch_up` begins another."""
        if self._watch is not None:
            self._watch.close()
        self._watch = None

    def _apply(self, response: Message) -> None:
        for event in response.get("events", []):
            item = event["kv"]
            if event.get("type") == "DELETE":
                self.services.pop(decode(item["key"]), None)
            else:
                self.services[decode(item["key"])] = decode(item["value"])
            self.revision = int(item["mod_revision"])
        if response.get("canceled"):
            self.close()
        if oldest := int(response.get("compact_revision", 0)):
            self.on_compaction(oldest)


class RelistingMirror(SkippingMirror):
    """The same copy, repaired."""

    def on_compaction(self, oldest: int) -> None:
        """The repair: the changes are gone, so read everything again, and watch from there."""
        self.services, self.revision = list_services(self.etcd)


def list_services(etcd: Etcd) -> tuple[dict[str, str], int]:
    """Return all services, and the revision at which they were read."""
    response = etcd.insist("kv/range", **SERVICES)
    found = {decode(item["key"]): decode(item["value"]) for item in response.get("kvs", [])}
    return found, int(response["header"]["revision"])


def register(etcd: Etcd, name: object) -> int:
    """Add a service; return the revision of that change."""
    response = etcd.insist("kv/put", key=encode(f"services/{name}"), value=encode("up"))
    return int(response["header"]["revision"])


def main() -> bool:
    """Register services, three at a time, until the time is up; return whether the copy has all."""
    is_repaired, end = arguments(__doc__)
    etcd = Etcd()
    mirror = (RelistingMirror if is_repaired else SkippingMirror)(etcd)
    names = itertools.count(mirror.revision)
    while time.monotonic() < end:
        mirror.catch_up(max(register(etcd, next(names)) for _ in range(3)))
        time.sleep(0.05)
    mirror.close()
    services, _ = list_services(etcd)
    print(f"{len(services)} services; the copy has {len(mirror.services)}")
    return mirror.services == services


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
