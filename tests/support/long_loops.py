"""A class whose methods loop over each kind of container."""

from dataclasses import dataclass, field
from operator import attrgetter

import zraft


@dataclass
class Item:
    price: int
    tags: list[str] = field(default_factory=list)


@dataclass
class Shelf:
    items: list[Item] = field(default_factory=list)


LOOPS = {
    "values": lambda self: sum(item.price for item in self.items.values()),
    "keys": lambda self: sum(self.items),
    "lookups": lambda self: sum(self.items[key].price for key in range(len(self.items))),
    "reversed": lambda self: sum(item.price for _, item in reversed(self.items.items())),
    "sorted": lambda self: sorted(self.items.values(), key=attrgetter("price"))[-1].price,
    "list": lambda self: len([price for price in self.prices if price % 2]),
    "set": lambda self: max(self.codes),
    "copy": lambda self: sum(len(repr(Item(price)) * 2) for price in list(self.prices)),
    "inside a value": lambda self: sum(len(repr(item)) for item in self.shelf.items),
}


def price_of(number):
    return number * 7919 % 100_003


class Store(zraft.Replicated):
    items: dict[int, Item]
    prices: list[int]
    codes: set[int]
    shelf: Shelf = Shelf()

    @zraft.command
    def fill(self, first: int, end: int) -> None:
        for number in range(first, end):
            self.items[number] = Item(price_of(number))
            self.prices.append(price_of(number))
            self.codes.add(number)
        self.shelf.items += [Item(price_of(number)) for number in range(first, end, 10)]

    @zraft.query
    def read(self, loop: str) -> int:
        return LOOPS[loop](self)

    @zraft.command
    def run(self, loop: str) -> int:
        return LOOPS[loop](self)

    @zraft.command
    def change_all(self) -> None:
        for item in self.items.values():
            item.price += 1
        self.prices.sort()
        self.codes -= {code for code in self.codes if code % 3}
