"""How `zraft kv` reaches a cluster: its client, the ids of writes, and what failures mean."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from zraft.cli.options import Run
from zraft.cli.output import plural
from zraft.errors import ControlError, NotRunning, OutcomeUnknown, Unavailable

if TYPE_CHECKING:
    from zraft.client.sync.client import Client
    from zraft.client.sync.kv import KvClient
    from zraft.paths import ClusterFile

DEFAULT_TIMEOUT_MS = 5_000


@contextmanager
def writing(
    run: Run, at: str | None, request_id: str | None, repeat: str
) -> Iterator[tuple[KvClient, str | None]]:
    """Yield the store for one write, and the node that `--at` stands for.

    The write gets a session of its own, or keeps the id that it had before.

    Args:
        repeat: the command that sends the same write again, shown if its outcome is unknown.
    """
    with connected(run, at) as (client, target):
        try:
            if request_id is not None:
                yield client.repeat(request_id).kv, target
            else:
                with client.session() as session:
                    yield session.kv, target
        except OutcomeUnknown as error:
            again = f"{repeat} --request-id {error.request_id}{run.suffix}"
            error.try_ = (f"{again}     (safe: it is applied at most once)", *error.try_)
            raise


@contextmanager
def connected(
    run: Run, at: str | None, *, must_run: bool = True
) -> Iterator[tuple[Client, str | None]]:
    """Yield a client, and the node that `--at` stands for. Failures describe the cluster.

    Without `must_run`, a stopped cluster is no error: the caller waits for it to start.
    """
    file = run.cluster_file()
    if must_run:
        check_runs(run, file)
    if not file.members:  # it runs elsewhere: see whether its nodes have moved
        from zraft.cluster.control import Cluster

        Cluster.open(run.cluster, run.environ)
    from zraft.client.sync.client import Client

    target = None if at is None else _resolve_at(run, at, file)
    timeout_s = run.timeout_ms(DEFAULT_TIMEOUT_MS) / 1000
    with Client(run.cluster, timeout=timeout_s, environ=run.environ) as client:
        try:
            yield client, target
        except (Unavailable, OutcomeUnknown) as error:
            explain(run, error)
            raise


def check_runs(run: Run, file: ClusterFile) -> None:
    """Raise NotRunning (exit 3) if no node can be running. Other hosts are not looked at."""
    sockets = Path(file.socket_dir)
    if not file.elsewhere and not any((sockets / f"{name}.ctl").exists() for name in file.names):
        raise _stopped(run)


def _stopped(run: Run) -> NotRunning:
    return NotRunning(
        f'cluster "{run.cluster}" is stopped; nothing was sent',
        why="none of its nodes is running; its data is still there",
        try_=f"zraft cluster up{run.suffix}",
    )


def _resolve_at(run: Run, at: str, file: ClusterFile) -> str:
    """Return the one node that `--at` names, by name or by role."""
    if at in file.names:
        return at
    from zraft.cluster.control import Cluster
    from zraft.cluster.targets import resolve, views

    cluster = Cluster.open(run.cluster, run.environ)
    found = resolve([at], views(cluster.statuses(), cluster.table()), random.Random())
    if len(found) != 1:
        raise ControlError(f'--at: "{at}" matches {plural(len(found), "node")}, not one')
    run.out.message(f"{at} is {found[0]}")
    return found[0]


def explain(run: Run, error: Unavailable | OutcomeUnknown) -> None:
    """Add to a failure what the nodes say right now; a stopped cluster becomes NotRunning."""
    from zraft.cli.cluster import observe
    from zraft.cli.fault_words import one_line
    from zraft.cluster.control import Cluster

    try:
        document = observe(Cluster.open(run.cluster, run.environ), timeout_ms=300)
    except ControlError:  # a client's key may not ask the nodes how they are
        return
    if document["status"] == "stopped" and isinstance(error, Unavailable):
        raise _stopped(run) from None
    quorum = document["quorum"]
    facts = [error.why] if error.why else []
    if not quorum["ok"]:
        facts.append(
            f"{quorum['have']} of {len(document['nodes'])} nodes answer, but a quorum needs "
            f"{quorum['need']}"
        )
    elif document["leader"] is None:
        facts.append("no leader has a majority right now")
    if document["faults"]:
        told = ", ".join(one_line(fault) for fault in document["faults"])
        facts.append(f"active faults: {told}")
        error.try_ = (*error.try_, f"zraft fault heal --all{run.suffix}")
    error.why = "; ".join(facts)
