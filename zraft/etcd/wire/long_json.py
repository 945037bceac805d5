"""A long response in JSON, part by part."""

import json
from binascii import b2a_base64
from collections.abc import Iterator

from google.protobuf import json_format

from zraft.etcd.rpc.long_response import Listing, LongResponse
from zraft.etcd.rpc.messages import Message, pb

_ITEM = b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d"%b%b}'
_REPEATED = {"responses"}  # among the fields that hold long messages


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
