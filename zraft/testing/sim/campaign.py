"""Run many seeds in parallel, resumably: `scripts/long campaign --seeds 0..3000 --time 30`.

The progress file has a header line, then one line per finished seed. A campaign that is restarted
with the same file continues where it stopped. The file is refused if the zraft version, Python
version, world or simulated time differs, because the same seeds would give different runs. A
campaign fails if a seed fails, or if no seed reaches one of the required marks. Without `--seeds`,
it runs 200 seeds, and then searches for the marks that those have missed.
"""

import argparse
import os
import select
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec.json

from zraft import clock
from zraft.errors import ConfigError, ControlError
from zraft.testing.sim.campaign_results import SEED_TIMEOUT_MS, CampaignProgress, Totals
from zraft.testing.sim.features import named_features
from zraft.testing.sim.marks import missing, world_for
from zraft.text import install_hint

DEFAULT_SEEDS = range(200)
FURTHER_SEEDS = range(1000, 1600)
SEARCH_STEP = 4  # seeds between two looks at what is missing


class CampaignWorker:
    """One process of a campaign, and the seed that it is running."""

    def __init__(self, time_s: float, world: str) -> None:
        self.seed: int | None = None
        self.since_ms = 0
        self._bytes = b""
        arguments = "--time-s", f"{time_s:g}", "--world", world
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-m", "zraft.testing.sim.worker", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self.process.stdout is not None
        self.fd = self.process.stdout.fileno()

    def give(self, seed: int) -> None:
        """Send a seed to the process."""
        self.seed, self.since_ms = seed, clock.monotonic_ms()
        stdin = self.process.stdin
        assert stdin is not None
        stdin.write(b"%d\n" % seed)
        stdin.flush()

    def read(self) -> dict[str, Any] | None:
        """Return the outcome of its seed, or None if it is not complete yet."""
        piece = os.read(self.fd, 1 << 20)
        self._bytes += piece
        if not piece:
            raise ChildProcessError(f"the process that ran seed {self.seed} ended")
        if not self._bytes.endswith(b"\n"):
            return None
        document: dict[str, Any] = msgspec.json.decode(self._bytes)
        self._bytes, self.seed = b"", None
        return document

    def run(self, seed: int) -> dict[str, Any]:
        """Run a seed in the process and wait for its outcome."""
        self.give(seed)
        while (document := self.read()) is None:
            pass
        return document

    def end(self) -> None:
        """Kill the process."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


def run_campaign(
    seeds: Iterable[int],
    *,
    time_s: float,
    jobs: int,
    progress: CampaignProgress,
    tell: bool = False,
) -> Totals:
    """Run the seeds that are not in `progress` yet; return the totals of the campaign.

    Raises:
        ChildProcessError: a process ended, or hangs.
    """
    waiting = deque(seed for seed in seeds if seed not in progress.done)
    world = progress.totals.world
    workers = [CampaignWorker(time_s, world=world) for _ in range(min(jobs, len(waiting)))]
    try:
        poll = select.poll()
        for worker in workers:
            poll.register(worker.fd, select.POLLIN)
            worker.give(waiting.popleft())
        while any(worker.seed is not None for worker in workers):
            ready = dict(poll.poll(1000))
            for worker in workers:
                if worker.fd in ready and (document := worker.read()) is not None:
                    progress.add(document)
                    if waiting:
                        worker.give(waiting.popleft())
                late_ms = clock.monotonic_ms() - worker.since_ms
                if worker.seed is not None and late_ms > SEED_TIMEOUT_MS:
                    raise ChildProcessError(f"seed {worker.seed} hangs")
            if tell:
                progress.tell(len(waiting))
    finally:
        for worker in workers:
            worker.end()
    return progress.totals


def search_for_missing(totals: Totals, time_s: float, run: Callable[..., Totals]) -> None:
    """Run further seeds until the required situations have occurred, and add what they find.

    Any change to a node changes every run, so no fixed set of seeds keeps reaching the rare ones.
    `run` takes seeds and `progress`, as `run_campaign` does.
    """
    for first in FURTHER_SEEDS[::SEARCH_STEP]:
        never = missing(totals.marks, totals.world)
        if totals.failed or not never:
            return
        progress = CampaignProgress(None, time_s, totals.world or world_for(never[0]))
        totals.add_search(run(range(first, first + SEARCH_STEP), progress=progress))


def parse_seeds(text: str) -> range:
    """Return the seeds in `A..B`, without B; a single number is one seed."""
    first, dots, end = text.partition("..")
    if not first.isdigit() or (dots and not end.isdigit()):
        raise argparse.ArgumentTypeError("seeds are A..B, like 0..3000")
    return range(int(first), int(end) if dots else int(first) + 1)


def _on_dask(scheduler: str, seeds: range, *, time_s: float, progress: CampaignProgress) -> Totals:
    try:
        from zraft.testing.sim.on_dask import run_campaign_on_dask
    except ModuleNotFoundError as error:
        raise ConfigError(
            "a campaign on Dask needs the package distributed",
            why=str(error),
            try_=install_hint("dask"),
        ) from error
    return run_campaign_on_dask(scheduler, seeds, time_s=time_s, progress=progress)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a campaign from the command line; return 0 if it passes."""
    parser = argparse.ArgumentParser(prog="scripts/long campaign", description=__doc__)
    parser.add_argument("--seeds", type=parse_seeds, help="A..B (0..200, and more if needed)")
    parser.add_argument("--time", type=float, default=15.0, help="simulated seconds per seed (15)")
    parser.add_argument("--world", default="", help="only these features: A,B; at least: +A,B")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    parser.add_argument("--dask", metavar="ADDRESS", help="a Dask scheduler: use its workers")
    parser.add_argument("--progress", type=Path, help="file to resume from, made if missing")
    given = parser.parse_args(arguments)
    try:
        named_features(given.world)
        progress = CampaignProgress(given.progress, given.time, given.world)
        if given.dask is None:
            run = partial(run_campaign, time_s=given.time, jobs=given.jobs, tell=True)
        else:
            run = partial(_on_dask, given.dask, time_s=given.time)
        totals = run(DEFAULT_SEEDS if given.seeds is None else given.seeds, progress=progress)
        if given.seeds is None:
            search_for_missing(totals, given.time, run)
    except (ConfigError, ControlError) as error:
        sys.stderr.write(f"error: {error}\n")
        return error.exit_code
    sys.stdout.write("\n".join(totals.lines()) + "\n")
    for document in totals.failed[:3]:
        sys.stdout.write("\n".join(document["trace"][-60:]) + "\n")
    never = missing(totals.marks, given.world)
    if never:
        sys.stdout.write(f"✗ never reached: {', '.join(never)}\n")
    return 1 if totals.failed or never else 0


if __name__ == "__main__":
    sys.exit(main())
