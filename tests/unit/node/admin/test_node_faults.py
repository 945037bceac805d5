"""The faults of one node's disk and clocks, in this process and on a clock that the test moves."""

import errno
import os
import signal
import time

import msgspec
import pytest

from zraft import clock
from zraft.errors import ConfigError, ControlError
from zraft.faults.files import OPERATIONS
from zraft.faults.links import LinkFaultSet
from zraft.faults.node_faults import AT_START, LEASE_MS, RECORD
from zraft.node.admin.faults import LinkFaults
from zraft.node.admin.node_faults import NodeFaults
from zraft.protocol.node import FaultRule
from zraft.storage.files import OS_FILES, Files, write_new_file
from zraft.system.files import fdatasync
from zraft.system.signals import POWER_SIGNAL

START_MS = 1_000_000


class Host:
    """The true time. Sleeping moves it."""

    now_ms = START_MS

    def pass_time(self, ms):
        self.now_ms += round(ms)


@pytest.fixture
def host(monkeypatch):
    host = Host()
    # Outside the block: a test that patches it again would otherwise restore ours for all time.
    monkeypatch.setattr(clock, "pause", host.pass_time)
    with monkeypatch.context() as patch:
        patch.setattr(time, "clock_gettime_ns", lambda _: host.now_ms * 1_000_000)
        patch.setattr(time, "time_ns", lambda: host.now_ms * 1_000_000)
        yield host


@pytest.fixture
def node(tmp_path, host):
    node = NodeFaults(tmp_path / "n1", OS_FILES)
    yield node
    node.hold([])
    clock.replace(loop_ns=None, wall_ns=None)


def rule(kind, id_="f1", nodes=("n1",), **fields):
    return FaultRule(kind=kind, id=id_, links=[], nodes=[*nodes], **fields)


def elapsed_ms():
    return clock.now_ms() - START_MS, clock.wall_time_ns() // 1_000_000 - START_MS


def test_every_operation_of_the_file_system_has_been_considered():
    assert {name for name in vars(Files) if not name.startswith("_")} == {*OPERATIONS}


def test_without_a_fault_a_write_is_the_bare_system_call(node):
    files = node.files
    assert (files.pwrite, files.fdatasync) == (os.pwrite, fdatasync)
    node.hold([rule("track-writes"), rule("disk-full", "f2", on=["write"])])
    assert files.pwrite != os.pwrite
    node.hold([rule("disk-full", nodes=["n2"], on=["write"])])
    assert (files.pwrite, files.fdatasync) == (os.pwrite, fdatasync)
    assert signal.getsignal(POWER_SIGNAL) is signal.SIG_DFL


@pytest.mark.parametrize(
    ("kind", "on", "number", "left"),
    [("disk-full", "write", errno.ENOSPC, []), ("disk-error", "sync", errno.EIO, [b"data"])],
)
def test_a_failing_disk_names_its_fault_and_counts_it(node, tmp_path, kind, on, number, left):
    rules = [rule(kind, on=[on])]
    node.hold(rules)
    with pytest.raises(OSError, match="injected by fault f1") as raised:
        write_new_file(node.files, tmp_path / "f", b"data")
    assert raised.value.errno == number
    assert [node.files.read(path) for path in tmp_path.iterdir()] == left
    assert node.hold(rules) == {"f1": 1}


def test_a_slow_disk_blocks_but_not_beyond_the_end_of_the_fault(node, host, tmp_path):
    events = []
    node.hold([rule("disk-slow", on=["sync"], delay_ms=400, until_ms=START_MS + 500)])
    node.report_to(lambda event, **fields: events.append((event, fields["rule"])))
    times = []
    for _ in range(3):
        write_new_file(node.files, tmp_path / "f", b"data")
        times.append(host.now_ms - START_MS)
    assert times == [400, 500, 500]
    node.expire()
    text = "disk-slow n1 400ms on sync"
    assert events == [("fault.injected", text), ("fault.cleared", text)]


def test_a_slow_disk_takes_its_whole_delay_if_it_begins_within_a_millisecond(
    node, monkeypatch, tmp_path
):
    def sleep_a_little_longer(ms):
        times_ns.append(times_ns[-1] + round(ms * 1e6) + 200_000)

    times_ns = [START_MS * 1_000_000 + 900_000]
    monkeypatch.setattr(clock, "host_now_ns", lambda: times_ns[-1])
    monkeypatch.setattr(clock, "pause", sleep_a_little_longer)
    node.hold([rule("disk-slow", on=["sync"], delay_ms=400)])
    write_new_file(node.files, tmp_path / "f", b"data")
    assert times_ns[-1] - times_ns[0] == 400_200_000


def test_a_blocked_node_reads_that_its_fault_is_healed(node, host, tmp_path):
    record = tmp_path / "faults.json"
    record.write_text('{"healed": ["f1"]}')
    node.inherit({RECORD: str(record)})
    rules = [rule("disk-slow", id_, on=["sync"], delay_ms=5_000) for id_ in ("f1", "f2")]
    times = []
    for _ in range(2):
        node.hold(rules)  # a list that was sent before the heal
        write_new_file(node.files, tmp_path / "f", b"data")
        times.append(host.now_ms - START_MS)
    assert times == [5_100, 10_100]


