"""How fast a node's logs grow while nothing changes: `python -m scripts.benchmarks.log_volume`.

Each state gets a new cluster with default settings. The figures are those of the node that wrote
most, extrapolated to a day. Lines about stalls do not count: the machine's other load causes them.
"""

import argparse
import re
import tempfile
from contextlib import ExitStack
from pathlib import Path

import zraft
from scripts.benchmarks.helper import say
from zraft import clock

STATES = ("idle", "watch", "lock", "schedule", "dead-peer", "no-quorum")
FILES = ("log.jsonl", "trace.jsonl")
SETTLE_S = 30  # the first 20 seconds of a run are written in full
_STALL = re.compile(rb'"event":"(loop\.|timer\.|timeouts\.|storage\.sync_slow)')


def _size(path: Path) -> int:
    with path.open("rb") as lines:
        return sum(len(line) for line in lines if not _STALL.search(line))


def measure(state: str, directory: Path, nodes: int, seconds: int) -> list[float]:
    """Return the megabytes a day of each file."""
    with ExitStack() as stack:
        cluster = stack.enter_context(zraft.start(nodes=nodes, directory=directory))
        client = stack.enter_context(cluster.client(timeout=30))
        leader = cluster.leader()
        followers = [name for name in cluster.nodes if name != leader]
        if state == "lock":
            stack.enter_context(client.lock("held"))
        elif state == "schedule":
            client.queue("jobs").every(3600, "hourly")
        elif state == "dead-peer":
            cluster.kill(followers[0])
        elif state == "no-quorum":
            cluster.kill(*followers[: nodes // 2], leader)

        def sizes_after(wait_s: int) -> dict[tuple[str, str], int]:
            if state == "watch":
                list(client.kv.watch("quiet", at=followers[0], within=wait_s, keep_waiting=True))
            else:
                clock.pause(wait_s * 1000)
            return {
                (node, file): sum(map(_size, directory.glob(f"{node}/{file}*")))
                for node in cluster.nodes
                for file in FILES
            }

        before, after = sizes_after(SETTLE_S), sizes_after(seconds)
    grown = [max(after[key] - before[key] for key in after if key[1] == file) for file in FILES]
    return [size * 86_400 / seconds / 1e6 for size in grown]


def main() -> None:
    """Print a row for each state."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--states", nargs="+", choices=STATES, default=STATES)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=60)
    args = parser.parse_args()
    for state in args.states:
        with tempfile.TemporaryDirectory() as home:
            log, trace = measure(state, Path(home, "cluster"), args.nodes, args.seconds)
        say(f"{state:10} log.jsonl {log:7.1f}   trace.jsonl {trace:7.1f}   MB a day")


if __name__ == "__main__":
    main()
