"""The retry budget: a limit on the copies of overdue requests, which would add to an overload."""

BURST = 100  # copies that a client may send at once
PER_SECOND = 10
PER_REQUEST = 0.1


class RetryBudget:
    """A token bucket that is filled by time, and by the requests that the client sends."""

    def __init__(self, last_id: int) -> None:
        self._tokens: float = BURST
        self._filled_ms = 0
        self._filled_id = last_id

    def take(self, now_ms: int, last_id: int, *, has_reserve: bool) -> bool:
        """Return whether a copy may be sent, and count it if so.

        Requests are counted by their ids, which costs nothing until one is overdue. A request with
        a reserve may overdraw the budget, so that a pipeline cannot cost its client a lease.
        """
        earned = (now_ms - self._filled_ms) * PER_SECOND / 1000
        earned += max(0, last_id - self._filled_id) * PER_REQUEST
        self._tokens = min(BURST, self._tokens + earned)
        self._filled_ms = now_ms
        self._filled_id = last_id
        if self._tokens < (1 - BURST if has_reserve else 1):
            return False
        self._tokens -= 1
        return True
