"""`zraft queue work`: the program around `queue.work`.

Exit 130 or 143: a second signal has released the running jobs.
"""

from __future__ import annotations

import atexit
import gc
import inspect
import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from zraft import clock
from zraft.cli.commands.queue.handlers import Handler, function_of, import_handler, job_type
from zraft.cli.commands.queue.verbs import Name, app
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.errors import EXIT_INTERRUPTED
from zraft.cli.options import CommandContext, command
from zraft.cli.output import Output
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.connect import connected
from zraft.client.recipes.job_errors import error_of
from zraft.client.recipes.job_keys import short_id
from zraft.client.recipes.stop_signals import heed_sigterm_as_pid_1
from zraft.client.values.job_handlers import Attempt, WorkOptions, check_handler
from zraft.client.values.job_values import check_job_type
from zraft.errors import ControlError

if TYPE_CHECKING:
    from zraft.client.aio.queueing.pool import AsyncPool
    from zraft.client.sync.queueing.pool import Pool

USUAL_GC_THRESHOLD = 700  # that of Python 3.11
USUAL_THREADS = min(32, (os.cpu_count() or 1) + 4)  # those of asyncio's default executor


@command(
    app,
    "queue work",
    examples=[
        "zraft queue work mail tasks:send_mail --backoff 10s --max-attempts 5",
        "zraft queue work mail app.tasks:send_mail --concurrency 16 --burst",
    ],
)
def work(
    run: CommandContext,
    name: Name,
    function: str = argument("MODULE:FUNCTION", "A plain or async function of one job."),
    concurrency: int = option("N", "Run N jobs at once, in threads or tasks.", default=1, min=1),
    backoff: str | None = option(
        "TIME", "Delay a failed job: 10s doubles each time; 10s,1m,10m is a list."
    ),
    jitter: float = option(
        "SHARE", "Lengthen each backoff by up to this share, e.g. 0.5.", default=0
    ),
    max_attempts: int | None = option("N", "A job is dead after N attempts.", min=1),
    dead: str | None = option("QUEUE", "The queue for dead jobs, instead of NAME.dead."),
    visibility: str = option("TIME", "How long a killed worker keeps its jobs.", default="30s"),
    burst: bool = switch("Exit when no job is due."),
) -> None:
    """Call a function for each job. SIGTERM or Ctrl-C lets jobs finish; a second releases them."""
    if jitter and (backoff is None or not 0 < jitter <= 1):
        what = "--jitter needs --backoff, and is a share of it from 0 to 1"
        raise ControlError(what, try_="--backoff 10s --jitter 0.5")
    if dead is not None and (max_attempts is None or dead == name):
        what = "--dead needs --max-attempts, and must name another queue"
        raise ControlError(what, try_="--max-attempts 5 --dead failed")
    options = WorkOptions(
        visibility=parse_duration_ms(visibility, "--visibility") / 1000,
        backoff=None if backoff is None else _delays(backoff),
        jitter=jitter,
        max_attempts=max_attempts,
        dead=dead,
        concurrency=concurrency,
        burst=burst,
    )
    if "cluster" in run.given:
        os.environ["ZRAFT_CLUSTER"] = run.cluster  # for the handler's own clients
    _collect_as_usual()
    heed_sigterm_as_pid_1()  # the import may take long
    handler = import_handler(function, run.out)
    try:
        check_handler(handler)
        check_job_type(kind := job_type(handler))
    except (TypeError, ValueError) as error:
        raise ControlError(f"{function} cannot handle jobs", why=str(error)) from None
    _run_worker(run, name, kind, handler, options)


def _collect_as_usual() -> None:
    """Undo what `main` does to the garbage collector, which suits only short commands."""
    gc.set_threshold(USUAL_GC_THRESHOLD)
    atexit.unregister(gc.freeze)  # or a file that the module leaves open is never flushed


def _delays(text: str) -> float | list[float]:
    delays = [parse_duration_ms(part, "--backoff") / 1000 for part in text.split(",")]
    return delays if delays[1:] else delays[0]


def _run_worker(
    run: CommandContext, name: str, kind: Any, handler: Handler, options: WorkOptions
) -> None:
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    from zraft.client.aio.client import AsyncClient

    async def call_wrapper(job: object) -> None:
        # A plain decorator either returns the coroutine, or runs it in a loop of its own.
        if inspect.isawaitable(result := await asyncio.to_thread(handler, job)):
            await result

    async def run_tasks(call: Handler) -> None:
        # With asyncio's few threads, a claimed job could wait in `to_thread` for the end of others.
        threads = ThreadPoolExecutor(options.concurrency + USUAL_THREADS, "asyncio")
        asyncio.get_running_loop().set_default_executor(threads)
        async with AsyncClient(found=client._found, timeout=client.timeout) as own:
            worker = own.queue(name, type=kind)._worker(call, options)
            with _reporting(run.out, worker._pool):
                await worker._run()

    with connected(run, None, must_run=options.burst) as (client, _):
        if inspect.iscoroutinefunction(handler):
            asyncio.run(run_tasks(handler))
        elif inspect.iscoroutinefunction(function_of(handler)):
            asyncio.run(run_tasks(call_wrapper))
        else:
            worker = client.queue(name, type=kind)._worker(handler, options)
            with _reporting(run.out, worker._pool):
                worker._run()


@contextmanager
def _reporting(out: Output, pool: Pool | AsyncPool) -> Iterator[None]:
    """Print a line for each job of a worker, and end the process after a second signal."""
    out.message(f"working on {pool.title}; Ctrl-C stops")
    pool.on_attempt = partial(_print_attempt, out, pool)
    try:
        yield
    except (KeyboardInterrupt, SystemExit) as end:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError):
                stream.flush()
        # A usual exit would wait for the threads of jobs that other workers may have by now.
        code = (end.code or 0) if isinstance(end, SystemExit) else EXIT_INTERRUPTED
        os._exit(code if isinstance(code, int) else 1)


def _print_attempt(out: Output, pool: Pool | AsyncPool, attempt: Attempt) -> None:
    error = None if attempt.error is None else error_of(attempt.error, attempt.number).text
    now = datetime.fromtimestamp(clock.wall_time_ns() / 1e9).astimezone()
    document = {
        "schema": "zraft.queue.work/1",
        "time": now.isoformat(timespec="milliseconds"),
        "id": attempt.id,
        "attempt": attempt.number,
        "outcome": attempt.outcome,
        "took_ms": attempt.took_ms,
        "error": error,
    }
    cells = [f"{now:%H:%M:%S}", short_id(attempt.id), f"{attempt.outcome:6}"]
    cells += [f"attempt {attempt.number}", format_ms(attempt.took_ms)]
    cells += (error or "").splitlines()[:1]
    try:
        out.result(document, partial(out.line, "  ".join(cells)))
        out.stdout.flush()
    except (OSError, ControlError) as failure:  # the next job is claimed already, and is to run
        if pool.error is None:  # a closed pipe is no error, so nothing else would say why
            logging.getLogger("zraft").warning("stopping, because stdout fails: %s", failure)
        pool.end_with(failure)
