"""`zraft backup follow`, `list` and `fetch`: a continuous copy in a folder or in S3."""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.backup.verbs import app
from zraft.cli.durations import parse_duration_ms
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Cell, Output
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.before import Before, parse_time
from zraft.errors import ControlError, NotRunning, ZraftError
from zraft.inputs.units import format_ms, rounded_size
from zraft.text import is_url
lazy from zraft.client.sync.client import Client
lazy from zraft.cluster.backup.continuous import fetch as fetching
lazy from zraft.cluster.backup.continuous import follow as following
lazy from zraft.cluster.backup.continuous.chains import ListResult, list_chains
lazy from zraft.cluster.backup.continuous.changes import ChainEnded
lazy from zraft.cluster.backup.continuous.destinations import (
    FETCH_TIMEOUT_MS,
    TIMEOUT_MS,
    open_destination,
)
lazy from zraft.cluster.backup.continuous.follow import ChainBegan, FollowEvent, Recovered
lazy from zraft.cluster.backup.continuous.retention import ChainDeleted

Dest = Annotated[str, argument("DEST", "An existing folder, or s3://BUCKET/PREFIX.")]
LOG_EVERY_MS = 10_000
REQUEST_TIMEOUT_MS = 10_000


@command(
    app,
    "backup follow",
    examples=["zraft backup follow /mnt/nas/zraft", "zraft backup follow s3://backups/prod"],
)
def follow(
    run: CommandContext,
    dest: Dest,
    every: str = option("TIME", "How often to store the changes.", default="10s"),
    full_every: str = option("TIME", "How often to take a full backup.", default="1d"),
    keep: str = option("TIME", "How far back the copy reaches; 0 keeps all.", default="14d"),
    full_only: bool = switch("Store no changes. A cluster with classes needs it."),
) -> None:
    """Keep a copy of a running cluster: a full backup, and then its changes.

    It exits if the first full backup fails. Later it reports errors, and tries again. SIGTERM or
    Ctrl-C ends it after a last round. S3 takes its key, region and endpoint from AWS_* variables.
    """
    timeout_s = run.timeout_ms(REQUEST_TIMEOUT_MS) / 1000
    with _stop_requests() as should_stop, _naming_the_copy(dest):
        spec = following.FollowSpec(
            cluster=run.cluster,
            environ=run.environ,
            connect=lambda: Client(run.cluster, environ=run.environ, timeout=timeout_s),
            every_ms=_interval_ms(every, "--every"),
            full_every_ms=_interval_ms(full_every, "--full-every"),
            keep_ms=parse_duration_ms(keep, "--keep"),
            full_only=full_only,
            destination=open_destination(
                dest, timeout_ms=run.timeout_ms(TIMEOUT_MS), should_stop=should_stop
            ),
        )
        result = following.follow(
            spec, TransferReporter(run.out), lambda event: _print_event(event, run.out), should_stop
        )
    text = f"{result.destination} has revision {result.revision}, of {result.time}"
    run.out.result(result, lambda: run.out.line(text))


@command(
    app,
    "backup list",
    examples=[
        "zraft backup list s3://backups/prod",
        "zraft backup list /mnt/nas/zraft --max-age 5m",
    ],
)
def list_(
    run: CommandContext,
    dest: Dest,
    max_age: str | None = option("TIME", "Exit 8 unless each cluster has a whole chain so fresh."),
) -> int:
    """List the chains that `backup follow` has stored. It needs no cluster.

    With --max-age, it leaves out the chains that the check does not need.
    """
    max_age_ms = None if max_age is None else _interval_ms(max_age, "--max-age")
    result = list_chains(open_destination(dest, timeout_ms=run.timeout_ms(TIMEOUT_MS)), max_age_ms)
    run.out.result(result, lambda: _print_chains(result, run.out))
    if not (result.ok or run.out.machine):
        lack = f"{result.destination} has no whole chain from the last {max_age}"
        is_shared = len({chain.cluster_id for chain in result.chains}) > 1
        run.out.warning(lack + " for one of its clusters; give each its own folder" * is_shared)
    return EXIT_OK if result.ok else EXIT_CHECK_FAILED


