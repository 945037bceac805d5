"""The web process beside a real cluster: what it answers while nodes come and go."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.cluster.harness import NAME, LiveCluster, live_cluster, wait_until
from tests.cluster.machines import machines
from tests.cluster.supervised import home
from zraft import Client, clock
from zraft.text import install_hint
from zraft.web.export import packed_in
from zraft.web.tokens import read_tokens

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Page:
    """The web process of a cluster, as a client of its port sees it."""

    def __init__(self, address: str) -> None:
        self.address = address.removeprefix("http://")

    def get(self, path: str, **headers: str) -> tuple[int, str]:
        """Return status and body."""
        connection = http.client.HTTPConnection(self.address, timeout=10)
        with contextlib.closing(connection):
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def post(self, path: str, body: str, **headers: str) -> tuple[int, str]:
        """Send something; return status and body."""
        connection = http.client.HTTPConnection(self.address, timeout=10)
        with contextlib.closing(connection):
            connection.request("POST", path, body, headers=headers)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def metric(self, name: str) -> dict[str, float]:
        """Return a metric of every node."""
        return {
            sample.labels["node"]: sample.value
            for family in text_string_to_metric_families(self.get("/metrics")[1])
            for sample in family.samples
            if sample.name == name
        }


@contextlib.contextmanager
def served(live: LiveCluster) -> Iterator[tuple[Page, subprocess.Popen[str]]]:
    """Start the web process on a free port, and end it in order."""
    words = [sys.executable, "-m", "zraft.web", "--dir", str(live.home / NAME)]
    with subprocess.Popen(
        [*words, "--listen", "127.0.0.1:0"], stdout=subprocess.PIPE, text=True, env=live.environ
    ) as process:
        try:
            assert process.stdout is not None
            yield Page(process.stdout.readline().strip()), process
        finally:
            process.terminate()


@pytest.mark.thorough
@pytest.mark.local_paths
def test_numbers_follow_the_cluster() -> None:
    """A killed leader is down and another one leads, alive and ready are told apart."""
    with live_cluster(3) as live, served(live) as (page, process):
        with Client(NAME, environ=live.environ) as client:
            client.kv.put("the-key", "the-value")
        leader = live.leader()
        assert page.get("/ready") == (200, '{"n1":"ready","n2":"ready","n3":"ready"}')
        assert page.metric("zraft_server_is_leader")[leader] == 1
        assert "the-" not in page.get("/metrics")[1]

        live.cluster.act("kill", [leader])

        def another_leads() -> bool | None:
            leads = page.metric("zraft_server_is_leader")
            return (leader not in leads and sum(leads.values()) == 1) or None

        wait_until("another node leads", another_leads, timeout_ms=10_000)
        assert page.metric("zraft_up")[leader] == 0
        assert max(page.metric("zraft_server_leader_changes_seen_total").values()) == 1
        assert page.get("/ready")[0] == 200, "nobody wants the killed one to run"

        other = live.leader()
        live.cluster.act("pause", [other])
        wait_until(
            "the last node knows no leader",
            lambda: page.get("/ready")[0] == 503 or None,
            timeout_ms=10_000,
        )
        assert page.get("/live") == (200, '{"supervisor":"answers"}')
        live.cluster.act("resume", [other])

        assert page.get("/live", Host="evil.example")[0] == 403
        began_ms = clock.now_ms()
        process.send_signal(signal.SIGTERM)
        process.wait(10)
        assert clock.now_ms() - began_ms < 1000


@pytest.mark.thorough
@pytest.mark.portable
def test_the_page_tells_what_happens_and_does_what_its_key_allows() -> None:
    """Another origin, another host or no key gets nothing; open streams do not delay the end."""
    with live_cluster(3) as live, served(live) as (page, process):
        tokens = read_tokens(live.directory)
        assert tokens is not None
        assert tokens.address == page.address
        look, act = ({"X-Zraft-Token": key} for key in (tokens.look, tokens.act))
        ours = {"Origin": f"http://{page.address}"}
        leader = live.leader()
        kill = json.dumps({"verb": "kill", "node": leader})

        assert page.get("/")[0] == 200
        assert page.get("/package.json")[0] == 404
        assert page.get("/events")[0] == 403
        assert page.get("/events", **{"X-Zraft-Token": "ä"})[0] == 403
        assert page.get("/events", **look, Host="evil.example")[0] == 403
        assert page.post("/do", kill, **act)[0] == 403, "no origin"
        assert page.post("/do", kill, **act, Origin="http://evil.example")[0] == 403
        assert page.post("/do", kill, **look, **ours)[0] == 403, "this key only looks"
        assert page.post("/do", '{"verb": "purge"}', **act, **ours)[0] == 400
        assert live.leader() == leader

        connection = http.client.HTTPConnection(page.address, timeout=10)
        with contextlib.closing(connection):
            connection.request("GET", "/events", headers=act)
            stream = connection.getresponse()
            about = json.loads(stream.readline())
            assert about["names"] == live.names
            assert about["can"] == {"act": True, "warn": True}
            written = page.post("/do", '{"verb": "write", "key": "x", "value": "7"}', **act, **ours)
            assert json.loads(written[1])["ok"]
            assert json.loads(page.post("/do", kill, **act, **ours)[1]) == {"ok": True, "text": ""}
            seen: list[dict[str, Any]] = []

            def has_told_all() -> bool:
                written = any("x=7" in row for e in seen for row in e.get("entries", ()))
                return written and any(
                    e["event"] == "process.exited" and e["name"] == leader for e in seen
                )

            while not has_told_all():  # the stream ends this with an error after ten seconds
                seen += json.loads(stream.readline())
            began_ms = clock.now_ms()
            process.send_signal(signal.SIGTERM)
            process.wait(10)
            assert clock.now_ms() - began_ms < 1000


def wake_ups(pid: int) -> int:
    """Return how often the threads of a process have begun to wait."""
    texts = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status")]
    return sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in texts)


@pytest.mark.thorough
@pytest.mark.local_paths
@pytest.mark.needs("linux")
def test_messages_are_logged_while_a_viewer_watches() -> None:
    """Nobody looks: no node is asked for anything, and the web process sleeps."""
    with (
        live_cluster(3, settings={"logging": {"trace": "off"}}) as live,
        served(live) as (page, process),
    ):

        def is_asleep() -> bool | None:
            before = wake_ups(process.pid)
            clock.pause(500)  # what it does in this time is the question
            return wake_ups(process.pid) == before or None

        def traces() -> list[Path]:
            return [*live.directory.glob("n*/trace.jsonl")]

        wait_until("it sleeps", is_asleep, timeout_ms=10_000)
        assert traces() == []
        tokens = read_tokens(live.directory)
        assert tokens is not None
        connection = http.client.HTTPConnection(page.address, timeout=10)
        with contextlib.closing(connection):
            connection.request("GET", "/events", headers={"X-Zraft-Token": tokens.look})
            with connection.getresponse() as stream:
                stream.readline()
                wait_until(
                    "all nodes log messages", lambda: len(traces()) == 3 or None, timeout_ms=10_000
                )
        wait_until("it sleeps again", is_asleep, timeout_ms=10_000)


def says(address: str, path: str = "/live") -> str | None:
    """Return what a host answers, None if nobody serves there."""
    try:
        return Page(address).get(path)[1]
    except ConnectionError:
        return None


@pytest.mark.thorough
def test_a_cluster_gets_a_page_when_somebody_asks_for_it() -> None:
    """`zraft dashboard` prints one link. Nodes that are down stay down, and `down` ends it all."""
    with home() as place:
        place.up(3)
        place.cluster().act("kill", ["n2"])

        def dashboard(*words: str) -> dict[str, Any]:
            zraft = str(Path(sys.executable).with_name("zraft"))
            command = [zraft, "dashboard", *words, "-C", NAME, "--json"]
            done = subprocess.run(command, env=place.environ, capture_output=True, check=True)
            found: dict[str, Any] = json.loads(done.stdout)
            return found

        url = dashboard()["url"]
        assert dashboard()["url"] == url
        assert dashboard("--read-only")["url"] != url
        address = url.removeprefix("http://").partition("/")[0]
        assert place.cluster().table()["n2"].state == "down"
        file = place.base / "run.html"
        assert dashboard("export", str(file), "--no-values")["nodes"] == ["n1", "n2", "n3"]
        recording = packed_in(file.read_text())
        assert b"entries.read" not in recording
        place.cluster().down()
        assert says(address) is None


@pytest.mark.thorough
def test_the_supervisor_keeps_the_web_process(port: int) -> None:
    """Killed, it comes back; `up` moves it and ends it while the nodes go on; down ends it."""
    with home() as place:
        first, second = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
        place.up(1, http=first)
        wait_until("it serves", lambda: says(first), timeout_ms=20_000)
        (started,) = place.events("helper.started")
        os.kill(started["child_pid"], signal.SIGKILL)
        wait_until("it is gone", lambda: says(first) is None or None, timeout_ms=5_000)
        wait_until("it serves again", lambda: says(first), timeout_ms=20_000)
        place.up(http=second)
        wait_until("it has moved", lambda: says(second), timeout_ms=20_000)
        assert says(first) is None
        place.up(http="off")
        wait_until("it is off", lambda: says(second) is None or None, timeout_ms=5_000)
        assert place.cluster().statuses()["n1"] is not None


@pytest.mark.thorough
def test_a_supervisor_that_hangs_takes_no_clients_from_its_nodes(port: int) -> None:
    """The host is not alive, and its node is as ready as before."""
    with home() as place:
        address = f"127.0.0.1:{port}"
        place.up(1, http=address)
        wait_until("it serves", lambda: says(address), timeout_ms=20_000)
        os.kill(place.supervisor_pid(), signal.SIGSTOP)
        try:
            wait_until(
                "it is not alive",
                lambda: Page(address).get("/live")[0] == 503 or None,
                timeout_ms=10_000,
            )
            assert Page(address).get("/ready") == (200, '{"n1":"ready"}')
        finally:
            os.kill(place.supervisor_pid(), signal.SIGCONT)


@pytest.mark.thorough
@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"])
@pytest.mark.needs("linux")
def test_clusters_over_tcp_have_it_by_default(host: str, port: int) -> None:
    """On loopback, at the last port of the cluster; two hosts on one machine do not collide."""
    with home() as place:
        place.up(host=host, port=port)
        file = place.cluster().file
        assert file.http_address == f"{host}:{file.base_port + 99}"
        wait_until("it serves", lambda: says(file.http_address), timeout_ms=20_000)


@pytest.mark.thorough
def test_a_host_that_stays_answers_while_its_node_is_down(port: int) -> None:
    """It is alive and not ready: whoever watches it must not start it anew for that."""
    with home() as place:
        address = f"127.0.0.1:{port}"
        place.up(1, http=address)
        words = [str(Path(sys.executable).with_name("zraft")), "host", "run", "-C", NAME]
        with subprocess.Popen(words, env=place.environ, start_new_session=True) as supervisor:

            def has_taken_over() -> bool | None:
                hello = place.cluster().supervisor()
                return (hello is not None and hello.pid == supervisor.pid) or None

            try:
                wait_until("it is the supervisor", has_taken_over, timeout_ms=20_000)
                place.cluster().act("stop", ["n1"])

                def is_alive_and_not_ready() -> bool | None:
                    page = Page(address)
                    try:
                        answers = page.get("/ready"), page.get("/live")[0]
                    except ConnectionError:
                        return None  # the new supervisor starts a web process of its own
                    return answers == ((503, "{}"), 200) or None

                wait_until("it answers so", is_alive_and_not_ready, timeout_ms=20_000)
            finally:
                supervisor.terminate()


def test_without_its_libraries_the_cluster_goes_on(tmp_path: Path) -> None:
    """It is said once; nobody tries again and again."""
    (tmp_path / "uvicorn.py").write_text("raise ModuleNotFoundError(\"No module named 'uvicorn'\")")
    with home() as place:
        place.environ["PYTHONPATH"] = str(tmp_path)
        place.up(1, transport="tcp")
        (ended,) = wait_until(
            "it has ended", lambda: place.events("helper.ended") or None, timeout_ms=20_000
        )
        assert (ended["exit_code"], ended["delay_ms"]) == (78, None)
        assert install_hint("web") in ended["text"]


def test_wrong_words_are_refused(tmp_path: Path) -> None:
    """Who starts it learns from the exit code what to change."""
    words = [sys.executable, "-m", "zraft.web", "--dir", str(tmp_path), "--listen", "127.0.0.1:0"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (3, "")
    assert "does not exist" in done.stderr


@pytest.mark.thorough
def test_a_page_acts_on_its_own_cluster_whatever_its_directory_is_called(port):
    with machines(1, in_process=True) as (host,):
        host.zraft("cluster", "up", "-n", "1")
        flags = ("-C", "trial", "--dir", str(host.home.parent / "default"), "--http", str(port))
        host.environ["ZRAFT_HOME"] = host.home.name  # relative to the commands' directory
        host.zraft("cluster", "up", "-n", "1", "--dashboard", *flags)
        link = host.home / "trial"
        try:
            page = Page(f"127.0.0.1:{port}")
            headers = {"X-Zraft-Token": read_tokens(link).act, "Origin": f"http://{page.address}"}
            write = json.dumps({"verb": "write", "key": "k", "value": "v"})
            assert page.post("/do", write, **headers)[0] == 200
            assert host.zraft("kv", "get", "k", "-C", "trial") == "v\n"

            link.rename(host.home / "renamed")
            link.symlink_to("default")
            status, _ = page.post("/do", write, **headers)
            (host.home / "renamed").rename(link)
            assert status == 403
            host.zraft("kv", "get", "k", expect=4)
        finally:
            host.zraft("cluster", "down", "-C", "trial")


def test_a_dashboard_whose_port_is_taken_says_so(port):
    with machines(1, in_process=True) as (host,), socket.create_server(("127.0.0.1", port)):
        host.zraft("cluster", "up", "-n", "1", "--http", str(port))

        def names_the_cause():
            said = host.zraft("dashboard", "--timeout", "500ms", expect=6)
            return f"why: 127.0.0.1:{port} cannot be bound: Address already in use" in said or None

        wait_until("the web process has failed", names_the_cause, timeout_ms=30_000)
