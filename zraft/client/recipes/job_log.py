"""What the jobs of `election.in_background` have in common: their state, and what they log."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from zraft import clock
from zraft.client.recipes.keepalive import OUTAGES, RETRY_S
from zraft.errors import ControlError, LockLost

MAX_PAUSE_S = 10.0

_logger = logging.getLogger("zraft")


class JobLog:
    """Reports how each term of a job ended, and paces a job that keeps failing."""

    def __init__(self, title: str) -> None:
        self.error: BaseException | None = None
        """The last exception of the work or of the campaign."""
        self._title = title
        self._pause_s = RETRY_S / 2
        self._began_ms: int | None = None  # of the current term
        self._is_cut_off = False

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Surround one attempt to be elected; log when an outage begins."""
        try:
            yield
        except OUTAGES as outage:
            if not self._is_cut_off:
                _logger.warning("the job of %s waits for the cluster: %s", self._title, outage.what)
            self._is_cut_off = True
            raise
        if self._is_cut_off:
            _logger.info("the job of %s has reached the cluster", self._title)
        self._is_cut_off = False

    def elected(self, token: int) -> None:
        """Log that a term begins."""
        self._began_ms = clock.now_ms()
        _logger.info("the job of %s leads, with token %d", self._title, token)

    def term_ended(self, error: BaseException | None, *, is_lost: bool) -> float:
        """Log why the work is not running any more; return the seconds until the next campaign."""
        began_ms, self._began_ms = self._began_ms, None
        if began_ms is not None and clock.now_ms() - began_ms > 1000 * MAX_PAUSE_S:
            self._pause_s = RETRY_S / 2
        if is_lost and (error is None or isinstance(error, LockLost)):
            _logger.warning(
                "the job of %s has lost its leadership, and is a candidate", self._title
            )
            return RETRY_S
        self._pause_s = min(2 * self._pause_s, MAX_PAUSE_S)
        text = "the job of %s %s; it is a candidate again in %g s"
        if error is None:
            _logger.warning(text, self._title, "returned", self._pause_s)
        else:
            self.error = error
            _logger.error(text, self._title, "failed", self._pause_s, exc_info=error)
        return self._pause_s

    def ended(self, error: BaseException | None, *, is_stopped: bool) -> None:
        """Log the end of the job, with what its work raised meanwhile."""
        is_expected = isinstance(error, LockLost) or (
            not is_stopped and isinstance(error, (ControlError, *OUTAGES))
        )
        if error is not None and not is_expected:
            self.error = error
            _logger.error("the job of %s failed while it ended", self._title, exc_info=error)
        if is_stopped:
            _logger.info("the job of %s was stopped", self._title)
        else:
            _logger.warning("the job of %s has ended with its client or event loop", self._title)
