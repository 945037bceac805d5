"""The second promise, for small files: a format that was released never changes."""

import json
import subprocess
from types import SimpleNamespace

import pytest

from tests.releases.programs import COMMAND, LAST, python, release, unpack
from tests.unit.topology.test_cluster_file_format import KEYS_OF_FORMAT
from zraft.cluster.connect.credentials import parse_access_file
from zraft.cluster.provision.hosts_file import read_hosts_file
from zraft.node.open_tables import NodeDirectories
from zraft.storage.base import Identity
from zraft.storage.files import OS_FILES
from zraft.storage.restore_proofs import HeldToken, TokenRecord, read_tokens
from zraft.storage.settled import VerifiedDigest, VerifiedDigestFile
from zraft.topology.paths import read_cluster_file

pytestmark = [pytest.mark.slow, pytest.mark.needs("history")]

TOKENS = TokenRecord(series="a" * 64, made_for=("n2",), held=(HeldToken("n2", "b" * 64, "c" * 64),))
WRITE_TOKENS = f"""
import pathlib
from zraft.storage.restore_proofs import HeldToken, TokenRecord, write_tokens
write_tokens(pathlib.Path(), {TOKENS!r})
"""
MEMBER = Identity(cluster_id=1, member_id=2)
BUILD = {"python": "3.11", "app": "a" * 16}
WRITE_SETTLED = f"""
import pathlib
from zraft.storage.base import Identity
from zraft.storage.settled import Record, RecordFile
file = RecordFile(pathlib.Path(), {MEMBER!r})
file.unchecked_index = 5
file.replace(Record(7, 2, 1), {BUILD!r})
file.write(Record(9, 2, 2**64 - 1))
"""
START_WITH_SETTLED = f"""
import pathlib
from zraft.storage.base import Identity
from zraft.storage.settled import VerifiedDigestFile
file = VerifiedDigestFile(pathlib.Path(), {MEMBER!r})
file.replace(file.verified, file.build)
"""
WRITE_OPEN = """
import pathlib, types
from zraft.node.open_tables import NodeDirectories
from zraft.storage.files import OS_FILES
member = types.SimpleNamespace(directory=pathlib.Path.cwd(), identity=None)
NodeDirectories(member, OS_FILES, None, None, None).on_opened(member.directory / "state/Orders")
"""
RESTORING = {"restored_from": "/saved.zbak", "restored_revision": 7, "restored_secret": "d" * 64}
PRINT_CLUSTER_FILE = f"""
from zraft.topology.paths import ClusterFile, render_cluster_file
print(render_cluster_file(ClusterFile(1, "c", "0" * 16, "ipc", "/run", 0, False, **{RESTORING!r})))
"""
PRINT_KEYS = """
import json
from zraft.config import Config, to_jsonable
from zraft.topology import paths
sections = {
    "": paths.ClusterFile.__struct_fields__,
    "members.": paths.MemberRecord.__struct_fields__,
    "former.": paths.FormerMember.__struct_fields__,
    **{f"{section}.": values for section, values in to_jsonable(Config()).items()},
}
keys = [prefix + key for prefix, names in sections.items() for key in names]
print(json.dumps([paths.NEWEST_FORMAT, keys]))
"""


@pytest.fixture(scope="module")
def last_release(tmp_path_factory):
    return python(unpack(LAST, tmp_path_factory.mktemp("release")))


def test_no_key_was_added_to_a_released_format_of_the_cluster_file(last_release):
    newest, keys = json.loads(subprocess.check_output([*last_release, "-c", PRINT_KEYS]))
    listed = [KEYS_OF_FORMAT[number].split() for number in range(1, newest + 1)]
    assert {key for added in listed for key in added} == set(keys)


def test_the_cluster_file_of_its_interrupted_restore_is_read(last_release, tmp_path):
    """Only such a file has format 4."""
    text = subprocess.check_output([*last_release, "-c", PRINT_CLUSTER_FILE])
    (tmp_path / "cluster.toml").write_bytes(text)
    cluster = read_cluster_file(tmp_path)
    assert cluster.format == 4
    assert {key: getattr(cluster, key) for key in RESTORING} == RESTORING


