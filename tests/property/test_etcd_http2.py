"""The gateway's HTTP/2: against `h2` and `hpack` as oracles, and rule by rule against RFC 9113."""

import asyncio
import contextlib
import re
from collections import defaultdict
from random import Random

import hpack
import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from tests.etcd.in_process import Transport
from zraft.etcd.http import frames, http2
from zraft.etcd.http.fields import FieldDecoder
from zraft.etcd.http.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HAS_PRIORITY,
    HEADERS,
    PADDED,
    PING,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ErrorCode,
    Http2Error,
    frame,
)
from zraft.etcd.rpc.limits import Limits, MemoryBudget

REQUEST = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"a")]


class Server:
    """A connection whose application echoes, or else neither reads nor answers."""

    def __init__(self, *, echoes=False, **limits):
        self.transport, self.budget, self.begun = Transport(), MemoryBudget(1 << 30), []
        application = self._echo if echoes else self._wait
        self.connection = http2.Http2Connection(
            self.transport, application, Limits(**limits), self.budget
        )

    async def _wait(self, exchange):
        self.begun.append(exchange)
        await asyncio.Future()

    async def _echo(self, exchange):
        fields = [(b"x", exchange.headers[b"x"])]
        if exchange.path == b"/early":
            exchange.respond(404, fields)
            return
        exchange.start(200, fields)
        while chunk := await exchange.read():
            exchange.write(chunk)
            await exchange.drain()
        exchange.end(fields if exchange.path == b"/trailers" else ())

    async def talk(self, data):
        """Send bytes, and return those that come back."""
        if not self.connection.is_closed:
            self.connection.on_data(data)
        for _ in range(5):
            await asyncio.sleep(0)
        answer, self.transport.written = bytes(self.transport.written), bytearray()
        return answer

    def close(self):
        self.connection.on_closed()
        counted = self.connection.queued_bytes, self.connection.unread_bytes, self.budget.used_bytes
        assert self.transport.closed or counted == (0, 0, 0)


def split(data):
    """Return the type, flags, stream and payload of each frame."""
    found = []
    while data:
        end = 9 + int.from_bytes(data[:3])
        found.append((data[3], data[4], int.from_bytes(data[5:9]), data[9:end]))
        data = data[end:]
    return found


def damage(random, data):
    data = bytearray(data)
    place = random.randrange(len(data))
    data[place] = random.choice([0, random.randrange(256), data[place] ^ 1 << random.randrange(8)])
    return bytes(data)


# Header blocks


@pytest.mark.ci_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_blocks_are_decoded_or_refused_as_by_hpack(seed):
    random, refused = Random(seed), 0
    names = [b":path", b"a", b"cookie", *(b"%d" % number for number in range(200))]
    values = [b"", b"", b"/", b"\xff", b"x" * 126, b"x" * 127, b"y" * 300]
    for _ in range(150):
        encoder, oracle, decoder = hpack.Encoder(), hpack.Decoder(6000), FieldDecoder(6000)
        for _ in range(8):
            for _ in range(random.choice([0, 0, 0, 1, 2])):
                encoder.header_table_size = random.choice([0, 40, 200, 4096, 4096])
            some = names[: random.choice([3, 80])], values[: random.choice([1, 7])]
            count = random.choice([1, 4, 100])
            fields = [(*map(random.choice, some), random.random() < 0.1) for _ in range(count)]
            block = encoder.encode(fields, huffman=random.random() < 0.5)
            block = damage(random, block) if random.random() < 0.2 else block
            expected = actual = None
            with contextlib.suppress(hpack.HPACKError):
                expected = oracle.decode(block, raw=True)
            with contextlib.suppress(Http2Error):
                actual = decoder.decode(block)
            if expected and {*b"\0\r\n"} & {*b"".join(name + value for name, value in expected)}:
                expected = None  # HTTP/2 forbids what HPACK can express
            assert actual == expected
            if expected is None:
                refused += 1
                break
    assert 0 < refused < 150


def test_a_repeated_block_follows_the_table():
    newest, second, add_a, add_b = b"\xbe", b"\xbf", b"\x40\x01a\x00", b"\x40\x01b\x00"
    random, oracle, decoder = Random(1), hpack.Decoder(6000), FieldDecoder(6000)
    blocks = random.choices([newest, second, add_a, add_b, newest + add_a], k=500)
    for block in [add_a, add_b, *blocks]:
        expected = oracle.decode(block, raw=True)
        if random.random() < 0.3:
            decoder.skim(block, is_last=True)
        else:
            assert decoder.decode(block) == expected


