"""etcd's JSON form of the API: protobuf's JSON mapping, with a line for each streamed response."""

import json
import re
from binascii import b2a_base64
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

from google.protobuf import json_format

from zraft.etcd.http.connection import Exchange
from zraft.etcd.rpc.errors import TOO_LARGE, Code, RpcError
from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.long_response import Listing, LongResponse
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.wire.body import BodyReader, BodyStream, send_parts

HEADERS = ((b"content-type", b"application/json"),)
MAX_DEPTH = 64  # of nested messages
MAX_VALUES = 20_000  # in a request; parsing a million would block the gateway for seconds

_STATUS = {
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}
_BASE64 = re.compile(r"([A-Za-z0-9+/]*|[A-Za-z0-9_-]*)(={0,2})")
_TOKEN = re.compile(rb'["{}\\]')
_ITEM = b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d"%b%b}'
_REPEATED = {"responses"}  # among the fields that hold long messages


def dump(document: object) -> bytes:
    """Return compact JSON."""
    return json.dumps(document, separators=(",", ":")).encode()


def parse(text: str, request_type: Message) -> Message:
    """Return the request in a JSON text; RpcError if it is none."""
    if text.count(",") + text.count("{") > MAX_VALUES:  # base64 has neither
        raise RpcError(*TOO_LARGE)
    try:
        document = json.loads(text)
        _check(document, request_type.DESCRIPTOR, 0)
        return json_format.ParseDict(document, request_type(), ignore_unknown_fields=True)
    except (ValueError, OverflowError, RecursionError, json_format.ParseError) as error:
        raise RpcError(Code.INVALID_ARGUMENT, str(error)[:300]) from None


def _check(document: object, descriptor: Any, depth: int) -> None:
    """Refuse what `json_format` would misread: bad base64, and unknown names of enum values.

    protobuf looks names up as C strings: a NUL ends one, and a lone surrogate is a SystemError.
    So this also removes the fields whose names hold a NUL, and compares enum names in Python.
    """
    if not isinstance(document, dict):
        raise ValueError(f"a {descriptor.name} must be a JSON object")  # noqa: TRY004
    if depth > MAX_DEPTH:
        raise ValueError("the request is nested too deeply")
    if b"\0" in "".join(document).encode():  # raises for a lone surrogate
        for name in [name for name in document if "\0" in name]:
            del document[name]  # ignored, like any unknown field
    for field in descriptor.fields:
        for name in {field.name, field.json_name}.intersection(document):
            values = document[name] if isinstance(document[name], list) else [document[name]]
            for value in values:
                if value is not None:
                    _check_value(value, field, depth)
            if field.type == field.TYPE_BYTES:
                document[name] = _url_safe(document[name])


def _check_value(value: object, field: Any, depth: int) -> None:
    if field.message_type is not None:
        _check(value, field.message_type, depth + 1)
    elif field.enum_type is not None:
        if type(value) is not int and all(value != one.name for one in field.enum_type.values):
            raise ValueError(f"unknown value {json.dumps(value)} for {field.name}")
    elif field.type == field.TYPE_BYTES and not (isinstance(value, str) and _is_base64(value)):
        raise ValueError(f"illegal base64 data in {field.name}")


def _url_safe(value: object) -> object:
    """Return base64, or a list of it, in the alphabet of `urlsafe_b64decode`, which protobuf uses.

    Python warns that later versions of that function will drop `+` and `/`.
    """
    if isinstance(value, list):
        return [_url_safe(item) for item in value]
    return value.replace("+", "-").replace("/", "_") if isinstance(value, str) else value


def _is_base64(text: str) -> bool:
    found = _BASE64.fullmatch(text.replace("\n", "").replace("\r", ""))
    if found is None:
        return False
    digits, padding = len(found[1]), len(found[2])
    return digits % 4 != 1 and padding in {0, -digits % 4}


class ObjectScanner:
    """Finds where the first JSON object of a growing buffer ends, reading each byte once."""

    def __init__(self) -> None:
        self._position = self._depth = 0
        self._is_in_string = False

    def find_end(self, buffer: bytearray) -> int | None:
        """Return the object's length, or None while it is incomplete."""
        while (token := _TOKEN.search(buffer, self._position)) is not None:
            self._position = token.end()
            if token[0] == b"\\":
                self._position += 1
            elif token[0] == b'"':
                self._is_in_string = not self._is_in_string
            elif not self._is_in_string:
                self._depth += 1 if token[0] == b"{" else -1
                if self._depth <= 0:
                    return token.end()
        self._position = max(self._position, len(buffer))
        return None


