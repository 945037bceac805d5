"""Takes the pictures of the README from a real run: `scripts/pictures`."""

import json
import subprocess
import sys
import tempfile
from itertools import pairwise
from pathlib import Path
from typing import Any

from tests.cluster.harness import NAME, live_cluster
from tests.page.browser import open_page
from zraft import Client, clock
from zraft.web.export import one_file, packed_in

GUIDE = Path(__file__).parents[2] / "docs" / "operate"
PICTURES = {"dark": "dashboard.png", "light": "dashboard-light.png"}
WIDTH, HEIGHT = 1160, 780  # GitHub shows a README 830 wide: text has to be read at that size
SHARP = 2  # pixels of the picture for one of the page
WRITES = {"color": "red", "user/1": "Ada", "user/2": "Alan", "size": "7", "user/3": "Grace"}
MERGE_MS = 500  # until the logs have what happened


def record(place: Path) -> dict[str, Any]:
    """Return a recording of five nodes: some writes, and the death of the leader."""
    file = place / "run.html"
    with live_cluster(5) as live:
        with Client(NAME, environ=live.environ) as client:
            for key, value in WRITES.items():
                client.kv.put(key, value)
                clock.pause(MERGE_MS)
        live.cluster.act("kill", [live.leader()])
        live.leader()
        clock.pause(MERGE_MS)
        zraft = str(Path(sys.executable).with_name("zraft"))
        words = [zraft, "dashboard", "export", str(file), "--values", "-C", NAME]
        subprocess.run(words, env=live.environ, check=True)
    recording: dict[str, Any] = json.loads(packed_in(file.read_text()))
    return recording


def best_moment(events: list[dict[str, Any]]) -> float:
    """Return when the first vote for the last leader is on its way."""
    last = [event for event in events if event.get("new") == "leader"][-1]
    for before, event in pairwise(events):
        is_vote = event.get("kind") == "RequestVoteResponse" and event["event"] == "rpc.received"
        if is_vote and event["node"] == last["node"] and event["message_term"] == last["term"]:
            return float(before["t"] + 0.6 * (event["t"] - before["t"]))
    raise SystemExit("the trace tells of no vote: try again")


def main() -> None:
    """Record, and photograph it dark and light."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        place = Path(name)
        recording = record(place)
        moment = best_moment(recording["events"])
        file = place / "run.html"
        file.write_text(one_file(recording | {"cluster": "demo", "values": False, "at": moment}))
        with open_page(WIDTH, HEIGHT, device_scale_factor=SHARP) as page:
            for theme, picture in PICTURES.items():
                page.goto(f"{file.as_uri()}?theme={theme}")
                page.wait_for_selector(".message")
                clock.pause(MERGE_MS)  # colours change slowly
                page.screenshot(path=GUIDE / picture)


if __name__ == "__main__":
    main()
