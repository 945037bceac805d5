"""`zraft run` with real processes: the command's streams and exit code, and what is left."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.cluster.faults.test_check_run import place, processes_in  # noqa: F401
from tests.cluster.harness import wait_until
from zraft.cli.main import main
from zraft.cli.recordings.building import of_check
from zraft.cluster.control import Cluster
from zraft.config import Config, to_jsonable
from zraft.errors import ConfigError

pytestmark = pytest.mark.cluster

WAITS = [sys.executable, "-c", "import signal; print('ready', flush=True); signal.pause()"]
OUTLIVES_FAULTS = """
import glob, sys, time, zraft
with zraft.Client(timeout=30) as client:
    client.once().kv.put("said", input())
    print(client.kv.get("said").decode())
while not glob.glob("runs/*/faults.jsonl"):
    time.sleep(0.05)
sys.exit(42)
"""
PUTS_BLINDLY = """
import http.client, itertools, os
for number in itertools.count():
    if number == 10:
        print(os.getpid(), flush=True)
    etcd = http.client.HTTPConnection(os.environ["ETCDCTL_ENDPOINTS"].removeprefix("http://"))
    etcd.request("POST", "/v3/kv/put", '{"key": "YQ=="}')
    etcd.getresponse().read()
    etcd.close()
"""


@pytest.fixture
def zraft_run(place):  # noqa: F811
    """Give a function that starts `zraft run`; afterwards nothing of a cluster is left."""
    home, sockets = place / "h", place / "r"
    sockets.mkdir(mode=0o700)
    places = {"TMPDIR": str(place), "ZRAFT_HOME": str(home), "XDG_RUNTIME_DIR": str(sockets)}

    def start(*words, through=(), **options):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen(
            [*through, sys.executable, "-m", "zraft", "run", *words],
            env=os.environ | places,
            cwd=place,
            text=True,
            **pipes | options,
        )

    yield start
    wait_until("nothing runs", lambda: not processes_in(place) or None, timeout_ms=10_000)
    assert [*place.rglob("cluster.toml")] == []


@pytest.mark.thorough
def test_the_command_finds_the_cluster_and_keeps_its_streams_and_exit_code(zraft_run):
    words = "--nemesis kill --seed 5 --json --".split()
    process = zraft_run(*words, sys.executable, "-c", OUTLIVES_FAULTS)
    stdout, stderr = process.communicate("hello\n")
    assert (process.returncode, stdout) == (42, "hello\n"), stderr
    summary = json.loads(stderr)
    assert (summary["exit"], summary["seed"]) == (42, 5)
    assert summary["faults"]["kill"] >= 1
    recording = of_check(Path(summary["directory"]), None)
    assert recording.names == ["n1", "n2", "n3"]
    assert "process.exited" in {event["event"] for event in recording.events}
    assert "said=hello" in {text for _, _, text in recording.events[0]["entries"]}


@pytest.mark.thorough
def test_faults_at_the_client_are_told_and_a_paused_command_still_gets_sigterm(zraft_run):
    words = "-n1 --etcd --nemesis lose-reply,pause-program --seed 1 --".split()
    process = zraft_run(*words, sys.executable, "-c", PUTS_BLINDLY)
    command = psutil.Process(int(process.stdout.readline()))
    wait_until("a pause", lambda: command.status() == "stopped" or None, timeout_ms=120_000)
    process.terminate()
    _, stderr = process.communicate()
    assert process.returncode == 128 + signal.SIGTERM
    assert re.search(r'put on "a" was applied .* lost; the same client sent another', stderr)
    assert f"pause pid {command.pid} " in stderr
    directory = Path(stderr.split()[-1])
    recording = of_check(directory, None)
    assert {(call["call"], call["key"]) for call in recording.calls} == {("put", "a")}
    assert {"call.touched", "program.paused"} <= {event["event"] for event in recording.events}
    listed = map(json.loads, (directory / "faults.jsonl").read_text().splitlines())
    assert {fault["kind"] for fault in listed} == {"lose-reply", "pause-program"}


@pytest.mark.thorough
def test_a_leader_without_its_token_is_found_shrunk_and_named(zraft_run):
    shop = Path(__file__).parents[3] / "examples" / "bugs" / "shop.py"
    words = "-n1 --nemesis pause-holder,cut-watch --seed 1 --repeat 5 --shrink --json --".split()
    stdout, stderr = zraft_run(*words, sys.executable, str(shop), "leader").communicate()
    summary = json.loads(stderr.splitlines()[-1])
    assert "exists twice" in stdout
    assert summary["shrunk"]["after"] <= 2
    assert re.search(r'pid \d+ lost the election "biller" .* pause', str(summary["findings"]))


@pytest.mark.slow
def test_shrinking_leaves_no_process_of_one_run_to_the_next(zraft_run, place):  # noqa: F811
    server = "trap 'touch asked; exit' TERM; sleep 600 & echo >ready; wait"
    script = f"mkfifo ready; ({server}) >/dev/null 2>&1 & read line <ready"
    zraft_run("-n1", "--shrink", "--", "sh", "-c", script).communicate()
    assert (place / "asked").exists()


def test_check_run_names_the_command_for_faults_at_the_client(tmp_path, capsys):
    assert main(["check", "run", "--out", str(tmp_path), "--nemesis", "client"]) == 2
    assert "zraft run --nemesis client" in capsys.readouterr().err


@pytest.mark.thorough
def test_each_etcd_endpoint_serves(zraft_run):
    script = """
