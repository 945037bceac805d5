"""What the dashboard's second page shows: classes, queues with their jobs, locks and elections.

Each function only reads, and returns a document for `page/contents.js`.
"""

from collections import defaultdict
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

import msgspec

from zraft.client.aio.client import AsyncClient
from zraft.client.aio.queueing.inspection import AsyncInspector
from zraft.client.aio.queueing.schedules import all_schedules
from zraft.client.recipes.job_keys import short_id
from zraft.client.recipes.wait_queue import in_order, recipe_name
from zraft.client.values.job_documents import brief_error, job_document, schedule_document
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.health.objects import object_states
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.replicas import class_versions
from zraft.config import BUILT_IN_MACHINE
from zraft.errors import ControlError, InvalidCommand, ZraftError
from zraft.machine.kv.results import KeyValue
from zraft.machine.objects import shell
from zraft.machine.objects.addressed import encode_addressed
from zraft.text import escape_controls
from zraft.topology.paths import read_cluster_file

JOBS_PER_STATE = 25
MAX_VALUE_CHARS = 2_000
MAX_WAITERS = 10_000  # of all locks, and of all elections
SAMPLED_ROWS = 1_000
SQL_TIMEOUT_S = 30.0
WAIT_QUEUES = ("lock", "election")

_TABLES = (
    "SELECT name FROM sqlite_master WHERE type = 'table'"
    " AND name NOT GLOB 'zraft_*' AND name NOT GLOB 'sqlite_*' ORDER BY name"
)

Document = dict[str, Any]


def own_machine(directory: Path) -> str | None:
    """Return the name of the user's class that a cluster runs in place of the store, if any."""
    name = recorded_config(read_cluster_file(directory)).machine.name
    return None if name == BUILT_IN_MACHINE else name.rpartition(":")[2]


def class_names(facts: Facts, machine: str | None) -> list[tuple[str, int, bool]]:
    """Return the name and version of each class, and whether it stands beside the store."""
    if machine is None:
        return [(one.name, one.in_force, True) for one in object_states(facts.statuses)]
    versions = class_versions(facts.answers)
    return [] if versions is None else [(machine, versions.in_force, False)]


async def classes(client: AsyncClient, names: list[tuple[str, int, bool]]) -> Document:
    """Return the classes. Only a database has `tables`."""
    found = []
    for name, version, is_beside in names:
        one: Document = {"name": name, "version": version, "tables": None, "error": None}
        try:
            one["tables"] = await _Database(client, name, is_beside).tables()
        except ZraftError as error:
            one["error"] = error.what
        found.append(one)
    return {"classes": found}


class _Database:
    def __init__(self, client: AsyncClient, name: str, is_beside: bool) -> None:
        self._client = client
        self._name = name
        self._is_beside = is_beside

    async def tables(self) -> list[Document] | None:
        """Return the tables; None if the class is no database."""
        try:
            names = (await self._select(_TABLES)).rows
        except ControlError:
            return None
        return [await self._measure(name) for (name,) in names]

    async def _measure(self, name: str) -> Document:
        """Count a table's rows, and estimate the bytes of their values from the first ones.

        SQLite's own sizes differ between replicas, so no query may read them.
        """
        table = _quoted(name)
        found: Document = {"name": name, "rows": None, "bytes": None}
        with suppress(ControlError, InvalidCommand):  # it takes too long
            ((rows,),) = (await self._select(f"SELECT count(*) FROM {table}")).rows
            found["rows"] = rows
            columns = (await self._select(f"SELECT * FROM {table} LIMIT 0")).columns
            sizes = ", ".join(f"total(length(CAST({_quoted(one)} AS BLOB)))" for one in columns)
            sample = f"SELECT {sizes} FROM (SELECT * FROM {table} LIMIT {SAMPLED_ROWS})"
            (totals,) = (await self._select(sample)).rows
            found["bytes"] = round(sum(totals) * max(1, rows / SAMPLED_ROWS))
        return found

    async def _select(self, statement: str) -> shell.Selected:
        call = shell.encode_request(shell.Sql(self._name, statement))
        body = encode_addressed(self._name, call) if self._is_beside else call
        answer = await self._client.query(body, timeout=SQL_TIMEOUT_S)
        with suppress(msgspec.MsgspecError):
            return msgspec.msgpack.decode(answer, type=shell.Selected)
        raise ControlError(f"{self._name} cannot run this statement")


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


async def queues(client: AsyncClient) -> Document:
    """Return the counts of each queue, and all schedules."""
    return {
        "queues": [*map(asdict, await client.queues())],
        "schedules": [*map(schedule_document, await all_schedules(client))],
    }


async def jobs(client: AsyncClient, queue: str) -> Document:
    """Return the first jobs of a queue in each state, with their values as shortened text."""
    found = [*map(job_document, await client.queue(queue).jobs(limit=JOBS_PER_STATE))]
    own_ids = await AsyncInspector(client, queue, None).own_ids()
    for job in found:
        job["label"] = own_ids.get(job["id"]) or short_id(job["id"])
        job["brief_error"] = job["error"] and brief_error(job["error"])
        for name in ("label", "worker", "brief_error", "error", "traceback"):
            job[name] = job[name] and escape_controls(job[name], keeps_lines=True)
        text = job.pop("value_text")
        job["value"] = text[:MAX_VALUE_CHARS] + "…" if len(text) > MAX_VALUE_CHARS else text
    return {"jobs": found}


async def locks(client: AsyncClient) -> Document:
    """Return each lock and election, with its holder and those that wait for it, in order."""
    found, more = [], False
    for kind in WAIT_QUEUES:
        prefix = f"zraft/{kind}/".encode()
        items = await client.kv.scan(prefix, limit=MAX_WAITERS)
        by_name: dict[bytes, list[KeyValue]] = defaultdict(list)
        for item in items:
            if item.lease:
                by_name[item.key.removeprefix(prefix).partition(b"/")[0]].append(item)
        if len(items) == MAX_WAITERS and by_name:
            more = True
            by_name.popitem()  # its holder may be among the keys that were left out
        for name, keys in by_name.items():
            holder, *waiting = in_order(keys)
            found.append(
                {
                    "kind": kind,
                    "name": recipe_name(name),
                    "holder": holder.owner,
                    "token": str(holder.token),  # after a restore, too large for JavaScript
                    "waiting": [one.owner for one in waiting],
                }
            )
    return {"locks": found, "more": more}