def test_an_index_may_take_two_bytes():
    encoder, decoder = hpack.Encoder(), FieldDecoder(6000)
    fields = [(b"%d" % number, b"") for number in range(100)]
    assert [decoder.decode(encoder.encode(fields)) for _ in range(2)] == [fields, fields]


# Conversations with `h2` as the client, which raises an error if we break a window or a rule.


class Conversation:
    def __init__(self, random):
        self.random, self.server = random, Server(echoes=True)
        self.client = H2Connection(H2Configuration(client_side=True))
        self.client.initiate_connection()
        self.unsent, self.expected, self.received = {}, {}, defaultdict(list)
        self.unacknowledged, self.pings, self.has_settled = [], 0, False

    def open(self):
        random, stream_id = self.random, self.client.get_next_available_stream_id()
        path = random.choice([b"/", b"/trailers", b"/trailers", b"/early"])
        field = b"x", b"~" * random.choice([0, 5, 5, 5, 5, 5, 5, 17_000])
        body = random.randbytes(random.choice([0, 10, 20_000, 600_000]))
        head = [*REQUEST[:2], (b":path", path), REQUEST[3], field]
        weight = random.choice([None, 7]) if len(field[1]) < 100 else None
        self.client.send_headers(stream_id, head, priority_weight=weight)
        self.unsent[stream_id] = body
        if path == b"/early":
            self.expected[stream_id] = [[(b":status", b"404"), field]], b""
        else:
            trailers = [[field]] if path == b"/trailers" else []
            self.expected[stream_id] = [[(b":status", b"200"), field], *trailers], body

    def send(self):
        for stream_id, body in [*self.unsent.items()]:
            padding = self.random.choice([None, None, 0, 255])
            while body and (window := self.client.local_flow_control_window(stream_id)) > 0:
                padding = padding if window > 300 else None
                size = min(window, 1 << 14) - (0 if padding is None else padding + 1)
                self.client.send_data(stream_id, body[:size], pad_length=padding)
                body = self.unsent[stream_id] = body[size:]
            if not body:
                del self.unsent[stream_id]
                self.client.send_headers(stream_id, [(b"t", b"")], end_stream=True)

    def reset(self):
        if self.unsent:
            stream_id, _ = self.unsent.popitem()
            self.client.reset_stream(stream_id)
            del self.expected[stream_id]

    def ping(self):
        self.client.ping(b"12345678")
        self.pings += 1

    def change_settings(self):
        """One change at a time: `h2` confuses the acknowledgements of several."""
        if self.has_settled:
            self.has_settled = False
            window, table = self.random.choice([20_000, 1 << 20]), self.random.choice([0, 4096])
            self.client.update_settings(
                {SettingCodes.INITIAL_WINDOW_SIZE: window, SettingCodes.HEADER_TABLE_SIZE: table}
            )

    def read(self):
        while self.unacknowledged:
            self.client.acknowledge_received_data(*self.unacknowledged.pop())
        for stream_id in self.expected:  # or `h2` would not notice that a window has shrunk
            self.client.acknowledge_received_data(0, stream_id)

    async def exchange(self):
        data = self.client.data_to_send()
        cut = self.random.randint(0, len(data))
        answer = await self.server.talk(data[:cut]) + await self.server.talk(data[cut:])
        for event in self.client.receive_data(answer):
            assert not isinstance(event, events.ConnectionTerminated), event.additional_data
            self.received[getattr(event, "stream_id", 0)].append(event)
            self.pings -= isinstance(event, events.PingAckReceived)
            self.has_settled |= isinstance(event, events.SettingsAcknowledged)
            if isinstance(event, events.DataReceived):
                self.unacknowledged.append((event.flow_controlled_length, event.stream_id))
            elif isinstance(event, events.StreamReset):
                assert event.error_code == ErrorCode.NO_ERROR
                self.unsent.pop(event.stream_id, None)
        return bool(data or answer)

    async def run(self):
        steps = [self.open, self.send, self.read] * 2 + [
            self.reset,
            self.ping,
            self.change_settings,
        ]
        for _ in range(30):
            self.random.choice(steps)()
            if self.random.random() < 0.5:
                await self.exchange()
        while self.send() or self.read() or await self.exchange():
            pass
        for stream_id, expected in self.expected.items():
            seen = self.received[stream_id]
            blocks = [event.headers for event in seen if hasattr(event, "headers")]
            assert (blocks, b"".join(getattr(event, "data", b"") for event in seen)) == expected
            assert any(isinstance(event, events.StreamEnded) for event in seen)
        assert (self.pings, self.server.connection.exchanges()) == (0, [])
        self.server.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_h2_gets_every_answer_whole_through_small_windows(seed):
    async def run():
        await Conversation(Random(seed)).run()

    asyncio.run(run())


