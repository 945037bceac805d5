"""A leader sends no damaged tables, and a sum that is wrong on all nodes stops none."""

import struct
from itertools import groupby

import pytest

from tests.support import server_bench
from tests.support.deploys import FORMS, Tills
from zraft.errors import UnusableStateError
from zraft.machine.database import scans
from zraft.node.admin.status import _preparation
from zraft.node.server.user_code.databases import checkpoints
from zraft.node.server.user_code.databases.scans import KEEP_MS
from zraft.protocol.client import Code, Consistency

pytestmark = pytest.mark.slow


class Nodes(Tills):
    """Node 1 leads, and node 3 needs a snapshot as soon as it is no longer `cut` off."""

    def __init__(self, form, level):
        self.exits = {}
        super().__init__(form, 3, level)
        self.first.transfer(1, now_ms=self.now_ms)
        self.run_for(500)
        self.call("pay", 10)
        self.cut.add(3)
        self.call("pay", 20)
        for node in (1, 2):
            self.servers[node].holds.compaction.compact_through(self.servers[node].applied_index)
        self.run_for(1000)

    def _server(self, me, *arguments):
        server = super()._server(me, *arguments)

        def or_exit(method):
            def call(*arguments, **options):
                try:
                    return method(*arguments, **options)
                except UnusableStateError as error:
                    self.exits[me] = error
                    self.down.add(me)
                    return False

            return call

        server.flush = or_exit(server.flush)
        return server

    def tables(self, node):
        return self.servers[node].replica.durables.databases[0]._file.tables

    def damage(self, *nodes):
        """Change a row without its sum."""
        for node in nodes:
            tables = self.tables(node)
            tables.sums.drop_triggers()
            tables.sqlite.execute("UPDATE paid SET amount = 1000 WHERE amount = 11")
            tables.sums.create_triggers()

    def total_on(self, node):
        return self.tables(node).sqlite.execute("SELECT sum(amount) FROM paid").fetchone()[0]

    def reconnect(self):
        self.cut.discard(3)
        self.run_for(2000)

    def preparation(self):
        is_awaited = bool(self.first.snapshots.sending.waiting)
        scan = self.first.user_code.scans.preparation(self.now_ms, is_awaited=is_awaited)
        return scan or _preparation(self.first)

    def copies(self):
        return [path for found in self._directories.values() for path in found.root.glob("*.tmp")]


@pytest.fixture
def events(monkeypatch):
    found = []
    monkeypatch.setattr(server_bench, "ignore", lambda name, /, **fields: found.append(name))
    return found


@pytest.fixture
def form():
    return FORMS[2]


@pytest.fixture
def level():
    return 8


@pytest.fixture
def nodes(form, level, events):
    nodes = Nodes(form, level)
    yield nodes
    nodes.close()


def test_sound_tables_are_sent_and_no_other_member_scans(nodes, events):
    nodes.servers[2].user_code.scans._scanner = None
    nodes.reconnect()
    assert nodes.total_on(3) == 32
    assert "snapshot.restored" in events
    assert not [name for name in events if name.startswith("tables.")]
    assert not nodes.copies()


@pytest.mark.parametrize("form", FORMS[2:], ids=str)
def test_a_damaged_leader_hands_over_and_stops_once_the_others_are_a_quorum(nodes):
    nodes.damage(1)
    nodes.reconnect()
    assert nodes.exits.keys() == {1}
    assert "a row is damaged" in nodes.exits[1].why
    assert (nodes.leader(), nodes.total_on(3), nodes.call("read")) == (2, 32, 32)


def test_a_damaged_node_votes_for_as_long_as_it_is_needed_but_answers_no_client(nodes, events):
    nodes.damage(1)
    nodes.cut.clear()
    while "tables.mismatch" not in events:
        nodes.run_for(5)
    nodes.down.add(3)
    nodes.run_for(2 * KEEP_MS)
    request = nodes.send("pay", 0)  # it differs on the damaged node, which gives way
    nodes.run_for(3000)
    assert (nodes.exits, nodes.leader(), nodes.result("pay", request)) == ({}, 2, 33)
    request = nodes.request(1, b"", consistency=Consistency.STALE)
    nodes.run_for(100)
    assert nodes.only_answer(request).code == Code.NOT_LEADER


