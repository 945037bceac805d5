"""The gateway's own framing and JSON handling, under generated and damaged input, in one process.

The gateway is real down to its transport. Its methods echo, so that every fault is one of framing.
"""

import base64
import gzip
import itertools
import json

import pytest
from google.protobuf import json_format
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.etcd.in_process import serve
from zraft.etcd.http.http1 import Http1Connection
from zraft.etcd.http.http2 import Http2Connection
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.messages import pb
from zraft.etcd.wire import json_api

quick = settings(derandomize=True, max_examples=80, deadline=None)


def damaged(data, edits):
    data = bytearray(data)
    for place, length, new in edits:
        start = place % len(data) if data else 0
        data[start : start + length] = new
    return bytes(data)


cuts = st.lists(st.integers(0, 2000), max_size=8)
edits = st.lists(
    st.tuples(st.integers(0, 2000), st.integers(0, 2), st.binary(max_size=2)),
    min_size=1,
    max_size=3,
)
puts = st.builds(
    pb.PutRequest,
    key=st.binary(max_size=20),
    value=st.binary(max_size=50),
    lease=st.integers(-(1 << 63), (1 << 63) - 1),
)

# gRPC and HTTP/2


def frame(message, *, compressed=False):
    data = message.SerializeToString()
    data = gzip.compress(data, mtime=0) if compressed else data
    return bytes([compressed]) + len(data).to_bytes(4) + data


def open_call(client, stream_id, path="/t/All"):
    head = {":method": "POST", ":scheme": "http", ":path": path}
    head[":authority"] = "#initially=[127.0.0.1:2379]"  # invalid, as from etcd's Go client 3.5.0
    head |= {"content-type": "application/grpc", "grpc-encoding": "gzip"}
    client.send_headers(stream_id, head.items())


def new_client():
    client = H2Connection(H2Configuration(client_side=True))
    client.initiate_connection()
    return client


def call(body, cuts=()):
    """Return the body and the status with which the streaming echo answers."""
    client = new_client()
    open_call(client, 1)
    places = sorted({0, len(body), *(cut % (len(body) + 1) for cut in cuts)})
    for start, end in itertools.pairwise(places):
        client.send_data(1, body[start:end], pad_length=start % 3 or None)
    client.end_stream(1)
    answer = client.receive_data(serve(Http2Connection, client.data_to_send(), cuts))
    headers = dict(pair for event in answer for pair in getattr(event, "headers", ()))
    data = b"".join(event.data for event in answer if isinstance(event, events.DataReceived))
    return data, int(headers[b"grpc-status"])


@pytest.mark.slow
@quick
@given(st.lists(st.tuples(puts, st.booleans()), max_size=4), cuts)
def test_grpc_messages_survive_any_cutting(messages, cuts):
    body = b"".join(frame(message, compressed=flag) for message, flag in messages)
    assert call(body, cuts) == (b"".join(frame(message) for message, _ in messages), 0)


@pytest.mark.slow
@quick
@given(puts, puts, st.booleans(), edits, cuts)
def test_a_damaged_grpc_message_gets_a_status_and_spares_the_one_before(
    first, second, compressed, edits, cuts
):
    body = frame(first) + damaged(frame(second, compressed=compressed), edits)
    data, status = call(body, cuts)
    assert data.startswith(frame(first))
    assert status in {0, Code.INTERNAL, Code.RESOURCE_EXHAUSTED}


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"\0\xff\xff\xff\xff", Code.RESOURCE_EXHAUSTED),
        (frame(pb.PutRequest(value=bytes(1 << 20)), compressed=True), Code.RESOURCE_EXHAUSTED),
        (frame(pb.PutRequest(value=bytes(1001)), compressed=True), Code.RESOURCE_EXHAUSTED),
        (frame(pb.PutRequest(key=b"cut"))[:-1], Code.INTERNAL),
    ],
    ids=["announced", "large compressed", "large inflated", "cut short"],
)
def test_bad_grpc_frames_are_refused(body, status):
    assert call(body) == (b"", status)


steps = st.lists(
    st.tuples(st.sampled_from("open open data data end reset window ping goaway".split()), puts),
    max_size=12,
)