def test_its_tokens_are_read(last_release, tmp_path):
    """A node would take an unreadable file for a missing one, and silently forget its tokens."""
    subprocess.run([*last_release, "-c", WRITE_TOKENS], cwd=tmp_path, check=True)
    assert read_tokens(tmp_path) == TOKENS


def test_the_verified_digest_of_0_8_0_is_read(tmp_path):
    """A node would start without an unreadable file, and so accept other results."""
    old = python(unpack(release("0.8.0"), tmp_path / "release"))
    subprocess.run([*old, "-c", WRITE_SETTLED], cwd=tmp_path, check=True)
    file = VerifiedDigestFile(tmp_path, MEMBER)
    assert (file.verified, file.build, file.unchecked_index) == ((9, 2, 2**64 - 1), BUILD, 5)


def test_the_verified_digest_that_0_14_0_has_written_is_read_without_a_vote(tmp_path):
    """That release has fewer fields in the same format."""
    old = python(unpack(release("0.14.0"), tmp_path / "release"))
    file = VerifiedDigestFile(tmp_path, MEMBER)
    file.unchecked_index, file.unrecorded_index, file.lost_index = 5, 3, 4
    file.refused, file.boot_id, file.vote = range(6, 8), "boot", VerifiedDigest(8, 2, 2)
    file.replace(VerifiedDigest(7, 2, 1), BUILD)
    file.vote = VerifiedDigest(10, 2, 3)
    file.write(VerifiedDigest(9, 2, 2**64 - 1))
    file.close()
    subprocess.run([*old, "-c", START_WITH_SETTLED], cwd=tmp_path, check=True)
    file = VerifiedDigestFile(tmp_path, MEMBER)
    assert (file.verified, file.build, file.unchecked_index) == ((9, 2, 2**64 - 1), BUILD, 5)
    assert (file.vote, file.refused, file.unrecorded_index) == ((0, 0, 0), range(0), None)


def test_the_hosts_file_and_the_access_files_of_0_11_0_are_read(tmp_path):
    old = python(unpack(release("0.11.0"), tmp_path / "release"))
    names, keys = ["127.0.0.11", "127.0.0.12", "127.0.0.13"], tmp_path / "keys"
    subprocess.run([*old, "-c", COMMAND, "host", "keys", *names, "--into", keys], check=True)
    hosts = read_hosts_file(keys / "hosts.toml")
    assert (hosts.format, [host.name for host in hosts.hosts]) == (2, names)
    assert hosts.may_create()
    for label, key in (("app", hosts.app_key), ("admin", hosts.admin_key)):
        access = parse_access_file((keys / f"{label}.zraft").read_text(), label)
        assert (access.format, access.key_pair.public.hex()) == (2, key)
        assert [member.key for member in access.members] == [host.key for host in hosts.hosts]


def test_the_record_of_open_tables_of_0_12_0_is_read(tmp_path):
    """A node would take its own tables for a copy, and scan them after a crash."""
    old = python(unpack(release("0.12.0"), tmp_path / "release"))
    tables = tmp_path / "state/Orders"
    tables.mkdir(parents=True)
    for path in (tmp_path / "member.json", tables / "tables.sqlite", tables / "tables.sqlite-wal"):
        path.touch()
    subprocess.run([*old, "-c", WRITE_OPEN], cwd=tmp_path, check=True)
    assert (tables / "open").read_bytes().startswith(b"1 ")

    member = SimpleNamespace(directory=tmp_path, identity=MEMBER)
    directories = NodeDirectories(member, OS_FILES, None, None, None)
    assert not directories.is_copy(tables)
    (tmp_path / "older").touch()
    (tmp_path / "older").replace(tables / "tables.sqlite")
    assert directories.is_copy(tables)
