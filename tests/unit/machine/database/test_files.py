"""A database's files: copies under writes, power cuts, damage, and other programs."""

import errno
import random
import re
import resource
import sqlite3
import struct
import subprocess
import sys
from contextlib import closing
from functools import partial

import pytest

from tests.support.databases import Sql
from tests.support.durable_logs import OnDisk
from zraft.errors import StateFilesError, UnusableStateError
from zraft.faults.sqlite_files import tear, wal_of
from zraft.machine.base import run_steps
from zraft.machine.database import file, row_sums
from zraft.machine.database.free_pages import FreePages
from zraft.machine.levels import NEWEST
from zraft.storage.state_directories import StateDirectories


@pytest.fixture
def node(tmp_path):
    node = OnDisk(Sql, tmp_path)
    for number in range(100):
        node.proxy.add(f"row {number}", 1000)
    node.checkpoint()
    return node


def test_a_copy_stays_frozen_while_checkpoints_keep_the_wal_short(node, tmp_path, monkeypatch):
    monkeypatch.setattr(file, "CHUNK_BYTES", 8192)
    monkeypatch.setattr(file, "WAL_BYTES", 30_000)
    applied, digest, sections = node.replica.applied, node.replica.digest(), []
    for number, section in enumerate(node.replica.snapshot()):
        sections.append(section)
        node.proxy.run(f"UPDATE t SET data = randomblob(1500) WHERE id % 17 = {number % 17}")
        node.runner.commit()
        assert wal_of(node.file).stat().st_size < 30_000
    other = restored(tmp_path, applied, sections)
    assert other.replica.digest() == digest
    other.runner.verify()
    other.log, other.saved = node.log, (applied, sections)
    other.replay()
    other.restart()
    assert other.replica.digest() == node.replica.digest()


def restored(tmp_path, applied, sections):
    other = OnDisk(Sql, tmp_path, member=2)
    other.replica.restore(applied, sections)
    return other


@pytest.mark.slow
def test_a_copy_has_no_deleted_rows_even_if_their_pages_are_reused_meanwhile(tmp_path):
    node = OnDisk(Sql, tmp_path, level=NEWEST.number)
    fill = "INSERT INTO t (data) SELECT replace(hex(zeroblob(500000)), '00', '{}')"
    for word in ("kept....", "secret..", "secret.."):  # the free list gets two trunks
        node.proxy.run(fill.format(word))
    node.proxy.run("DELETE FROM t WHERE id > 1")
    applied, copy = node.replica.applied, node.replica.snapshot()
    assert b"secret" in node.file.read_bytes()
    node.proxy.run(fill.format("later..."))
    node.checkpoint()
    sections = [*copy]
    assert not any(b"secret" in chunk or b"later" in chunk for _, chunk in sections)
    restored(tmp_path, applied, sections).runner.verify()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_copy_has_no_deleted_rows_that_sqlite_had_moved_between_pages(tmp_path, seed):
    node, draws = OnDisk(Sql, tmp_path), random.Random(seed)
    node.proxy.run("INSERT INTO t (id, data) VALUES (0, 'first')")
    ids = draws.sample(range(1, 10_000), 1500)
    values = {one: f"secret{one:04}" + "." * draws.choice((0, 20, 200, 5000)) for one in ids}
    rows = [f"({one}, '{value}')" for one, value in values.items()]
    node.proxy.run(f"INSERT INTO t (id, data) VALUES {', '.join(rows)}")
    deleted = ids[::3] + ids[1::3]
    node.proxy.run(f"DELETE FROM t WHERE id IN {tuple(deleted)}")
    node.checkpoint()
    applied, sections = node.replica.applied, [*node.replica.snapshot()]

    def traces(content):
        return {*map(int, re.findall(rb"secret(\d{4})", content))} & {*deleted}

    assert traces(node.file.read_bytes())
    assert traces(b"".join(chunk for _, chunk in sections)) == set()
    other = restored(tmp_path, applied, sections)
    other.runner.verify()
    assert other.replica.digest() == node.replica.digest()


@pytest.mark.parametrize(
    ("offset", "number"),
    [(32, 99), (36, 3), (4096, 2), (4096 + 4, 5000), (4096 + 8, 1), (4096 + 8, 2)],
    ids=["first trunk", "total", "circle", "count", "header as leaf", "trunk as leaf"],
)
def test_a_damaged_list_of_free_pages_clears_nothing(offset, number):
    def cleared(content):
        free, chunk = FreePages(4), bytearray(content)
        run_steps(free.load(lambda page: content[4096 * page : 4096 * (page + 1)]))
        free.clear(chunk, 0)
        return content.count(b"x") - chunk.count(b"x")

    content = bytearray(b"x" * 4 * 4096)
    struct.pack_into(">II", content, 32, 2, 2)
    struct.pack_into(">III", content, 4096, 0, 1, 4)
    assert cleared(content) == 2 * 4096 - 12
    struct.pack_into(">I", content, offset, number)
    assert cleared(content) == 0