@pytest.mark.slow
@quick
@given(steps, st.one_of(st.just([]), edits), cuts)
def test_any_http2_conversation_is_survived(steps, edits, cuts):
    client, sending, data = new_client(), [], b""
    for number, (step, message) in enumerate(steps):
        if step == "open":
            sending.append(2 * number + 1)
            open_call(client, sending[-1], ("/t/All", "/t/One", "/t/None")[message.lease % 3])
        elif step == "ping":
            client.ping(bytes(8))
        elif step == "goaway":  # h2 would send nothing after one of its own
            data += client.data_to_send() + b"\0\0\x08\x07" + bytes(13)
        elif sending:
            stream_id = sending[message.lease % len(sending)]
            if step == "data":
                client.send_data(stream_id, frame(message))
            elif step == "window":
                client.increment_flow_control_window(1 + message.lease % 1000, stream_id)
            else:
                (client.end_stream if step == "end" else client.reset_stream)(stream_id)
                sending.remove(stream_id)
    answer = serve(Http2Connection, damaged(data + client.data_to_send(), edits), cuts)
    while answer:  # whole frames, and never the error after which gRPC repeats a call
        end = 9 + int.from_bytes(answer[:3])
        assert len(answer) >= end
        assert (answer[3], answer[9:end]) != (3, (7).to_bytes(4))
        answer = answer[end:]


# JSON and HTTP/1.1


def post(path, body, *, chunked=False):
    head = b"POST %s HTTP/1.1\r\nHost: localhost\r\n" % path
    if chunked:
        chunk = b"%x\r\n%s\r\n" % (len(body), body) if body else b""
        return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunk + b"0\r\n\r\n"
    return head + b"Content-Length: %d\r\n\r\n%s" % (len(body), body)


def as_json(message):
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


@pytest.mark.slow
@quick
@given(
    st.lists(st.tuples(puts, st.text('{}"\\é', max_size=6)), min_size=1, max_size=4),
    st.sampled_from(["", "\n", " \r\n"]),
    st.booleans(),
    cuts,
)
def test_json_objects_survive_any_cutting(messages, gap, chunked, cuts):
    documents = [{**as_json(message), "unknown": {"a": text}} for message, text in messages]
    body = "".join(gap + json.dumps(one, ensure_ascii=False) for one in documents) + gap
    answer = serve(Http1Connection, post(b"/v3/all", body.encode(), chunked=chunked), cuts)
    results = [json.loads(line) for line in answer.splitlines() if line.startswith(b"{")]
    assert results == [{"result": as_json(message)} for message, _ in messages]
    assert answer.endswith(b"0\r\n\r\n")


@pytest.mark.slow
@quick
@given(st.lists(st.tuples(puts, st.booleans()), min_size=1, max_size=3), cuts)
def test_pipelined_requests_are_answered_in_order(messages, cuts):
    data = b"".join(post(b"/v3/one", json_api.dump(as_json(m)), chunked=c) for m, c in messages)
    answers = serve(Http1Connection, data, cuts).split(b"HTTP/1.1 200 OK")[1:]
    bodies = [json.loads(answer.partition(b"\r\n\r\n")[2]) for answer in answers]
    assert bodies == [as_json(message) for message, _ in messages]


@pytest.mark.parametrize(
    ("sent", "status", "body"),
    [
        (post(b"/v3beta/one", b""), 200, b"{}"),
        (post(b"/v3/one", b'{"lease":7}').replace(b"POST", b"GET"), 200, b'{"lease":"7"}'),
        (post(b"/v3/one", b'{"prevKv":true,"lease":"0"}'), 200, b'{"prev_kv":true}'),
        (post(b"/v3/one", b"[]"), 400, b'"code":3,"message":"a PutRequest must be a JSON object"}'),
        (post(b"/v3/all", b"").replace(b"Host", b"Upgrade: websocket\r\nHost"), 501, b'gRPC"}'),
    ],
    ids=["empty body", "GET", "spellings", "error", "WebSocket"],
)
def test_json_has_the_forms_of_etcd(sent, status, body):
    answer = serve(Http1Connection, sent)
    assert answer.startswith(b"HTTP/1.1 %d" % status)
    assert answer.endswith(body)


