"""A restore says which clients have to renew their access files."""

from types import SimpleNamespace

import pytest

from zraft.advice import Advisor
from zraft.cli.commands.backup.contents import print_revived_keys
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.topology.addresses import KnownKey

OLD, NEW = "a" * 64, "b" * 64


@pytest.mark.parametrize(
    ("hosts", "must_renew"),
    [
        (None, True),
        (HostsFile(1, []), True),
        (HostsFile(2, [], app_key=NEW), True),
        (HostsFile(2, [], app_key=OLD), False),
    ],
)
def test_the_files_of_the_original_keys_need_no_renewal(hosts, must_renew):
    lines = []
    run = SimpleNamespace(
        out=SimpleNamespace(line=lambda text: lines.append(Advisor().render(text)))
    )
    keys, cluster = [KnownKey(OLD, "client", "app")], SimpleNamespace(transport="tcp")
    print_revived_keys(run, keys, {"client": "client"}, cluster, hosts)
    text = " ".join(lines)
    assert ("If clients have access files" in text) == must_renew
    assert ("connect with the file that they have" in text) != must_renew
