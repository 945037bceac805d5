"""Files for commands elsewhere: in pieces, across rotation, and never what stands above nodes."""

from pathlib import Path

import pytest

from zraft.errors import ControlError
from zraft.protocol.supervisor import MAX_PIECES_BYTES as MAX_BYTES
from zraft.protocol.supervisor import FilesReply, Piece, ReadFiles
from zraft_supervisor.files import read_files


@pytest.fixture
def host(tmp_path: Path) -> Path:
    """Return a cluster's directory with the node n1, its log, and a key."""
    for name in ("n1/wal", "supervisor", "photos"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "host.key").write_text("secret")
    (tmp_path / "n1" / "member.json").write_text("{}")
    (tmp_path / "n1" / "log.jsonl").write_text("one\ntwo\n")
    (tmp_path / "n1" / "wal" / "1.wal").write_bytes(b"\xff" * 10)
    return tmp_path


def read(host: Path, name: str, inode: int = 0, offset: int = 0, limit: int = MAX_BYTES) -> bytes:
    """Return one piece."""
    (data,) = read_files(host, ReadFiles(pieces=[Piece(name, inode, offset, limit)])).pieces
    return data


def names(reply: FilesReply) -> list[str]:
    """Return the names in an answer."""
    return [file.name for file in reply.files]


def test_the_files_of_nodes_are_listed_unless_others_are_asked_for(host: Path) -> None:
    """Nothing from above or beside the nodes' directories."""
    assert names(read_files(host, ReadFiles())) == ["n1/log.jsonl", "n1/member.json"]
    assert names(read_files(host, ReadFiles(below=["n1/wal"]))) == ["n1/wal/1.wal"]
    assert names(read_files(host, ReadFiles(below=["n1/gone"]))) == []


def test_pieces_begin_where_the_last_one_ended(host: Path) -> None:
    """Nothing is there after the end, or of a file that is gone."""
    assert read(host, "n1/log.jsonl", offset=4) == b"two\n"
    assert read(host, "n1/log.jsonl", limit=3) == b"one"
    assert read(host, "n1/log.jsonl", offset=8) == b""
    assert read(host, "n1/gone") == b""


def test_a_rotated_file_is_found_by_its_inode(host: Path) -> None:
    """The rest of the old file, not the beginning of the new one."""
    log = host / "n1" / "log.jsonl"
    inode = log.stat().st_ino
    log.rename(host / "n1" / "log.jsonl.1")
    log.write_text("new line\n")
    assert read(host, "n1/log.jsonl", inode, 4) == b"two\n"
    (host / "n1" / "log.jsonl.1").unlink()
    assert read(host, "n1/log.jsonl", inode, 4) == b""


@pytest.mark.parametrize("name", ["n1/\0", "n1/" + "x" * 300, "n1/log.jsonl/x", "n1/log.jsonl"])
def test_names_that_no_file_can_have_are_not_there(host: Path, name: str) -> None:
    """What raises here would end the supervisor."""
    assert names(read_files(host, ReadFiles(below=[name]))) == []
    assert read(host, name, inode=1) == b""
    assert read(host, name, offset=1 << 63) == b""
    assert read(host, name, offset=-1) == b""


def test_an_answer_is_bounded(host: Path) -> None:
    """However much is asked for."""
    (host / "n1" / "log.jsonl").write_bytes(b"x" * MAX_BYTES)
    piece = Piece("n1/log.jsonl", 0, 10, 1 << 40)
    found = read_files(host, ReadFiles(pieces=[piece] * 3)).pieces
    assert [len(data) for data in found] == [MAX_BYTES - 10, 10, 0]


@pytest.mark.parametrize(
    "name", ["host.key", "../x/y", "n1/../host.key", "/etc/passwd", "photos/me", "", "n1"]
)
def test_nothing_else_can_be_read(host: Path, name: str) -> None:
    """Not even with the key of an admin: the host's own key is there."""
    with pytest.raises(ControlError, match="not the directory of a node"):
        read(host, name)


def test_a_link_is_not_followed(host: Path) -> None:
    """Whoever can write there could read it anyway; the answer stays within its bounds."""
    (host / "n1" / "link").symlink_to(host / "host.key")
    assert read(host, "n1/link") == b""
    assert "n1/link" not in names(read_files(host, ReadFiles()))