class JsonStream(BodyStream):
    """The messages of one call in JSON. Implements `Stream`."""

    def __init__(
        self,
        exchange: Exchange,
        body: BodyReader,
        request_type: Message,
        max_bytes: int,
        *,
        is_streaming: bool,
    ) -> None:
        """`is_streaming`: whether the call may have several responses."""
        super().__init__(exchange, body, request_type, max_bytes)
        self._is_streaming = is_streaming
        self._is_first = True

    async def receive(self) -> Message | None:
        """Return the next request, or None after the last one; RpcError if it is malformed."""
        is_first, self._is_first = self._is_first, False
        text = await self._read_object()
        if text:
            return parse(text.decode(errors="replace"), self._request_type)
        return self._request_type() if is_first else None  # an empty body means {}

    async def _read_object(self) -> bytes:
        body, scanner = self._body, ObjectScanner()
        while not body.buffer or body.buffer.isspace():  # a newline begins no message
            body.take(len(body.buffer))
            if not await body.read_more():
                return b""
        while (end := scanner.find_end(body.buffer)) is None:
            if len(body.buffer) > self._max_bytes or not await body.read_more():
                end = len(body.buffer)
                break
        if end > self._max_bytes:
            raise RpcError(*TOO_LARGE)
        return body.take(end)

    def send(self, response: Message) -> None:
        """Queue a response."""
        document = json_format.MessageToDict(response, preserving_proto_field_name=True)
        if not self._is_streaming:
            self._exchange.respond(200, HEADERS, dump(document))
        else:
            if not self._has_started:
                self._exchange.start(200, HEADERS)
            self._exchange.write(dump({"result": document}) + b"\n")
        self._has_started = True

    async def send_long(self, response: LongResponse, lists: ListQueue) -> None:
        """Send a unary call's response as the client reads it."""
        self._has_started = True
        self._exchange.start(200, HEADERS)
        await send_parts(self._exchange, lists, json_parts(response))
        self._exchange.end()

    def close(self, error: RpcError | None) -> None:
        """End the call, with an error or without."""
        if error is None:
            if not self._has_started:
                self._exchange.respond(200, HEADERS)
            elif self._is_streaming:
                self._exchange.end()
        elif not self._is_streaming and self._has_started:
            self._exchange.abort()  # a part of the body must not pass for all of it
        elif not self._is_streaming:
            respond_with_error(self._exchange, error)
        elif self._has_started:
            self._exchange.write(_stream_error(error))
            self._exchange.end()
        else:
            self._exchange.respond(_STATUS.get(error.code, 500), HEADERS, _stream_error(error))


def respond_with_error(exchange: Exchange, error: RpcError) -> None:
    """Answer a request with an error, in the form of etcd 3.5."""
    document = {"error": error.message, "code": error.code, "message": error.message}
    exchange.respond(_STATUS.get(error.code, 500), HEADERS, dump(document))


def _stream_error(error: RpcError) -> bytes:
    status = HTTPStatus(_STATUS.get(error.code, 500))
    fields = {
        "grpc_code": error.code,
        "http_code": status.value,
        "message": error.message,
        "http_status": status.phrase,
    }
    return dump({"error": fields}) + b"\n"


def json_parts(response: Message | LongResponse) -> Iterator[bytes]:
    """Yield a response in JSON, once."""
    if not isinstance(response, LongResponse):
        yield _dump(response)
        return
    head, field, content = response
    fields = _dump(head)[1:-1]
    is_array = isinstance(content, Listing) or field in _REPEATED
    yield b'{%b%b"%b":%b' % (fields, b"," * bool(fields), field.encode(), b"[" * is_array)
    if isinstance(content, Listing):
        for number, block in enumerate(content.take_messages()):
            yield b"," * bool(number) + _values(block, field)
    else:
        for number, inner in enumerate(content):
            yield b"," * bool(number)
            yield from json_parts(inner)
    yield b"]" * is_array + b"}"


def _dump(message: Message) -> bytes:
    document = json_format.MessageToDict(message, preserving_proto_field_name=True)
    return json.dumps(document, separators=(",", ":")).encode()


def _values(block: Message, field: str) -> bytes:
    """Return the values of a message's only field, separated by commas."""
    values = getattr(block, field)
    if isinstance(values[0], pb.KeyValue):
        return b",".join(map(_item, values))
    return _dump(block).partition(b"[")[2][:-2]


def _item(item: Message) -> bytes:
    """Return what `_dump` would for a stored key, in a quarter of the time."""
    value, lease = item.value, item.lease
    return _ITEM % (
        b2a_base64(item.key, newline=False),
        item.create_revision,
        item.mod_revision,
        item.version,
        b',"value":"%b"' % b2a_base64(value, newline=False) if value else b"",
        b',"lease":"%d"' % lease if lease else b"",
    )
