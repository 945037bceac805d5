"""`zraft lease`: grant, renew, revoke and inspect the leases of the key-value store.

Lease ids are hexadecimal everywhere, also in JSON. Exit 4: no such lease.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any, NoReturn

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.kv.options import At, Limit, RequestId, parse_ttl_ms
from zraft.cli.durations import format_ms
from zraft.cli.kv_text.values import format_lease, key_fields
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of, plural
from zraft.cli.parameters import argument, switch
from zraft.cli.shared.connect import connected, needing_lease, no_such_lease, repeatable, writing
from zraft.cli.shared.values import format_left, parse_lease, served_fields, shown
from zraft.errors import Busy, ControlError, NotFound, OutcomeUnknown, Unavailable
lazy from zraft.client.sync.kv import KvClient
lazy from zraft.machine.kv.results import LeaseFacts, LeaseSummary

RENEWALS_PER_TTL = 3


app = noun(
    "lease",
    "Manage leases: keys that are put with a lease are deleted when it expires.",
    ["zraft lease grant 30s", "zraft kv put workers/w1 up --lease 1f", "zraft lease renew 1f"],
)

LeaseId = Annotated[str, argument("LEASE", "The id that lease grant printed, in hexadecimal.")]


@command(app, "lease grant", examples=["zraft lease grant 30s", "LEASE=$(zraft lease grant 5m)"])
def grant(
    run: CommandContext,
    ttl: str = argument("TTL", "How long it lasts unless renewed, e.g. 30s."),
    at: At = None,
    request_id: RequestId = None,
) -> None:
    """Create a lease, and print its id."""
    try:
        ttl_ms = parse_ttl_ms(ttl, "TTL")
    except ControlError as error:  # etcdctl takes seconds without a unit
        error.advice = (suggest("lease grant", f"{ttl}s" if ttl.isdecimal() else "30s"),)
        raise
    with writing(run, at, request_id, suggest("lease grant", ttl)) as (kv, target):
        result = kv.grant(ttl_ms / 1000, at=target)
    line = format_lease(result.lease)
    _report(run, "zraft.lease.grant/1", result.lease, line, ttl_ms=ttl_ms, **served_fields(result))


@command(app, "lease renew", examples=["zraft lease renew 1f", "zraft lease renew 1f --keep-alive"])
def renew(
    run: CommandContext,
    lease: LeaseId,
    keep_alive: bool = switch("Keep renewing it until you press Ctrl-C."),
    at: At = None,
) -> None:
    """Reset a lease's time to live. Exit 4 if it has expired."""
    lease_id = parse_lease(lease)
    with connected(run, at) as (client, target):

        def renew_once() -> None:
            if client.idempotent().kv.renew(lease_id, at=target).over:
                raise no_such_lease(lease_id)

        renew_once()
        ttl_ms = _facts(client.kv, lease_id, target, limit=0).ttl_ms
        line = f"OK  renewed for {format_ms(ttl_ms)}"
        _report(run, "zraft.lease.renew/1", lease_id, line, ttl_ms=ttl_ms)
        if keep_alive:
            run.out.stdout.flush()
            _keep_alive(run, renew_once, ttl_ms)


def _keep_alive(run: CommandContext, renew_once: Callable[[], None], ttl_ms: int) -> NoReturn:
    """Renew until the store reports the lease as expired. No lease expires during an outage."""
    pause_ms, is_reachable = ttl_ms // RENEWALS_PER_TTL, True
    while True:
        clock.pause(pause_ms if is_reachable else min(pause_ms, 100))
        try:
            renew_once()
        except Unavailable, OutcomeUnknown, Busy:
            if is_reachable:
                run.out.message("the cluster does not answer; still trying to renew the lease")
            is_reachable = False
        else:
            is_reachable = True


@command(app, "lease revoke", examples=["zraft lease revoke 1f"])
def revoke(run: CommandContext, lease: LeaseId, at: At = None) -> None:
    """Revoke a lease, and delete its keys. Exit 4 if there is no such lease."""
    lease_id, deleted = parse_lease(lease), 0

    def progress() -> str:
        return f"deleted {deleted:,} keys of the lease; more may be left" if deleted else ""

    with (
        repeatable(progress, suggest("lease revoke", format_lease(lease_id))),
        connected(run, at) as (client, target),
        client.session() as session,
        needing_lease(lease_id),
    ):
        result = session.kv.revoke(lease_id, at=target)
        deleted += result.deleted
        with suppress(NotFound), needing_lease(lease_id):  # its expiry deleted the rest
            while result.more:
                result = session.kv.revoke(lease_id, at=target)
                deleted += result.deleted
    fields = {"deleted": deleted, "rev": result.revision, **served_fields(result)}
    line = f"OK  deleted {plural(deleted, 'key')}  rev {result.revision}"
    _report(run, "zraft.lease.revoke/1", lease_id, line, **fields)


@command(app, "lease show", examples=["zraft lease show 1f", "zraft lease show 1f --field left_ms"])
def show(run: CommandContext, lease: LeaseId, limit: Limit = None, at: At = None) -> None:
    """Show how long a lease has left, and its keys. Exit 4 if there is no such lease."""
    lease_id = parse_lease(lease)
    with connected(run, at) as (client, target):
        facts = _facts(client.kv, lease_id, target, limit=limit)
    more = len(facts.keys) < facts.total
    document = document_of(
        "zraft.lease.show/1",
        **_fields(lease_id, facts),
        keys=[key_fields(key) for key in facts.keys],
        more=more,
    )

    def human() -> None:
        times = f"{format_left(facts.left_ms)} of {format_ms(facts.ttl_ms)} left"
        run.out.line(f"lease {format_lease(lease_id)}: {times}, {plural(facts.total, 'key')}")
        run.out.lines(f"  {shown(key)}" for key in facts.keys)
        if more:
            run.out.message(f"more keys are left: showed {len(facts.keys):,} of {facts.total:,}")

    run.out.result(document, human)


@command(app, "lease list", examples=["zraft lease list"])
def list_(run: CommandContext, at: At = None) -> None:
    """List all leases, including those of locks and of keys with --ttl."""
    with connected(run, at) as (client, target):
        leases = client.kv.leases(at=target)
    listed = [_fields(one.lease, one) for one in leases] if run.out.machine else []

    def human() -> None:
        if not leases:
            run.out.message("no leases")
            return
        rows = [
            (format_lease(lease), format_ms(ttl_ms), format_left(left_ms), str(total))
            for lease, ttl_ms, left_ms, total in leases
        ]
        run.out.table(("LEASE", "TTL", "LEFT", "KEYS"), rows)

    run.out.result(document_of("zraft.lease.list/1", leases=listed), human)


def _report(run: CommandContext, schema: str, lease: int, line: str, **fields: object) -> None:
    document = document_of(schema, lease=format_lease(lease), **fields)
    run.out.result(document, lambda: run.out.line(line))


def _facts(kv: KvClient, lease: int, at: str | None, *, limit: int | None) -> LeaseFacts:
    facts = kv.lease(lease, limit=limit, at=at).facts
    if facts is None:
        raise no_such_lease(lease)
    return facts


def _fields(lease: int, facts: LeaseFacts | LeaseSummary) -> dict[str, Any]:
    return {
        "lease": format_lease(lease),
        "ttl_ms": facts.ttl_ms,
        "left_ms": facts.left_ms,
        "count": facts.total,
    }
