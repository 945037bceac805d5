"""The examples, each with one mistake that the simulator must find; and one with many types."""

import enum
import time
from collections.abc import Iterator
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec

import zraft
from examples.bank import Bank
from examples.inventory import Inventory, Reservation


class ReadsTheClock(Inventory):
    counted_at: int = 0

    @zraft.command
    def take_stock(self) -> None:
        self.counted_at = time.monotonic_ns()


class IteratesOverASet(Inventory):
    @zraft.command
    def articles(self) -> list[str]:
        return list(set(self.stock))


class DividesByZero(Inventory):
    @zraft.command
    def share(self, sku: str, among: int) -> int:
        return self.count(sku) // among


class WritesInAQuery(Inventory):
    @zraft.query
    def peek(self, ticket: UUID) -> None:
        """It takes a ticket that `reserve` returned to find this."""
        self.reservations.pop(ticket, None)


class RemembersInAGlobal(Inventory):
    """Right for replicas that run in step; wrong for one that lags or restarts."""

    @zraft.command
    def tick(self, ctx: zraft.Ctx) -> int:
        SEEN.append(ctx.index)
        return max(SEEN)


SEEN: list[int] = []


class ForgetsAField(Bank):
    receipts = 0

    def apply(self, ctx: zraft.Ctx, command: bytes) -> bytes:
        self.receipts += 1
        return super().apply(ctx, command) + b"%d" % self.receipts


class DoesNotFreeze(Bank):
    def snapshot(self) -> Iterator[bytes]:
        yield from (b" ", b" ")  # zraft reads the first two chunks at once, to recognise a stub
        yield from super().snapshot()


class Colour(enum.Enum):
    RED = "red"


class Tree(msgspec.Struct, tag=True, array_like=True):
    children: list[Tree]
    leaves: frozenset[str]


class ManyTypes(Inventory):
    trees: dict[tuple[Colour, date], Tree]

    @zraft.command
    def plant(
        self,
        where: tuple[Colour, date],
        tree: Tree,
        code: Annotated[str, msgspec.Meta(pattern="^AB-", examples=["AB-1"])],
        year: Annotated[int, msgspec.Meta(ge=1900)],
        rest: tuple[Literal["a"], bytes, bool, Decimal, datetime, timedelta, Any],
        reservation: Reservation | None = None,
    ) -> list[str]:
        return list(self.trees.setdefault(where, tree).leaves) + list(tree.leaves)
