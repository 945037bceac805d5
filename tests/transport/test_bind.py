"""If a port is in use, the error names the process that you have to stop."""

import contextlib
import itertools
import socket
import subprocess
from collections.abc import Iterator

import pytest
import zmq

from zraft.errors import SupervisorError
from zraft.topology.addresses import tcp_endpoint
from zraft.topology.keys import new_key_pair
from zraft.transport.bind import BIND_TIMEOUT_MS, make_router

pytestmark = pytest.mark.needs("linux")

IPV6 = pytest.mark.needs("ipv6")


@contextlib.contextmanager
def listening(host: str, port: int) -> Iterator[int]:
    """Have another process listen, and give its pid."""
    is_ipv6 = ":" in host
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    with socket.create_server((host, port), family=family, dualstack_ipv6=is_ipv6) as listener:
        process = subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[listener.fileno()])
    with process:
        yield process.pid


def why_in_use(host: str, port: int) -> str:
    """Fail to bind, by a clock that does not wait, and return the reason."""
    times_ms = itertools.count(step=BIND_TIMEOUT_MS)
    with zmq.Context() as context, pytest.raises(SupervisorError, match="in use") as caught:
        make_router(
            context,
            tcp_endpoint(host, port),
            max_frame_bytes=1,
            mandatory=False,
            now_ms=lambda: next(times_ms),
            keys=new_key_pair(),
        )
    return caught.value.why


@pytest.mark.parametrize(
    ("one", "other"), [("127.0.0.1", "127.0.0.2"), pytest.param("0.0.0.0", "0::1", marks=IPV6)]
)
def test_the_same_port_at_another_address_is_not_blamed(one: str, other: str, port: int) -> None:
    """Hosts that share a machine differ only in their addresses."""
    with listening(one, port) as first, listening(other, port) as second:
        assert why_in_use(one, port) == f"pid {first} (cat) listens there"
        assert why_in_use(other, port) == f"pid {second} (cat) listens there"


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("0.0.0.0", "127.0.0.2"),
        ("127.0.0.2", "0.0.0.0"),
        ("127.0.0.2", "name.test"),
        pytest.param("::", "127.0.0.2", marks=IPV6),
        pytest.param("::ffff:127.0.0.2", "127.0.0.2", marks=IPV6),
    ],
)
def test_an_address_that_overlaps_is_blamed(theirs: str, ours: str, port: int) -> None:
    """Either side may listen on all addresses, as a host with a name does."""
    with listening(theirs, port) as pid:
        assert why_in_use(ours, port) == f"pid {pid} (cat) listens there"
