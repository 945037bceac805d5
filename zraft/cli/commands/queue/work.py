"""`zraft queue work`: the program around `queue.work`.

Exit 130 or 143: a second signal has released the running jobs.
"""

import atexit
import gc
import inspect
import logging
import os
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, TypeAliasType, get_args, get_origin, get_type_hints
lazy import asyncio
lazy from concurrent.futures import ThreadPoolExecutor

import zraft
from zraft import clock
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
from zraft.client.values.job_handlers import Attempt, WorkOptions, check_handler, signature_of
from zraft.client.values.job_values import check_job_type
from zraft.errors import ControlError, did_you_mean
from zraft.system.search_path import refuse_if_skipped, search_in
lazy from zraft.client.aio.client import AsyncClient
lazy from zraft.client.aio.queueing.pool import AsyncPool
lazy from zraft.client.sync.queueing.pool import Pool

Handler = Callable[[Any], Any]

USUAL_GC_THRESHOLD = 2000  # Python's default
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


def import_handler(spec: str, out: Output) -> Handler:
    """Import a function, first from the working directory; ControlError if that fails."""
    path, _, name = spec.partition(":")
    module_name = os.path.normpath(path).removesuffix(".py").replace("/", ".")
    if not name or not all(module_name.split(".")):
        raise ControlError(
            f'"{spec}" is not MODULE:FUNCTION',
            try_="app.tasks:send    # for the function send in ./app/tasks.py",
        )
    search_in(str(Path.cwd()), is_first=True)
    try:
        module = import_module(module_name)
    except (Exception, SystemExit) as error:  # noqa: BLE001  # a module may raise anything
        missing = error.name if isinstance(error, ModuleNotFoundError) else None
        refuse_if_skipped(missing or "")
        if missing and f"{module_name}.".startswith(f"{missing}."):
            raise ControlError(
                f'there is no module "{module_name}"',
                why=f"it is neither in {Path.cwd()} nor installed for {sys.executable}",
                try_="start the worker in your project's directory",
            ) from None
        out.write_err("".join(traceback.format_exception(error)))
        raise ControlError(
            f'importing "{module_name}" has failed',
            why=f"{type(error).__name__}: {error}",
            try_=f"{sys.executable} -c 'import {module_name}'",
        ) from None
    try:
        handler: Handler = attrgetter(name)(module)
    except AttributeError:
        meant = did_you_mean(name, dir(module))
        raise ControlError(
            f'{getattr(module, "__file__", None) or module_name} has no "{name}"',
            try_=f'did you mean "{meant}"?' if meant else (),
        ) from None
    return handler


def function_of(handler: Handler) -> Handler:
    """Return the function behind decorators, a `partial` or a callable object."""
    inner: Any = inspect.unwrap(handler)
    if isinstance(inner, partial):
        return function_of(inner.func)
    function: Handler = inner if inspect.isroutine(inner) else inner.__call__
    return function


def job_type(handler: Handler) -> Any:
    """Return the T of a parameter `job: zraft.Delivery[T]`, or Any; TypeError for a wrong one."""
    parameters = [*signature_of(handler, follow_wrapped=True).parameters.values()]
    # A decorator may pass another argument first.
    named = [one for one in parameters if "Delivery" in str(one.annotation)]
    job = next(iter(named or parameters), None)
    if job is None or job.annotation is job.empty:
        return Any
    # Only this annotation counts: others may name what only a type checker imports.
    alone = SimpleNamespace(__annotations__={"job": job.annotation})
    names = {"zraft": zraft, "Delivery": zraft.Delivery, "AsyncDelivery": zraft.AsyncDelivery}
    names |= getattr(function_of(handler), "__globals__", {})
    try:
        hint = get_type_hints(alone, names, include_extras=True)["job"]
    except (NameError, AttributeError, SyntaxError) as error:
        advice = "the jobs' type must be imported, and not only under TYPE_CHECKING"
        raise TypeError(f"{error}; {advice}") from None
    while isinstance(alias := get_origin(hint) or hint, TypeAliasType):
        hint = alias.__value__[get_args(hint)] if get_args(hint) else alias.__value__
    if get_origin(hint) is Annotated:
        hint = get_args(hint)[0]
    if (get_origin(hint) or hint) not in (zraft.Delivery, zraft.AsyncDelivery, Any, object):
        raise TypeError(
            f"a handler gets the job, and not its value; write `{job.name}:"
            f" zraft.Delivery[{getattr(hint, '__name__', hint)}]`, and use `{job.name}.value`"
        )
    return next(iter(get_args(hint)), Any)
