"""Further events, for the code of a node that no pair reaches, although an operator can."""

import signal


def sockets_deleted(stage, _operator):
    """A cleaner empties the runtime directories, and log rotation signals the nodes."""
    for host in {stage.members[node] for node in stage.sound()}:
        sockets = [path for path in (host.directory / "run").rglob("*") if path.is_socket()]
        assert sockets
        for path in sockets:
            path.unlink()
    for node in stage.sound():
        stage.send(signal.SIGHUP, node)
    stage.wait("status finds a leader", lambda: stage.status()["leader"], every_s=1)


def children_die(stage, _operator):
    """The leader loses its gateway, and then its worker."""
    leader = stage.leader()
    with stage.until_logged("gateway.started", name=leader):
        stage.kill(leader, "gateway")
    with stage.until_logged("worker.started", node=leader):
        stage.kill(leader, "worker")


def leader_restarts(stage, operator):
    """It is stopped gracefully among long calls."""
    leader = stage.leader()
    stage.allow_stop(leader)
    stage.load.order(long=True)
    stage.wait_for_calls()
    with operator.one_more_down():
        operator.run(f"node restart {leader}")
    stage.load.order(long=False)


def forced_elections(stage, operator):
    with stage.until_logged("election.won", pre_vote=False):  # `stage.leader` reads the logs
        operator.run("node step-down leader --timeout 40s")
    follower = next(node for node in stage.sound() if node != stage.leader())
    operator.run(f"node campaign {follower} --timeout 40s")


def learner(stage, operator):
    """A host gets a second node, which takes each role in turn."""
    operator.run("node add extra --learner")
    operator.run("node promote extra")
    operator.run("node demote extra")
    operator.run("node remove extra --purge --yes")
    assert "extra" not in str(stage.status()["configuration"])


def key_revoked(stage, operator):
    stage.zraft("key add visitor")
    operator.run("key revoke visitor")
    assert "visitor" not in stage.zraft("key list")


def leader_moves(stage, operator):
    """Its host gets another address, to which its name then leads."""
    host = stage.members[stage.leader()]
    with operator.one_more_down():
        host.move(host.address.replace("10.77.0.", "10.77.1."))
        stage.tell_names()
        stage.wait_for_calls()
    stage.find_members()


def host_rekeyed(stage, operator):
    """The leader's host gets a new key. Of three voters, that needs the victim."""
    leader = stage.leader()
    host = stage.members[leader]
    stage.allow_stop(leader)
    operator.run("host rekey", host, may_refuse=stage.layout.voters == 3)
    assert operator.refusals or stage.layout.voters > 3
    operator.condition.end()
