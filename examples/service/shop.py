"""The service's state. Each node imports this module, so it imports no web framework."""

from dataclasses import dataclass

import zraft


class Refused(Exception):
    """An order cannot be taken."""


@dataclass
class Order:
    """What a customer has bought. It gets its parcel's number when it is shipped."""

    sku: str
    count: int
    parcel: int | None = None


class Shop(zraft.Replicated):
    """What is in stock, and what was ordered."""

    stock: dict[str, int]
    orders: dict[str, Order]
    waiting: list[str]  # the orders that are not shipped yet, the oldest first
    parcels: int = 0

    @zraft.command
    def restock(self, sku: str, count: int) -> int:
        """Put articles on the shelf; return how many are there now."""
        self.stock[sku] = self.count(sku) + count
        return self.stock[sku]

    @zraft.command
    def place(self, order_id: str, sku: str, count: int) -> Order:
        """Take an order. Repeating it with the same id changes nothing."""
        if order_id not in self.orders:
            if count > self.count(sku):
                raise Refused(f"only {self.count(sku)} left")
            self.stock[sku] -= count
            self.orders[order_id] = Order(sku, count)
            self.waiting.append(order_id)
        order = self.orders[order_id]
        if (order.sku, order.count) != (sku, count):
            raise Refused("another order has this id")
        return order

    @zraft.command
    def ship(self, order_ids: list[str]) -> None:
        """Give each of these orders the next parcel, unless it has one."""
        for order_id in order_ids:
            order = self.orders[order_id]
            if order.parcel is None:
                self.parcels += 1
                order.parcel = self.parcels
                self.waiting.remove(order_id)

    @zraft.query
    def count(self, sku: str) -> int:
        """Return how many of an article are on the shelf."""
        return self.stock.get(sku, 0)

    @zraft.query
    def find(self, order_id: str) -> Order | None:
        """Return an order, if it exists."""
        return self.orders.get(order_id)

    @zraft.query
    def to_ship(self) -> list[str]:
        """Return the next orders to ship. It is watched, so it stays cheap however many wait."""
        return self.waiting[:50]
