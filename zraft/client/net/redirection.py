"""Points the clients that name no cluster at the cluster of a test, and back again.

Such a client reads `$ZRAFT_CLUSTER` only when it connects. So for each test, it and its caches set
aside all that they know of a cluster.
"""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from typing import Protocol
from weakref import WeakValueDictionary

from zraft.errors import ControlError
from zraft.topology.paths import selected_cluster

VARIABLE = "ZRAFT_CLUSTER"


class Redirection:
    """The time of one test. At its end, `jobs` is closed first, and then `clients`."""

    def __init__(self, cluster: str) -> None:
        self.jobs = ExitStack()
        self.clients = ExitStack()
        self.environ = {**os.environ, VARIABLE: cluster}


class Redirectable(Protocol):
    """A client or a cache."""

    def _redirected(self, redirection: Redirection) -> AbstractContextManager[None]:
        """Be as if unused during the block, and afterwards as before it."""


_enrolled: WeakValueDictionary[int, Redirectable] = WeakValueDictionary()  # a cache has no hash
_active: list[Redirection] = []
_closers: dict[str, Callable[[], None]] = {}  # by cluster
job_origin: ContextVar[Redirection | None] = ContextVar("zraft_job_origin", default=None)
"""In the thread of a job: the test that has started it."""


def refuse_leftover_job() -> None:
    """Raise ControlError in a job that has outlasted its test, since a thread cannot be ended."""
    if job_origin.get() not in {None, *_active}:
        raise ControlError(
            "the test that started this job is over; nothing was sent",
            try_="call job.stop() in the test, which waits for the last step",
        )


def follows_environment(
    cluster: str | None, endpoints: str | Sequence[str] | None, environ: Mapping[str, str] | None
) -> bool:
    """Return whether a client with these arguments leaves its cluster to the process."""
    return not cluster and endpoints is None and (environ is None or environ is os.environ)


def selecting_environ() -> Mapping[str, str]:
    """Return the variables that select the cluster for a client that names none.

    In a test, they are those of its start: it may clear them, or load a `.env` file over them.
    """
    return _active[-1].environ if _active else os.environ


def enrol_connected(one: Redirectable) -> Redirection | None:
    """Have a new client take part in later redirections; return the one whose cluster it has."""
    _enrolled[id(one)] = one
    return _active[-1] if _active else None


def enrol(one: Redirectable) -> None:
    """Have a new client or cache take part in each redirection, including a current one."""
    _enrolled[id(one)] = one
    for redirection in _active:
        redirection.clients.enter_context(one._redirected(redirection))


def after_test_of(cluster: str, close: Callable[[], None]) -> None:
    """Have a client that cannot be redirected closed when `$ZRAFT_CLUSTER` stops selecting it.

    That is the end of the test for a test's cluster, and the start of a test for any other.
    """
    if _active and _active[-1].environ[VARIABLE] == cluster:
        _active[-1].clients.callback(close)
    else:
        _closers[cluster] = close


@contextmanager
def redirect(cluster: str) -> Iterator[None]:
    """Name a cluster in `$ZRAFT_CLUSTER`, and redirect the clients."""
    before, redirection = os.environ.get(VARIABLE), Redirection(cluster)
    if close := _closers.pop(selected_cluster(selecting_environ()), None):
        close()
    with redirection.clients:
        os.environ[VARIABLE] = cluster
        _active.append(redirection)
        try:
            with redirection.jobs:  # which would otherwise go on in a real cluster
                for one in [*_enrolled.values()]:
                    redirection.clients.enter_context(one._redirected(redirection))
                yield
        finally:
            _active.remove(redirection)
            os.environ.pop(VARIABLE, None)
            if before is not None:
                os.environ[VARIABLE] = before


@contextmanager
def replaced(owner: object, **attributes: object) -> Iterator[None]:
    """Give attributes other values during a block. Other threads see all change at once."""
    before = {name: getattr(owner, name) for name in attributes}
    vars(owner).update(attributes)
    try:
        yield
    finally:
        vars(owner).update(before)
