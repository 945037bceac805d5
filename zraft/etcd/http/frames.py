"""HTTP/2's frames as bytes (RFC 9113 §4, §6): what can be checked without knowing streams."""

from collections.abc import Iterator
from enum import IntEnum
from struct import Struct

from zraft._pickling import PicklableError

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
MAX_PAYLOAD_BYTES = 1 << 14  # every peer takes this much, and we announce no more
MAX_SKIMMED_BYTES = 16 << 20  # of a header block that is refused; more is a flood
MAX_31_BITS = (1 << 31) - 1  # the largest window, and the mask that drops a reserved bit

# Types and flags. They are no enums, because comparing those takes several times as long.
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS = range(5)
PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(5, 10)
END_STREAM = ACK = 0x01
END_HEADERS, PADDED, HAS_PRIORITY = 0x04, 0x08, 0x20

SETTING = Struct(">HI")

HEADER = Struct(">IBI")  # 24 bits of length with 8 of type, the flags, the stream
_HEADER_BYTES = HEADER.size
_FIXED_BYTES = {PRIORITY: 5, RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
_OF_STREAMS = {DATA, HEADERS, PRIORITY, RST_STREAM}
_OF_CONNECTION = {SETTINGS, PING, GOAWAY}

Frame = tuple[int, int, int, bytes]
"""Type, flags, stream id and payload."""


class Setting(IntEnum):
    """The settings that concern a server which neither pushes nor compresses."""

    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6


class ErrorCode(IntEnum):
    """The codes that we send. After REFUSED_STREAM, gRPC silently repeats a call."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class Http2Error(PicklableError):
    """The client broke a rule or a limit. Its connection ends with a GOAWAY that says which."""

    def __init__(self, reason: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:
        super().__init__(reason)
        self.code = code


class StreamError(Http2Error):
    """The fault concerns one stream, which is reset. The connection goes on (§5.4.2)."""


def frame(kind: int, flags: int, stream_id: int, payload: bytes | memoryview = b"") -> bytes:
    """Return the bytes of a frame."""
    return HEADER.pack(len(payload) << 8 | kind, flags, stream_id) + payload


def header_frames(stream_id: int, block: bytes, flags: int) -> bytes:
    """Return a header block as HEADERS, and as many CONTINUATION frames as it needs."""
    kind, frames = HEADERS, b""
    while len(block) > MAX_PAYLOAD_BYTES:
        frames += frame(kind, flags, stream_id, block[:MAX_PAYLOAD_BYTES])
        kind, flags, block = CONTINUATION, 0, block[MAX_PAYLOAD_BYTES:]
    return frames + frame(kind, flags | END_HEADERS, stream_id, block)


def unpadded(payload: bytes) -> bytes:
    """Return the content of a frame that has the flag PADDED."""
    if not payload or payload[0] >= len(payload):
        raise Http2Error("the padding is longer than its frame")
    return payload[1 : len(payload) - payload[0]]


class FrameReader:
    """Cuts a client's bytes into frames. It keeps at most one frame and one header block."""

    def __init__(self, max_block_bytes: int) -> None:
        self._max_block_bytes = max_block_bytes
        self._rest = b""
        self._has_preface = False
        self._unfinished: Frame | None = None  # HEADERS that wait for a CONTINUATION
        self._block_bytes = 0

    @property
    def is_waiting(self) -> bool:
        """Whether the rest of the preface, of a frame or of a header block is due."""
        return bool(self._rest) or self._unfinished is not None or not self._has_preface

    def read(self, data: bytes) -> Iterator[Frame]:
        """Yield the frames that these bytes complete; Http2Error at the first malformed one.

        HEADERS come with their whole block, and nothing else. DATA keeps its padding, which counts
        for flow control. A block that is too large to keep comes in parts instead, as CONTINUATION.
        """
        data, start = self._rest + data, 0
        if not self._has_preface and len(data) >= len(PREFACE) + _HEADER_BYTES:
            word, flags, _ = HEADER.unpack_from(data, len(PREFACE))
            if not data.startswith(PREFACE) or word & 0xFF != SETTINGS or flags & ACK:
                raise Http2Error("the connection must begin with the preface and SETTINGS")
            self._has_preface, start = True, len(PREFACE)
        while self._has_preface and (body := start + _HEADER_BYTES) <= len(data):
            word, flags, stream_id = HEADER.unpack_from(data, start)
            kind, size_bytes, stream_id = word & 0xFF, word >> 8, stream_id & MAX_31_BITS
            if size_bytes > MAX_PAYLOAD_BYTES:
                raise Http2Error("a frame is too large", ErrorCode.FRAME_SIZE_ERROR)
            if body + size_bytes > len(data):
                break
            start = body + size_bytes
            payload = data[body:start]
            if self._unfinished is not None or kind == CONTINUATION:
                if whole := self._continue(kind, flags, stream_id, payload):
                    yield whole
                continue
            if kind > HEADERS or not stream_id:
                _check(kind, flags, stream_id, size_bytes)
            elif kind == HEADERS:
                if flags & (PADDED | HAS_PRIORITY):
                    payload = _block_of(flags, payload)
                if not flags & END_HEADERS:
                    self._unfinished = kind, flags, stream_id, payload
                    self._block_bytes = len(payload)
                    continue
            yield kind, flags, stream_id, payload
        self._rest = data[start:]

    def _continue(self, kind: int, flags: int, stream_id: int, payload: bytes) -> Frame | None:
        """Add to the unfinished header block; return its frame, or a part of it, if that is due."""
        first, self._unfinished = self._unfinished, None
        if first is None or kind != CONTINUATION or stream_id != first[2]:
            raise Http2Error("a header block must be HEADERS, then only its CONTINUATION frames")
        self._block_bytes += _HEADER_BYTES + len(payload)  # so that empty frames count too
        if self._block_bytes > self._max_block_bytes:
            if not flags & END_HEADERS:
                if not payload or self._block_bytes > MAX_SKIMMED_BYTES:
                    raise Http2Error("a header block does not end", ErrorCode.ENHANCE_YOUR_CALM)
                self._unfinished = HEADERS, first[1], stream_id, b""
            return CONTINUATION, first[1] | flags & END_HEADERS, stream_id, first[3] + payload
        joined = HEADERS, first[1], stream_id, first[3] + payload
        if flags & END_HEADERS:
            return joined
        self._unfinished = joined
        return None


def _block_of(flags: int, payload: bytes) -> bytes:
    """Return what HEADERS carry besides padding and a priority, which we ignore (§5.3.2)."""
    block = unpadded(payload) if flags & PADDED else payload
    priority_bytes = _FIXED_BYTES[PRIORITY] if flags & HAS_PRIORITY else 0
    if len(block) < priority_bytes:
        raise Http2Error("HEADERS are too short for a priority", ErrorCode.FRAME_SIZE_ERROR)
    return block[priority_bytes:]


def _check(kind: int, flags: int, stream_id: int, size_bytes: int) -> None:
    """Raise Http2Error unless a client may send a frame with this header."""
    if kind == PUSH_PROMISE or kind in (_OF_CONNECTION if stream_id else _OF_STREAMS):
        raise Http2Error(f"a frame of type {kind} is not allowed on stream {stream_id}")
    if kind == SETTINGS:
        fits = size_bytes == 0 if flags & ACK else size_bytes % SETTING.size == 0
    elif kind == GOAWAY:
        fits = size_bytes >= 8
    else:
        fits = size_bytes == _FIXED_BYTES.get(kind, size_bytes)
    if not fits:
        reason = f"a frame of type {kind} cannot have {size_bytes} bytes"
        raise Http2Error(reason, ErrorCode.FRAME_SIZE_ERROR)
