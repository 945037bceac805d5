"""`bench idle`: an idle hour must leave the memory and descriptors of every process as they were.

Three nodes run over tcp with a database, a class and gateways with TLS, and one of them is dead.
Nothing arrives but what a platform sends: probes that only connect, health checks and scrapes.
The first quarter of the run is for warming up. The medians of the second and of the last quarter
are compared, because a single sample may fall into a survey with its connections.
"""

import argparse
import re
import socket
import ssl
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import suppress
from statistics import median_low
from urllib.error import HTTPError
from urllib.parse import urlsplit

import psutil

from scripts.benchmarks.command import EXIT_CHECK_FAILED, tell, write
from scripts.benchmarks.place import open_cluster, open_place
from tests.cluster.harness import wait_until
from tests.etcd.certificates import issue
from tests.support.ports import reserved_ports
from zraft import clock
from zraft.testing.live.resources import Resources

EVERY_MS = 5_000
MORE_BYTES = 2 << 20
MORE_DESCRIPTORS = 2
CLASSES = "examples.orders:Orders,examples.inventory:Inventory"
Sample = Mapping[str, Resources | None]


def parser(words: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    words.add_argument("--minutes", type=int, default=60)
    words.add_argument("--dir", help="a directory on a disk")


def main(options: argparse.Namespace) -> int:
    """Watch a cluster, and print a row for each process."""
    with open_place(options.dir) as place, reserved_ports() as port:
        issue(place.data, "server")
        cert, key = (str(place.data / f"server.{ending}") for ending in ("pem", "key"))
        settings = {
            "machine": {"objects": CLASSES},
            "etcd": {"listen": f"127.0.0.1:{port + 80}", "cert": cert, "key": key},
        }
        web = f"127.0.0.1:{port + 90}"
        network = {"transport": "tcp", "host": "localhost", "port": port, "http": web}
        with open_cluster(place, 3, settings=settings, **network) as cluster:
            cluster.act("kill", ["n3"])
            rows = cluster.table()
            urls = [f"http://{web}/{route}" for route in ("metrics", "live", "ready")]
            for name in ("n1", "n2"):
                urls += [f"{rows[name].etcd.url}/{route}" for route in ("health", "metrics")]
            wait_until("the web server", lambda: accepts(urls[0]) or None, timeout_ms=60_000)
            tell(f"watching for {options.minutes} minutes")
            samples = watch(urls, ssl.create_default_context(cafile=cert), options.minutes)
    verdicts = judge(samples)
    for line, is_flat in verdicts:
        write(f"{line}  {'ok' if is_flat else 'FAILED'}")
    return 0 if all(is_flat for _, is_flat in verdicts) else EXIT_CHECK_FAILED


def accepts(url: str) -> bool:
    """Connect and hang up, as a load balancer's probe does."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", urlsplit(url).port)) == 0


def watch(urls: Sequence[str], tls: ssl.SSLContext, minutes: int) -> list[Sample]:
    """Probe and scrape, and sample all processes below this one in between."""
    handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    opener, samples = urllib.request.build_opener(*handlers), []
    ends_ms = clock.now_ms() + minutes * 60_000
    while clock.now_ms() < ends_ms:
        for url in urls:
            assert accepts(url), f"{url} refuses connections"
            try:
                with opener.open(url, timeout=60) as response:
                    response.read()
            except HTTPError as error:
                error.close()
                if error.code != 503:  # the answer to a probe, with a node down
                    raise
        clock.pause(EVERY_MS)
        samples.append(sample())
    return samples


def sample() -> Sample:
    """Return what each process holds, by its program and pid."""
    found = {}
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if program := re.search(r" -m (\S+)", " ".join(process.cmdline())):
                found[f"{program[1]} {process.pid}"] = Resources.of(process.pid)
    return found


def judge(samples: Sequence[Sample]) -> list[tuple[str, bool]]:
    """Return a line for each process that has outlasted the warm-up, and whether it stayed flat."""
    quarter, verdicts = len(samples) // 4, []
    for name in sorted(samples[quarter - 1].keys() & samples[quarter].keys()):
        held = [one.get(name) for one in samples[quarter:]]
        if None in held:
            verdicts.append((f"{name:<36} has ended", False))
            continue
        old, new = (
            Resources(*map(median_low, zip(*part, strict=True)))
            for part in (held[:quarter], held[-quarter:])
        )
        memory = f"{old.rss_bytes / 2**20:.1f} → {new.rss_bytes / 2**20:.1f} MiB"
        is_flat = (
            new.rss_bytes <= old.rss_bytes + MORE_BYTES
            and new.descriptors <= old.descriptors + MORE_DESCRIPTORS
        )
        verdicts.append(
            (f"{name:<36} {memory}, {old.descriptors} → {new.descriptors} descriptors", is_flat)
        )
    return verdicts