def test_a_past_time_of_a_faulty_clock_is_converted_to_the_hosts(node, host):
    moments = []
    for rules in (
        [],
        [rule("clock", clock_rate=4, jump_ms=60_000)],
        [rule("clock", "f2", clock_rate=0.5)],
        [],
    ):
        node.hold(rules)
        host.pass_time(100)
        moments.append((clock.now_ms(), host.now_ms))
        host.pass_time(100)
    assert [(shown, node.clocks.host_ms(shown)) for shown, _ in moments] == moments


def test_a_seed_chooses_the_same_operations_again(node, host, tmp_path):
    (tmp_path / "f").touch()

    def delays(seed):
        node.hold([])
        node.hold([rule("disk-slow", on=["read"], delay_ms=9, jitter_ms=5, rate=0.5, seed=seed)])
        began_ms = host.now_ms
        return [node.files.read(tmp_path / "f") or host.now_ms - began_ms for _ in range(30)]

    assert delays(1) == delays(1) != delays(2)


def test_the_loops_clock_never_goes_back_and_the_wall_clock_returns(node, host):
    node.hold([rule("clock", clock_rate=1.5, jump_ms=10_000)])
    host.pass_time(100)
    assert elapsed_ms() == (10_150, 10_150)
    node.hold([])
    host.pass_time(100)
    assert elapsed_ms() == (10_250, 200)
    node.hold([rule("clock", "f2", jump_ms=-5_000)])
    assert elapsed_ms() == (10_250, -4_800)
    assert clock.host_now_ms() == START_MS + 200


@pytest.mark.parametrize(("only", "shown"), [("loop", (700, 100)), ("wall", (100, 700))])
def test_one_clock_can_break_alone(node, host, only, shown):
    node.hold([rule("clock", clock_rate=2, jump_ms=500, only=only)])
    host.pass_time(100)
    assert elapsed_ms() == shown


def test_a_fault_that_is_renewed_or_returns_does_not_jump_again(node):
    rules = [rule("clock", jump_ms=1_000)]
    for held in (rules, rules, [], rules):
        node.hold(held)
    assert elapsed_ms() == (1_000, 1_000)


def test_a_link_fault_keeps_its_real_duration_under_a_clock_fault(node, host):
    links = LinkFaultSet()
    faults = LinkFaults(
        links, lambda *_, **__: None, me="n1", names={2: "n2"}, loop_ms=node.clocks.loop_ms
    )
    node.on_clock_change.append(faults.follow_clock)
    cut = FaultRule(kind="one-way", id="f9", links=[("n1", "n2")], until_ms=START_MS + 100)
    faults.hold([cut], clock.now_ms())
    node.hold([rule("clock", clock_rate=3, jump_ms=60_000)])
    host.pass_time(99)
    assert not links.expire(clock.now_ms())
    assert faults.hold([cut], clock.now_ms()) == {"f9": 0}
    host.pass_time(1)
    assert links.expire(clock.now_ms())


@pytest.mark.parametrize(
    "wrong",
    [
        rule("clock"),
        rule("clock", clock_rate=0),
        rule("clock", clock_rate=float("nan")),
        rule("clock", clock_rate=101),
        rule("clock", jump_ms=-1, only="loop"),
        rule("clock", jump_ms=1 << 60),
        rule("disk-slow", on=["sync"]),
        rule("disk-slow", on=["sync"], delay_ms=60_001),
        rule("disk-error"),
        rule("disk-rot", on=["read"]),
        rule("disk-error", on=["sync"], rate=0),
    ],
)
def test_an_impossible_fault_is_refused_and_changes_nothing(node, wrong):
    node.hold([rule("track-writes", "f0")])
    with pytest.raises(ControlError):
        node.hold([wrong])
    assert [status.id for status in node.statuses()] == ["f0"]


def test_a_scripts_fault_outlasts_a_slow_start_by_one_lease(node, host):
    leased = rule("disk-full", on=["write"], lease_until_ms=START_MS + LEASE_MS)
    timed = rule("disk-full", "f2", on=["write"], until_ms=START_MS + LEASE_MS)
    host.pass_time(5 * LEASE_MS)
    node.inherit({AT_START: msgspec.json.encode([leased, timed]).decode()})
    assert [status.id for status in node.statuses()] == ["f1"]
    host.pass_time(LEASE_MS)
    node.expire()
    assert node.statuses() == []


@pytest.mark.parametrize("name", ["node.json", "progress.json"])
def test_a_power_cut_spares_no_note_of_a_node(node, tmp_path, monkeypatch, name):
    monkeypatch.setattr(os, "kill", lambda _pid, _signal: None)
    path, left = tmp_path / "n1" / name, set()
    path.parent.mkdir()
    for seed in range(1, 40):
        path.write_bytes(b"{}")
        node.hold([rule("track-writes", f"f{seed}", seed=seed)])
        signal.raise_signal(POWER_SIGNAL)
        node.hold([])
        left.add(path.read_bytes() if path.exists() else None)
    assert left == {b"{}", b"{", b"", b"\0\0", None}


@pytest.mark.portable
def test_tracking_writes_leaves_the_timer_of_queries_alone(node):
    handler = signal.getsignal(signal.SIGVTALRM)
    node.hold([rule("track-writes")])
    assert signal.getsignal(signal.SIGVTALRM) is handler


def test_a_garbled_list_of_faults_at_the_start_is_explained(node):
    with pytest.raises(ConfigError, match=AT_START):
        node.inherit({AT_START: "yes"})