# Damaged conversations, with `h2` as the other server.

START = frames.PREFACE + frame(SETTINGS, 0, 0)


def block(fields):
    return hpack.Encoder().encode([(*field, True) for field in fields], huffman=False)


def opening(stream_id=1, fields=REQUEST, flags=0):
    return frame(HEADERS, END_HEADERS | flags, stream_id, block(fields))


def setting(number, value):
    return frame(SETTINGS, 0, 0, frames.SETTING.pack(number, value))


def window_update(stream_id, size):
    return frame(WINDOW_UPDATE, 0, stream_id, size.to_bytes(4))


SAMPLE = [
    setting(4, 100),
    frame(HEADERS, PADDED | HAS_PRIORITY, 1, b"\2" + bytes(5) + block(REQUEST)[:3] + b"\0\0"),
    frame(CONTINUATION, END_HEADERS, 1, block(REQUEST)[3:]),
    frame(DATA, PADDED, 1, b"\1ab\0"),
    frame(PING, 0, 0, bytes(8)),
    opening(3, [*REQUEST, (b"content-length", b"2"), (b"te", b"trailers")]),
    window_update(3, 5),
    frame(DATA, END_STREAM, 3, b"cd"),
    frame(PRIORITY, 0, 9, bytes(5)),
    frame(77, 0, 0, b"?"),
    opening(1, [(b"t", b"1")], END_STREAM),
    opening(5),
    frame(RST_STREAM, 0, 5, bytes(4)),
    window_update(0, 5),
]
KNOWN_DIFFERENCES = re.compile(
    "a frame is too large"  # `h2` waits for all of it
    "|was never opened"  # `h2` ignores a reset of an idle stream, against §6.4
    "|:authority"  # which we do not check
    "|OriginFrame"  # an extension, on which `h2` fails
)


def verdict_of_h2(data):
    """Return the streams that stay open, with their headers, bodies and ends; or why it refuses."""
    server, streams = H2Connection(H2Configuration(client_side=False)), {}
    try:
        for event in server.receive_data(data):
            if isinstance(event, events.RequestReceived):
                streams[event.stream_id] = [dict(event.headers), b"", False]
            elif isinstance(event, events.DataReceived):
                streams[event.stream_id][1] += event.data
            elif isinstance(event, events.StreamEnded):
                streams[event.stream_id][2] = True
            elif isinstance(event, events.StreamReset):
                del streams[event.stream_id]
    except (ProtocolError, KeyError) as error:
        return f"{type(error).__name__}: {error}"
    is_refused = any(sent[0] in {RST_STREAM, GOAWAY} for sent in split(server.data_to_send()))
    return "a stream error" if is_refused else streams


async def our_verdict(data):
    server = Server()
    answer = await server.talk(data)
    streams = {
        one.stream_id: [one.headers, bytes(one.unread), one.is_complete]
        for one in server.connection.exchanges()
    }
    for headers, _, _ in streams.values():
        del headers[b"host"]
    server.close()
    if server.transport.closed:
        return split(answer)[-1][3][8:].decode()
    return "a stream error" if any(sent[0] == RST_STREAM for sent in split(answer)) else streams


@pytest.mark.ci_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_damaged_frames_are_judged_as_by_h2(seed):
    async def run():
        random, verdicts = Random(seed), []
        for _ in range(400):
            sent = SAMPLE.copy()
            place = random.randrange(len(sent))
            if random.random() < 0.8:
                sent[place] = damage(random, sent[place])
            else:
                sent.insert(random.randrange(len(sent)), sent[place])
            data = START + b"".join(sent)
            ours, theirs = await our_verdict(data), verdict_of_h2(data)
            verdicts.append(isinstance(ours, str))
            if isinstance(ours, str) != isinstance(theirs, str):
                assert KNOWN_DIFFERENCES.search(ours if verdicts[-1] else theirs), data
            elif not verdicts[-1]:
                assert ours == theirs, data
        assert 50 < sum(verdicts) < 350

    asyncio.run(run())