@pytest.mark.slow
def test_torn_files_lose_commits_that_the_log_brings_back(node):
    draws, outcomes = random.Random(1), set()
    for round_ in range(30):
        for number in range(6):
            node.proxy.run(f"UPDATE t SET data = randomblob(900) WHERE id % 20 = {number}")
            node.proxy.add(f"{round_} {number}", 3000)
            node.runner.commit()
        digest, main = node.replica.digest(), node.file.read_bytes()
        node.kill()
        tear(node.file, draws)
        is_main_torn = node.file.read_bytes() != main
        node.start(until=0)
        outcomes.add((is_main_torn, node.runner.stored_index < len(node.log)))
        node.replay()
        assert node.replica.digest() == digest
        node.checkpoint()
    assert {(True, False), (False, True)} <= outcomes
    node.check()


def test_a_flipped_byte_passes_sqlites_check_but_not_the_sum(node):
    ((data,),) = node.proxy.ask("SELECT data FROM t WHERE id = 50")
    node.kill()
    node.file.write_bytes(node.file.read_bytes().replace(data, bytes([data[0] ^ 1]) + data[1:]))
    with closing(sqlite3.connect(node.file)) as plain:
        assert plain.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    node.start()
    with pytest.raises(UnusableStateError, match="a row is damaged"):
        node.runner.verify()


@pytest.mark.parametrize("callback", ["hash", "progress"])
def test_ctrl_c_during_a_scan_is_not_taken_for_damage(node, monkeypatch, callback):
    def interrupt(*_):
        raise KeyboardInterrupt

    if callback == "hash":
        monkeypatch.setattr(row_sums, "pack", interrupt)
    else:
        node.replica.durables.databases[0]._file.tables.sqlite.set_progress_handler(interrupt, 100)
    with pytest.raises(KeyboardInterrupt):
        node.runner.verify()


def test_a_start_that_fails_leaves_the_file_as_it_is(node, monkeypatch):
    def refuse(*_):
        raise PermissionError(errno.EACCES, "Permission denied")

    node.kill()
    monkeypatch.setattr(file, "_sync_directory", refuse)
    with pytest.raises(StateFilesError, match="Permission denied"):
        node.start()
    monkeypatch.undo()
    node.start()
    assert node.proxy.count() == 100


@pytest.mark.slow
@pytest.mark.parametrize("step", ["discard", "stage", "publish", "_exists"])
def test_a_restore_that_fails_before_or_after_the_swap_doubles_no_row(node, tmp_path, step):
    def fail(directories, *arguments):
        if step != "_exists" or other.runner.directory.suffix == ".tmp":  # only after the swap
            raise OSError(errno.EIO, "Input/output error")
        return real(directories, *arguments)

    other, real = OnDisk(Sql, tmp_path, member=2), getattr(StateDirectories, step)
    other.log, other.saved = node.log, (node.replica.applied, [*node.replica.snapshot()])
    other.replay(until=70)
    node.proxy.add("later")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StateDirectories, step, fail)
        with pytest.raises(StateFilesError):
            other.replica.restore(*other.saved)
    with pytest.raises(StateFilesError):
        other.replay()
    other.kill()
    other.start()
    assert (other.proxy.count(), other.replica.digest()) == (101, node.replica.digest())


@pytest.mark.parametrize("writes", [True, False])
def test_a_damaged_page_stops_the_node_even_if_the_method_catches_everything(node, writes):
    ((data,),) = node.proxy.ask("SELECT data FROM t WHERE id = 50")
    node.kill()
    content = bytearray(node.file.read_bytes())
    content[content.index(data) // 4096 * 4096] = 0
    node.file.write_bytes(content)
    node.start()
    sql = "SELECT max(data) FROM t"
    call = partial(node.proxy.run_all, [sql], True) if writes else partial(node.proxy.ask, sql)
    with pytest.raises(UnusableStateError, match="SQLITE_CORRUPT"):
        call()


@pytest.mark.parametrize("content", [b"", b"not a database" * 100, None], ids=range(3))
def test_a_file_that_is_emptied_overwritten_or_cut_is_refused(node, content):
    node.runner.close()
    node.file.write_bytes(node.file.read_bytes()[:50_000] if content is None else content)
    with pytest.raises(UnusableStateError):
        node.start()


@pytest.mark.slow
def test_a_write_that_the_disk_refuses_is_no_result_and_runs_again_after_a_start(node):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        with pytest.raises(StateFilesError, match="SQLITE_") as raised:  # it outgrows the cache
            node.proxy.run_all(["UPDATE t SET data = zeroblob(200000)"], catch=True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (raised.value.exit_code, node.replica.applied.index) == (74, len(node.log) - 1)
    node.kill()
    node.start()
    assert node.proxy.ask("SELECT min(length(data)) FROM t") == [(200_000,)]


def test_another_program_cannot_open_the_file_even_after_a_snapshot(node):
    assert [*node.replica.snapshot()]
    connect = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0)"
    program = f"{connect}.execute('DELETE FROM t')"
    words = [sys.executable, "-S", "-c", program, node.file]
    assert b"database is locked" in subprocess.run(words, capture_output=True, check=False).stderr


def test_the_pages_of_deleted_rows_and_of_notes_are_used_again(node):
    sizes = []
    for _ in range(4):
        node.proxy.run("DELETE FROM t")
        for number in range(100):
            node.proxy.add(f"row {number}", 1000)
        node.checkpoint()
        sizes.append(node.file.stat().st_size)
    assert sizes[-1] == sizes[1]
