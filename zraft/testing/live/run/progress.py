"""How far a series of runs has come, and how long the rest will take."""

from zraft import clock
from zraft.inputs.units import format_ms

WIDTH = 20


class Progress:
    """Times a series of runs. Create it just before the first."""

    def __init__(self) -> None:
        self._began_ms = clock.now_ms()

    def bar(self, done: int, left: int) -> str:
        """Return `[#####...............] about 45s left`, after at least one run."""
        filled = WIDTH * done // (done + left)
        left_s = round((clock.now_ms() - self._began_ms) / done * left / 1000)
        time = f"{left_s}s" if left_s < 60 else format_ms(left_s * 1000)
        return f"[{'#' * filled:.<{WIDTH}}] about {time} left"
