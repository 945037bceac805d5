"""`bench etcd-watches`: processor time to create many watches and send each an event.

One node with its gateway, beside one etcd member. The time of the writes counts too; that of the
client, and of cancelling the watches, does not.
"""

import argparse
import contextlib
import shutil
from typing import NamedTuple

import psutil

from scripts.benchmarks.command import write
from scripts.benchmarks.place import cpu_seconds
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient
from tests.support.etcd_server import etcd
from zraft.errors import ConfigError
from zraft.etcd.rpc.messages import pb

MAX_RATIO = 3
EXIT_MISSED = 8
BATCH = 100  # of requests in flight, of puts in a transaction, and of streams in a connection


class Case(NamedTuple):
    name: str
    at_once: int = BATCH
    shares_key: bool = False
    has_own_stream: bool = False
    has_own_put: bool = False


CASES = (
    Case("one stream, a put for each key", has_own_put=True),
    Case("one stream, 100 keys in a transaction"),
    Case("one stream, one key", shares_key=True),
    Case("one stream, created one by one", at_once=1),
    Case("a stream for each", has_own_stream=True),
)


def parser(words: argparse.ArgumentParser) -> None:
    """Add the arguments of `bench etcd-watches`."""
    words.add_argument("--watches", type=int, default=10_000, help="how many (10,000)")
    words.add_argument("--only", default="", metavar="TEXT", help="the cases that have this text")


def main(options: argparse.Namespace) -> int:
    """Measure and print; exit 8 if zraft takes more than three times etcd's time."""
    if not shutil.which("etcd"):
        raise ConfigError("there is no etcd to compare with", try_="apt install etcd-server")
    count, ratios = options.watches, []
    cases = [case for case in CASES if options.only in case.name]
    settings = {"etcd": {"watches": len(CASES) * count}}
    with etcd() as control, etcd_cluster(settings=settings) as (live, urls):
        row = live.cluster.table()["n1"]
        theirs = [one.pid for one in psutil.Process().children() if one.name() == "etcd"]
        write(f"{f'seconds for {count:,} watches':40}  zraft   etcd  ratio")
        for case in cases:
            own_s = measure(case, count, urls["n1"], [row.pid, row.etcd.pid])
            etcd_s = measure(case, count, control.url, theirs)
            ratios.append(own_s / max(etcd_s, 0.01))
            write(f"{case.name:40} {own_s:6.2f} {etcd_s:6.2f} {ratios[-1]:6.1f}")
    return EXIT_MISSED if max(ratios, default=0) > MAX_RATIO else 0


def measure(case: Case, count: int, url: str, pids: list[int]) -> float:
    """Return the processor time that a server's processes take for a case."""
    prefix = case.name.encode()
    keys = [b"%s/%d" % (prefix, 0 if case.shares_key else number) for number in range(count)]
    with contextlib.ExitStack() as stack:
        writer = stack.enter_context(GrpcClient(url))
        writer.call(pb.PutRequest(key=b"the watches of the last case have ended"))
        began_s, streams = cpu_seconds(pids), []
        for number, key in enumerate(keys):
            if not number or (case.has_own_stream and number % BATCH == 0):
                client = stack.enter_context(GrpcClient(url))
            streams.append(client.watch() if case.has_own_stream or not number else streams[0])
            streams[-1].send(pb.WatchRequest(create_request={"key": key}))
            if (number + 1) % case.at_once == 0 or number + 1 == count:
                for stream in streams[number - number % case.at_once :]:
                    assert not stream.receive().canceled
        distinct = [*dict.fromkeys(keys)]
        for start in range(0, len(distinct), BATCH):
            puts = [pb.PutRequest(key=key, value=b"v") for key in distinct[start : start + BATCH]]
            txn = pb.TxnRequest(success=[{"request_put": put} for put in puts])
            for call in [
                writer.begin(request) for request in (puts if case.has_own_put else [txn])
            ]:
                call.result()
            for stream in streams if case.shares_key else streams[start : start + BATCH]:
                assert len(stream.receive().events) == 1
        return cpu_seconds(pids) - began_s
