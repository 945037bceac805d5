"""Cron for several machines: each run starts on one of them, and never twice.

    python examples/scheduler.py --every 3600 backup ./backup.sh      # on each machine

Runs are due at multiples of the period since 1970; the command finds its time in $SCHEDULED_AT. The
schedulers elect a leader, which records each run before it starts it. So a leader that dies in
between skips that run, and no pause or wrong clock repeats one. After an outage, only the latest
missed run is started.
"""

import argparse
import os
import subprocess
import sys
import time

import zraft


def lead(client: zraft.Client, name: str, every_s: int, command: list[str], ttl: float) -> None:
    """Wait until this scheduler is elected, then start due runs while it is the leader."""
    last_run = f"schedule/{name}"
    with client.election(last_run, ttl=ttl) as leader:
        while not leader.lost.is_set():
            due = int(time.time()) // every_s * every_s
            if due > int(client.kv.get(last_run) or 0):
                with client.kv.txn() as t:
                    # Only leaders write the key: if we still lead, it is what we have just read.
                    t.check(t.created(leader.key) == leader.token)
                    t.then.put(last_run, str(due))
                if t.result.succeeded:
                    environ = {**os.environ, "SCHEDULED_AT": str(due)}
                    code = subprocess.run(command, env=environ, check=False).returncode
                    print(f"{name}, due {time.ctime(due)}: exit code {code}", file=sys.stderr)
            leader.lost.wait(due + every_s - time.time())


def main() -> None:
    """Campaign for leadership in a loop, also during outages of the cluster."""
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--every", type=int, required=True, metavar="SECONDS")
    parser.add_argument(
        "--ttl", type=float, default=10, help="seconds until another one takes over"
    )
    parser.add_argument("name")
    parser.add_argument("command", nargs=argparse.PARSER)
    arguments = parser.parse_args()
    if arguments.every < 1:
        parser.error("--every must be at least 1")
    with zraft.Client(timeout=30) as client:
        while True:
            try:
                lead(client, arguments.name, arguments.every, arguments.command, arguments.ttl)
            except (zraft.LockLost, zraft.Unavailable, zraft.OutcomeUnknown) as error:
                print(error.what, file=sys.stderr)


if __name__ == "__main__":
    try:
        main()
    except (zraft.ZraftError, OSError) as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit(130)
