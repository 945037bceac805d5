"""A gateway that accepts connections only through its kernel counts as hung."""

import contextlib
import socket

from zraft_supervisor.gateways import GatewayProbe


def test_a_port_fails_until_its_process_hangs_up_too():
    with socket.create_server(("127.0.0.1", 0)) as port, contextlib.ExitStack() as stack:
        probe = GatewayProbe(*port.getsockname())
        stack.callback(probe.reset)
        outcomes = []
        for step in range(5):
            if step == 3:
                for _ in range(2):
                    port.accept()[0].close()
            probe.step()
            outcomes.append(probe.has_failed)
        assert outcomes == [False, False, True, True, False]
