"""Serves the page, and a story in small parts, as the web process of a cluster does.

    python -m tests.page.fake_host STORY.json

It writes its address to stdout, and then each wish that the page sends.
"""

import json
import signal
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from socketserver import ForkingMixIn

from zraft.web.export import PAGE
from zraft.web.page import TYPES

PART = 100


class FakeHost(ForkingMixIn, HTTPServer):
    """Answers each request in a process of its own: the stream never ends."""

    block_on_close = False


class Handler(BaseHTTPRequestHandler):
    """One request."""

    def do_GET(self) -> None:
        """Send a file, or the story; then the stream stays open."""
        name = self.path.partition("?")[0].strip("/") or "index.html"
        self.send_response(200)
        self.send_header("Content-Type", TYPES.get(Path(name).suffix, "application/x-ndjson"))
        self.end_headers()
        if name != "events":
            self.wfile.write((PAGE / name).read_bytes())
            return
        story = json.loads(Path(sys.argv[1]).read_text())
        events = story["events"]
        about = {"began_ms": 0, "can": {"act": True}, "cluster": "c", "names": story["names"]}
        for part in [about, *(events[i : i + PART] for i in range(0, len(events), PART))]:
            self.wfile.write(json.dumps(part).encode() + b"\n")
        signal.pause()

    def do_POST(self) -> None:
        """Tell what is wanted."""
        sys.stdout.write(self.rfile.read(int(self.headers["Content-Length"])).decode() + "\n")
        sys.stdout.flush()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"ok": true, "text": ""}')

    def log_message(self, *_: object) -> None:
        """Say nothing."""


if __name__ == "__main__":
    with FakeHost(("127.0.0.1", 0), Handler) as host:
        sys.stdout.write(f"http://127.0.0.1:{host.server_port}/\n")
        sys.stdout.flush()
        host.serve_forever()
