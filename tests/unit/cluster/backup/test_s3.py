"""A bucket whose server fails, is silent or slow, or lacks a feature."""

import contextlib
import os
import random
from types import SimpleNamespace

import pytest

from tests.support.faulty_s3 import URL, Request, faulty_s3
from tests.support.s3 import start_obstore
from zraft.cluster.backup.continuous import background, s3
from zraft.cluster.backup.continuous.destinations import FETCH_TIMEOUT_MS, open_destination
from zraft.errors import StorageError

MIB, MINUTE_MS = 1 << 20, 60_000


@pytest.fixture(scope="module", autouse=True)
def obstore_runs():
    start_obstore()


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(s3, "RETRIES", 0)  # obstore's own take real time
    with faulty_s3() as running:
        yield running


@pytest.fixture
def time(monkeypatch):
    """The bucket's clock. Only its pauses and the test move it."""
    fake = SimpleNamespace(ms=0, now_ms=lambda: fake.ms)
    fake.pause = lambda ms: setattr(fake, "ms", fake.ms + ms)
    monkeypatch.setattr(s3, "clock", fake)
    monkeypatch.setattr(background, "clock", fake)
    monkeypatch.setattr(background, "POLL_S", 0.005)
    return fake


def patient(warnings):
    return open_destination(URL, timeout_ms=FETCH_TIMEOUT_MS, on_retry=warnings.append)


def in_pieces(content):
    return lambda: (content[at : at + MIB] for at in range(0, len(content), MIB))


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    [
        lambda request: request.refuse(503, "SlowDown"),
        lambda request: request.refuse(429, "TooManyRequests"),
        lambda request: request.refuse(400, "RequestTimeout"),
        lambda request: True,
    ],
    ids=["503", "429", "400", "hangs up"],
)
def test_a_read_outlasts_a_bad_hour_and_warns_once_a_minute(server, time, fault):
    server.objects["prod/file"], warnings = b"content", []
    server.fault = lambda request: time.ms < 60 * MINUTE_MS and fault(request)
    assert list(patient(warnings).get("file")) == [b"content"]
    assert 50 <= len(warnings) <= 61
    assert warnings[0].endswith("; trying again for 2h00m")


@pytest.mark.slow
def test_a_read_gives_up_at_its_timeout_and_does_not_blame_the_key(server, time):
    server.fault = lambda request: request.refuse(503, "SlowDown")
    with pytest.raises(StorageError) as failure:
        open_destination(URL, timeout_ms=5 * MINUTE_MS, on_retry=[].append).paths()
    assert 4 * MINUTE_MS < time.ms <= 5 * MINUTE_MS
    assert "key" not in str(failure.value.try_)
    assert "--timeout" in str(failure.value.try_)


@pytest.mark.parametrize("status", [403, 404, 501])
def test_a_refusal_is_not_repeated(server, time, status):
    server.fault = lambda request: request.refuse(status, "Never")
    with pytest.raises(StorageError, match="cannot read"):
        list(patient([]).get("file"))
    assert len(server.requests) == 1


def test_only_a_server_that_has_answered_is_waited_for(server, time):
    known = patient(warnings := [])
    server.objects["prod/file"] = b""
    assert known.paths() == ["file"]
    server.shutdown()
    server.server_close()
    with pytest.raises(StorageError, match="cannot list"):
        patient(warnings).paths()
    assert (warnings, time.ms) == ([], 0)
    time.pause = lambda _: setattr(time, "ms", time.ms + 60 * MINUTE_MS)
    with pytest.raises(StorageError, match="cannot list"):
        known.paths()
    assert warnings[0].startswith(f"{URL}: no connection to {os.environ['AWS_ENDPOINT_URL']}")


@pytest.mark.slow
@pytest.mark.parametrize("stalls", [False, True])
def test_a_broken_download_goes_on_where_it_was(server, time, stalls):
    content = server.objects["prod/file"] = random.Random(1).randbytes(3 * MIB + 5)

    def breaks(request):
        request.download(cut_at=500_000)
        # The clock runs until the client has given this request up.
        while stalls and server.requests[-1] is request and not server.is_over.wait(0.02):
            time.pause(20_000)
        return True

    server.fault = breaks
    assert b"".join(patient([]).get("file")) == content
    assert 7 <= len(server.requests) <= 20


def test_a_broken_listing_goes_on_where_it_was(server, time):
    paths = [f"{number:04}" for number in range(2500)]
    server.objects = {f"prod/{path}": b"" for path in paths}
    server.fault = lambda request: "continuation-token" in request.query and request.refuse(500, "")
    assert patient([]).paths() == paths


