"""Blocking calls that their caller can give up, at a timeout or at Ctrl-C.

Python runs no signal handler while the main thread is inside obstore, and a `ThreadPoolExecutor`
waits for its threads at exit. So each such call gets a daemon thread.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from queue import Empty, Queue, ShutDown
from threading import Thread

from zraft import clock

POLL_S = 0.1
RESULTS_AHEAD = 4

type Work[T] = Callable[[Callable[[T], None]], object]
"""It delivers its results to its argument, which raises once no caller waits for them."""


def in_background[T](call: Callable[[], T]) -> Future[T]:
    """Begin a call, and return the future of its result."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001  # a panic of obstore is no `Exception`
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future


def results_of[T](work: Work[T], check: Callable[[int], None]) -> Iterator[T]:
    """Yield what the work delivers. `check` gets the time when a wait began, and may raise."""
    results: Queue[T] = Queue(RESULTS_AHEAD)
    outcome = in_background(lambda: work(results.put))
    outcome.add_done_callback(lambda _: results.shutdown())
    since_ms = clock.now_ms()
    try:
        while True:
            try:
                result = results.get(timeout=POLL_S)
            except Empty:
                check(since_ms)
            except ShutDown:
                outcome.result()
                return
            else:
                yield result
                since_ms = clock.now_ms()
    finally:
        results.shutdown(immediate=True)