# Each rule and limit

FULL = frame(DATA, 0, 1, bytes(1 << 14))
BROKEN = {
    ErrorCode.PROTOCOL_ERROR: {
        "DATA on stream 0": frame(DATA, 0, 0),
        "PING on a stream": frame(PING, 0, 1, bytes(8)),
        "DATA on an idle stream": frame(DATA, 0, 3),
        "a reset of an idle stream": frame(RST_STREAM, 0, 3, bytes(4)),
        "a window of an idle stream": window_update(3, 1),
        "an even stream": opening(2),
        "a lower stream": opening(5) + opening(3, flags=END_STREAM),
        "a push": frame(PUSH_PROMISE, END_HEADERS, 1, bytes(4)),
        "a lone CONTINUATION": frame(CONTINUATION, END_HEADERS, 1),
        "an interrupted block": frame(HEADERS, 0, 3) + frame(77, 0, 3),
        "another's CONTINUATION": frame(HEADERS, 0, 3) + frame(CONTINUATION, END_HEADERS, 1),
        "too much padding": frame(DATA, PADDED, 1, b"\1"),
        "no length of padding": frame(DATA, PADDED, 1),
        "a window update of 0": window_update(0, 0),
        "ENABLE_PUSH of 2": setting(2, 2),
        "a small MAX_FRAME_SIZE": setting(5, (1 << 14) - 1),
        "a large MAX_FRAME_SIZE": setting(5, 1 << 24),
    },
    ErrorCode.FRAME_SIZE_ERROR: {
        "a large frame, at its header": frame(DATA, 0, 1, bytes((1 << 14) + 1))[:9],
        "a short PING": frame(PING, 0, 0, bytes(7)),
        "a short GOAWAY": frame(GOAWAY, 0, 0, bytes(7)),
        "half a setting": frame(SETTINGS, 0, 0, bytes(3)),
        "settings in an ACK": frame(SETTINGS, ACK, 0, bytes(6)),
        "half a priority": frame(HEADERS, HAS_PRIORITY, 3, bytes(4)),
    },
    ErrorCode.FLOW_CONTROL_ERROR: {
        "beyond the connection's": b"".join(
            opening(number) + frame(DATA, 0, number, bytes(1 << 14)) * 16
            for number in range(3, 36, 2)
        ),
        "a large window": window_update(0, (1 << 31) - 65_535),
        "a large initial window": setting(4, 1 << 31),
        "a window that SETTINGS make too large": window_update(1, 1) + setting(4, (1 << 31) - 1),
    },
    ErrorCode.COMPRESSION_ERROR: {
        "an unknown index": frame(HEADERS, END_HEADERS, 3, b"\xbe"),
        "a large table": frame(HEADERS, END_HEADERS, 3, b"\x3f\xe2\x1f"),
        "a large block that is cut short": frames.header_frames(
            3, block([(b"a", bytes(20_000))])[:-1], 0
        ),
        "an endless integer": frame(HEADERS, END_HEADERS, 3, b"\xff" * 900),
    },
    ErrorCode.ENHANCE_YOUR_CALM: {
        "empty CONTINUATIONs": frame(HEADERS, 0, 3) + frame(CONTINUATION, 0, 3) * 200,
        "an endless block": frame(HEADERS, 0, 3, b"\0\1a\x7f\xff\xff\xff\x7f")
        + frame(CONTINUATION, 0, 3, bytes(1 << 14)) * 1025,
        "rapid errors": b"".join(
            opening(number) + window_update(number, 0) for number in range(3, 199, 2)
        ),
        "rapid resets": b"".join(
            opening(number) + frame(RST_STREAM, 0, number, bytes(4)) for number in range(3, 199, 2)
        ),
    },
    ErrorCode.NO_ERROR: {"the client's error": frame(GOAWAY, 0, 0, (1).to_bytes(8))},
}
OF_ONE = {
    ErrorCode.PROTOCOL_ERROR: {
        "a window update of 0": window_update(1, 0),
        "trailers without an end": opening(1, [(b"t", b"")]),
        "a pseudo-header in trailers": opening(1, REQUEST[:1], END_STREAM),
        "no method": opening(3, REQUEST[1:]),
        "two methods": opening(3, REQUEST[:1] + REQUEST),
        "a status": opening(3, [*REQUEST, (b":status", b"200")]),
        "a late pseudo-header": opening(3, [*REQUEST[:3], (b"a", b""), REQUEST[3]]),
        "an empty path": opening(3, [*REQUEST[:2], (b":path", b"")]),
        "capitals": opening(3, [*REQUEST, (b"Origin", b"a")]),
        "a line break": opening(3, [*REQUEST, (b"a", b"b\nc")]),
        "connection": opening(3, [*REQUEST, (b"connection", b"close")]),
        "te": opening(3, [*REQUEST, (b"te", b"gzip")]),
        "a wrong length": opening(3, [*REQUEST, (b"content-length", b"1")], END_STREAM),
    },
    ErrorCode.FLOW_CONTROL_ERROR: {
        "beyond its window": FULL * 16 + frame(DATA, 0, 1, b"a"),
        "a large window": window_update(1, (1 << 31) - 65_535),
    },
    ErrorCode.STREAM_CLOSED: {"DATA after the end": frame(DATA, END_STREAM, 1) * 2},
    ErrorCode.ENHANCE_YOUR_CALM: {"large trailers": frame(HEADERS, END_HEADERS, 1, b"\x90" * 20)},
}


