"""The metrics of job queues: totals, and the queues that `metrics.queues` lists by name.

Counting takes a few reads for each queue, and needs a quorum. It must never hold up the other
metrics, which matter most in an outage. So a scrape waits only briefly for a new count.
"""

import asyncio
from collections.abc import Iterator, Mapping
from pathlib import Path

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from zraft import clock
from zraft.client.aio.client import AsyncClient
from zraft.client.values.job_info import STATES, QueueCounts
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.config import BUILT_IN_MACHINE
from zraft.errors import ZraftError
from zraft.topology.paths import read_cluster_file
from zraft.web.backlog import Backlog, RevisionAges, read_backlogs

WAIT_S = 1.0
TIMEOUT_S = 2.0
MIN_PAUSE_MS = 1_000
PAUSE_FACTOR = 10  # the pause between two counts, as a multiple of the time that the last one took


class QueueCollector(Collector):
    """A Prometheus collector for one count. Without one, it has no metrics."""

    def __init__(
        self,
        cluster: str,
        queues: list[QueueCounts] | None,
        listed: str = "",
        backlogs: Mapping[str, Backlog] | None = None,
    ) -> None:
        """`listed` is the setting `metrics.queues`. Without `backlogs`, it has only the counts."""
        self._cluster = cluster
        self._queues = queues
        self._backlogs = backlogs
        self._listed = sorted({name.strip() for name in listed.split(",")} - {""})

    def collect(self) -> Iterator[Metric]:
        """Yield the totals, and the counts of each listed queue; 0 for one without jobs."""
        if self._queues is None:
            return
        totals = GaugeMetricFamily(
            "zraft_jobs", "The jobs of all queues, by state.", labels=("cluster", "state")
        )
        named = GaugeMetricFamily(
            "zraft_queue_jobs",
            "The jobs of a queue that the setting metrics.queues lists, by state.",
            labels=("cluster", "queue", "state"),
        )
        by_name = {one.name: one for one in self._queues}
        for state in STATES:
            total = sum(getattr(one, state) for one in self._queues)
            totals.add_metric((self._cluster, state), total)
            for name in self._listed:
                count = getattr(by_name[name], state) if name in by_name else 0
                named.add_metric((self._cluster, name, state), count)
        yield totals
        yield named
        if self._backlogs is None:
            return
        ages_s = {name: one.oldest_ms / 1000 for name, one in self._backlogs.items()}
        yield from self._gauges(
            "oldest_due_job_age_seconds",
            "How long the oldest due job has waited for a worker",
            max(ages_s.values(), default=0),
            ages_s,
        )
        overdue = {name: one.overdue_schedules for name, one in self._backlogs.items()}
        yield from self._gauges(
            "overdue_schedules",
            "The schedules whose current period has got no job",
            sum(overdue.values()),
            overdue,
        )

    def _gauges(
        self, name: str, what: str, overall: float, by_queue: Mapping[str, float]
    ) -> Iterator[Metric]:
        family = GaugeMetricFamily(f"zraft_{name}", f"{what}, in all queues.", labels=("cluster",))
        family.add_metric((self._cluster,), overall)
        yield family
        family = GaugeMetricFamily(
            f"zraft_queue_{name}", f"{what}, in a listed queue.", labels=("cluster", "queue")
        )
        for queue in self._listed:
            family.add_metric((self._cluster, queue), by_queue.get(queue, 0))
        yield family


class QueueCounter:
    """Counts the jobs of the cluster in `directory`, whose entry in STATE is `link`."""

    def __init__(self, directory: Path, link: Path, environ: Mapping[str, str]) -> None:
        self._directory = directory
        self._link = link
        self._environ = {**environ, "ZRAFT_HOME": str(link.parent)}
        self._collector = QueueCollector("", None)
        self._task: asyncio.Task[None] | None = None
        self._pauses_until_ms = 0
        self._ages = RevisionAges()

    async def collector(self) -> QueueCollector:
        """Return the last count, after a short wait for a new one."""
        if self._task is None or (self._task.done() and clock.now_ms() >= self._pauses_until_ms):
            self._task = asyncio.create_task(self._count())
        await asyncio.wait([self._task], timeout=WAIT_S)
        return self._collector

    async def _count(self) -> None:
        began_ms, pause_ms = clock.now_ms(), MIN_PAUSE_MS
        try:
            file = read_cluster_file(self._directory)
            config = recorded_config(file)
            if config.machine.name != BUILT_IN_MACHINE:  # the user's code must not get these reads
                return
            client = AsyncClient(self._link.name, timeout=TIMEOUT_S, environ=self._environ)
            async with client:
                queues = await client.queues()
                try:
                    backlogs = await read_backlogs(client, self._ages)
                except ZraftError:  # its many reads time out sooner than the count
                    backlogs = None
            self._collector = QueueCollector(file.name, queues, config.metrics.queues, backlogs)
            pause_ms = max(pause_ms, PAUSE_FACTOR * (clock.now_ms() - began_ms))
        except ZraftError:  # an outage
            self._collector = QueueCollector("", None)
        self._pauses_until_ms = clock.now_ms() + pause_ms
