"""The two protocols of `etcd_client`. Both take and return messages in their JSON form.

A gRPC library would hide what a history needs: it connects and repeats calls by itself.
"""

import asyncio
from abc import ABC, abstractmethod
from typing import Any
from urllib.parse import unquote

import h11
import hpack
import msgspec
from google.protobuf import json_format

from zraft.etcd.http import frames
from zraft.etcd.http.frames import frame
from zraft.etcd.rpc.messages import pb
from zraft.etcd.wire.grpc import PREFIX_BYTES

Json = dict[str, Any]

READ_BYTES = 1 << 16
LOST = (OSError, h11.RemoteProtocolError)  # TimeoutError is an OSError

GRPC_METHODS = {
    "kv/range": ("Range", pb.RangeRequest, pb.RangeResponse),
    "kv/put": ("Put", pb.PutRequest, pb.PutResponse),
    "kv/txn": ("Txn", pb.TxnRequest, pb.TxnResponse),
}
"""By their JSON paths: the methods that have a fast path, which only gRPC reaches."""


class Connection(ABC):
    """Carries one call at a time. Close it if a call raises."""

    def __init__(
        self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._host = host
        self._reader = reader
        self._writer = writer
        self._is_idle = True  # and the gateway takes another call

    @property
    def is_usable(self) -> bool:
        """Whether another call may begin."""
        return self._is_idle and not self._reader.at_eof() and not self._writer.is_closing()

    @abstractmethod
    async def call(self, path: str, request: Json, timeout_ms: int) -> Json:
        """Return the response or the gateway's error; raise one of `LOST` if neither comes."""

    def close(self) -> None:
        """Close the socket."""
        self._writer.close()


class JsonConnection(Connection):
    """JSON over HTTP/1.1."""

    def __init__(
        self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        super().__init__(host, reader, writer)
        self._http = h11.Connection(h11.CLIENT)

    async def call(self, path: str, request: Json, timeout_ms: int) -> Json:
        """See `Connection.call`."""
        self.post(path, [request], ("grpc-timeout", f"{timeout_ms}m"))
        body = b""
        while part := await self.read():
            body += part
        return msgspec.json.decode(body, type=Json)

    def post(self, path: str, requests: list[Json], *headers: tuple[str, str]) -> None:
        """Begin a call."""
        self._is_idle = False
        body = b"".join(map(msgspec.json.encode, requests))
        fields = [("host", self._host), ("content-length", str(len(body))), *headers]
        head = h11.Request(method="POST", target=f"/v3/{path}", headers=fields)
        events = (head, h11.Data(body), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(event) or b"" for event in events))

    async def read(self) -> bytes:
        """Return the next part of the response's body; nothing at its end."""
        while not isinstance(event := self._http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(READ_BYTES))
            elif isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        if self._http.our_state is self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
            self._is_idle = True
        return b""


class GrpcConnection(Connection):
    """gRPC for `GRPC_METHODS`. A request must fit one frame, so it never fills a window."""

    def __init__(
        self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        super().__init__(host, reader, writer)
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()
        self._stream_id = -1
        window = frames.SETTING.pack(frames.Setting.INITIAL_WINDOW_SIZE, frames.MAX_31_BITS)
        writer.write(frames.PREFACE + frame(frames.SETTINGS, 0, 0, window))

    async def call(self, path: str, request: Json, timeout_ms: int) -> Json:
        """See `Connection.call`."""
        name, request_type, response_type = GRPC_METHODS[path]
        message = json_format.ParseDict(request, request_type())
        self._send(name, message.SerializeToString(), timeout_ms)
        body, trailers = await self._receive()
        if code := int(trailers["grpc-status"]):
            text = unquote(trailers["grpc-message"])
            return {"error": text, "code": code, "message": text}
        response = response_type.FromString(body[PREFIX_BYTES:])
        document: Json = json_format.MessageToDict(response, preserving_proto_field_name=True)
        return document

    def _send(self, name: str, message: bytes, timeout_ms: int) -> None:
        self._is_idle = False
        self._stream_id += 2
        fields: dict[bytes | str, bytes | str] = {
            ":method": "POST",
            ":scheme": "http",
            ":authority": self._host,
            ":path": f"/etcdserverpb.KV/{name}",
            "content-type": "application/grpc",
            "grpc-timeout": f"{timeout_ms}m",
        }
        body = len(message).to_bytes(PREFIX_BYTES) + message
        assert len(body) <= frames.MAX_PAYLOAD_BYTES
        self._writer.write(  # together, or it would miss the fast path
            frames.header_frames(self._stream_id, self._encoder.encode(fields), 0)
            + frame(frames.DATA, frames.END_STREAM, self._stream_id, body)
        )

    async def _receive(self) -> tuple[bytes, dict[Any, Any]]:
        """Return the body and the trailers of the response."""
        body, is_draining = b"", False
        while True:
            kind, flags, stream_id, payload = await self._read_frame()
            if kind == frames.HEADERS:
                fields = dict(self._decoder.decode(payload))
                if flags & frames.END_STREAM:
                    self._is_idle = not is_draining
                    return body, fields
            elif kind == frames.DATA and payload:
                body += payload
                self._writer.write(frame(frames.WINDOW_UPDATE, 0, 0, len(payload).to_bytes(4)))
            elif kind == frames.SETTINGS and not flags & frames.ACK:
                self._writer.write(frame(frames.SETTINGS, frames.ACK, 0))
            elif kind == frames.GOAWAY:
                is_draining = True
            elif kind == frames.RST_STREAM and stream_id == self._stream_id:
                raise ConnectionResetError

    async def _read_frame(self) -> frames.Frame:
        try:
            header = await self._reader.readexactly(frames.HEADER.size)
            word, flags, stream_id = frames.HEADER.unpack(header)
            return word & 0xFF, flags, stream_id, await self._reader.readexactly(word >> 8)
        except asyncio.IncompleteReadError:
            raise ConnectionResetError from None
