"""MemberList names addresses that its caller can reach."""

from types import SimpleNamespace

import pytest

from zraft.etcd.server.app import _dialed
from zraft.etcd.services.cluster import reachable_urls
from zraft.topology.paths import ClusterFile, MemberRecord


def listed(authority, listen="0.0.0.0:2379", host=""):
    members = [MemberRecord(f"n{n}", f"{n:016}") for n in (1, 2)]
    settings = {"etcd": {"listen": listen}}
    file = ClusterFile(1, "c", "0" * 16, "ipc", "/run", 0, False, members, settings, host=host)
    transport = SimpleNamespace(get_extra_info={"sockname": ("::ffff:192.0.2.5", 2379)}.get)
    connection = SimpleNamespace(transport=transport)
    exchange = SimpleNamespace(headers={b"host": authority.encode()}, connection=connection)
    return [url.removeprefix("http://") for url in reachable_urls(file, _dialed(exchange)).values()]


@pytest.mark.parametrize("name", ["my_etcd", "localhost", "192.0.2.9", "[2001:db8::1]"])
@pytest.mark.parametrize("listen", ["0.0.0.0:2379", "[::]:2379"])
def test_a_host_without_an_address_has_the_name_that_the_client_used(name, listen):
    assert listed(f"{name}:2380", listen) == [f"{name}:2379", f"{name}:2380"]
    assert listed(f"{name}:32768", listen) == [f"{name}:32768"] * 2, "a published port"


@pytest.mark.parametrize(
    "authority",
    ["", "upstream", "#initially=[a:1;b:2]", "0.0.0.0:2379", "a/b:1", "a:0", "a:" + "9" * 5000],
    ids=lambda text: text[:20],
)
def test_without_a_usable_name_it_has_the_address_of_the_connection(authority):
    assert listed(authority) == ["192.0.2.5:2379", "192.0.2.5:2380"]


def test_an_address_that_the_operator_gave_stays():
    assert listed("other:2379", host="a.example")[0] == "a.example:2379"
    assert listed("other:2379", listen="192.0.2.7:2379")[0] == "192.0.2.7:2379"
