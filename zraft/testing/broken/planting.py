"""Plants a bug in the nodes of one temporary cluster.

The node program has no option for that, and must never get one. Instead, the run writes a
`sitecustomize` module into its temporary directory, which Python imports before the program. The
module patches only nodes whose data is in that directory too, and is deleted with it.
"""

import os
from collections.abc import Mapping
from pathlib import Path

MARK_SYNC_MS = 3_600_000
"""For the periodic saves of the end mark and the watermarks, which would race with a schedule.

A stall must catch the sync that the bug overtakes. And a node that has saved its commit point stops
at a second leader of its term, before a client can see the bug.
"""

_MODULE = """\
import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

hidden = PathFinder.find_spec(__name__, [path for path in sys.path if path != {here!r}])
if hidden is not None:  # the installation's own module of this name
    hidden.loader.exec_module(module_from_spec(hidden))

if "zraft.node" in sys.orig_argv and any(word.startswith({below!r}) for word in sys.orig_argv):
    try:
        from zraft.node import end_mark
        from zraft.node.server.members import rollbacks
        from zraft.testing.planted_bugs.catalog import plant

        plant({bug!r})
        end_mark.SYNC_EVERY_MS = rollbacks.SHARE_MS = {mark_sync_ms}
    except Exception as error:  # Python would only print it, and start a sound node
        raise SystemExit(f"the bug was not planted: {{error!r}}") from error
"""


def with_bug(bug: str, base: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which the nodes with a directory below `base` have this bug."""
    here = base.resolve() / "bug"
    here.mkdir(mode=0o700)
    below = f"{here.parent}{os.sep}"
    source = _MODULE.format(bug=bug, here=str(here), below=below, mark_sync_ms=MARK_SYNC_MS)
    (here / "sitecustomize.py").write_text(source, encoding="utf-8")
    entries = filter(None, (str(here), environ.get("PYTHONPATH")))
    return {**environ, "PYTHONPATH": os.pathsep.join(entries)}
