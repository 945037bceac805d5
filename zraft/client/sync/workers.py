"""`queue.work` of the blocking client: a thread for each consumer, unless the caller's will do."""

import atexit
import inspect
import logging
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from signal import Signals
from typing import Any, Self

from zraft.client.net.redirection import job_origin
from zraft.client.net.threads import Process, make_event
from zraft.client.recipes.job_errors import as_failure
from zraft.client.recipes.stop_signals import stop_signals
from zraft.client.sync.jobs import EXIT_TIMEOUT_S
from zraft.client.sync.leases import END_TIMEOUT_S
from zraft.client.sync.queueing.consumer import Consumer
from zraft.client.sync.queueing.delivery import Delivery
from zraft.client.sync.queueing.pool import Pool
from zraft.client.values.job_handlers import check_handler
from zraft.errors import ControlError, RequestError

SIGNAL_CHECK_S = 0.25  # a signal that reaches another thread does not wake the main one

_logger = logging.getLogger("zraft")


class QueueWorker:
    """A worker in the background; see `Queue.work_in_background`."""

    def __init__(self, pool: Pool, handler: Callable[[Any], object]) -> None:
        """Only a queue makes workers."""
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            raise TypeError("a blocking client cannot run an `async def`: use zraft.AsyncClient")
        self._pool = pool
        self._handler = handler
        self._process = Process.current
        self._redirection = pool.client._redirection
        self._consumers = [Consumer(pool, self._call) for _ in range(pool.options.concurrency)]
        self._threads: list[threading.Thread] = []
        self._ended = make_event()

    @property
    def is_running(self) -> bool:
        """Whether the worker runs jobs, or waits for them. A fork does not inherit it."""
        return self._process is Process.current and not self._ended.is_set()

    @property
    def error(self) -> BaseException | None:
        """The exception that has ended the worker, such as PermissionDenied; never a job's."""
        return self._pool.error

    def stop(self, *, timeout: float | None = None) -> None:
        """Take no further job, and wait until the running ones have finished.

            worker.stop(timeout=20)

        A handler may call this too, and then does not wait. Neither may a signal handler that has
        interrupted a call of the client.

        Args:
            timeout: in seconds, after which this returns while the jobs go on; see `is_running`
                then. None: wait without a limit.
        """
        self._pool.stop.request()
        is_own = threading.current_thread() in self._threads
        if self.is_running and not (is_own or self._pool.client._holds_up_threads()):
            self._ended.wait(timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _start(self) -> None:
        """Run in the background."""
        atexit.register(self._stop_at_exit)
        if self._redirection is not None:
            self._redirection.jobs.callback(self._stop_at_exit)
        self._spawn(self._supervise)

    def _run(self) -> Signals | None:
        """Run in the foreground; return the signal that has stopped the worker."""
        with stop_signals(self._pool.stop.request, self._interrupt) as listener:
            self._run_consumers()
        return listener.first_signal

    def _interrupt(self, error: BaseException) -> None:
        self._pool.stop.is_forced = True
        raise error

    def _supervise(self) -> None:
        try:
            self._run_consumers()
        except BaseException as error:
            if self._process is Process.current:
                self._pool.end_with(error)
                _logger.exception("the worker of %s has ended", self._pool.title)
        finally:
            atexit.unregister(self._stop_at_exit)
            self._ended.set()

    def _run_consumers(self) -> None:
        if len(self._consumers) == 1:  # what the program has opened may be bound to its thread
            self._consumers[0].run()
        else:
            try:
                for thread in [self._spawn(partial(self._consume, one)) for one in self._consumers]:
                    while thread.is_alive():
                        thread.join(SIGNAL_CHECK_S)
            except BaseException:
                self._release_jobs()
                raise
        if self.error is not None:
            raise self.error

    def _spawn(self, run: Callable[[], None]) -> threading.Thread:
        context = Context()  # a copy would share the caller's objects, such as Flask's session
        context.run(job_origin.set, self._redirection)
        thread = threading.Thread(target=context.run, args=[run], name="zraft-worker", daemon=True)
        self._threads.append(thread)
        thread.start()
        return thread

    def _consume(self, consumer: Consumer) -> None:
        try:
            consumer.run()
        except BaseException as error:  # noqa: BLE001  # `_run_consumers` raises it
            self._pool.end_with(error)

    def _call(self, job: Delivery) -> None:
        try:
            result = copy_context().run(self._handler, job)
        except GeneratorExit as error:
            raise as_failure(error) from error
        if isinstance(result, Coroutine):
            result.close()
            raise TypeError(
                "the handler is a plain function that returns a coroutine, which has not run: make"
                " it an `async def`, or give its decorator `functools.wraps`. Outside `zraft queue"
                " work`, such a handler needs zraft.AsyncClient"
            )

    def _stop_at_exit(self) -> None:
        self.stop(timeout=EXIT_TIMEOUT_S)
        if self.is_running:
            self._release_jobs()

    def _release_jobs(self) -> None:
        """Take the jobs away from their threads, which cannot be interrupted."""
        self._pool.stop.is_forced = True
        self._pool.stop.request()
        held = [consumer.lease for consumer in self._consumers if consumer.lease.left]
        for lease in held:
            lease.lost.set()
        with suppress(RequestError, ControlError):  # then the claims have to expire
            for lease in held:
                self._pool.client.idempotent().kv.revoke(lease.id, timeout=END_TIMEOUT_S)
