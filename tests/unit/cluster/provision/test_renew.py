"""Host codes, and which list of members may replace a machine's own."""

import textwrap

import msgspec
import pytest

from tests.unit.cluster.connect.test_credentials import ACCESS, MEMBERS
from zraft.client.net.tracking import _Members
from zraft.cluster.connect.contexts import store_known, update_known, use_access
from zraft.cluster.provision.renew import HostCode, _access_with, _check_replaces
from zraft.errors import Conflict, ControlError
from zraft.protocol.node import KnownReply
from zraft.topology.addresses import KnownKey, KnownMembers, NodeAddress
from zraft.topology.keys import user_role
from zraft.topology.paths import read_cluster

OURS = KnownMembers(cluster_id=ACCESS.cluster_id, index=ACCESS.index, members=MEMBERS)
MOVED = [msgspec.structs.replace(MEMBERS[0], address="10.0.1.1:21000/0"), *MEMBERS[1:]]
CODE = HostCode(NodeAddress("10.0.0.1", 21000, 0), bytes(range(224, 256)))


def ours(**changes):
    return msgspec.structs.replace(OURS, **changes)


@pytest.mark.parametrize("host", ["10.0.0.1", "fd00::1", "db-1.example.net"])
def test_a_code_is_read_back_also_from_an_email(host):
    code = CODE._replace(address=NodeAddress(host, 21100, 2))
    mail = textwrap.indent(textwrap.fill(f"zraft cluster renew '{code}' please", 17), "> ")
    assert HostCode.parse(str(code)) == HostCode.parse(mail) == code


@pytest.mark.parametrize(
    "text", ["", str(CODE)[:-1], f"{CODE}A", f"{CODE} {CODE}", "zr1" + str(CODE)[3:]]
)
def test_anything_but_one_whole_code_is_refused(text):
    with pytest.raises(ControlError, match="host code"):
        HostCode.parse(text)


def test_a_host_that_is_behind_renews_nothing():
    _check_replaces(OURS, ours(index=1), restored=False)
    with pytest.raises(Conflict, match="older"):
        _check_replaces(OURS, ours(index=1, members=MOVED), restored=True)


def test_the_members_of_a_restored_cluster_are_not_taken_unasked(tmp_path):
    directory = use_access("prod", ACCESS, {"ZRAFT_HOME": str(tmp_path), "XDG_RUNTIME_DIR": "/r"})
    update_known(directory, [KnownReply(ours(cluster_id="11" * 8, index=10**12))])
    assert read_cluster(directory).elsewhere == MEMBERS


@pytest.mark.parametrize(("stored", "named"), [("reader", "reader"), (user_role(2), "client")])
def test_a_key_of_any_role_follows_a_restored_cluster(stored, named):
    row = KnownKey(ACCESS.key_pair.public.hex(), stored, "laptop")
    assert _access_with("prod", ACCESS.key_pair, ours(keys=[row])).role == named


def test_a_running_client_follows_found_addresses_although_it_has_seen_later_entries(tmp_path):
    directory = use_access("prod", ACCESS, {"ZRAFT_HOME": str(tmp_path), "XDG_RUNTIME_DIR": "/r"})
    members = _Members(directory, read_cluster(directory))
    members.learn(ours(index=OURS.index + 100))
    store_known(directory, ours(members=MOVED))
    assert members.read().elsewhere == MOVED
