"""Watches through the gateway: ids, history, fragments, progress and slow clients."""

from itertools import count

import pytest

from zraft.etcd.rpc.messages import EventType, FilterType, pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PROGRESS = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
_numbers = count()


@pytest.fixture
def prefix():
    return b"%d/" % next(_numbers)


def put(client, key, value=b"v"):
    return client.call(pb.PutRequest(key=key, value=value)).header.revision


def everything_below(prefix):
    return {"key": prefix, "range_end": prefix[:-1] + b"0"}


def create(stream, **fields):
    stream.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields)))
    response = stream.receive()
    assert response.created
    assert not response.events
    return response


def test_ids_count_from_zero_around_those_that_the_client_chose(client, prefix):
    stream = client.watch()
    ids = [create(stream, key=prefix, watch_id=chosen).watch_id for chosen in (0, 1, 0)]
    assert ids == [0, 1, 2]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"key": b"b", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"key": b"a", "watch_id": 7}, "mvcc: duplicate watch ID provided on the WatchStream"),
    ],
)
def test_a_refused_watch_leaves_the_stream_open(client, prefix, fields, reason):
    stream = client.watch()
    create(stream, key=prefix, watch_id=7)
    refusal = create(stream, **fields)
    assert (refusal.watch_id, refusal.canceled, refusal.cancel_reason) == (-1, True, reason)
    put(client, prefix)
    assert stream.receive().watch_id == 7


def test_a_cancelled_watch_sends_nothing_more(client, prefix):
    stream = client.watch()
    for _ in range(2):
        create(stream, key=prefix)
    stream.send(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=0)))
    response = stream.receive()
    assert (response.watch_id, response.canceled) == (0, True)
    put(client, prefix)
    stream.send(PROGRESS)
    assert [stream.receive().watch_id for _ in range(2)] == [1, -1]


def test_watches_outlive_the_clients_last_request(client, prefix):
    stream = client.watch()
    stream.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=prefix)), is_last=True)
    assert stream.receive().created
    revision = put(client, prefix)
    assert stream.receive().events[0].kv.mod_revision == revision


def test_filters_and_a_start_in_the_future(client, prefix):
    stream, start = client.watch(), put(client, prefix) + 3
    create(stream, key=prefix, start_revision=start, filters=[FilterType.NOPUT], prev_kv=True)
    for value in (b"1", b"2"):
        client.call(pb.DeleteRangeRequest(key=prefix))
        put(client, prefix, value)
    (event,) = stream.receive().events
    assert (event.type, event.kv.mod_revision) == (EventType.DELETE, start)
    assert event.prev_kv.value == b"1"


def test_a_compacted_start_cancels_the_watch_without_events(client, prefix):
    first, second = put(client, prefix), put(client, prefix)
    client.call(pb.CompactionRequest(revision=second))
    stream = client.watch()
    for start in (1, first):
        create(stream, key=prefix, start_revision=start)
        end = stream.receive()
        assert (end.canceled, end.compact_revision, len(end.events)) == (True, second, 0)
    create(stream, key=prefix, start_revision=second)
    assert stream.receive().events[0].kv.mod_revision == second


@pytest.mark.parametrize("fragment", [False, True])
def test_a_revision_is_one_message_unless_the_client_takes_fragments(client, prefix, fragment):
    keys = [prefix + b"%d" % number for number in range(8)]
    for key in keys:
        put(client, key, bytes(500_000))
    stream = client.watch()
    create(stream, **everything_below(prefix), prev_kv=True, fragment=fragment)
    client.call(pb.DeleteRangeRequest(**everything_below(prefix)))
    responses = [stream.receive()]
    while responses[-1].fragment:
        responses.append(stream.receive())
    assert [len(one.events) for one in responses] == ([3, 3, 2] if fragment else [8])
    assert [event.prev_kv.key for one in responses for event in one.events] == keys


@pytest.mark.thorough
def test_progress_comes_after_all_events_up_to_it_and_before_all_later_ones(client, prefix):
    stream = client.watch()
    for _ in range(3):
        start = create(stream, **everything_below(prefix)).header.revision
    seen = dict.fromkeys(range(3), start)
    for _ in range(20):
        acknowledged = put(client, prefix + b"a")
        writes = [client.begin(pb.PutRequest(key=prefix + b"b")) for _ in range(5)]
        stream.send(PROGRESS)
        while (response := stream.receive()).watch_id != -1:
            for event in response.events:
                assert event.kv.mod_revision == seen[response.watch_id] + 1
                seen[response.watch_id] += 1
        assert response.header.revision >= acknowledged
        assert {*seen.values()} == {response.header.revision}
        for write in writes:
            write.result()


def test_progress_covers_changes_outside_of_the_watched_range(client, prefix):
    stream = client.watch()
    create(stream, key=prefix)
    revision = put(client, b"elsewhere")
    stream.send(PROGRESS)
    response = stream.receive()
    assert (response.watch_id, response.header.revision) == (-1, revision)


def test_no_progress_is_reported_below_the_start_of_a_watch(client, prefix):
    stream = client.watch()
    create(stream, key=prefix, start_revision=put(client, prefix) + 2)
    stream.send(PROGRESS)
    assert create(stream, key=b"another").watch_id == 1  # and not -1


@pytest.mark.thorough
def test_an_idle_watch_gets_progress_if_it_asked_for_it(client, prefix):
    stream = client.watch()
    create(stream, key=prefix)
    create(stream, key=prefix, progress_notify=True)
    revision = put(client, b"elsewhere")
    response = stream.receive()
    assert (response.watch_id, response.header.revision, len(response.events)) == (1, revision, 0)


def test_a_client_that_reads_late_gets_every_event_once_and_delays_no_other_call(client, prefix):
    stream = client.watch()
    for _ in range(4):
        create(stream, **everything_below(prefix))
    revisions = [put(client, prefix + b"k", bytes(100_000)) for _ in range(40)]
    seen = {watch_id: [] for watch_id in range(4)}
    while sum(map(len, seen.values())) < 4 * len(revisions):
        response = stream.receive()
        seen[response.watch_id] += [event.kv.mod_revision for event in response.events]
    assert [*seen.values()] == 4 * [revisions]
