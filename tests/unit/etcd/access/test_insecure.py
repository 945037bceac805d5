"""Only `etcd.insecure` allows a plain port that other machines can reach."""

import pytest

from zraft.cluster.checks.gateways import check_gateways, needs_credentials
from zraft.config import Config, Etcd, to_recorded
from zraft.errors import ConfigError
from zraft.topology.paths import FORMAT, ClusterFile


def checked(transport, **settings):
    """Return whether gateways with these settings ask for credentials."""
    config = Config(etcd=Etcd(listen="0.0.0.0:2379", **settings))
    cluster = ClusterFile(
        FORMAT, "c", "0" * 16, transport, "/run", 0, False, settings=to_recorded(config)
    )
    check_gateways(cluster, config)
    return needs_credentials(cluster, config.etcd)


@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_a_plain_port_on_all_addresses_has_to_be_asked_for(transport):
    with pytest.raises(ConfigError, match=r"(?s)without TLS.*--etcd-insecure"):
        checked(transport)
    assert checked(transport, insecure=True) is False


@pytest.mark.parametrize("name", ["cert", "key", "ca"])
def test_it_never_turns_off_the_credentials_of_a_port_with_tls(name):
    with pytest.raises(ConfigError, match="cannot be insecure and use TLS"):
        checked("tcp", insecure=True, **{name: "/file.pem"})
