"""The part `kubernetes`: a real kube-apiserver creates, updates and lists ConfigMaps.

It reaches all three nodes over TLS, with a client certificate.
"""

import contextlib
import json
import random
import selectors
from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from http.client import HTTPResponse, HTTPSConnection

from scripts.benchmarks.compare.contenders import Measure, Sample, time_each, versions
from scripts.benchmarks.compare.objects import OUTSTANDING, PAGE_KEYS, VALUE_BYTES
from scripts.benchmarks.compare.rounds import Plan, Result, Task, alternate
from scripts.benchmarks.compare.servers import STARTS, Servers, Start
from scripts.benchmarks.place import Place
from tests.conformance import programs
from tests.conformance.kubernetes import Json, Kubernetes, new_kubernetes
from tests.conformance.processes import TIMEOUT_S
from tests.etcd.certificates import AUTHORITY, issue
from zraft import clock
from zraft.testing.bench.generator import Histogram

OBJECTS = 5_000
PATH = "/api/v1/namespaces/bench/configmaps"


class ConfigMaps:
    """The loads, in the order in which they must run. Writes cover each object once."""

    def __init__(self, servers: Servers, api: Kubernetes, count: int) -> None:
        self._measure = partial(servers.measure, generators=[api.programs[-1].process.pid])
        self._api, self._random = api, random.Random(1)
        self._versions = {f"item-{number:07}": "" for number in range(count)}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "bench"}})

    def create(self, _duration_ms: int) -> Sample:
        return self._write("POST")

    def update(self, _duration_ms: int) -> Sample:
        return self._write("PUT")

    def list(self, duration_ms: int) -> Sample:
        return self._measure(partial(time_each, self._list, duration_ms))

    def _write(self, method: str) -> Sample:
        with contextlib.ExitStack() as stack:
            count = min(OUTSTANDING, len(self._versions))
            connections = [stack.enter_context(self._api.connect()) for _ in range(count)]
            return self._measure(partial(self._write_all, method, connections))

    def _write_all(self, method: str, connections: Sequence[HTTPSConnection]) -> Histogram:
        """Keep a request in flight on each connection."""
        names, latencies = deque(self._versions), Histogram()
        with selectors.DefaultSelector() as in_flight:

            def send(connection: HTTPSConnection) -> None:
                name, began_ns = names.popleft(), clock.monotonic_ns()
                path = PATH if method == "POST" else f"{PATH}/{name}"
                self._api.send(connection, method, path, self._changed(name))
                in_flight.register(connection.sock, selectors.EVENT_READ, (connection, began_ns))

            for connection in connections:
                send(connection)
            while in_flight.get_map():
                ready = in_flight.select(TIMEOUT_S)
                assert ready, "kube-apiserver does not answer"
                for key, _ in ready:
                    connection, began_ns = in_flight.unregister(key.fileobj).data
                    self._note(connection.getresponse())
                    latencies.add(clock.monotonic_ns() - began_ns)
                    if names:
                        send(connection)
        return latencies

    def _changed(self, name: str) -> Json:
        data = {"text": self._random.randbytes(VALUE_BYTES // 2).hex()}
        return {"metadata": {"name": name, "resourceVersion": self._versions[name]}, "data": data}

    def _note(self, response: HTTPResponse) -> None:
        body = response.read()
        assert response.status < 300, body
        metadata = json.loads(body)["metadata"]
        self._versions[metadata["name"]] = metadata["resourceVersion"]

    def _list(self) -> None:
        """An exact version makes kube-apiserver ask its storage, and not its cache."""
        newest, listed = max(map(int, self._versions.values())), {}
        query = f"resourceVersionMatch=Exact&resourceVersion={newest}"
        while query:
            page = self._api.call("GET", f"{PATH}?limit={PAGE_KEYS}&{query}")
            for item in page["items"]:
                listed[item["metadata"]["name"]] = item["metadata"]["resourceVersion"]
            query = (token := page["metadata"].get("continue")) and f"continue={token}"
        assert listed == self._versions


@contextlib.contextmanager
def _contender(start: Start, count: int, place: Place) -> Iterator[Measure]:
    files = place.make("kubernetes")
    issue(files, "ca", None, AUTHORITY)
    issue(files, "server", "ca")
    issue(files, "client", "ca")
    flags = [f"--etcd-certfile={files}/client.pem", f"--etcd-keyfile={files}/client.key"]
    flags += [f"--etcd-cafile={files}/ca.pem", "--feature-gates=ListFromCacheSnapshot=false"]
    with (
        start(place, tls=files) as servers,
        new_kubernetes(files) as api,
        api.server(",".join(servers.urls), *flags),
    ):
        config_maps = ConfigMaps(servers, api, count)
        yield lambda task: task.run(config_maps, task.duration_ms)


def kubernetes(plan: Plan) -> Result:
    """kube-apiserver on zraft and on etcd. It is installed if it is missing."""
    programs.etcd()
    programs.kubernetes()
    count = plan.scaled(OBJECTS)
    loads = {
        f"creates × {OUTSTANDING}": Task(ConfigMaps.create),
        f"updates × {OUTSTANDING}": Task(ConfigMaps.update),
        f"paged lists of {count:,} objects": Task(ConfigMaps.list),
    }
    entrants = [(name, partial(_contender, start, count), loads) for name, start in STARTS.items()]
    result = alternate(plan, entrants)
    result.notes.append(f"{versions('etcd', 'kube-apiserver')}.")
    return result
