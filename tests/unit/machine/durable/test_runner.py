"""A durable machine in a replica: the replay from notes, and files that do not fit the log."""

import errno
import shutil

import pytest

from tests.support.durable_logs import OnDisk
from tests.support.ledger import Ledger, MemoryLedger
from tests.support.objects import Logged
from zraft import CommandError
from zraft.core.model import Command, EntryType
from zraft.errors import StateFilesError, StorageError, UnusableStateError
from zraft.machine.durable.runner import DurableRunner
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec


def add(node, count):
    for number in range(count):
        node.append(Command(b"%d" % (number % 5)))  # 0 is refused


@pytest.fixture
def node(tmp_path):
    node = OnDisk(Ledger, tmp_path)
    add(node, 10)
    node.checkpoint()
    return node


def test_a_start_runs_only_what_the_files_lack_and_has_the_digests_of_a_twin(node, monkeypatch):
    add(node, 70)
    node.kill()
    ran = []
    monkeypatch.setattr(Ledger, "apply", lambda *all_: ran.append(1) or MemoryLedger.apply(*all_))
    node.start(until=40)
    assert (node.replica.is_readable, node.replica.awaits_files(b"")) == (False, True)
    node.replay()
    twin = Logged(MemoryLedger)
    add(twin, 80)
    assert (len(ran), node.replica.is_readable) == (70 - 64, True)
    assert node.replica.history.values == twin.replica.history.values[-70:]


def test_only_the_base_class_opts_in():
    class Old(MemoryLedger):
        open = commit = sync = notes = forget = close = None

        def apply(self, ctx, command):
            raise StorageError("a result, as ever")

    old = Logged(Old)
    assert (old.replica.durables, old.append(Command(b"1")).code) == (None, Code.INVALID)


def test_a_machine_that_no_entry_has_reached_for_long_is_sound(node):
    for _ in range(3):
        node.append(Command(b"", EntryType.NOOP))
        node.checkpoint()
        node.restart()


def put_back_an_older_copy(node, _):
    older = node.image()
    add(node, 5)
    node.checkpoint()
    node.kill()
    node.directory = older


def delete(node, _):
    node.kill()
    shutil.rmtree(node.directory / "state")


def take_another_members(node, parent):
    other = OnDisk(Ledger, parent, member=2)
    add(other, 10)
    other.checkpoint()
    other.kill()
    node.kill()
    node.directory = other.directory


def shorten_the_log(node, _):
    add(node, 64)
    node.kill()
    del node.log[-1]


def replace_the_last_entry(node, parent, kind=EntryType.COMMAND):
    shorten_the_log(node, parent)
    node.log.append(EntryCodec().encode(Command(b"3", kind), term=2, log_time_ms=99))


def lose_the_checkpoint(node, _):
    add(node, 5)
    node.checkpoint()
    node.kill()
    node.saved = None


@pytest.mark.parametrize(
    ("accident", "words"),
    [
        (put_back_an_older_copy, "they end at entry 11, .* relies on their entry 16"),
        (delete, "they are gone"),
        (take_another_members, "another node: member 0+2 "),
        (shorten_the_log, "end at entry 75, after the log, which ends at 74"),
        (replace_the_last_entry, "do not have entry 75 of term 2"),
        (lambda *both: replace_the_last_entry(*both, EntryType.NOOP), "entry 75 is not that of"),
        (lose_the_checkpoint, "notes lack the entries 1 to 11"),
    ],
)
def test_files_that_do_not_fit_the_log_are_refused(node, tmp_path, accident, words):
    accident(node, tmp_path)
    with pytest.raises(UnusableStateError, match=words) as raised:
        node.start()
    assert raised.value.exit_code == 65


def test_the_last_entry_of_the_files_proves_a_commit_only_in_its_own_term(node):
    node.runner.check_term(1)
    with pytest.raises(UnusableStateError, match="entry 11 is not that of the log"):
        node.runner.check_term(2)


def test_a_full_snapshot_replaces_lost_files_and_leaves_newer_ones_alone(node, monkeypatch):
    node.saved = node.replica.applied, [*node.replica.snapshot()]
    add(node, 5)
    digest = node.replica.digest()
    delete(node, None)
    node.start()
    assert node.replica.digest() == digest
    monkeypatch.setattr(Ledger, "restore", fail)
    node.restart()


def test_a_restore_that_is_dropped_at_any_step_can_be_repeated(node, tmp_path):
    saved = node.replica.applied, [*node.replica.snapshot()]
    for count in range(1, 6):
        other = OnDisk(Ledger, tmp_path, member=1 + count)
        steps = other.replica.restore_in_steps(*saved)
        for _ in range(count):
            next(steps, None)
        steps.close()
        other.replica.restore(*saved)
        other.log = node.log
        other.checkpoint()
        other.restart()
        assert other.replica.digest() == node.replica.digest()


def fail(*_):
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("method", ["apply", "query", "commit", "sync", "forget"])
def test_an_io_error_stops_the_node_and_nothing_is_tried_again(node, monkeypatch, method):
    def use():
        add(node, 2)
        node.replica.query(b"")
        node.checkpoint()

    monkeypatch.setattr(Ledger, method, fail)
    for _ in range(2):
        with pytest.raises(StateFilesError, match="No space left") as raised:
            use()
        monkeypatch.undo()
    assert (raised.value.exit_code, node.bugs) == (74, [])


def test_an_exception_that_only_borrows_a_class_of_the_system_is_a_result(node, monkeypatch):
    def refuse(*_):
        raise PermissionError("not your account")

    monkeypatch.setattr(Ledger, "apply", refuse)
    assert node.append(Command(b"1")).result == b"the state machine raised PermissionError"


def test_a_refusal_stops_no_node_whatever_its_cause(node, monkeypatch):
    def refuse(*_):
        raise CommandError("no such key") from FileNotFoundError(errno.ENOENT, "a key's file")

    monkeypatch.setattr(Ledger, "query", refuse)
    assert node.replica.query(b"") == (Code.INVALID, b"no such key")


def test_groups_are_committed_without_a_sync(node, monkeypatch):
    monkeypatch.setattr(DurableRunner, "_sync", None)
    add(node, 200)
    assert node.runner.stored_index == 11 + 3 * 64
