"""Run the seeds of a campaign on a Dask cluster: `scripts/long campaign --dask tcp://scheduler:8786`.

Dask schedules the seeds, and reassigns those of a lost worker. For each seed, the Dask worker
starts the same subprocess as a local campaign does. So seeds do not share a process with the
worker's threads, and a long-running worker uses the zraft that is currently installed.
"""

import subprocess
import sys
from collections.abc import Iterable
from typing import Any

import msgspec.json
from distributed import Client, as_completed

from zraft.errors import ConfigError
from zraft.testing.sim.campaign_results import SEED_TIMEOUT_MS, CampaignProgress, Totals
from zraft.testing.sim.worker import program

CONNECT_TIMEOUT_S = 5

TASK = """(
    __import__("distributed").get_worker().address,
    __import__("subprocess").run(
        [__import__("sys").executable, "-P", "-m", "zraft.testing.sim.worker", *arguments],
        input=seed,
        capture_output=True,
        timeout=timeout_s,
    ),
)"""
"""The expression that a Dask worker evaluates.

It is text because a worker exits if it cannot unpickle a task. This one needs neither zraft nor the
same Python version, so a worker that lacks them can report the error.
"""


def run_campaign_on_dask(
    scheduler: str, seeds: Iterable[int], *, time_s: float, progress: CampaignProgress
) -> Totals:
    """Run the seeds that are not in `progress` yet; return the totals of the campaign.

    Raises:
        ConfigError: no scheduler answers, or a worker has another zraft or Python.
        subprocess.TimeoutExpired: a seed hangs.
    """
    waiting = [seed for seed in seeds if seed not in progress.done]
    arguments = ["--time-s", f"{time_s:g}", "--world", progress.totals.world]
    limits = {"arguments": arguments, "timeout_s": SEED_TIMEOUT_MS / 1000}
    variables = [{"seed": b"%d\n" % seed, **limits} for seed in waiting]
    own = program()
    try:
        client = Client(scheduler, timeout=CONNECT_TIMEOUT_S)
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"no Dask scheduler answers at {scheduler}",
            why=str(error),
            try_="start one with `dask scheduler`, and workers with `dask worker ADDRESS`",
        ) from error
    with client:
        sys.stderr.write(f"{len(waiting)} seeds to run; workers: {len(client.nthreads())}\n")
        tasks = client.map(eval, [TASK] * len(waiting), variables, pure=False)
        results = as_completed(tasks, with_results=True)
        for count, (_, (worker, process)) in enumerate(results, 1):
            progress.add(_outcome(worker, process, own))
            progress.tell(len(waiting) - count)
    return progress.totals


def _outcome(worker: str, process: subprocess.CompletedProcess[bytes], own: str) -> dict[str, Any]:
    """Parse a worker's outcome; ConfigError if it failed or ran another version."""
    if process.returncode != 0:
        raise ConfigError(
            f"the worker {worker} could not run a seed",
            why=process.stderr.decode(errors="replace").strip(),
            try_=f"all workers need {own}",
        )
    document: dict[str, Any] = msgspec.json.decode(process.stdout)
    theirs = document.get("program", "older")
    if theirs != own:
        raise ConfigError(
            f"the worker {worker} has another zraft",
            why=f"there it is {theirs}; here it is {own}",
            try_="install the same zraft and Python on all workers, and repeat",
        )
    return document
