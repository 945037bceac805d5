"""The header filter: which frames are accepted, and the counter of each refusal."""

from typing import Any

import msgpack
import pytest

from zraft.core.messages import RequestVote
from zraft.protocol import entries, wire
from zraft.transport.filter import DroppedFrame, HeaderFilter

CLUSTER = b"cluster8"
ME, PEER, STRANGER = 1, 2, 77


def make_filter() -> HeaderFilter:
    return HeaderFilter(me=ME, cluster=CLUSTER, peers={PEER: "", 3: ""}, lane=0)


def frame(
    *, src: int = PEER, dst: int = ME, incarnation: int = 5, epoch: int = 1, **changes: Any
) -> bytes:
    fields: dict[str, Any] = {"lane": 0, "cluster": CLUSTER, "seq": 100, "heard": 0}
    message = RequestVote(src, dst, 1, False, 1, 0, 0)
    return wire.encode_message(message, incarnation=incarnation, epoch=epoch, **(fields | changes))


def check(filter_: HeaderFilter, *parts: bytes) -> str:
    """Return "accepted" or the counter of the refusal."""
    result = filter_.check([b"\0conn", *parts])
    return result.counter if isinstance(result, DroppedFrame) else "accepted"


def newer_version() -> bytes:
    fields = msgpack.unpackb(frame())
    packed: bytes = msgpack.packb([fields[0] + 1, *fields[1:]])
    return packed


@pytest.mark.parametrize(
    ("parts", "counter"),
    [
        ((), "dropped_parts"),
        ((b"", frame()), "dropped_parts"),
        ((b"a", b"b", b"c", b"d", b"e"), "dropped_parts"),
        ((b"\xc6" + bytes(entries.MAX_FRAME_BYTES),), "dropped_size"),
        ((b"hello",), "dropped_garbage"),
        ((b"\x91" * 500,), "dropped_garbage"),
        ((newer_version(),), "dropped_version"),
        ((frame(cluster=b"another8"),), "dropped_cluster"),
        ((frame(dst=3),), "dropped_dst"),
        ((frame(src=STRANGER),), "dropped_src"),
        ((frame(src=ME),), "dropped_src"),
        ((frame(lane=1),), "dropped_lane"),
        ((frame(),), "accepted"),
    ],
)
def test_each_reason_to_drop_has_its_own_counter(parts: tuple[bytes, ...], counter: str) -> None:
    """The first rule that a frame breaks names the counter."""
    assert check(make_filter(), *parts) == counter


def test_a_refused_frame_leaves_no_trace() -> None:
    """A frame of another cluster can not make the real peer's frames look old."""
    filter_ = make_filter()
    check(filter_, frame(cluster=b"another8", incarnation=999, seq=1 << 60))
    check(filter_, frame(dst=3, incarnation=999, seq=1 << 60))
    assert filter_.incarnation(PEER) == 0
    assert filter_.heard(PEER) == 0
    assert check(filter_, frame()) == "accepted"


def test_older_lives_and_sockets_of_a_peer_are_stale() -> None:
    """After (incarnation 5, epoch 2) was heard, everything below it is dropped."""
    filter_ = make_filter()
    assert check(filter_, frame(incarnation=5, epoch=2)) == "accepted"
    assert check(filter_, frame(incarnation=5, epoch=1)) == "dropped_stale"
    assert check(filter_, frame(incarnation=4, epoch=9)) == "dropped_stale"
    assert check(filter_, frame(incarnation=5, epoch=2)) == "accepted"
    assert check(filter_, frame(incarnation=6, epoch=1)) == "accepted"
    assert check(filter_, frame(incarnation=5, epoch=2)) == "dropped_stale"
    assert filter_.incarnation(PEER) == 6


def test_staleness_is_per_peer() -> None:
    """One peer's restarts say nothing about another."""
    filter_ = make_filter()
    assert check(filter_, frame(src=PEER, incarnation=9)) == "accepted"
    assert check(filter_, frame(src=3, incarnation=1)) == "accepted"


def test_duplicates_and_reordered_frames_pass() -> None:
    """`seq` is not part of the filter, or faults that double and reorder would test nothing."""
    filter_ = make_filter()
    for seq in (100, 102, 101, 101, 1):
        assert check(filter_, frame(seq=seq)) == "accepted"
    assert filter_.heard(PEER) == 102


def test_only_a_lower_incarnation_is_reported_as_outdated() -> None:
    """An older epoch is a replaced socket; an older incarnation may be a rolled-back disk."""
    filter_ = make_filter()
    check(filter_, frame(incarnation=5, epoch=2))
    socket, disk = (filter_.check([b"c", frame(incarnation=life, epoch=1)]) for life in (5, 4))
    assert socket == DroppedFrame("dropped_stale", PEER)
    assert disk == DroppedFrame("dropped_stale", PEER, old_incarnation=4)


def test_of_two_processes_with_one_boot_count_the_first_is_heard() -> None:
    """Whatever its number; a copy of a directory from before 0.3.0 is found, too."""
    for first, second in ((7, 8), (8, 7), (0, 7)):
        filter_ = make_filter()
        known, copy = wire.first_epoch(first), wire.first_epoch(second)
        assert check(filter_, frame(epoch=known)) == "accepted"
        assert filter_.check([b"c", frame(epoch=copy)]) == DroppedFrame(
            "dropped_copy", PEER, process=second
        )
        assert check(filter_, frame(epoch=known + 1)) == "accepted", "a new socket"
        assert check(filter_, frame(incarnation=6, epoch=copy)) == "accepted", "a new process"


def provisional(incarnation, process):
    epoch = wire.first_epoch(process)
    return frame(incarnation=incarnation, epoch=epoch, seq=(incarnation << 32) - 9)


def test_a_provisional_process_is_checked_against_the_record_and_does_not_change_it():
    filter_ = make_filter()
    check(filter_, frame(incarnation=5))
    for incarnation, process in ((7, 1), (6, 3), (6, 5)):
        assert check(filter_, provisional(incarnation, process)) == "accepted"
        assert (filter_.incarnation(PEER), filter_.recorded_incarnation(PEER)) == (incarnation, 5)
    assert check(filter_, provisional(5, 7)) == "dropped_copy"
    assert check(filter_, provisional(4, 7)) == "dropped_stale"
    assert check(filter_, frame(incarnation=5, seq=101)) == "accepted"
    assert (filter_.incarnation(PEER), filter_.heard(PEER)) == (5, 101)


def test_a_late_provisional_frame_leaves_its_process_on_record():
    filter_ = make_filter()
    check(filter_, frame(incarnation=5, epoch=wire.first_epoch(7), seq=5 << 32))
    assert check(filter_, provisional(5, 7)) == "accepted"
    assert check(filter_, provisional(5, 9)) == "dropped_copy"


def test_what_was_heard_of_a_process_says_nothing_about_the_next_one() -> None:
    """Our header acknowledges what the present process has sent, even if its count is lower."""
    filter_ = make_filter()
    check(filter_, frame(incarnation=5, seq=1000))
    check(filter_, frame(incarnation=6, seq=10))
    assert filter_.heard(PEER) == 10
