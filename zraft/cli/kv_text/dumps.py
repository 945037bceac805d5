"""Readers for the input of `zraft kv import`: exports of zraft, etcdctl and consul.

The first characters select the format. Unknown fields are refused, because the formats look alike,
and base64 that is taken for text (or the reverse) would be imported without any error.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated, Any, Literal, NamedTuple

import msgspec

from zraft.cli.kv_text.json_stream import JsonStream
from zraft.cli.kv_text.values import decode, excerpt, lease_id
from zraft.errors import InvalidCommand, TooLargeError
from zraft.machine.kv.commands import MAX_TTL_MS, Set, encode_put, encode_set
from zraft.protocol.entries import MAX_U64

SCHEMA = "zraft.kv.export/1"
FORMATS = ("zraft", "etcdctl", "consul")

Encoding = Literal["utf8", "base64", "hex"]

_ETCD_NAMES = {"header", "kvs", "count", "more"}
_EXPECTED = "expected the output of zraft kv export, etcdctl get -w json or consul kv export"


class Record(NamedTuple):
    """A key to import. Records with the same `lease` shared one; `left_ms` is None if unknown."""

    key: bytes
    value: bytes
    lease: int = 0
    left_ms: int | None = None


class ZraftKey(msgspec.Struct, forbid_unknown_fields=True):
    """A line of `kv export`, or an item of `kv scan --json`, whose revisions are ignored."""

    key: str
    value: str
    key_encoding: Encoding = "utf8"
    encoding: Encoding = "utf8"
    lease: str = "0"
    left_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TTL_MS)] | None = None
    rev: int = 0
    create_rev: int = 0
    version: int = 0


class ZraftEnd(msgspec.Struct):
    """The last line of `kv export`."""

    end: bool
    keys: int


class EtcdKey(msgspec.Struct):
    """An element of `kvs`. etcdctl leaves out an empty value; etcd's HTTP API quotes numbers."""

    key: str
    value: str | None = None
    lease: int | str = 0
    mod_revision: Any = 0


class ConsulKey(msgspec.Struct, forbid_unknown_fields=True):
    """An element of `consul kv export`."""

    key: str
    value: str | None
    flags: int | None = None
    namespace: str = ""
    partition: str = ""


