"""Build the playground: the dashboard's page with the production core behind it, as plain files.

    scripts/playground [DIR]       into DIR (build/playground), for any static host, at any path
    scripts/playground --serve     and show it on this machine

Python comes with Pyodide, from npm. The folder `pyodide` pins it by checksums, and it is
fetched once, into build/pyodide. The core is the checkout's: every module that it imports,
unchanged. Pyodide has no release with Python 3.15 yet, so those modules must also run on 3.14.
Only `zraft/__init__.py` is changed: it loses its lazy imports, which the core does not use.
"""

import argparse
import fcntl
import functools
import http.server
import json
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

import msgspec
from markdown_it import MarkdownIt

from scripts.website import ROOT
from zraft.lab.exercises.browser import exercises
from zraft.lab.exercises.wording import TEXTS
from zraft.lab.playground import Playground
from zraft.lab.steps import course
from zraft.web.export import one_script

PAGE = ROOT / "zraft" / "web" / "page"
LESSONS = ROOT / "zraft" / "lab" / "lessons"
CONCEPTS = ROOT / "docs/learn/concepts"
LINK = re.compile(r'<a href="[^"]*">(.*?)</a>')
LAZY_IMPORT = re.compile(rb"(?m)^lazy (import|from) .*\n")
PINS = Path(__file__).with_name("pyodide")
FETCHED = ROOT / "build" / "pyodide"
PYODIDE = "pyodide.mjs pyodide.asm.mjs pyodide.asm.wasm python_stdlib.zip pyodide-lock.json".split()
PLATFORM = "--python-version=3.14 --platform=pyemscripten_2026_0_wasm32 --only-binary=:all:".split()
POLICY = (
    "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; connect-src 'self'; "
    "worker-src 'self'; style-src 'self'; img-src data:; base-uri 'none'; form-action 'none'"
)

OPENING = {"nodes": 5, "seed": 189}
"""One node requests votes, and wins."""

OPENING_MS = 1500
"""Half a minute of playback, enough to load Python over a slow connection."""

USE_IT = """
import json, sys
sys.modules.update(zmq=None, psutil=None)  # a browser has neither
from zraft.lab.calls import answer
answer("playground.start", '{"nodes": 3, "seed": 1}', print)
answer("lesson.open", '{"name": "machines"}', print)  # it brings its own state machine
answer("lesson.next", "{}", print)
wrong = {"name": "vote", "text": "grant_vote = lambda *_: True", "language": "en"}
answer("exercise.check", json.dumps(wrong), len)
print(json.dumps([getattr(module, "__file__", None) for module in [*sys.modules.values()]]))
"""
"""Some modules are imported only when the core runs."""


def main() -> None:
    """Build the site, and serve it if requested."""
    parser = argparse.ArgumentParser(prog="scripts/playground", description="Build the playground.")
    default = ROOT / "build" / "playground"
    parser.add_argument("directory", nargs="?", type=Path, default=default, metavar="DIR")
    parser.add_argument("--serve", action="store_true", help="show it on this machine")
    options = parser.parse_args()
    try:
        build(options.directory)
        print(f"Built  {options.directory}", flush=True)
        if options.serve:
            serve(options.directory)
    except KeyboardInterrupt:
        sys.exit(130)


