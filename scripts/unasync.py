#!/usr/bin/env python3
"""Generate the blocking client from the asyncio one: zraft/client/aio/ → zraft/client/sync/.

    scripts/unasync.py            write the files
    scripts/unasync.py --check    write nothing; exit 1 if a file is not what it would write

Line by line, by the replacements below. Modules that differ in more are written by hand: see
HAND_WRITTEN. Uses the standard library only.
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCE, TARGET = Path("zraft/client/aio"), Path("zraft/client/sync")
HAND_WRITTEN = {
    "__init__.py",
    "background.py",
    "client.py",
    "jobs.py",
    "starting.py",
    "stopping.py",
    "workers.py",
}

REPLACEMENTS = [
    (re.compile(pattern, re.MULTILINE), replacement)
    for pattern, replacement in (
        (r"\basync (def|for|with)\b", r"\1"),
        (r"\bawait ", ""),
        (r"\b__a(enter|exit|iter)__\b", r"__\1__"),
        (r"\basynccontextmanager\b", "contextmanager"),
        (r"\ba(next|closing)\b", r"\1"),
        (r"\bAsync([A-Z]\w*)", r"\1"),
        (r"\bAwaitable, |, Awaitable$", ""),
        (r"\bAwaitable\[([\w |]+)\]", r"\1"),
        (r"^import asyncio$", "import threading"),
        (r"\basyncio\.Event\b", "threading.Event"),
        (r"\bzraft\.client\.aio\b", "zraft.client.sync"),
    )
]


def unasync(text: str) -> str:
    """Return a module without `async` and `await`."""
    for pattern, replacement in REPLACEMENTS:
        text = pattern.sub(replacement, text)
    return text


def generated(root: Path) -> dict[Path, str]:
    """Return every generated file below `root`, with its text."""
    return {
        root / TARGET / name: f"# Generated from {SOURCE / name} by scripts/unasync.py: "
        f"edit that file.\n{unasync(read(root / SOURCE / name))}"
        for name in modules(root / SOURCE)
    }


def modules(folder: Path) -> list[str]:
    """Return the paths of the modules below a folder, except for those written by hand."""
    names = (path.relative_to(folder).as_posix() for path in folder.rglob("*.py"))
    return sorted(name for name in names if name not in HAND_WRITTEN)


def stale(root: Path) -> list[Path]:
    """Return the files that are missing, that differ, or that nothing generates any more."""
    files = generated(root)
    differing = [path for path, text in files.items() if not path.exists() or text != read(path)]
    here = {root / TARGET / name for name in modules(root / TARGET)}
    return sorted({*differing, *(here - files.keys())})


def read(path: Path) -> str:
    """Return the text of a file."""
    return path.read_text(encoding="utf-8")


def main(arguments: list[str]) -> int:
    """Write or check the files; return the exit code."""
    if arguments not in ([], ["--check"]):
        print(__doc__, file=sys.stderr)
        return 2
    wrong = stale(ROOT)
    if arguments:
        for path in wrong:
            name = path.relative_to(ROOT)
            print(f"{name} does not match its source: run scripts/unasync.py", file=sys.stderr)
        return 1 if wrong else 0
    files = generated(ROOT)
    for path in wrong:
        if path in files:
            path.parent.mkdir(exist_ok=True)
            path.write_text(files[path], encoding="utf-8")
        else:
            path.unlink()
        print(path.relative_to(ROOT))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
