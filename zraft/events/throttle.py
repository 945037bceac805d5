"""Limits the lines of an event that clients can cause as often as they like."""

WINDOW_MS = 10_000
LINES_PER_SUBJECT = 10  # in a window, so that one user's flood hides no other user
LINES_PER_WINDOW = 100


class Throttle:
    """Counts the lines of each subject, such as a user, in windows of time."""

    def __init__(self) -> None:
        self._window_ends_ms: int | None = None
        self._lines: dict[str, int] = {}
        self._skipped = 0

    def admit(self, subject: str, now_ms: int) -> int | None:
        """Return None to leave a line out; otherwise, how many were left out since the last one."""
        if self._window_ends_ms is None or now_ms >= self._window_ends_ms:
            self._window_ends_ms = now_ms + WINDOW_MS
            self._lines.clear()
        lines = self._lines.get(subject, 0)
        if lines >= LINES_PER_SUBJECT or sum(self._lines.values()) >= LINES_PER_WINDOW:
            self._skipped += 1
            return None
        self._lines[subject] = lines + 1
        skipped, self._skipped = self._skipped, 0
        return skipped