def after_a_call(data, start=START):
    """Return the frames that answer these bytes, which follow the head of a first request."""

    async def run():
        server = Server(header_bytes=1000, streams=20, resets_per_s=20)
        answer = await server.talk(start + opening()) + await server.talk(data)
        server.open = {one.stream_id for one in server.connection.exchanges()}
        server.heads = [one.headers for one in server.begun]
        server.close()
        return split(answer), server

    return asyncio.run(run())


def resets_in(answer):
    return {sent[2]: int.from_bytes(sent[3]) for sent in answer if sent[0] == RST_STREAM}


@pytest.mark.parametrize(
    ("data", "code"),
    [pytest.param(data, code, id=name) for code in BROKEN for name, data in BROKEN[code].items()],
)
def test_a_broken_rule_ends_the_connection_and_names_every_begun_call(data, code):
    answer, server = after_a_call(data)
    kind, _, _, payload = answer[-1]
    assert (kind, int.from_bytes(payload[4:8]), server.transport.closed) == (GOAWAY, code, True)
    assert int.from_bytes(payload[:4]) >= max(one.stream_id for one in server.begun)
    assert ErrorCode.REFUSED_STREAM not in resets_in(answer).values()


@pytest.mark.parametrize(
    ("data", "code"),
    [pytest.param(data, code, id=name) for code in OF_ONE for name, data in OF_ONE[code].items()],
)
def test_a_broken_rule_of_one_stream_ends_only_that_stream(data, code):
    answer, server = after_a_call(data + opening(5))
    ((stream_id, sent_code),) = resets_in(answer).items()
    assert (sent_code, server.transport.closed) == (code, False)
    assert server.open == {1, 5} - {stream_id}


def test_only_a_call_that_has_not_begun_is_refused():
    answer, server = after_a_call(b"".join(opening(number) for number in range(3, 44, 2)))
    assert resets_in(answer) == dict.fromkeys([41, 43], ErrorCode.REFUSED_STREAM)
    assert server.open == {one.stream_id for one in server.begun} == {*range(1, 40, 2)}


@pytest.mark.parametrize("seed", range(12))
def test_a_head_that_is_too_large_fails_alone_and_keeps_the_tables_equal(seed):
    random, encoder, data = Random(seed), hpack.Encoder(), b""
    small = [(b"a%d" % number, b"%d" % number) for number in range(5)]
    for stream_id in range(3, 19, 4):
        size_bytes = random.choice([1000, 4000, 5000, 17_000, 70_000])
        fields = [*random.sample(small, 3), (b"large", b"x" * size_bytes, random.random() < 0.5)]
        random.shuffle(fields)
        coded = encoder.encode(REQUEST + fields, huffman=size_bytes < 10_000)
        kind = HEADERS
        while coded:
            cut = random.choice([1, 7, 900, 1 << 14])
            part, coded = coded[:cut], coded[cut:]
            data += frame(kind, 0 if coded else END_HEADERS, stream_id, part)
            kind = CONTINUATION
        data += frames.header_frames(stream_id + 2, encoder.encode(REQUEST + small), 0)
    answer, server = after_a_call(data)
    decoder = hpack.Decoder()
    heads = [dict(decoder.decode(sent[3])) for sent in answer if sent[0] == HEADERS]
    assert [(head[":status"], head["grpc-status"]) for head in heads] == [("431", "8")] * 4
    assert server.open == {1, 5, 9, 13, 17}
    assert server.heads[1:] == [dict([*REQUEST, *small, (b"host", b"a")])] * 4


