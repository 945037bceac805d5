"""How long a deploy of a small class holds its commands: `python -m scripts.benchmarks.deploy`.

A client with the default settings calls a command without a pause, while the class is edited and
deployed again and again. The exit code is 1 if a call fails.
"""

import argparse
import json
import statistics
import subprocess
import sys

import zraft
from tests.cluster.supervised import home
from tests.support.accounts import IN_MEMORY, Account, Project
from zraft import clock


def measure(project: Project, account: Account, source: str) -> tuple[int, int, int]:
    """Deploy once; return the hold as reported, the longest call, and how many calls failed."""
    project.write(source)
    longest_ms = failures = 0
    words = [sys.executable, "-m", "zraft", "cluster", "deploy", "--json"]
    with subprocess.Popen(words, env=project.environ, stdout=subprocess.PIPE) as deploy:
        while deploy.poll() is None:
            began_ms = clock.now_ms()
            try:
                account.charge()
            except zraft.RequestError:
                failures += 1
            longest_ms = max(longest_ms, clock.now_ms() - began_ms)
        printed, _ = deploy.communicate()
    return json.loads(printed)["held_ms"], longest_ms, failures


def main() -> int:
    """Print a line for each deploy, and a summary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--import-s", type=float, default=0, help="that importing the class takes")
    arguments = parser.parse_args()
    rounds = []
    source = f"import time\ntime.sleep({arguments.import_s})\n{IN_MEMORY}"
    with home() as place:
        project = Project(place)
        project.write(source.format(fee=1))
        project.run(f"cluster up -n {arguments.nodes} --object bank:Account")
        with zraft.Client("t", environ=project.environ) as client:
            for fee in range(2, arguments.rounds + 2):
                rounds.append(measure(project, client.proxy(Account), source.format(fee=fee)))
                sys.stdout.write("held {} ms, longest call {} ms, {} failed\n".format(*rounds[-1]))
    _, longest, failures = zip(*rounds, strict=True)
    sys.stdout.write(
        f"longest call of a deploy: median {statistics.median(longest):.0f} ms,"
        f" worst {max(longest)} ms; {sum(failures)} calls failed\n"
    )
    return int(any(failures))


if __name__ == "__main__":
    sys.exit(main())
