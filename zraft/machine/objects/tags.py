"""Type tags for values whose declared type is ambiguous: a tuple in `Any` or in a `Sequence`.

Such a value is written as a MessagePack extension that holds `[name of the type, content]`.
"""

from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
from msgspec.msgpack import Ext

from zraft.protocol.entries import pack

CODE = 90

_MICROSECOND = timedelta(microseconds=1)
_decode_tagged = msgspec.msgpack.Decoder(tuple[str, Any]).decode


def tag(name: str, content: object) -> Ext:
    """Return the content together with the name of its type."""
    return Ext(CODE, pack((name, content)))


def untag(data: object) -> tuple[str, Any]:
    """Return the name and the content; the name is "" if the data has no tag."""
    if type(data) is Ext and data.code == CODE:
        return _decode_tagged(data.data)
    return "", data


def has_tags(encoded: bytes) -> bool:
    """Return whether an encoded value has a tag anywhere."""
    codes: list[int] = []
    msgspec.msgpack.decode(encoded, ext_hook=lambda code, _: codes.append(code))
    return CODE in codes


def is_utc(zone: tzinfo | None) -> bool:
    """Return whether a time zone is UTC, which is the only one that MessagePack can store."""
    if zone is None or isinstance(zone, ZoneInfo):
        return False
    return zone is UTC or (zone.utcoffset(None) == timedelta() and zone.tzname(None) == "UTC")


def tag_moment(value: datetime | time) -> Ext:
    """Return a datetime or a time with its zone; TypeError if the zone has no portable name."""
    zone = value.tzinfo
    written: object
    if zone is None:
        written = None
    elif isinstance(zone, ZoneInfo) and zone.key:
        written = zone.key
    elif isinstance(zone, timezone) or is_utc(zone):
        offset = zone.utcoffset(None) or timedelta()
        written = offset // _MICROSECOND, zone.tzname(None)
    else:
        raise TypeError(f"its time zone is a {type(zone).__name__}; use ZoneInfo or timezone")
    return tag(type(value).__name__, (value.replace(tzinfo=None).isoformat(), value.fold, written))


def untag_moment(kind: type[datetime | time], content: object) -> datetime | time:
    """Decode the content of a `tag_moment` tag."""
    text, fold, written = msgspec.convert(content, tuple[str, int, str | tuple[int, str] | None])
    zone: tzinfo | None = None
    if isinstance(written, str):
        try:
            zone = ZoneInfo(written)
        except KeyError, OSError:
            raise ValueError(f"this host does not know the time zone {written}") from None
    elif written is not None:
        offset, name = written[0] * _MICROSECOND, written[1]
        zone = timezone(offset)
        if zone.tzname(None) != name:
            zone = timezone(offset, name)
    return kind.fromisoformat(text).replace(tzinfo=zone, fold=fold)