def test_the_snapshot_waits_while_the_only_other_copy_cannot_be_asked(nodes):
    nodes.damage(1)
    nodes.down.add(2)
    nodes.reconnect()
    assert (nodes.exits, nodes.total_on(3)) == ({}, 11)
    assert nodes.preparation().what == "waiting for other members to scan their tables"
    nodes.down.clear()
    nodes.run_for(2000)
    assert (nodes.exits.keys(), nodes.total_on(3)) == ({1}, 32)


def test_a_mismatch_that_members_share_stops_none_even_if_one_that_lags_is_sound(nodes, events):
    nodes.damage(1, 2)
    nodes.reconnect()
    assert (nodes.exits, nodes.leader(), nodes.total_on(3)) == ({}, 1, 1021)
    assert "tables.mismatch" in events


def test_a_leader_without_room_for_the_copy_waits_for_it(nodes, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(scans, "spare_bytes", lambda directory: 0)
        nodes.reconnect()
    assert nodes.total_on(3) == 11
    assert nodes.preparation().what == "waiting for disk space to scan its tables"
    nodes.run_for(KEEP_MS)
    assert nodes.total_on(3) == 32


def test_a_scan_gives_its_room_back_if_writes_need_it(nodes, monkeypatch):
    def spare_bytes(directory):
        return -1 if scans.copy_directory(directory).exists() else 1 << 40

    monkeypatch.setattr(scans, "spare_bytes", spare_bytes)
    nodes.reconnect()
    assert nodes.preparation().what == "waiting for disk space to scan its tables"
    assert nodes.copies() == []


@pytest.mark.parametrize("level", [9])
@pytest.mark.parametrize("has_backup", [False, True])
def test_a_wrong_list_of_free_pages_erases_no_row_in_the_only_copy(nodes, has_backup):
    """A flipped bit may name a page that is in use, and leave the list plausible."""
    for node in (1, 2):
        sqlite = nodes.tables(node).sqlite
        sqlite.execute("CREATE TABLE dropped AS SELECT zeroblob(20000)")
        sqlite.execute("DROP TABLE dropped")
        (in_use,) = sqlite.execute(
            "SELECT rootpage FROM sqlite_schema WHERE name = 'paid'"
        ).fetchone()
        file = nodes.servers[node].replica.durables.databases[0]._file
        file.checkpoint()
        with file._path.open("r+b") as stored:
            (trunk,) = struct.unpack_from(">I", stored.read(36), 32)
            stored.seek((trunk - 1) * 4096 + 8)
            stored.write(struct.pack(">I", in_use))
    if has_backup:  # its snapshot has trusted that list, and is kept for a while
        nodes.first.snapshots.request()
        nodes.run_for(1000)
    nodes.reconnect()
    assert nodes.total_on(3) == 32


def has_full_snapshot(server):
    return not server.snapshots.counters()["snapshot.lacks_files"]


@pytest.fixture
def room_for_one_copy(nodes, monkeypatch):
    """The leader's disk has no room for a scan while it has a full snapshot."""
    leader = nodes.servers[1]
    monkeypatch.setattr(scans, "spare_bytes", lambda _: 0 if has_full_snapshot(leader) else 1 << 40)


def count_scans(nodes, *, for_ms=0):
    """Let each scan of node 1 take so long; return a list that grows with each one that begins."""
    begun = []

    def scanner(directory, on_progress):
        begun.append(nodes.now_ms)
        while nodes.now_ms < begun[-1] + for_ms:
            yield
        return scans.scan_copy(directory)

    nodes.servers[1].user_code.scans._scanner = scanner
    return begun


def let_3_ask_and_leave(nodes):
    nodes.cut.clear()
    while not nodes.servers[1].snapshots.sending.waiting:
        nodes.run_for(1)
    nodes.cut.add(3)


@pytest.mark.usefixtures("room_for_one_copy")
def test_without_a_majority_one_scan_serves_a_follower_that_leaves_again_and_again(nodes):
    begun = count_scans(nodes, for_ms=2 * KEEP_MS)
    nodes.down.add(2)
    for _ in range(2):
        let_3_ask_and_leave(nodes)
        nodes.run_for(KEEP_MS + 1000)
    assert has_full_snapshot(nodes.servers[1])
    nodes.run_for(2 * KEEP_MS)
    nodes.reconnect()
    assert (nodes.total_on(3), len(begun), nodes.call("pay", 0)) == (32, 1, 33)


@pytest.mark.thorough
@pytest.mark.usefixtures("room_for_one_copy")
def test_without_a_majority_a_snapshot_that_no_scan_has_passed_makes_room_for_one(nodes, events):
    nodes.first.snapshots.request()
    nodes.run_for(100)
    nodes.down.add(2)
    begun = count_scans(nodes)
    nodes.reconnect()
    assert (nodes.total_on(3), begun) == (11, []), "a backup may still read it"
    nodes.run_for(checkpoints.KEEP_MS + KEEP_MS)
    assert (nodes.total_on(3), len(begun), nodes.call("pay", 0)) == (32, 1, 33)
    nodes.kill_and_start(1)
    assert nodes.call("read") == 33


def test_a_scan_does_not_let_a_later_snapshot_pass(nodes):
    let_3_ask_and_leave(nodes)
    nodes.run_for(2 * KEEP_MS)
    nodes.call("pay", 0)
    nodes.damage(1)
    nodes.first.snapshots.request()
    nodes.run_for(100)
    nodes.down.add(2)
    nodes.reconnect()
    nodes.run_for(KEEP_MS)
    assert nodes.total_on(3) == 11


def test_a_scan_outlasts_a_command_that_keeps_the_leader_busy(nodes):
    begun = count_scans(nodes, for_ms=3 * KEEP_MS)
    nodes.reconnect()
    leader = nodes.first.user_code.scans
    leader.work(nodes.now_ms + 2 * KEEP_MS, refuse_clients=None)
    assert (len(begun), len(nodes.copies())) == (1, 1)


def test_a_leader_that_cannot_scan_says_so_and_sends(nodes, events):
    def failing(directory, on_progress):
        raise OSError("the scan ended with exit code -9")

    nodes.first.user_code.scans._scanner = failing
    nodes.reconnect()
    assert nodes.total_on(3) == 32
    assert "tables.not_scanned" in events


def test_a_scan_ends_and_leaves_no_copy_when_it_is_no_longer_wanted(nodes):
    def endless(directory, on_progress):
        while True:
            yield

    nodes.first.user_code.scans._scanner = endless
    nodes.reconnect()
    assert nodes.copies()
    assert nodes.call("pay", 0) == 33
    nodes.first.transfer(2, now_ms=nodes.now_ms)
    nodes.run_for(KEEP_MS + 1000)
    assert not nodes.copies()
    assert nodes.total_on(3) == 33


def test_the_status_names_each_step_before_the_transfer(nodes):
    nodes.cut.clear()
    seen = [nodes.preparation()]
    for _ in range(1000):
        nodes.run_for(1)
        seen.append(nodes.preparation())
    steps = [what for what, _ in groupby(found and found.what for found in seen)]
    assert [*filter(None, steps)] == ["scanning its tables", "writing a snapshot"]
    assert (steps[0], steps[-1], nodes.total_on(3)) == (None, None, 32)


@pytest.mark.parametrize("advances", [True, False])
def test_the_mark_of_a_scan_grows_only_while_it_advances(nodes, advances):
    def endless(directory, on_progress):
        while True:
            if advances:
                on_progress()
            yield

    nodes.first.user_code.scans._scanner = endless
    nodes.reconnect()
    before = nodes.preparation().mark
    nodes.run_for(100)
    assert before > 0, "the copy counts too"
    assert (nodes.preparation().mark > before) == advances


@pytest.mark.parametrize("damaged", [1, 2])
def test_no_client_gets_a_result_from_a_damaged_row_while_the_third_voter_is_away(nodes, damaged):
    nodes.damage(damaged)
    request = nodes.send("pay", 0)
    nodes.run_for(3000)
    assert (nodes.answers[request], nodes.exits) == ([], {})
    assert nodes.first.user_code.verifier.awaited_voters == [3]


@pytest.mark.parametrize("level", [7])
def test_below_level_8_no_member_is_asked(nodes, events):
    nodes.damage(1)
    nodes.reconnect()
    assert (nodes.exits, nodes.total_on(3)) == ({}, 1021)
