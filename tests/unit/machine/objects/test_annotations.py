"""A class has the schema that it had on Python 3.11, although annotations are now deferred.

This file must not import `annotations` from `__future__`.
"""

import datetime as dt
import functools
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import msgspec
import pytest

import zraft
from zraft.machine.objects.classes import in_force
from zraft.machine.objects.fields import fields_of
from zraft.machine.objects.schema import describe_class

limit = 7


def schema_of(kind):
    """Return a class as the log records it, in short."""
    fields = {name: field.info for name, field in fields_of(kind()).items()}
    nodes = describe_class(fields, in_force(kind, 1))

    def text(node):
        parts = ", ".join(text(nodes[part.node]) for part in node.parts.values())
        return f"{node.kind}[{parts}]" if parts else node.kind

    return {label: text(nodes[part.node]) for label, part in nodes[-1].parts.items()}


def passed_on(function):
    @functools.wraps(function)
    def wrapper(*arguments, **keywords):
        return function(*arguments, **keywords)

    return wrapper


def test_a_method_or_a_field_may_have_the_name_of_a_type_above_it():
    class Store(zraft.Replicated):
        names: list[str]
        data: bytes = b""
        day: dt.date | None = None
        bytes: int = 0
        dt: str = ""

        @zraft.command
        @passed_on
        def set(self, names: set[str]) -> list[int]: ...

        @zraft.command
        def list(self) -> list[str]: ...

    assert schema_of(Store) == {
        "field names": "list[str]",
        "field data": "bytes",
        "field day": "union[date, none]",
        "field bytes": "int",
        "field dt": "str",
        "command set": "version 1[list[int], set[str]]",
        "command list": "version 1[list[str]]",
    }


def test_the_class_body_still_provides_types_and_constants():
    Key = int  # noqa: N806, F841

    class Store(zraft.Replicated):
        Key = str
        limit = 5
        counts: dict[Key, Annotated[int, msgspec.Meta(le=limit)]]

        def dict(self): ...

    assert schema_of(Store) == {"field counts": "dict[str, int(le=5)]"}


def test_a_name_means_what_it_did_when_the_class_was_defined():
    stores = []
    for item in (int, str):

        class Store(zraft.Replicated):
            items: list[item]

            @zraft.command
            def add(self, new: item) -> None: ...

        stores.append(Store)
    assert schema_of(stores[0]) == {
        "field items": "list[int]",
        "command add": "version 1[none, int]",
    }


def test_a_plain_base_and_a_plain_override_may_hide_types_too():
    class Named:
        names: list[str]

        def list(self): ...

    class Base(Named, zraft.Replicated):
        @zraft.command
        def set(self, count: int) -> set[str]: ...

    class Store(Base):
        def set(self, other: int) -> set[str]: ...

    assert schema_of(Store) == {
        "field names": "list[str]",
        "command set": "version 1, overridden by something with other arguments[set[str], int]",
    }


@pytest.mark.parametrize(
    ("base", "decorate", "kind"),
    [
        (object, dataclass, "record"),
        (object, dataclass(slots=True), "record"),
        (msgspec.Struct, lambda kind: kind, "record"),
        (NamedTuple, lambda kind: kind, "namedtuple"),
    ],
)
def test_the_class_of_a_value_may_hide_types_too(base, decorate, kind):
    @decorate
    class File(base):
        data: bytes
        lines: list[str]
        bytes: int = 0

        def list(self): ...

    @dataclass
    class Folder:
        files: list[File]

    class Store(zraft.Replicated):
        folders: list[Folder]

    assert schema_of(Store) == {
        "field folders": f"list[record[list[{kind}[bytes, list[str], int]]]]"
    }


def test_a_type_may_be_defined_later_where_python_allows_that():
    def define():
        class Store(zraft.Replicated):
            items: list[Later]

            @zraft.command
            def add(self, new: Later) -> None: ...

            def list(self): ...

        Later = int  # noqa: N806
        return Store

    expected = {"field items": "list[int]", "command add": "version 1[none, int]"}
    assert schema_of(define()) == expected
