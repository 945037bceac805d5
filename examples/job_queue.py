"""Run commands on a pool of workers, any of which may die.

    python examples/job_queue.py work                     # on as many machines as you like
    python examples/job_queue.py submit gzip big.log      # prints the job's id
    python examples/job_queue.py wait ID                  # prints its output; same exit code

If a worker dies, another one runs its command again, so commands must be safe to repeat. The result
is recorded exactly once. A job that keeps killing its workers is abandoned.
"""

import argparse
import subprocess
import sys

import msgspec

import zraft

QUEUE = "commands"
RESULTS = "results/"
KEEP_RESULTS_S = 86_400
MAX_ATTEMPTS = 3
MAX_OUTPUT_BYTES = 64 << 10


class Result(msgspec.Struct):
    """A command's exit code, and the tail of its output."""

    exit_code: int
    output: bytes


def run(command: list[str], attempt: int) -> Result:
    """Run a command, unless too many workers have died while running it."""
    if attempt > MAX_ATTEMPTS:
        return Result(125, b"given up: %d workers did not finish it\n" % MAX_ATTEMPTS)
    try:
        done = subprocess.run(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
            start_new_session=True,  # Ctrl-C stops the worker, but lets its command finish
        )
    except OSError as error:
        return Result(127, f"{error}\n".encode())
    return Result(done.returncode, done.stdout[-MAX_OUTPUT_BYTES:])


def work(client: zraft.Client, visibility: float) -> None:
    """Take one job after another, until SIGTERM or Ctrl-C."""

    def handle(job: zraft.Delivery[list[str]]) -> None:
        result = msgspec.msgpack.encode(run(job.value, job.attempt))
        lease = client.kv.grant(KEEP_RESULTS_S).lease
        job.on_ack.put(RESULTS + job.id, result, lease=lease)

    client.queue(QUEUE).work(handle, visibility=visibility)


def wait(client: zraft.Client, job_id: str) -> Result:
    """Return the result of a job, as soon as it has one."""
    key = RESULTS + job_id
    now = client.kv.entry(key)
    found = now.item or next(client.kv.watch(key, from_revision=now.revision + 1))
    return msgspec.msgpack.decode(found.value, type=Result)


def main() -> int:
    """Run the subcommand, and return its exit code."""
    parser = argparse.ArgumentParser(usage=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True, prog=parser.prog)
    verbs.add_parser("work").add_argument("--visibility", type=float, default=30, metavar="SECONDS")
    verbs.add_parser("submit").add_argument("command", nargs=argparse.PARSER)
    verbs.add_parser("wait").add_argument("id")
    arguments = parser.parse_args()
    with zraft.Client(timeout=30) as client:
        match arguments.verb:
            case "work":
                work(client, arguments.visibility)
            case "submit":
                print(client.queue(QUEUE).put(arguments.command))
            case _:
                result = wait(client, arguments.id)
                sys.stdout.buffer.write(result.output)
                return result.exit_code
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except zraft.ZraftError as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit(130)
