"""A campaign worker: reads one seed per line and writes each outcome as JSON.

Run it as `python -m zraft.testing.sim.worker --time-s 15 [--world NAME] [--bug NAME]`. A planted
bug exists only in its process, so no experiment affects the next. A campaign uses several processes
to use several cores, because there are no threads here. If a seed crashes its process, only that
seed fails.
"""

import gc
import hashlib
import platform
import sys
from pathlib import Path

import msgspec.json

import zraft
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.report import to_document
from zraft.testing.sim.runner import run_seed

TRACE_LINES = 300


def program() -> str:
    """Return the zraft version, source hash and Python version, which determine a seed's run.

    The source hash is needed because two checkouts of the same version may differ.
    """
    top = Path(zraft.__file__).parent
    source = hashlib.sha256()
    for path in sorted(top.rglob("*.py")):
        source.update(str(path.relative_to(top)).encode() + b"\0" + path.read_bytes())
    python = ".".join(platform.python_version_tuple()[:2])
    return f"zraft {zraft.__version__} (source {source.hexdigest()[:8]}), Python {python}"


def main(arguments: list[str]) -> int:
    """Run seeds from stdin until it ends."""
    time_s = float(arguments[arguments.index("--time-s") + 1])
    world = arguments[arguments.index("--world") + 1] if "--world" in arguments else ""
    if "--bug" not in arguments:
        return _serve(time_s, world)
    with planted(arguments[arguments.index("--bug") + 1]):
        return _serve(time_s, world)


def _serve(time_s: float, world: str) -> int:
    this = program()
    gc.freeze()  # what is imported stays, so collections need not visit it again
    for line in sys.stdin:
        outcome = run_seed(int(line), time_s=time_s, world=world)
        document = to_document(outcome)
        document["program"] = this
        document["trace"] = outcome.trace[-TRACE_LINES:]
        sys.stdout.write(msgspec.json.encode(document).decode() + "\n")
        sys.stdout.flush()
        gc.collect()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
