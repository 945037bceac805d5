"""A cluster on three hosts, made with the commands that a user types."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from tests.cluster.harness import Event, read_events, wait_until
from tests.hosts.network import Host, hosts
from zraft import clock

AT_LENGTH = os.environ.get("ZRAFT_TEST_AT_LENGTH") == "1"
"""Whether to test for minutes, on an idle machine: see `scripts/long acceptance`."""

ELECTED_MS = 20_000
PATIENT = {"ZRAFT_SUPERVISOR_CRASH_LIMIT": "1000", "ZRAFT_SUPERVISOR_BACKOFF_MAX_MS": "100"}
"""For tests that kill the same node again and again."""
INVITATION = re.compile(r"echo (\S+) \| zraft (?:-C \S+ )?cluster join -")


class HostCluster:
    """Nodes n1, n2 … on one host each, in the order in which the hosts joined."""

    def __init__(self, made: Sequence[Host], *, by_name: bool = False) -> None:
        """Make the cluster on the first host; the others join.

        `by_name`: they are a.test, b.test and so on, instead of numbers.
        """
        self.hosts = list(made)
        first, *others = made
        if by_name:
            self.tell_names()
        place = first.full_name if by_name else first.address
        self.printed = [first.zraft(f"cluster up --host {place}")]
        self.join = invitation_in(self.printed[0])
        for other in others:
            flags = f" --host {other.full_name}" if by_name else ""
            self.printed.append(other.zraft(self.join + flags))

    def tell_names(self) -> None:
        """Have all hosts find each other by their names, where they are now."""
        names = {host.full_name: host.address for host in self.hosts}
        for host in self.hosts:
            host.know(names)

    def host_of(self, node: str) -> Host:
        """Return the host on which a node runs."""
        return self.hosts[int(node.removeprefix("n")) - 1]

    def others(self, node: str) -> list[Host]:
        """Return the hosts of the other nodes."""
        return [host for host in self.hosts if host is not self.host_of(node)]

    def kill(self, node: str) -> int:
        """Kill a node's process with SIGKILL; return the moment. Its supervisor starts another."""
        host = self.host_of(node)
        status = host.json("cluster status")
        pid = next(one["pid"] for one in status["nodes"] if one["name"] == node)
        moment_ns = clock.monotonic_ns()
        host.kill(pid)
        return moment_ns

    def events(self, *names: str) -> list[Event]:
        """Return the events with these names from the logs of all nodes, oldest first."""
        found = [
            event
            for number, host in enumerate(self.hosts, 1)
            for event in read_events(host.cluster_directory() / f"n{number}")
            if event["event"] in names
        ]
        return sorted(found, key=lambda event: event["mono_ns"])

    def events_after(self, moment_ns: int, *names: str) -> list[Event]:
        """Return the events with these names after a moment of CLOCK_MONOTONIC."""
        return [event for event in self.events(*names) if event["mono_ns"] > moment_ns]

    def won_after(self, moment_ns: int) -> Event:
        """Wait until a leader was elected after this moment; return how it won."""

        def look() -> Event | None:
            won = self.events_after(moment_ns, "election.won")
            return next((event for event in won if not event["pre_vote"]), None)

        return wait_until("a new leader", look, timeout_ms=ELECTED_MS)

    def whole(self, *, busy: bool = False) -> str:
        """Wait until all nodes run and agree; return the leader.

        Args:
            busy: clients write meanwhile, so the nodes need not have applied the same.
        """
        agree = "leader" if busy else "converged"
        line = f"cluster wait --for up={len(self.hosts)} --for {agree} --timeout 50s"
        self.hosts[0].zraft(line)
        return self.leader()

    def leader(self) -> str:
        """Return the leader of the newest term."""
        won = [event for event in self.events("election.won") if not event["pre_vote"]]
        return str(max(won, key=lambda event: event["term"])["node"])


def give_access(cluster: HostCluster, machine: Host, role: str = "client") -> None:
    """Let a machine without nodes use the cluster; its key has the label `laptop`."""
    access = machine.directory / "default.zraft"
    access.write_text(cluster.hosts[0].zraft(f"key add laptop --role {role}"))
    access.chmod(0o600)
    machine.zraft(f"cluster use {access}")


def invitation_in(printed: str) -> str:
    """Return the arguments that join, from what `up` or `invite` printed."""
    found = INVITATION.search(printed)
    assert found is not None, printed
    return f"cluster join {found[1]}"


@contextmanager
def host_cluster(**settings: str) -> Iterator[HostCluster]:
    """Make a cluster on three hosts; `settings`: variables like ZRAFT_READS_LEASE."""
    with hosts(3, PATIENT | settings) as made:
        yield HostCluster(made)
