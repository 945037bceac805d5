"""Build the site as plain files, for any static host and any path. A warning fails the build."""

import argparse
import http.server
import os
import shutil
import subprocess
import sys
from pathlib import Path

from scripts.website import ROOT, playground

STAMP = ".zraft-site"
"""Marks a directory that a later build may replace."""


def main() -> None:
    """Build the site, and serve it if requested."""
    parser = argparse.ArgumentParser(prog="scripts/site", description=__doc__)
    default = ROOT / "build" / "site"
    parser.add_argument("directory", nargs="?", type=Path, default=default, metavar="DIR")
    parser.add_argument("--serve", action="store_true", help="show it on this machine")
    options = parser.parse_args()
    site = options.directory.resolve()
    if not is_replaceable(site):
        parser.error(f"{site} holds something else than the site; name another DIR")
    try:
        build(site)
        if options.serve:
            playground.serve(site, http.server.SimpleHTTPRequestHandler)
    except subprocess.CalledProcessError as error:  # MkDocs has said why
        sys.exit(error.returncode)
    except KeyboardInterrupt:
        sys.exit(130)


def is_replaceable(site: Path) -> bool:
    """Return whether nothing but an earlier site would be lost."""
    if not site.is_dir():
        return not site.exists()
    return (site / STAMP).exists() or not any(site.iterdir())


def build(site: Path) -> None:
    """Write the site, in place of an older one."""
    with playground.all_or_nothing(site) as new:
        mkdocs = [sys.executable, "-m", "mkdocs", "build", "--site-dir", str(new)]
        environ = {
            **os.environ,
            "NO_MKDOCS_2_WARNING": "1",
        }  # the theme's notice; see ADR 5
        subprocess.run(mkdocs, cwd=ROOT, env=environ, check=True)
        shutil.rmtree(new / "playground")  # the page that keeps its place in the navigation
        playground.build(new / "playground")
        (new / STAMP).touch()
    print(f"Built  {site}", flush=True)


if __name__ == "__main__":
    main()