def build(site: Path) -> None:
    """Write the site, in place of an older one."""
    if site.exists() and not (site / "core.zip").exists() and any(site.iterdir()):
        fail(f"{site} is not empty", "it holds something else than a playground", "another DIR")
    with (PINS / "package.json").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # a second fetch would replace what this build copies
        fetch()
    with all_or_nothing(site) as new:
        shutil.copytree(FETCHED / "python", new / "python")
        for path in [*PAGE.glob("*.css"), PAGE / "worker.js"]:
            shutil.copy(path, new)
        (new / "page.js").write_text(one_script("playground.js"))
        (new / "index.html").write_text(index())
        (new / "concepts").mkdir()
        for page in sorted({lesson["page"] for lesson in course()}):
            (new / "concepts" / f"{page}.html").write_text(concept(page))
        with zipfile.ZipFile(new / "core.zip", "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in core().items():
                archive.writestr(name, content)
            for wheel in sorted((FETCHED / "wheels").iterdir()):
                add_wheel(archive, wheel)


@contextmanager
def all_or_nothing(directory: Path) -> Iterator[Path]:
    """Yield an empty directory, which replaces the old one on success."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix=f".{directory.name}.") as place:
        new = Path(place) / "new"
        new.mkdir()
        yield new
        if directory.exists():
            directory.rename(Path(place) / "old")
        new.rename(directory)


def fetch() -> None:
    """Fetch Pyodide and the wheels, unless these versions are here."""
    pins = {path.name: path.read_text() for path in sorted(PINS.iterdir())}
    stamp = FETCHED / "stamp.json"
    if stamp.exists() and json.loads(stamp.read_text()) == pins:
        return
    print("Fetch  Pyodide: 6 MB from npm, once", flush=True)
    with all_or_nothing(FETCHED) as new:
        shutil.copytree(PINS, new, dirs_exist_ok=True)
        run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=new)
        (new / "python").mkdir()
        for name in PYODIDE:
            shutil.copy(new / "node_modules" / "pyodide" / name, new / "python")
        shutil.copy(PINS / "NOTICE.txt", new / "python")
        shutil.rmtree(new / "node_modules")
        wheels = ["--require-hashes", "-r", "requirements.txt", "-d", "wheels"]
        run(sys.executable, "-m", "pip", "download", "--no-deps", *PLATFORM, *wheels, cwd=new)
        (new / "stamp.json").write_text(json.dumps(pins))


def run(*command: str, cwd: Path = ROOT) -> str:
    """Run a program; exit with its output if it fails."""
    try:
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        fail(f"{command[0]} is missing", "Pyodide comes from npm", "install Node.js 26")
    if done.returncode:
        lines = (done.stderr or done.stdout).splitlines()
        why = "\n       ".join([line for line in lines if not line.startswith("WARNING")][:5])
        program = Path(command[0]).name
        fail(
            f"{program} has failed",
            why,
            "connect to the network; if a checksum is wrong, do not use what was fetched",
        )
    return done.stdout


def fail(what: str, why: str, try_: str) -> NoReturn:
    """Exit with an error in the format of zraft's commands."""
    sys.exit(f"error[playground]: {what}\n  why: {why}\n  try: {try_}")


def index() -> str:
    """Return the page with the opening, the names of all lessons, and the exercises."""
    policy = f'<meta http-equiv="Content-Security-Policy" content="{POLICY}">\n'
    page = (PAGE / "index.html").read_text()
    parts = {
        '<html lang="en">': '<html lang="en" data-playground="here">',
        '<meta charset="utf-8">\n': f'<meta charset="utf-8">\n{policy}',
        'src="app.js"': 'src="page.js"',
        '<link rel="stylesheet" href="style.css">\n': '<link rel="stylesheet" href="style.css">\n'
        '<link rel="stylesheet" href="lesson.css">\n',
        "</body>": f"{data('opening', record())}{data('course', course())}"
        f"{data('tasks', exercises())}</body>",
    }
    for old, new in parts.items():
        assert page.count(old) == 1, old
        page = page.replace(old, new)
    return page


def concept(name: str) -> str:
    """Return the page of a concept. It links its lessons; other documents are not on the site."""
    title, text = (CONCEPTS / f"{name}.md").read_text().split("\n", 1)
    text = LINK.sub(r"\1", MarkdownIt().render(text.partition("\nLessons for ")[0]))
    own = [lesson for lesson in course() if lesson["page"] == name]
    links = [f'<li><a href="../#lesson={one["name"]}">{one["title"]}</a></li>' for one in own]
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}">
<meta name="viewport" content="width=device-width">
<title>{title.strip("# ")} · zraft</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="../concept.css">
<h1>{title.strip("# ")}</h1>
{text}
<h2>Lessons</h2>
<ul>{"".join(links)}</ul>
"""


def data(name: str, value: object) -> str:
    """Return an element that holds JSON."""
    text = msgspec.json.encode(value).decode().replace("<", "\\u003c")
    return f'<script type="application/json" id="{name}">{text}</script>\n'


def record() -> dict[str, object]:
    """Return the recording that plays while the browser loads Python."""
    playground = Playground()
    begun = playground.start(**OPENING)
    told = playground.run(OPENING_MS)
    names = [f"n{number}" for number in range(1, OPENING["nodes"] + 1)]
    events = begun.events + told.events
    return {
        "setup": OPENING,
        "names": names,
        "from": begun.now_ms,
        "now_ms": told.now_ms,
        "events": [{k: v for k, v in event.items() if v is not None} for event in events],
    }


def core() -> dict[str, bytes]:
    """Return the files of zraft that are imported when the core runs, and their texts, by path."""
    files = json.loads(run(sys.executable, "-c", USE_IT))
    paths = sorted({Path(file) for file in files if file})
    imported = [path for path in paths if path.is_relative_to(ROOT / "zraft")]
    paths = [*imported, *sorted(LESSONS.iterdir()), *sorted(TEXTS.iterdir())]
    contents = {str(path.relative_to(ROOT)): path.read_bytes() for path in paths}
    contents["zraft/__init__.py"] = LAZY_IMPORT.sub(b"", contents["zraft/__init__.py"])
    for name, content in contents.items():
        if name.endswith(".py") and LAZY_IMPORT.search(content):
            why = "Pyodide has Python 3.14"
            fail(f"{name} has a lazy import", why, "import in the function, or `__lazy_modules__`")
    return contents


def add_wheel(archive: zipfile.ZipFile, wheel: Path) -> None:
    """Add a wheel's contents, with its licence."""
    with zipfile.ZipFile(wheel) as packed:
        for name in packed.namelist():
            archive.writestr(name, packed.read(name))


class Handler(http.server.SimpleHTTPRequestHandler):
    """Serves files with the policy as a header, which also binds the worker."""

    def end_headers(self) -> None:
        """Add our headers."""
        self.send_header("Content-Security-Policy", f"{POLICY}; frame-ancestors 'none'")
        self.send_header("Cache-Control", "no-cache")
        super().end_headers()

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the request log."""


def serve(site: Path, kind: type[http.server.SimpleHTTPRequestHandler] = Handler) -> None:
    """Serve the site until Ctrl-C."""
    handler = functools.partial(kind, directory=str(site))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        print(f"See    http://127.0.0.1:{server.server_port}/    (Ctrl-C ends it)", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
