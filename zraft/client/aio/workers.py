"""`queue.work` of the asyncio client: a task for each consumer."""

import asyncio
import inspect
import logging
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import nullcontext, suppress
from contextvars import Context, ContextVar, copy_context
from functools import partial
from signal import Signals
from typing import Any, Self

from zraft.client.aio.queueing.consumer import AsyncConsumer
from zraft.client.aio.queueing.pool import AsyncPool
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.net import alarms
from zraft.client.net.threads import Process
from zraft.client.recipes.job_errors import as_failure
from zraft.client.recipes.stop_signals import stop_signals
from zraft.client.values.job_handlers import check_handler

_logger = logging.getLogger("zraft")
_own_job: ContextVar[object] = ContextVar("own_job", default=None)
"""Set for a handler, and so for the tasks that it starts, as `wait_for` and `gather` do."""


class AsyncQueueWorker:
    """A worker in the background; see `AsyncQueue.work_in_background`."""

    _task: asyncio.Task[None]

    def __init__(self, pool: AsyncPool, handler: Callable[[Any], Awaitable[object]]) -> None:
        """Only a queue makes workers."""
        check_handler(handler)
        self._pool = pool
        self._handler: Callable[[Any], object] = handler
        self._process = Process.current
        self._jobs_in_handlers: set[object] = set()
        self._new_context: Callable[[], Context] = Context

    @property
    def is_running(self) -> bool:
        """Whether the worker runs jobs, or waits for them. A fork does not inherit it."""
        return self._process is Process.current and not self._task.done()

    @property
    def error(self) -> BaseException | None:
        """The exception that has ended the worker, such as PermissionDenied; never a job's."""
        return self._pool.error

    async def stop(self, *, timeout: float | None = None) -> None:
        """Take no further job, and wait until the running ones have finished.

            await worker.stop(timeout=20)

        A handler may call this too, and then does not wait. Neither does a task that it has
        started, while that handler still runs.

        Args:
            timeout: in seconds, after which this returns while the jobs go on; see `is_running`
                then. None: wait without a limit.
        """
        self._pool.stop.request()
        if self.is_running and _own_job.get() not in self._jobs_in_handlers:
            with suppress(TimeoutError):
                async with nullcontext() if timeout is None else alarms.timeout(timeout):
                    await asyncio.wait({self._task})

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def _start(self) -> None:
        """Run in the background."""
        self._start_task()
        self._task.add_done_callback(self._log_end)

    async def _run(self) -> Signals | None:
        """Run in the foreground; return the signal that has stopped the worker."""
        # A copy shares the caller's objects, such as a session, so the job must run alone.
        if self._pool.options.concurrency == 1:
            self._new_context = copy_context
        self._start_task()
        soon: Callable[..., object] = self._task.get_loop().call_soon_threadsafe
        stop, interrupt = partial(soon, self._pool.stop.request), partial(soon, self._interrupt)
        with stop_signals(stop, interrupt) as listener:
            try:
                await self._task
            except asyncio.CancelledError:
                if self.error is None:
                    raise
        if self.error is not None:
            raise self.error
        return listener.first_signal

    def _start_task(self) -> None:
        task = self._pool.client.run_in_background(self._supervise)
        assert isinstance(task, asyncio.Task)
        self._task = self._pool.stop.task = task

    def _interrupt(self, error: BaseException) -> None:
        self._pool.end_with(error)
        self._task.cancel()

    async def _supervise(self, _: AsyncBaseClient) -> None:
        count = self._pool.options.concurrency
        consumers = [asyncio.create_task(self._consume()) for _ in range(count)]
        await asyncio.gather(*consumers, return_exceptions=True)  # each releases its job

    async def _consume(self) -> None:
        """Run job after job in this one task: programs keep a database session for each task."""
        while not self._pool.stop.is_forced:
            try:
                await AsyncConsumer(self._pool, self._call).run()
            except asyncio.CancelledError:  # a forced stop, or a job has cancelled this task late
                task = asyncio.current_task()
                while task is not None and task.cancelling():
                    task.uncancel()  # or a later job's timeout would count as a cancellation
                continue
            except Exception as error:  # noqa: BLE001  # see `self.error`
                if not self._pool.stop.is_forced:
                    self._pool.end_with(error)
            return

    async def _call(self, job: object) -> None:
        self._jobs_in_handlers.add(job)
        try:
            await _run_in(self._new_context(), self._handle(job))
        except GeneratorExit as error:
            if error.__traceback__ is None or error.__traceback__.tb_next is None:
                raise  # not from the handler: this coroutine is being closed
            raise as_failure(error) from error
        finally:
            self._jobs_in_handlers.remove(job)

    async def _handle(self, job: object) -> None:
        _own_job.set(job)
        if inspect.isawaitable(result := self._handler(job)):
            await result

    def _log_end(self, _: object) -> None:
        if self.error is not None:
            _logger.error("the worker of %s has ended", self._pool.title, exc_info=self.error)


@types.coroutine
def _run_in(context: Context, work: Coroutine[Any, Any, None]) -> Generator[Any, Any]:
    """Await a coroutine in another context, but in this task, whose own cannot be replaced."""
    resume: Callable[[Any], Any] = work.send
    sent = None
    while True:
        try:
            awaited = context.run(resume, sent)
        except StopIteration:
            return
        try:
            resume, sent = work.send, (yield awaited)
        except BaseException as error:  # noqa: BLE001  # such as a cancellation; `work` gets it
            resume, sent = work.throw, error
