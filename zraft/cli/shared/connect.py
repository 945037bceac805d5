"""Connecting `zraft kv` to a cluster: the client, request ids, and diagnosis of failures."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from zraft.advice import Advice, suggest
from zraft.cli.kv_text.values import format_lease
from zraft.cli.options import CommandContext
from zraft.cli.output import plural
from zraft.errors import (
    ControlError,
    InvalidCommand,
    NotFound,
    NotRunning,
    OutcomeUnknown,
    RequestError,
    Unavailable,
)
from zraft.topology.copies import isolate_copy, why_stopped
lazy from zraft.cli.shared.status import observe
lazy from zraft.client.engine.reasons import Reason, reason_of
lazy from zraft.client.sync.client import Client
lazy from zraft.client.sync.kv import KvClient
lazy from zraft.client.values.arguments import DEFAULT_TIMEOUT_S
lazy from zraft.cluster.connect.targets import select
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.faults.descriptions import one_line
lazy from zraft.cluster.health.quorum import count_text
lazy from zraft.topology.paths import ClusterFile
lazy from zraft.transport.deadlines import IdleTimeout

DEFAULT_TIMEOUT_MS = 5_000


@contextmanager
def writing(
    run: CommandContext, at: str | None, request_id: str | None, repeat: Advice
) -> Iterator[tuple[KvClient, str | None]]:
    """Yield the store for one write, and the node that `--at` selects.

    The write gets a session of its own, or reuses `request_id`.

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
            again = repeat.with_flags("--request-id", str(error.request_id))
            error.advice = (
                again + "    # safe: it is applied at most once",
                *error.advice,
            )
            raise


@contextmanager
def needing_lease(lease: int) -> Iterator[None]:
    """Turn the store's refusal of a lease that it does not have into NotFound (exit 4)."""
    try:
        yield
    except InvalidCommand as error:
        if is_missing_lease(error):
            raise no_such_lease(lease) from None
        raise


def is_missing_lease(error: InvalidCommand) -> bool:
    """Return whether the store refused a write because it does not have the lease."""
    return reason_of(error) is Reason.LEASE_NOT_FOUND


def no_such_lease(lease: int) -> NotFound:
    """Return the error for a lease that the store does not have."""
    return NotFound(
        f"no lease {format_lease(lease)}",
        why="it has expired, was revoked, or never existed; lease ids are hexadecimal",
        try_=suggest("lease list"),
    )


@contextmanager
def repeatable(progress: Callable[[], str], again: Advice) -> Iterator[None]:
    """Add the progress, and the command that resumes it, to the error of a multi-write job.

    Args:
        progress: describes what is done; returns an empty text before the first write succeeded.
    """
    try:
        yield
    except (RequestError, NotRunning) as error:
        repeat = again + "    # safe to repeat"
        if isinstance(error, RequestError) and error.maybe_applied:
            error.advice = (repeat,)  # instead of advice about the id of one request
        elif progress():
            error.advice = (*error.advice, repeat)
        if progress():
            error.why = "; ".join(filter(None, (f"the last request: {error.what}", error.why)))
            error.what = progress()
        raise


@contextmanager
def connected(
    run: CommandContext, at: str | None, *, must_run: bool = True, default_ms: int | None = None
) -> Iterator[tuple[Client, str | None]]:
    """Yield a client, and the node that `--at` selects. Errors get the cluster's status added.

    Without `must_run`, a stopped cluster is no error: the caller waits for it to start.
    `default_ms` replaces the usual timeout, but not `--timeout`.
    """
    file = run.cluster_file()
    if must_run:
        check_runs(run, file)
    if not file.members:  # it runs elsewhere: check whether its nodes have moved
        Cluster.open(run.cluster, run.environ)
    target = None if at is None else _resolve_at(run, at, file)
    timeout_ms = run.timeout_ms(default_ms or IdleTimeout(DEFAULT_TIMEOUT_MS))
    timeout_s = DEFAULT_TIMEOUT_S if isinstance(timeout_ms, IdleTimeout) else timeout_ms / 1000
    with Client(run.cluster, timeout=timeout_s, environ=run.environ) as client:
        try:
            yield client, target
        except (Unavailable, OutcomeUnknown) as error:
            explain(run, error)
            raise


def check_runs(run: CommandContext, file: ClusterFile) -> None:
    """Raise NotRunning (exit 3) if no node can be running. Other hosts are not checked."""
    file = isolate_copy(run.directory, file)
    sockets = Path(file.socket_dir)
    if not file.elsewhere and not any((sockets / f"{name}.ctl").exists() for name in file.names):
        raise _stopped(run)


def _stopped(run: CommandContext) -> NotRunning:
    return NotRunning(
        f'cluster "{run.cluster}" is stopped; nothing was sent',
        why=why_stopped(isolate_copy(run.directory, run.cluster_file())),
        try_=suggest("cluster up"),
    )


def _resolve_at(run: CommandContext, at: str, file: ClusterFile) -> str:
    """Return the one node that `--at` names, by name or by role."""
    if at in file.names:
        return at
    found = select(Cluster.open(run.cluster, run.environ), [at], seed=None).names
    if len(found) != 1:
        raise ControlError(f'--at: "{at}" matches {plural(len(found), "node")}, not one')
    run.out.message(f"{at} is {found[0]}")
    return found[0]


def explain(run: CommandContext, error: Unavailable | OutcomeUnknown) -> None:
    """Add the cluster's current status to an error; a stopped cluster becomes NotRunning."""
    try:
        status = observe(Cluster.open(run.cluster, run.environ), timeout_ms=300)
    except ControlError:  # a client key is not allowed to request the status
        return
    if status.status == "stopped" and isinstance(error, Unavailable):
        raise _stopped(run) from None
    facts, quorum = [error.why] if error.why else [], status.quorum
    if (answering := len(status.contact.answering)) < quorum.need:
        count = count_text(answering, quorum.voters, len(status.nodes))
        facts.append(f"{count} answer, but a quorum needs {quorum.need}")
    elif not quorum.ok:
        facts.append(status.contact.why)
    critical = (one for one in status.problems if one.severity == "critical")
    facts += [one.text for one in critical if one.code not in {"no-quorum", "writes-stalled"}]
    if status.faults:
        facts.append(f"active faults: {', '.join(map(one_line, status.faults))}")
        error.advice = (*error.advice, suggest("fault heal --all"))
    error.why = "; ".join(facts)