CALLS = {
    "paths": lambda bucket: bucket.paths(),
    "exists": lambda bucket: bucket.exists("file"),
    "get": lambda bucket: list(bucket.get("file")),
    "put": lambda bucket: bucket.put("file", bytes(MIB)),
    "put in parts": lambda bucket: bucket.put("file", in_pieces(b"content")),
    "delete": lambda bucket: bucket.delete(["file"]),
}


@pytest.mark.slow
@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("stops", [False, True])
def test_silence_ends_each_call_at_the_timeout_or_soon_after_a_stop(
    server, monkeypatch, call, stops
):
    monkeypatch.setattr(s3, "STOP_AFTER_MS", 150)
    server.fault = Request.stay_silent
    bucket = open_destination(URL, timeout_ms=30_000 if stops else 150, should_stop=lambda: stops)
    with pytest.raises(StorageError) as failure:
        CALLS[call](bucket)
    assert failure.value.why == "no progress for 150ms"
    assert ("--timeout" in str(failure.value.try_)) != stops


@pytest.mark.slow
@pytest.mark.parametrize("arrives", [True, False])
def test_a_part_may_outlast_the_timeout_while_s3_answers_but_not_forever(
    server, monkeypatch, arrives
):
    def slow(request):
        def has_waited():
            return arrives and sum(one.command == "HEAD" for one in server.requests) >= 3

        while request.command == "PUT" and not has_waited():
            if server.is_over.wait(0.01):
                return True
        return False

    if not arrives:
        monkeypatch.setattr(s3, "SLOWEST_BYTES_PER_MS", s3.IN_FLIGHT_BYTES // 800)
    server.fault = slow
    with contextlib.nullcontext() if arrives else pytest.raises(StorageError, match="cannot write"):
        open_destination(URL, timeout_ms=1_200).put("file", in_pieces(b"content"))
    assert bool(server.objects) == arrives


@pytest.mark.slow
def test_a_part_that_fails_after_a_slow_way_is_sent_again(server):
    def fails_late(request):
        if [one for one in server.requests if one.command == "PUT"] != [request]:
            return False
        while sum(one.command == "HEAD" for one in server.requests) < 3:  # each half a timeout
            if server.is_over.wait(0.01):
                break
        return request.refuse(500, "InternalError")

    server.fault = fails_late
    open_destination(URL, timeout_ms=1_200).put("file", in_pieces(b"content"))
    assert server.objects == {"prod/file": b"content"}


def refuses_without_checksum(request):
    is_bare = request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers
    message = "Content-MD5 OR x-amz-checksum- HTTP header is required"
    return is_bare and request.refuse(400, "InvalidRequest", message)


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 27 * MIB])
@pytest.mark.parametrize("form", [bytes, in_pieces])
def test_a_bucket_with_object_lock_gets_checksums(server, size, form):
    server.fault, content = refuses_without_checksum, random.Random(size).randbytes(size)
    open_destination(URL).put("file", form(content))
    assert server.objects["prod/file"] == content


@pytest.mark.slow
def test_an_upload_that_is_refused_late_is_repeated_from_its_beginning(server):
    content, bucket = random.Random(1).randbytes(32 * MIB), open_destination(URL)
    server.fault = lambda request: (
        request.query.get("partNumber") == "6" and refuses_without_checksum(request)
    )
    bucket.put("file", in_pieces(content))
    assert server.objects["prod/file"] == content


def test_other_buckets_get_no_checksums(server):
    open_destination(URL).put("file", b"content")
    assert not [name for name in server.requests[0].headers if "checksum" in name]


def test_an_error_of_the_content_ends_an_upload(server):
    def unreadable():
        yield b"beginning"
        raise StorageError("cannot read the backup")

    with pytest.raises(StorageError, match="cannot read the backup"):
        open_destination(URL).put("file", unreadable)
    assert not server.objects


def test_files_are_deleted_one_by_one_where_they_must_be(server):
    server.objects = {f"prod/chain/{number}": b"" for number in range(4)}
    open_destination(URL).delete([f"chain/{number}" for number in range(3)])
    assert [*server.objects] == ["prod/chain/3"]


def test_an_object_whose_name_stops_the_listing_is_named(server, time):
    server.objects["prod//my notes.txt"] = b""
    with pytest.raises(StorageError) as failure:
        patient([]).paths()
    assert failure.value.why.startswith('the object "prod//my notes.txt" ')
    assert "rename or delete" in str(failure.value.try_)
