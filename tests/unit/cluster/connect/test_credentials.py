"""Join codes and access files: what is printed is read back, what is cut off is refused."""

import os
import stat
from pathlib import Path

import msgspec
import pytest

from tests.support.ports import own_address
from zraft import clock
from zraft.cluster.connect.contexts import (
    is_context,
    is_old,
    may_ask_supervisors,
    update_known,
    use_access,
)
from zraft.cluster.connect.credentials import (
    AccessFile,
    JoinCode,
    parse_access_file,
    render_access_file,
)
from zraft.errors import ControlError, ForeignDataError
from zraft.protocol.node import KnownReply
from zraft.topology.addresses import KnownMember, KnownMembers, read_known
from zraft.topology.keys import Role, new_key_pair, read_key_pair
from zraft.topology.paths import read_cluster

HOST = new_key_pair()
GUEST = new_key_pair()
MEMBERS = [
    KnownMember(f"n{i}", f"{i:016x}", f"{own_address(i)}:21000/0", HOST.public.hex())
    for i in (1, 2, 3)
]
ACCESS = AccessFile(
    cluster="default",
    cluster_id="00" * 8,
    label="laptop",
    role=Role.CLIENT,
    secret=GUEST.secret.hex(),
    index=7,
    members=MEMBERS,
)


@pytest.mark.parametrize("host", ["10.0.0.1", "db-1.example.org", "::1"])
def test_a_join_code_is_read_back(host: str) -> None:
    """Also from a paste with blanks around it."""
    code = JoinCode(host, 21000, HOST.public, GUEST.secret)
    assert JoinCode.parse(f" {code}\n") == code
    assert code.key_pair == GUEST


def test_a_join_code_names_the_port_and_the_key_that_answers() -> None:
    """The endpoint is what every other part of zraft takes."""
    code = JoinCode("10.0.0.1", 21000, HOST.public, GUEST.secret)
    assert str(code).startswith("zr1:10.0.0.1:21000:")
    assert code.endpoint == f"tcp://10.0.0.1:21000/{HOST.public.hex()}"


@pytest.mark.parametrize(
    "damage",
    [
        lambda text: text[:-1],
        lambda text: text + "A",
        lambda text: text.replace("zr1", "zr2"),
        lambda text: text.replace("21000", "99999"),
        lambda text: text.replace("21000", ""),
        lambda text: text[:40] + "ä" + text[41:],
        lambda text: text.rpartition(":")[2],
        lambda _text: "",
    ],
)
def test_what_is_no_join_code_is_refused(damage: object) -> None:
    """A code that lost a letter on its way is refused here, not by a host that does not answer."""
    assert callable(damage)
    text = str(JoinCode("10.0.0.1", 21000, HOST.public, GUEST.secret))
    with pytest.raises(ControlError, match="not a join code"):
        JoinCode.parse(damage(text))


def test_an_access_file_is_read_back_and_says_how_to_end_it() -> None:
    """The file is for people, too."""
    text = render_access_file(ACCESS)
    assert parse_access_file(text, "prod.zraft") == ACCESS
    assert f"zraft -C {ACCESS.cluster} key revoke laptop" in text


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "is empty"),
        ("hello", "is not an access file"),
        (render_access_file(ACCESS).replace("format = 1", "format = 3"), "has format 3"),
        (render_access_file(ACCESS).replace(GUEST.secret.hex(), "ab"), "is not an access file"),
        (render_access_file(ACCESS).replace('"client"', '"king"'), "is not an access file"),
        (render_access_file(ACCESS).partition("[[members]]")[0], "is not an access file"),
    ],
)
def test_what_is_no_access_file_is_refused(text: str, reason: str) -> None:
    """Each time with its name, and the way to a new one."""
    with pytest.raises(ForeignDataError, match=f"prod.zraft {reason}"):
        parse_access_file(text, "prod.zraft")


def test_a_context_opens_like_a_cluster(tmp_path: Path) -> None:
    """It has the members of the file, no node of its own, and a key that only its user can read."""
    environ = {"ZRAFT_HOME": str(tmp_path / "new")}
    directory = use_access("prod", ACCESS, environ)
    cluster = read_cluster(directory)
    assert is_context(cluster)
    assert cluster.names == ["n1", "n2", "n3"]
    assert cluster.endpoint("n2", "client") == f"tcp://{own_address(2)}:21002/{HOST.public.hex()}"
    assert read_key_pair(directory) == GUEST
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700


def test_a_context_is_renewed_and_keeps_newer_knowledge(tmp_path: Path) -> None:
    """An old file brings its key, not the members of its time."""
    environ = {"ZRAFT_HOME": str(tmp_path)}
    newer = msgspec.structs.replace(ACCESS, index=9, members=MEMBERS[:1])
    use_access("prod", newer, environ)
    other = msgspec.structs.replace(ACCESS, secret=HOST.secret.hex())
    directory = use_access("prod", other, environ)
    known = read_known(directory)
    assert known is not None
    assert (known.index, known.members) == (9, MEMBERS[:1])
    assert read_key_pair(directory) == HOST


def test_a_context_learns_from_the_node_that_knows_most(tmp_path: Path) -> None:
    """Older news change nothing; a minute later it asks again."""
    directory = use_access("prod", ACCESS, {"ZRAFT_HOME": str(tmp_path)})
    assert not is_old(directory)
    news = [KnownMembers(cluster_id="00" * 8, index=i, members=MEMBERS[: i - 6]) for i in (8, 7)]
    update_known(directory, map(KnownReply, news))
    update_known(directory, [KnownReply(news[1])])
    update_known(directory, [])
    assert read_known(directory) == news[0]
    long_ago = clock.wall_time_ns() - 61_000_000_000
    os.utime(directory / "known.json", ns=(long_ago, long_ago))
    assert is_old(directory)


def test_a_context_never_replaces_another_cluster(tmp_path: Path) -> None:
    """Neither another one elsewhere, nor one with nodes here, nor a directory of something else."""
    environ = {"ZRAFT_HOME": str(tmp_path)}
    use_access("prod", ACCESS, environ)
    other = msgspec.structs.replace(ACCESS, cluster_id="22" * 8)
    with pytest.raises(ControlError, match="there is a cluster"):
        use_access("prod", other, environ)
    file = tmp_path / "prod" / "cluster.toml"
    member = '[[members]]\nname = "n1"\nmember_id = "0000000000000001"\n'
    file.write_text(file.read_text() + member)
    with pytest.raises(ControlError, match="there is a cluster") as caught:
        use_access("prod", ACCESS, environ)
    assert "n1" in caught.value.why
    (tmp_path / "home" / "photos").mkdir(parents=True)
    with pytest.raises(ControlError, match="is in use"):
        use_access("home", ACCESS, environ)


@pytest.mark.parametrize("role", [Role.CLIENT, Role.READER, Role.ADMIN])
def test_a_context_knows_whether_its_key_may_ask_supervisors(tmp_path, role):
    """The key of the latest access file counts, also if that file is older than the context."""
    environ = {"ZRAFT_HOME": str(tmp_path)}
    use_access("prod", msgspec.structs.replace(ACCESS, index=9, secret=HOST.secret.hex()), environ)
    directory = use_access("prod", msgspec.structs.replace(ACCESS, role=role), environ)
    assert may_ask_supervisors(directory, read_cluster(directory)) == (role is Role.ADMIN)
