"""`zraft queue`: see what is in the job queues, and cancel, retry or purge jobs.

Exit 4: no such job, or none that can be retried.
"""

from collections.abc import Callable
from dataclasses import asdict
from typing import Annotated

from zraft.advice import suggest
from zraft.cli.commands.queue import tables as render
from zraft.cli.confirm import confirm
from zraft.cli.kv_text.values import excerpt
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of, plural, printable
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.connect import connected
from zraft.client.recipes.job_keys import is_job_id, short_id
from zraft.client.sync.queueing.inspection import Inspector
from zraft.client.sync.queueing.schedules import all_schedules, schedules_of
from zraft.client.values.job_documents import job_document, schedule_document
from zraft.client.values.job_info import STATES, JobState, QueueCounts
from zraft.errors import ControlError, NotFound, PermissionDenied
lazy from zraft.client.sync.queues import Queue

DEFAULT_LIMIT = 20
PURGE_TIMEOUT_MS = 60_000


app = noun(
    "queue",
    "Run workers; see, cancel, retry and purge jobs.",
    [
        "zraft queue work mail tasks:send_mail",
        "zraft queue list",
        "zraft queue show mail --state dead",
        "zraft queue retry mail --all",
    ],
)

Name = Annotated[str, argument("NAME", "The name of the queue.")]
JOB_HELP = "An id that queue show has printed, or the id= of a unique job."


@command(app, "queue list", examples=["zraft queue list", "zraft queue list mail --json"])
def list_(
    run: CommandContext,
    prefix: str = argument("[PREFIX]", "Only queues whose names start with this.", default=""),
) -> None:
    """List the queues that have jobs, with the number in each state, and all schedules."""
    with connected(run, None) as (client, _), run.out.working("counting jobs"):
        try:
            queues = client.queues(prefix)
        except PermissionDenied as refusal:
            hint = suggest("queue list PREFIX", note="# only the queues that you may read")
            refusal.advice = (hint, *refusal.advice)
            raise
        schedules = [*map(schedule_document, all_schedules(client, prefix))]
    document = document_of("zraft.queue.list/1", queues=[*map(asdict, queues)])

    def human() -> None:
        if queues:
            render.print_queues(run.out, queues)
        else:
            run.out.message("no queue has a job")
        render.print_schedules(run.out, schedules)

    run.out.result(document | {"schedules": schedules}, human)


@command(
    app,
    "queue show",
    examples=[
        "zraft queue show mail",
        "zraft queue show mail --state dead --limit 100",
        "zraft queue show mail 7fffffff-000000000000002a-5e0c1f2d3a4b6c7d",
    ],
)
def show(
    run: CommandContext,
    name: Name,
    job: str | None = argument("[JOB]", "Show this job in full, with its traceback.", default=None),
    state: str | None = option("STATE", "Only running, waiting, delayed or dead."),
    limit: int = option("N", "Show at most N jobs of each state.", default=DEFAULT_LIMIT, min=1),
) -> None:
    """Show a queue's jobs, with their values, attempts and errors, and its schedules."""
    if state is not None and state not in STATES:
        raise ControlError(f'a job has no state "{excerpt(state)}"', try_=" · ".join(STATES))
    with connected(run, None) as (client, _), run.out.working("reading jobs"):
        queue, inspector = client.queue(name), Inspector(client, name, None)
        counts = queue.counts()
        schedules = [*map(schedule_document, schedules_of(client, name))]
        own_ids = inspector.own_ids() if render.is_brief(run.out) else {}
        if job is None:
            found = queue.jobs(state, limit=limit)
        elif (one := queue.job(inspector.expand(job))) is not None:
            found = [one]
        else:
            raise _no_such_job(queue, [job])
    jobs = [*map(job_document, found)]
    wanted = len(jobs) if job else getattr(counts, state) if state else _total(counts)
    more = wanted > len(jobs) and len(jobs) >= limit
    document = document_of("zraft.queue.show/1", **asdict(counts))

    def human() -> None:
        out = run.out
        if job is not None:
            render.print_job(out, jobs[0], own_ids)
            return
        if out.mode != "plain":
            out.line(f"{name} · {_counts_text(counts)}")
        if jobs and render.is_brief(out):
            render.print_jobs_briefly(out, jobs, own_ids)
        elif jobs:
            render.print_jobs(out, jobs)
        if more:
            out.message(f"showed {len(jobs):,} of {wanted:,} jobs; for more: --limit N")
        if failed := [short_id(one["id"]) for one in jobs if one["error"]]:
            out.hint("the traceback: " + suggest("queue show", name, failed[-1]))
        if state is None:
            render.print_schedules(out, schedules)
        if not (_total(counts) or schedules):
            _warn_of_no_jobs(run, name)

    run.out.result(document | {"jobs": jobs, "more": more, "schedules": schedules}, human)


@command(
    app,
    "queue cancel",
    examples=["zraft queue cancel mail 7fffffff-000000000000002a-5e0c1f2d3a4b6c7d"],
)
def cancel(run: CommandContext, name: Name, jobs: list[str] = argument("JOB...", JOB_HELP)) -> None:
    """Remove jobs in any state. A worker that is running one gets LockLost."""
    with connected(run, None) as (client, _):
        queue = client.queue(name)
        count, missing = _each(run, Inspector(client, name, None), jobs, "cancelling", queue.cancel)
        if missing:
            raise _no_such_job(queue, missing, _others("cancelled", count))
        _report(run, "cancel", queue, "cancelled", count)


