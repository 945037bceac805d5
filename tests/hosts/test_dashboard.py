"""The dashboard of one host shows the nodes of all."""

import http.client

import pytest

from tests.cluster.harness import wait_until
from tests.hosts.clusters import HostCluster
from tests.hosts.network import hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]


def test_while_a_viewer_watches_one_host_the_nodes_of_others_log_messages_too() -> None:
    """They are asked over the control sockets, with the host's key."""
    with hosts(2, {"ZRAFT_LOGGING_TRACE": "off"}) as made:
        HostCluster(made)
        here, elsewhere = made
        trace = elsewhere.cluster_directory() / "n2" / "trace.jsonl"
        address, _, key = here.json("dashboard")["url"].partition("/#token=")
        name, _, port = address.removeprefix("http://").partition(":")
        assert not trace.exists()
        connection = http.client.HTTPConnection(name)
        with here.socket() as connection.sock:
            connection.sock.connect((name, int(port)))
            connection.request("GET", "/events", headers={"X-Zraft-Token": key})
            connection.getresponse().readline()
            wait_until("it logs messages", lambda: trace.exists() or None, timeout_ms=20_000)
