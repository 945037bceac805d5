"""State machines whose loading or saving takes long or fails, as a file tells them to."""

import os
import time
from pathlib import Path

PLAN = "SLOW_MACHINE_PLAN"  # the variable that names the file


def plan():
    path = Path(os.environ.get(PLAN, "/nowhere"))
    return path.read_text() if path.exists() else ""


class Slow:
    """Counts commands. Each slow plan takes 7.5 seconds, for 25 chunks or 25 commands."""

    count = 0

    def apply(self, ctx, command):
        if plan() == "replays slowly":
            time.sleep(0.3)
        if plan() == "cannot replay":
            os.write(2, b"the class no longer fits its log\n")
            os._exit(65)
        self.count += 1
        return b""

    def query(self, ctx, request):
        return b"%d" % self.count

    def digest(self):
        return None

    def snapshot(self):
        return map(self._save, [b"%d" % self.count] * 25)

    def _save(self, chunk):
        time.sleep(0.3 if plan() == "saves slowly" else 0)
        return chunk

    def restore(self, chunks):
        for chunk in chunks:
            self.count = int(chunk)
            time.sleep(0.3 if plan() == "reads slowly" else 0)
        if plan() == "computes":
            ends = time.monotonic() + 7.5
            while time.monotonic() < ends:
                pass
        if plan() == "hangs":
            time.sleep(600)