@command(
    app,
    "queue retry",
    examples=[
        "zraft queue retry mail 7fffffff-000000000000002a-5e0c1f2d3a4b6c7d",
        "zraft queue retry mail --all",
    ],
)
def retry(
    run: CommandContext,
    name: Name,
    jobs: list[str] | None = argument("[JOB...]", JOB_HELP, default=None),
    every: bool = switch("Retry all dead jobs.", names="--all"),
) -> None:
    """Run dead jobs again, or end a backoff. A job keeps its id, and its attempts start over."""
    if every == bool(jobs):
        ways = suggest("queue show", name, state="dead"), suggest("queue retry", name, all=True)
        raise ControlError("name either jobs or --all", try_=ways)
    with connected(run, None) as (client, _):
        queue = client.queue(name)
        if jobs:
            count, missing = _each(
                run, Inspector(client, name, None), jobs, "retrying", queue.retry
            )
            if missing:
                raise _not_retried(queue, missing, _others("retried", count))
        else:
            with run.out.working("retrying"):
                count = queue.retry_dead(
                    on_progress=lambda done: run.out.progress(f"retried {done:,} jobs")
                )
        _report(run, "retry", queue, "retried", count)


@command(app, "queue purge", examples=["zraft queue purge mail", "zraft queue purge mail --dead"])
def purge(
    run: CommandContext,
    name: Name,
    dead: bool = switch("Remove only the dead jobs."),
    yes: bool = switch("Do it without asking."),
) -> None:
    """Remove all waiting, delayed and running jobs of a queue. Its schedules go on."""
    with connected(run, None, default_ms=PURGE_TIMEOUT_MS) as (client, _):
        queue = client.queue(name)
        if not yes:
            counts = queue.counts()
            what = f"{counts.dead:,} dead" if dead else _counts_text(counts, STATES[:-1])
            again = suggest("queue purge", name, dead=dead)
            confirm(
                run, f'Remove the jobs of "{printable(name)}" ({what})', flag="--yes", again=again
            )
        with run.out.working("purging"):
            count = queue.purge(dead=dead)
        _report(run, "purge", queue, "removed", count)


def _each(
    run: CommandContext,
    inspector: Inspector,
    jobs: list[str],
    doing: str,
    act: Callable[[str], bool],
) -> tuple[int, list[str]]:
    """Act on each job once; return how often that succeeded, and the jobs that were not found."""
    ids, missing = dict.fromkeys(map(inspector.expand, jobs)), []
    with run.out.working(doing):
        for number, job in enumerate(ids, 1):
            run.out.progress(f"{doing} job {number:,} of {len(jobs):,}")
            if not act(job):
                missing.append(job)
    return len(ids) - len(missing), missing


def _report(run: CommandContext, verb: str, queue: Queue, done: str, count: int) -> None:
    document = document_of(f"zraft.queue.{verb}/1", name=queue.name, **{done: count})
    is_empty = not count and not _total(queue.counts())

    def human() -> None:
        run.out.line(f"OK  {done} {plural(count, 'job')}")
        if is_empty:
            _warn_of_no_jobs(run, queue.name)

    run.out.result(document, human)


def _warn_of_no_jobs(run: CommandContext, name: str) -> None:
    """A misspelt name cannot be refused, because it looks like a queue whose jobs are done."""
    run.out.message(
        f'no job is in a queue named "{excerpt(name)}"; for the names: ' + suggest("queue list")
    )


def _no_such_job(queue: Queue, jobs: list[str], others: str = "") -> NotFound:
    what = f'the queue "{excerpt(queue.name)}" has no job {printable(jobs[0][:100])}{_more(jobs)}'
    if not _total(queue.counts()):
        why = "no job at all is in a queue of that name"
        return NotFound(what, why=why + others, try_=suggest("queue list"))
    why = "it is done or cancelled, or was never put"
    if not is_job_id(jobs[0].encode(errors="replace")):
        why += ", or the queue no longer remembers this id= of a unique job"
    return NotFound(what, why=why + others, try_=suggest("queue show", queue.name))


def _not_retried(queue: Queue, jobs: list[str], others: str) -> NotFound:
    if (job := queue.job(jobs[0])) is None:
        return _no_such_job(queue, jobs, others)
    return NotFound(
        f"job {printable(jobs[0][:100])}{_more(jobs)} cannot be retried",
        why=f"it is {job.state}, and not dead or backing off after a failure{others}",
        try_=suggest("queue show", queue.name, state="dead"),
    )


def _more(jobs: list[str]) -> str:
    return f" (and {len(jobs) - 1:,} more)" if jobs[1:] else ""


def _others(done: str, count: int) -> str:
    return f"; {done} {plural(count, 'other job')}" if count else ""


def _total(counts: QueueCounts) -> int:
    return sum(getattr(counts, state) for state in STATES)


def _counts_text(counts: QueueCounts, states: tuple[JobState, ...] = STATES) -> str:
    return ", ".join(f"{getattr(counts, state):,} {state}" for state in states)