def test_a_line_break_is_refused_also_when_it_comes_from_the_table():
    encoder, bad = hpack.Encoder(), [*REQUEST, (b"a", b"b\nc")]
    blocks = {3: encoder.encode(bad), 5: encoder.encode(bad), 7: encoder.encode(REQUEST)}
    answer, server = after_a_call(b"".join(frames.header_frames(*one, 0) for one in blocks.items()))
    assert ({*resets_in(answer)}, server.open) == ({3, 5}, {1, 7})


@pytest.mark.parametrize(
    "start", [frames.PREFACE, START.replace(b"SM", b"MS"), frames.PREFACE + frame(SETTINGS, ACK, 0)]
)
def test_a_connection_begins_with_the_preface_and_settings(start):
    answer, server = after_a_call(b"", start)
    assert (answer[-1][0], server.begun) == (GOAWAY, [])


def test_what_is_harmless_is_ignored():
    late = frame(DATA, 0, 3, b"a") + window_update(3, 1) + opening(3, [(b"t", b"")], END_STREAM)
    harmless = [
        opening(3 | 1 << 31) + frame(RST_STREAM, 0, 3, bytes(4)) * 50 + late,
        opening(5, [(b":method", b"CONNECT"), REQUEST[3]]),
        frame(PING, ACK, 0, bytes(8)),
        setting(999, 1),
        frame(GOAWAY, 0, 0, bytes(8)),
    ]
    answer, server = after_a_call(b"".join(harmless))
    assert [sent[0] for sent in answer] == [SETTINGS, WINDOW_UPDATE, SETTINGS, SETTINGS]
    assert not server.transport.closed


def test_padding_and_dropped_data_do_not_use_up_the_windows():
    padding = frame(DATA, PADDED, 1, b"\xff" + bytes(255)) * 20_000
    _, server = after_a_call(padding + frame(RST_STREAM, 0, 1, bytes(4)) + FULL * 300)
    assert not server.transport.closed


def test_an_upload_that_is_answered_early_may_finish():
    """After a reset, curl 7.88 reports a framing error instead of the answer."""

    async def run():
        server, client = Server(echoes=True), H2Connection()
        client.initiate_connection()
        head = [*REQUEST[:2], (b":path", b"/early"), REQUEST[3], (b"x", b"")]
        client.send_headers(1, [*head, (b"content-length", b"%d" % (500 << 14))])
        client.send_headers(3, head)
        seen = client.receive_data(await server.talk(client.data_to_send()))
        for left in reversed(range(500)):
            client.send_data(1, bytes(1 << 14), end_stream=not left)
            seen += client.receive_data(await server.talk(client.data_to_send()))
        assert [one.stream_id for one in seen if isinstance(one, events.StreamEnded)] == [1, 3]
        assert [one.stream_id for one in seen if isinstance(one, events.StreamReset)] == [3]
        server.close()

    asyncio.run(run())


def test_a_whole_response_names_its_length():
    async def run():
        server = Server()
        await server.talk(START + opening(1))
        server.begun[0].respond(400, [], b"no!")
        block = split(await server.talk(b""))[0][3]
        assert ("content-length", "3") in hpack.Decoder().decode(block)
        server.close()

    asyncio.run(run())


def test_a_window_may_become_negative():
    async def sent_bytes(server, data):
        return sum(len(sent[3]) for sent in split(await server.talk(data)) if sent[0] == DATA)

    async def run():
        server = Server(echoes=True)
        request = opening(1, [*REQUEST, (b"x", b"")]) + frame(DATA, 0, 1, bytes(100))
        assert await sent_bytes(server, START + setting(4, 10) + request) == 10
        assert await sent_bytes(server, setting(4, 5) + window_update(1, 5)) == 0
        assert await sent_bytes(server, window_update(1, 1)) == 1
        assert await sent_bytes(server, setting(4, 8)) == 3
        server.close()

    asyncio.run(run())
