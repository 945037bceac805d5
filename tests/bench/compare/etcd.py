"""Three etcd members with their default settings, driven over gRPC by h2load.

h2load is written in C++, so the load generator costs etcd little. It sends the same request again
and again, over one connection to the leader.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
from collections.abc import Iterator

from tests.bench.compare.contenders import NODES, STEP_MS, Measure, Sample, free_addresses, sample
from tests.bench.cpu import children_cpu_s
from tests.bench.place import Place, cpu_seconds
from tests.cluster.harness import wait_until
from tests.support.etcd_server import Answer, Etcd, Refused
from zraft.bench.generator import Histogram, Load
from zraft.errors import Unavailable

INSTALL = "apt install etcd-server nghttp2-client"
WARM_UP_MS = 300


def version() -> str | None:
    """Return the versions of both programs; None if one is missing."""
    programs = ("etcd", "h2load")
    if not all(map(shutil.which, programs)):
        return None
    told = [subprocess.check_output([program, "--version"], text=True) for program in programs]
    return ", ".join(text.splitlines()[0].replace(" Version:", "") for text in told)


def grpc_message(*fields: bytes) -> bytes:
    """Return a gRPC frame with a protobuf message whose fields 1, 2 … are these bytes."""
    message = bytearray()
    for number, field in enumerate(fields, 1):
        message.append(number << 3 | 2)
        length = len(field)
        while length >= 0x80:
            message.append(length & 0x7F | 0x80)
            length >>= 7
        message += bytes([length]) + field
    return b"\0" + len(message).to_bytes(4, "big") + message


@contextlib.contextmanager
def contender(place: Place) -> Iterator[Measure]:
    """Start the members, and find their leader."""
    urls = [f"http://{address}" for address in free_addresses(2 * NODES)]
    clients, peers = urls[:NODES], urls[NODES:]
    members = ",".join(f"e{number}={url}" for number, url in enumerate(peers))
    with contextlib.ExitStack() as stack:
        pids = []
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
            command = ["etcd", "--name", f"e{number}", "--data-dir", str(place.make("etcd"))]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            command += ["--initial-cluster", members]
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            pids.append(process.pid)
        leader = wait_until(
            "etcd has a leader", lambda: next(filter(_leads, clients), None), timeout_ms=STEP_MS
        )
        measure(place, leader, pids, Load(duration_ms=WARM_UP_MS))
        yield lambda load: measure(place, leader, pids, load)


def _status(url: str) -> Answer:
    with contextlib.closing(Etcd(int(url.rpartition(":")[2]))) as member:
        return member.call("maintenance/status", {})


def _leads(url: str) -> bool:
    try:
        status = _status(url)
    except (OSError, Refused):
        return False
    return bool(status.get("leader") == status["header"]["member_id"])


def measure(place: Place, url: str, pids: list[int], load: Load) -> Sample:
    """Send a load to a server of etcd's API, whose nodes are these processes."""
    assert load.duration_ms is not None
    directory = place.make("h2load")
    body, log = directory / "body", directory / "log"
    value = [] if load.read_share else [b"v" * load.size_bytes]
    body.write_bytes(grpc_message(load.key(0), *value))
    command = ["h2load", "-c1", f"-m{load.outstanding}", f"-D{load.duration_ms}ms", f"-d{body}"]
    command += ["-Hcontent-type: application/grpc", "-Hte: trailers", f"--log-file={log}"]
    command += [f"{url}/etcdserverpb.KV/{'Range' if load.read_share else 'Put'}"]
    revision = int(_status(url)["header"]["revision"])
    nodes_s, generator_s = cpu_seconds(pids), children_cpu_s()
    summary = subprocess.check_output(command, text=True)
    nodes_s, generator_s = cpu_seconds(pids) - nodes_s, children_cpu_s() - generator_s
    latencies = Histogram()
    for _, status, took_us, *_ in map(str.split, log.read_text().splitlines()):
        if status == "200":
            latencies.add(1000 * int(took_us))
    # gRPC's errors have the status 200, too: look at what the requests did.
    if load.read_share:
        done = int(re.findall(r"\((\d+)\) data", summary)[0]) // load.size_bytes
    else:
        done = int(_status(url)["header"]["revision"]) - revision
    if not 0 < len(latencies) <= done:
        raise Unavailable(f"{url} carried out {done} of {len(latencies)} requests", why=summary)
    return sample(latencies, load.duration_ms / 1000, nodes_s, generator_s)