heads = st.tuples(
    st.sampled_from([b"POST", b"GET", b"HEAD", b"CONNECT", b"PUT"]),
    st.sampled_from([b"/v3/one", b"/v3/all", b"/v3/none", b"/", b"*"]),
    st.sampled_from(
        [
            b"HTTP/1.0",
            b"HTTP/1.1",
            b"HTTP/1.1\r\nConnection: close",
            b"HTTP/1.1\r\nExpect: 100-continue",
            b"HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket",
            b"HTTP/1.1\r\nContent-Type: application/grpc",
        ]
    ),
)


@pytest.mark.slow
@settings(quick, max_examples=150)
@given(
    st.lists(st.tuples(heads, st.booleans()), min_size=1, max_size=3),
    st.one_of(st.just([]), edits),
    cuts,
)
def test_any_http1_conversation_is_survived(requests, edits, cuts):
    data = b"".join(
        post(b"/", b'{"key":"YQ=="}', chunked=chunked).replace(b"POST / HTTP/1.1", b" ".join(head))
        for head, chunked in requests
    )
    answer = serve(Http1Connection, damaged(data, edits), cuts)
    assert answer.startswith(b"HTTP/1.1 ") or (edits and not answer)


names = st.sampled_from(
    """key range_end rangeEnd limit sort_order serializable success compare target version value
    request_put requestRange request_txn create_request filters TTL name [x]""".split()
)
scalars = st.one_of(
    st.sampled_from([None, True, "YQ==", "DESCEND", "1e400", "1.5", "\ud800", "nan", 10**400]),
    st.integers(),
    st.floats(),
    st.text(max_size=5),
)
values = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(names, inner, max_size=3),
    max_leaves=6,
)
TYPES = pb.RangeRequest, pb.TxnRequest, pb.WatchRequest, pb.AuthenticateRequest


@pytest.mark.thorough
@settings(quick, max_examples=200)
@given(st.dictionaries(names, values, min_size=1, max_size=2) | values)
@example({"\ud800": 1})
@example({"sort_order": "\ud800"})
@example({"sort_order\0": "\ud800"})
@example({"create_request": {"filters": ["\ud800"]}})
@example({"success": [{"request_txn": {"success": [None]}}]})
def test_any_json_is_a_request_or_an_invalid_argument(document):
    for request_type in TYPES:
        try:
            outcome = type(json_api.parse(json.dumps(document), request_type))
        except RpcError as error:
            outcome = error.code
        assert outcome in {request_type, Code.INVALID_ARGUMENT}


def test_a_name_that_continues_after_a_nul_is_an_unknown_field():
    text = json.dumps({"key": "YQ==", "key\0x": "Yg==", "limit\0": 1})
    assert json_api.parse(text, pb.RangeRequest) == pb.RangeRequest(key=b"a")


@pytest.mark.slow
@quick
@given(st.text("AQYz+/-_= \n!é", max_size=9))
def test_a_key_is_never_misread(text):
    """What is accepted as base64 spells the key, apart from padding and its last spare bits."""
    try:
        key = json_api.parse(json.dumps({"key": text}), pb.PutRequest).key
    except RpcError:
        return
    digits = text.replace("\n", "").rstrip("=").translate(str.maketrans("-_", "+/"))
    assert key == base64.b64decode(digits + "=" * (-len(digits) % 4), validate=True)


@pytest.mark.parametrize(
    "text",
    [
        '{"key": "hello world"}',
        '{"sort_order": "DESCENDING"}',
        '{"sortOrder": "descend"}',
        '{"sort_order": "DESCEND\\u0000x"}',
        '{"a":' + "[" * 100_000,
        '{"a":[' + "0," * json_api.MAX_VALUES + "0]}",
    ],
    ids=["base64", "enum", "enum in camel case", "enum with NUL", "deep", "many values"],
)
def test_json_that_would_be_misread_or_slow_is_refused(text):
    with pytest.raises(RpcError) as caught:
        json_api.parse(text, pb.RangeRequest)
    assert caught.value.code is Code.INVALID_ARGUMENT
