"""`python -m scripts.benchmarks VERB`: see scripts/bench and scripts/compare."""

import argparse
import sys

from scripts.benchmarks import (
    bars,
    bounded,
    bytecodes,
    etcd_watches,
    idle,
    jobs,
    memory,
    put,
    viewer,
    watch,
)
from scripts.benchmarks.command import run
from scripts.benchmarks.compare import command as compare
from scripts.benchmarks.sqlite import large, pages, size, speed
from scripts.benchmarks.tasks import command as tasks
from tests.support import newest_etcd


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(prog="bench", description="Measure zraft on this machine.")
    verbs = parser.add_subparsers(required=True, metavar="VERB")
    for name, verb, text in (
        ("put", put, "durable writes per second beside the bare loop"),
        ("bars", bars, "start, failover and throughput against thresholds; exit 8 on a miss"),
        ("bytecodes", bytecodes, "the bytecodes that a request costs, by process and function"),
        ("jobs", jobs, "jobs per second of a queue, beside RQ on Redis"),
        ("sqlite", speed, "zraft.sqlite beside dqlite, PostgreSQL and a file"),
        ("sqlite-pages", pages, "pages of Django and SQLAlchemy, beside a file and PostgreSQL"),
        ("sqlite-size", size, "time and memory of zraft.sqlite with 20 MB and 500 MB"),
        ("sqlite-large", large, "processor time of a large database, beside a local file's"),
        ("tasks", tasks, "cold reads, large writes and long loops, beside another release"),
        ("watch", watch, "delay of events, and what watchers cost the nodes"),
        ("etcd-watches", etcd_watches, "processor time of 10,000 watches, beside etcd's"),
        (
            "compare",
            compare,
            "the tables of the manual's benchmarks; comparisons with other commits",
        ),
        ("viewer", viewer, "processor time that a viewer of the dashboard costs"),
        ("bounded", bounded, "2,000,000 writes over 1,000 keys; exit 8 when log or memory grow"),
        ("idle", idle, "an hour of probes and scrapes; exit 8 when memory or descriptors grow"),
        ("memory", memory, "a node's memory with many keys, also after a catch-up and a restart"),
    ):
        words = verbs.add_parser(name, description=text, help=text)
        verb.parser(words)
        words.set_defaults(main=verb.main)
    options = parser.parse_args()
    newest_etcd.prefer()
    return run(lambda: int(options.main(options)))


if __name__ == "__main__":
    sys.exit(main())