import os, urllib.request
direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
for url in os.environ["ETCDCTL_ENDPOINTS"].split(","):
    print(direct.open(url + "/v3/kv/put", b'{"key": "YQ=="}').status)
"""
    stdout, stderr = zraft_run("--etcd", "-n2", "--", sys.executable, "-c", script).communicate()
    assert stdout.split() == ["200", "200"], stderr


@pytest.mark.thorough
def test_sigterm_reaches_the_command_and_the_recording_is_kept(zraft_run):
    process = zraft_run("-n1", "--seed", "3", "--", *WAITS)
    assert process.stdout.readline() == "ready\n"
    process.terminate()
    _, stderr = process.communicate()
    assert process.returncode == 128 + signal.SIGTERM
    assert "exit code 143, seed 3" in stderr
    assert (Path(stderr.split()[-1]) / "logs" / "n1" / "log.jsonl").exists()


@pytest.mark.thorough
@pytest.mark.parametrize(
    "script",
    ["true", f"{sys.executable} -m zraft node pause n1 >&2; trap '' TERM"],
    ids=["plain", "paused node, deaf command"],
)
def test_kill_9_leaves_nothing_running(zraft_run, place, script):  # noqa: F811
    script += "; (echo ready; exec sleep 600) & wait"
    with zraft_run("--etcd", "-n1", "--", "sh", "-c", script) as process:
        assert process.stdout.readline() == "ready\n"
        assert len(processes_in(place)) >= 6  # zraft, supervisor, node, gateway, sh and sleep
        process.kill()
    wait_until("nothing runs", lambda: not processes_in(place) or None, timeout_ms=60_000)


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_the_command_reads_the_terminal_and_ctrl_c_ends_it(zraft_run):
    keyboard, terminal = pty.openpty()
    script = "read line </dev/tty; echo $line; exec sleep 600"
    through = ["setsid", "--ctty", "env", "--default-signal=INT"]
    process = zraft_run("-n1", "--", "sh", "-c", script, through=through, stdin=terminal)
    os.write(keyboard, b"typed\n")
    assert process.stdout.readline() == "typed\n"
    os.write(keyboard, b"\x03")
    _, stderr = process.communicate()
    os.close(keyboard)
    os.close(terminal)
    assert process.returncode == 130
    assert "recording: " in stderr


@pytest.mark.thorough
def test_a_command_that_cannot_be_started_gives_126(zraft_run, tmp_path):
    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    process = zraft_run("-n1", "--", str(script))
    assert "its interpreter is missing" in process.communicate()[1]
    assert process.returncode == 126


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("", "needs a command"),
        ("-- no-such-program", "there is no command"),
        ("-n1 --nemesis partition -- true", "not possible with one node"),
        ("--replay no-such-run -- true", "there is no such directory"),
        ("--replay / -- true", "it has no replay.json"),
        ("--repeat 0 -- true", "--repeat"),
    ],
)
def test_bad_arguments_start_nothing(words, message, tmp_path, capsys):
    assert main(["run", "--out", str(tmp_path), *words.split()]) == 2
    assert message in capsys.readouterr().err
    assert [*tmp_path.iterdir()] == []


@pytest.mark.parametrize("words", ["run --out new/runs -- true", "check run --out new/runs"])
def test_a_cluster_that_is_refused_leaves_no_recording(words, tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise ConfigError("no such cluster can run")

    monkeypatch.setattr(Cluster, "up", refuse)
    monkeypatch.chdir(tmp_path)
    assert main(words.split()) == 78
    assert [*tmp_path.iterdir()] == []


def test_settings_come_from_flags_variables_and_a_named_file(tmp_path, monkeypatch):
    specs = []

    def refuse(spec, environ):
        specs.append(spec)
        raise ConfigError("far enough")

    monkeypatch.setattr(Cluster, "up", refuse)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZRAFT_TIMING_ELECTION_MAX_MS", "2000")
    monkeypatch.setenv("ZRAFT_TESTING_FAULTS", "refused")
    Path("zraft.toml").write_text("[sessions]\nmax_sessions = 11\n")
    Path("slow.toml").write_text("[timing]\nelection_min_ms = 1000\n")
    named = ["--config", "slow.toml", "--state-machine", "examples.bank:Bank"]
    beside = ["--object", "examples.inventory:Inventory"]
    assert [main(["run", *words, "--", "true"]) for words in (beside, named)] == [78, 78]
    plain, slow = (spec.settings for spec in specs)
    assert plain["sessions"] == slow["sessions"] == to_jsonable(Config())["sessions"]
    assert (plain["timing"]["election_max_ms"], plain["testing"]["faults"]) == (2000, "allowed")
    assert (slow["timing"]["election_min_ms"], slow["timing"]["election_max_ms"]) == (1000, 2000)
    assert slow["machine"]["name"] == "examples.bank:Bank"
    assert plain["machine"]["objects"] == "examples.inventory:Inventory"
