"""A class with everything that level 5 treats differently, and a history of calls for it.

Run by zraft 0.4.3, this writes the log, the digests and a snapshot to stdout.
"""

import re
import sys
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from typing import Any
from uuid import UUID, uuid4

import msgspec

import zraft
from zraft.core.model import Command, EntryType
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.replica import Replica

try:
    from zraft.protocol.entries import EntryCodec, pack
except ImportError:  # 0.4.3 runs this file too
    from zraft.wire_entry import EntryCodec, pack


class Mode(StrEnum):
    OPEN = "open"


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 2


@dataclass
class Rule:
    text: str
    tags: set[str] = field(default_factory=set)

    def __post_init__(self):
        self.pattern = re.compile(self.text)


class Spot(msgspec.Struct, array_like=True, frozen=True):
    shelf: int
    row: float = 0.0


class Base(zraft.Replicated):
    ratio: float = 0
    mode: str = Mode.OPEN
    unused: UUID = uuid4()
    prices: list[Price]
    rules: dict[str, Rule]
    spots: dict[Spot, Spot]
    amounts: dict[Decimal, int]
    loose: dict

    @zraft.command
    def run(self, code: str) -> Any:
        return eval(code, globals(), {"self": self})

    @zraft.query
    def ask(self, code: str) -> Any:
        return eval(code, globals(), {"self": self})

    @zraft.command
    def scale(self, by: float, when: datetime) -> str:
        self.ratio += by
        return f"{by} {when}"


class Shop(Base):
    def scale(self, by, when):
        return "overridden"


EAST = timezone(timedelta(hours=2))
CODE = [
    "self.prices.append(Price(1)) or self.prices",
    "self.rules.update(a=Rule('a+', {'x', 'y'}))",
    "self.spots.update({Spot(1): Spot(2, -0.0)})",
    "self.amounts.update([(Decimal('1.0'), 1)]) or self.amounts.update([(Decimal('1.00'), 2)])",
    "self.loose.update({(1, 2): Counter('aa'), UUID(int=1): Mode.OPEN, Price: 1})",
    "self.loose.update({(1, 2): Counter('aa'), UUID(int=1): Mode.OPEN, 1: {3}})",
    "self.loose.update({True: datetime(2030, 1, 1, tzinfo=EAST), Spot(7): 7})",
    "self.prices * 2",
    "Base.run(self, '1')",
    "vars(self), self.mode, Decimal(1) in self.amounts",
    "setattr(self, 'ratio', 'x')",
    "self.rules['b']",
]
USED_BY_CODE = Counter, UUID


def history():
    level = pack([4, b"0.4.0", 1, [(b"run", 1), (b"scale", 1)]])
    calls = [encode_call(Shop, Base.run, code) for code in CODE]
    calls.append(encode_call(Shop, Base.scale, 1, datetime(2030, 1, 1, tzinfo=EAST)))
    return [Command(level, EntryType.LEVEL), *map(Command, calls)]


def apply_all(log):
    """Return the digest after each entry, and the last snapshot."""
    replica, digests = Replica(ObjectMachine(Shop)), []
    for index, payload in enumerate(log, 1):
        replica.apply(index, payload)
        digests.append(replica.digest())
    return digests, list(replica.snapshot())


def encoded(commands):
    return [EntryCodec().encode(one, term=1, log_time_ms=n) for n, one in enumerate(commands, 1)]


if __name__ == "__main__":
    own, given = encoded(history()), msgspec.msgpack.decode(sys.stdin.buffer.read())
    sys.stdout.buffer.write(pack([zraft.__version__, own, apply_all(own), apply_all(given)]))