class Dump:
    """A file to import. It is complete only if `records` ends without an error."""

    def __init__(self, stream: JsonStream, format_: str | None) -> None:
        self.format = format_ or _format_of(stream)
        self.dropped_flags = 0
        """How many keys had consul's flags, which zraft does not store."""
        self.revision = 0
        """The newest revision of etcd that the file names; 0 if it names none."""
        self.doubtful: set[bytes] = set()
        """Keys whose value is either empty or was left out by `etcdctl get --keys-only`."""
        self._stream = stream
        self._is_declared = format_ is not None

    def records(self) -> Iterator[Record]:
        """Yield the keys in the order of the file; ControlError names the line that is wrong."""
        stream = self._stream
        if not stream.peek():
            raise stream.error("the file is empty", "even an export of no keys has some text")
        read = {"zraft": self._zraft, "etcdctl": self._etcdctl, "consul": self._consul}[self.format]
        while stream.peek():  # several exports may follow each other
            for record in read():
                self._check(record)
                yield record

    def _zraft(self) -> Iterator[Record]:
        stream = self._stream
        header_line = count = 0
        while stream.peek():
            if stream.peek() != "{":
                raise stream.error("this line is not a JSON object", _EXPECTED)
            line = stream.value()
            if "schema" in line and "key" not in line:
                if header_line:
                    break
                self._check_schema(line["schema"])
                header_line, count = stream.line, 0
            elif "end" in line and "key" not in line:
                self._check_count(self._typed(line, ZraftEnd).keys, count)
                return
            else:
                yield self._zraft_record(self._typed(line, ZraftKey))
                count += 1
        if header_line:
            raise stream.error(
                f"the export that begins on line {header_line} is incomplete",
                f'it stops after {count:,} keys, without its last line {{"end":true,…}}',
                ("export again", "to import these keys anyway, remove the header line"),
            )

    def _check_schema(self, schema: object) -> None:
        if schema != SCHEMA:
            raise self._stream.error(
                f'the schema is "{excerpt(str(schema))}", not "{SCHEMA}"',
                "the file is not from zraft kv export, or it is from a newer version",
            )

    def _check_count(self, exported: int, found: int) -> None:
        if exported != found:
            raise self._stream.error(
                f"the export had {exported:,} keys, but the file has {found:,}",
                "lines were lost or added",
                "if you edited the file, remove its first and its last line",
            )

    def _zraft_record(self, line: ZraftKey) -> Record:
        key = self._bytes(line.key, line.key_encoding, "key")
        value = self._bytes(line.value, line.encoding, "value")
        lease = lease_id(line.lease)
        if lease is None:
            raise self._stream.error(f'"{excerpt(line.lease)}" is not a lease id')
        if line.left_ms is not None and not lease:
            raise self._stream.error('"left_ms" needs "lease"', "keys with one id share a lease")
        return Record(key, value, lease, line.left_ms)

    def _etcdctl(self) -> Iterator[Record]:
        stream = self._stream
        summary: dict[str, Any] = {}
        found = with_value = 0
        key = b""
        for name in stream.names():
            if name not in _ETCD_NAMES:
                raise stream.error(f'etcdctl get -w json has no field "{excerpt(name)}"', _EXPECTED)
            if name != "kvs":
                summary[name] = stream.value()
                continue
            for element in stream.elements():
                entry = self._typed(element, EtcdKey)
                found += 1
                with_value += entry.value is not None
                key = self._bytes(entry.key, "base64", "key")
                value = self._bytes(entry.value or "", "base64", "value")
                self._note_revision(entry.mod_revision)
                yield Record(key, value, self._number(entry.lease) & MAX_U64)
        if isinstance(header := summary.get("header"), dict):
            self._note_revision(header.get("revision"))
        total = self._number(summary.get("count", found))
        if summary.get("more") or total != found:
            raise stream.error(
                f"the file is incomplete: it has {found:,} of {total:,} keys",
                "etcdctl was run with --limit or --count-only",
                'etcdctl get --prefix "" -w json',
            )
        if found and not with_value and not self._is_declared:
            if found > 1:
                raise stream.error(
                    "no key has a value",
                    "etcdctl was probably run with --keys-only",
                    "if all values are empty, add --format etcdctl",
                )
            self.doubtful.add(key)

    def _note_revision(self, value: object) -> None:
        with suppress(msgspec.ValidationError, UnicodeError):  # a file need not have revisions
            self.revision = max(self.revision, msgspec.convert(value, int, strict=False))

    def _consul(self) -> Iterator[Record]:
        scopes = set()
        for element in self._stream.elements():
            entry = self._typed(element, ConsulKey)
            if entry.flags is None and not self._is_declared:
                raise self._stream.error(
                    'this entry has no "flags", which consul kv export always writes',
                    "so its value may be base64 or plain text",
                    ("for base64, add --format consul", "for text, convert it: jq -c '.[]' FILE"),
                )
            scopes.add((entry.partition, entry.namespace))
            if len(scopes) > 1:
                raise self._stream.error(
                    "the file has keys of several namespaces or partitions",
                    "zraft has neither, so equal keys would overwrite each other",
                )
            self.dropped_flags += bool(entry.flags)
            key = self._bytes(entry.key, "utf8", "key")
            yield Record(key, self._bytes(entry.value or "", "base64", "value"))

    def _typed[Shape](self, value: object, shape: type[Shape]) -> Shape:
        try:
            return msgspec.convert(value, shape, strict=False)
        except (msgspec.ValidationError, UnicodeError) as error:
            what = f"this is not an entry in the format of {self.format}"
            raise self._stream.error(what, excerpt(str(error))) from None

    def _number(self, value: object) -> int:
        try:
            return msgspec.convert(value, int, strict=False)
        except msgspec.ValidationError, UnicodeError:
            raise self._stream.error(f'"{excerpt(str(value))}" is not a number') from None

    def _bytes(self, text: str, encoding: str, what: str) -> bytes:
        try:
            return decode(text.encode(), encoding)
        except ValueError as error:
            raise self._stream.error(f"the {what} is not {encoding}", str(error)) from None

    def _check(self, record: Record) -> None:
        """Refuse a key that no request could write, before any key is written."""
        try:
            if record.lease:
                encode_set(Set(record.key, record.value, lease=1 << 31))
            else:
                encode_put(record.key, record.value)
        except (TooLargeError, InvalidCommand) as error:
            what = f'the key "{excerpt(record.key)}" cannot be stored'
            raise self._stream.error(what, f"{error.what}; {error.why}") from None


def _format_of(stream: JsonStream) -> str:
    if stream.peek() == "[":
        return "consul"
    return "etcdctl" if stream.first_name() in _ETCD_NAMES else "zraft"