@command(
    app,
    "backup fetch",
    examples=[
        "zraft backup fetch s3://backups/prod latest.zbak",
        "zraft backup fetch /mnt/nas/zraft noon.zbak --before 12:00",
    ],
)
def fetch(
    run: CommandContext,
    dest: Dest,
    path: str = argument("FILE", "A new file."),
    before: Before = None,
    chain: str | None = option("NAME", "Use this chain of the listing."),
) -> None:
    """Write the newest state that `backup follow` has stored into a backup, and verify that.

    It needs no cluster. If a file is missing or damaged, it exits with 65, and writes nothing.
    It waits for a failing S3 until that has made no progress for --timeout, by default 2h.
    """
    if path == "-" or is_url(path):
        raise ControlError(
            f'FILE must be a local file, not "{path}"', try_=suggest("backup fetch --help")
        )
    spec = fetching.FetchSpec(
        path=Path(path).absolute(),
        before_us=None if before is None else parse_time("--before", before),
        chain=chain,
        destination=open_destination(
            dest,
            timeout_ms=run.timeout_ms(FETCH_TIMEOUT_MS),
            on_retry=lambda text: None if run.out.machine else run.out.warning(text),
        ),
    )
    result = fetching.fetch(spec, TransferReporter(run.out))

    def human() -> None:
        run.out.line(
            f"fetched {result.path}: cluster {result.cluster} as of {result.time}"
            f" ({format_ms(max(0, result.age_ms))} ago), revision {result.revision},"
            f" {rounded_size(result.size_bytes)}, verified"
        )
        run.out.hint("make a cluster of it: " + suggest("backup restore", path))

    run.out.result(result, human)


def _interval_ms(text: str, flag: str) -> int:
    if not (interval_ms := parse_duration_ms(text, flag)):
        raise ControlError(f"{flag} must be more than 0", try_=f"{flag} 1min")
    return interval_ms


@contextmanager
def _stop_requests() -> Iterator[Callable[[], bool]]:
    """Yield whether SIGTERM or Ctrl-C has come. A second one has its usual effect."""
    received: list[int] = []

    def restore() -> None:
        for number, handler in before.items():
            signal.signal(number, handler)

    def note(number: int, _frame: object) -> None:
        received.append(number)
        restore()

    before = {number: signal.signal(number, note) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        yield lambda: bool(received)
    finally:
        restore()


class TransferReporter:
    """A `Reporter` whose progress also reaches a service's log, as a line now and then."""

    def __init__(self, out: Output) -> None:
        self._out = out
        self._logged_ms = 0

    @contextmanager
    def working(self, text: str) -> Iterator[None]:
        """See `Reporter`."""
        self._logged_ms = clock.now_ms()
        with self._out.working(text):
            yield

    def progress(self, text: str) -> None:
        """See `Reporter`."""
        out = self._out
        out.progress(text)
        if not (out.interactive or out.machine) and clock.now_ms() > self._logged_ms + LOG_EVERY_MS:
            self._logged_ms = clock.now_ms()
            out.message(text)

    def warning(self, text: str) -> None:
        """See `Reporter`."""
        self._out.warning(text)


@contextmanager
def _naming_the_copy(dest: str) -> Iterator[None]:
    """If the cluster is gone, advise its copy first. An empty new one would be in the way."""
    try:
        yield
    except NotRunning as error:
        fetch = suggest("backup fetch", dest, "latest.zbak", note="and then restore that file")
        error.advice = ("if the cluster is lost: " + fetch, *error.advice)
        raise


def _print_event(event: FollowEvent, out: Output) -> None:
    """Write a line of a follower's log."""
    match event:
        case ChainBegan(file, size_bytes):
            size = rounded_size(size_bytes)
            out.message(f"began the chain {file.chain}: {size}, revision {file.revision}")
        case ChainEnded():
            out.message(f"the chain has ended, so a full backup follows: {event}")
        case ChainDeleted(name):
            out.message(f"deleted the old chain {name}")
        case Recovered(file):
            out.message(f"the copy is up to date again, at revision {file.revision}")
        case ZraftError():
            why = f" ({event.why})" if event.why else ""
            out.warning(f"{event.what}{why}; trying again later")


def _print_chains(result: ListResult, out: Output) -> None:
    """Print a listing. Its times have whole seconds."""
    if not result.chains:
        out.message(f"{result.destination} has no backups")
        return
    rows: list[list[Cell]] = [
        [
            chain.name,
            *(f"{time[:19]}{time[26:]}" for time in (chain.first_time, chain.last_time)),
            format_ms(chain.age_ms) if chain.age_ms >= 0 else "future",
            str(chain.revision),
            "yes" if chain.whole else ("no", "red"),
        ]
        for chain in result.chains
    ]
    out.table(["CHAIN", "FROM", "TO", "AGE", "REVISION", "WHOLE"], rows)
