"""The advice for problems that need only one host."""

import json
import os
import shlex
import shutil
import signal

import pytest

from tests.cluster.following import follow, wait_for_end, wait_for_problem
from tests.cluster.harness import STEADY, live_cluster, wait_until
from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import home
from tests.support.accounts import IN_MEMORY, Project
from tests.support.advice import commands_in
from zraft import Cluster, clock
from zraft.advice import Advisor
from zraft.cluster.connect.view import survey
from zraft.cluster.health.problems.codes import CODES
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.protocol.supervisor import AddMember

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.fixture(scope="module")
def live():
    with live_cluster(3, settings=STEADY) as made:
        yield made


def run(live, line):
    environ = {**live.environ, "ZRAFT_CLUSTER": live.cluster.name}
    done = run_in_process(shlex.split(line), environ, cwd=live.home)
    assert done.returncode == 0, (line, done.stderr)
    return done.stdout


@pytest.mark.parametrize(
    ("cause", "code"),
    [
        ("node stop n3", "node-stopped"),
        ("node pause n3", "node-stopped"),
        ("fault isolate n3", "fault-injected"),
        ("cluster down", "cluster-stopped"),
    ],
)
def test_what_an_operator_chose_is_undone(live, cause, code):
    run(live, cause)
    follow(live.cluster, code, lambda line: run(live, line))


def follow_effect(live, code):
    """Faults stand in for bad hardware, so status hides the problem as one of their effects."""

    def effect():
        clock.pause(200)
        effects = evaluate(survey(live.cluster)).effects
        return next((one for one in effects if one.code == code), None)

    advice = wait_until(code, effect, timeout_ms=60_000).rendered(live.cluster.advisor).advice
    run(live, "fault heal --all")
    for _, command in commands_in(advice):
        run(live, command)
    wait_for_end(live.cluster, code)
    run(live, "kv put served again --timeout 30s")


@pytest.mark.parametrize(
    ("fault", "code"),
    [("drop --link *:n3 --rate 100%", "no-contact"), ("disk-slow all --ms 700", "timeouts-grown")],
)
def test_a_lossy_link_or_a_slow_disk_is_repaired(live, fault, code):
    live.recover()
    run(live, f"fault {fault}")
    run(live, "kv put one sync --timeout 30s")
    follow_effect(live, code)


def test_stalled_writes_go_on_once_large_messages_pass():
    no_log = {"trailing_entries": 0, "trailing_bytes": 0, "held_bytes": 0}
    with live_cluster(3, settings=STEADY | {"snapshot": no_log}) as live:
        for line in (
            "fault drop --link *:n3 --rate 100% --rpc snapshot",
            "fault isolate n3",
            "kv put one more --timeout 30s",
            "snapshot take n1,n2",
            "fault heal --kind isolate",
            "node kill n2",
        ):
            run(live, line)
        follow_effect(live, "writes-stalled")


def test_the_logs_show_the_elections(live):
    """The problem ends 15 minutes later, as in tests/unit/node/test_recent_counts.py."""
    live.recover()
    for _ in range(4):  # a handover would not count, and a kill would reset a node's count
        leader = live.leader()
        run(live, f"node pause {leader}")
        run(live, f"cluster wait --for leader!={leader} --timeout 60s")
        run(live, f"node resume {leader}")
        run(live, "cluster wait --for up=3 --for converged --timeout 60s")
    ((_, command),) = commands_in(wait_for_problem(live.cluster, "many-elections").advice)
    assert b"election.won" in run(live, command)


def test_the_sockets_return_with_a_login_and_without_a_restart():
    with live_cluster(1) as alone:
        pid = alone.status("n1").pid
        alone.run.rename(alone.run.with_name("deleted"))
        alone.run.touch()  # like /run/user/UID, it cannot be made again by the nodes
        follow(alone.cluster, "sockets-lost", by_hand=alone.run.unlink)
        alone.leader()
        assert alone.status("n1").pid == pid


def test_a_node_that_comes_back_without_its_data_is_replaced(live):
    pid = live.status("n3").pid
    shutil.rmtree(live.directory / "n3/wal")
    os.kill(pid, signal.SIGKILL)
    wait_until(
        "given up", lambda: live.cluster.table()["n3"].state == "fatal" or None, timeout_ms=60_000
    )
    follow(live.cluster, "node-down", lambda line: run(live, line))


def test_a_frozen_learner_is_not_called_running(live):
    run(live, "node demote n3")
    os.kill(live.status("n3").pid, signal.SIGSTOP)
    wait_until(
        "frozen", lambda: live.cluster.table()["n3"].state == "paused" or None, timeout_ms=60_000
    )
    assert live.cluster.act("start", ["n3"])[0].message == "paused; resume it to continue"
    follow(live.cluster, "learner-down", lambda line: run(live, line))
    follow(live.cluster, "no-spare", lambda line: run(live, line))


def test_an_interrupted_addition_is_finished(live):
    live.cluster._ask_member_host({}, AddMember(member_id="1" * 16, name="late"), 60_000)
    follow(live.cluster, "not-a-member", lambda line: run(live, line))


def test_an_old_backup_is_followed_by_a_new_one(live):
    record = {"format": 1, "index": 1, "wall_ms": 0}
    (live.directory / "supervisor/backup.json").write_text(json.dumps(record))
    follow(live.cluster, "backup-old", lambda line: run(live, line))


def test_a_restart_brings_a_class_that_waits_into_force():
    with home() as place:
        project = Project(place)
        project.write(IN_MEMORY.format(fee=1))
        project.run("cluster up -n 3")
        project.run("cluster up --object bank:Account")
        project.run("node restart n3")
        follow(Cluster.open("t", project.environ), "class-waiting", project.run)


def test_every_advised_command_exists_and_those_that_only_look_succeed(live):
    commands = {
        line
        for kind in CODES.values()
        for _, line in commands_in(Advisor().render(kind.advice_for()))
    }
    assert len(commands) > 20
    for line in sorted(commands):
        only_looks = line.startswith(("logs", "cluster wait", "cluster status", "node list"))
        run(live, line.replace("NODE", "n1") if only_looks else f"{line} --help")


def test_judging_sends_no_request_that_could_be_logged_or_audited():
    with live_cluster(1, settings=STEADY, transport="tcp") as alone:
        before = alone.status("n1").counters["client.requests"]
        codes = {one.code for one in alone.cluster.problems(timeout_ms=30_000)}
        assert ("no-spare" in codes, "no-client-port" in codes) == (True, False)
        assert alone.status("n1").counters["client.requests"] == before
