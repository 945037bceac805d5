"""Puts and gets over gRPC, sent by h2load.

h2load is written in C++, so the load generator costs little. It sends the same request again
and again, to the leader.
"""

import re
import subprocess

from scripts.benchmarks.compare.contenders import Sample, sample
from scripts.benchmarks.compare.servers import Servers
from scripts.benchmarks.compare.shell import TIMEOUT_MS
from scripts.benchmarks.cpu import children_cpu_s
from scripts.benchmarks.place import Place, cpu_seconds
from zraft.errors import Unavailable
from zraft.testing.bench.generator import Histogram, Load

ROUND_MS = 20  # about as long as one request on each of many connections takes
MISSING = "etcd or h2load is missing: `scripts/newest-etcd`, `apt install nghttp2-client`"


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


def request_of(load: Load) -> bytes:
    """Return the gRPC frame of a load's Range or Put."""
    value = [] if load.read_share else [b"v" * load.size_bytes]
    return grpc_message(load.key(0), *value)


def measure(place: Place, servers: Servers, load: Load, connections: int = 1) -> Sample:
    """Send a load on each connection, and check that it was carried out."""
    assert load.duration_ms is not None
    directory, url, pids = place.make("h2load"), servers.leader(), servers.nodes
    body, log = directory / "body", directory / "log"
    body.write_bytes(request_of(load))
    command = ["h2load", f"-c{connections}", f"-m{load.outstanding}", f"-d{body}"]
    if connections == 1:
        command += [f"-D{load.duration_ms}ms"]
    else:  # with a duration, h2load may never end if a connection is late
        command += [f"-n{connections * max(1, load.duration_ms // ROUND_MS)}"]
    command += [f"--rps={load.rate:g}"] if load.rate else []
    command += ["-Hcontent-type: application/grpc", "-Hte: trailers", f"--log-file={log}"]
    command += [f"-Htoken: {servers.token}"] if servers.token else []
    command += [f"{url}/etcdserverpb.KV/{'Range' if load.read_share else 'Put'}"]
    first, gateways_s = servers.revision(url), cpu_seconds(servers.gateways)
    nodes_s, generator_s = cpu_seconds(pids), children_cpu_s()
    summary = subprocess.check_output(command, text=True, timeout=TIMEOUT_MS / 1000)
    nodes_s, generator_s = cpu_seconds(pids) - nodes_s, children_cpu_s() - generator_s
    gateways_s = cpu_seconds(servers.gateways) - gateways_s
    latencies = Histogram()
    times_us = []
    for began_us, status, took_us, *_ in map(str.split, log.read_text().splitlines()):
        if status == "200":
            latencies.add(1000 * int(took_us))
            times_us += int(began_us), int(began_us) + int(took_us)
    # gRPC's errors have the status 200, too: look at what the requests did.
    if load.read_share:
        done = int(re.findall(r"\((\d+)\) data", summary)[0]) // load.size_bytes
    else:
        done = servers.revision(url) - first
    if not 0 < len(latencies) <= done:
        raise Unavailable(f"{url} carried out {done} of {len(latencies)} requests", why=summary)
    elapsed_ms = load.duration_ms if connections == 1 else (max(times_us) - min(times_us)) / 1000
    return sample(latencies, elapsed_ms / 1000, nodes_s, generator_s, gateways_s)
