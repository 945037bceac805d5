"""A shop's stock as a replicated object. Run it: python -m examples.inventory"""

from dataclasses import dataclass
from uuid import UUID

import zraft


class OutOfStock(Exception):
    """There is not enough of an article."""


@dataclass
class Reservation:
    """Articles that are set aside for a customer."""

    articles: dict[str, int]
    made_at: float


class Inventory(zraft.Replicated):
    """What is in stock, and what is reserved."""

    stock: dict[str, int]
    reservations: dict[UUID, Reservation]

    @zraft.command
    def add(self, sku: str, count: int) -> int:
        """Put articles on the shelf; return how many are there now."""
        if count <= 0:
            raise ValueError("the count must be positive")
        self.stock[sku] = self.count(sku) + count
        return self.stock[sku]

    @zraft.command
    def reserve(self, ctx: zraft.Ctx, articles: dict[str, int]) -> UUID:
        """Set all these articles aside, or none: an exception undoes the whole command."""
        for sku, count in articles.items():
            if not 0 < count <= self.count(sku):
                raise OutOfStock(sku)
            self.stock[sku] -= count
        ticket = ctx.uuid()
        self.reservations[ticket] = Reservation(articles, ctx.now)
        return ticket

    @zraft.command
    def cancel(self, ticket: UUID) -> Reservation | None:
        """Put the articles of a reservation back, if it exists."""
        reservation = self.reservations.pop(ticket, None)
        if reservation is not None:
            for sku, count in reservation.articles.items():
                self.add(sku, count)
        return reservation

    @zraft.query
    def count(self, sku: str) -> int:
        """Return how many of an article are on the shelf."""
        return self.stock.get(sku, 0)


if __name__ == "__main__":
    with zraft.start(Inventory, nodes=3) as cluster:
        inventory = cluster.proxy(Inventory)
        print("apples:", inventory.add("apple", 3))
        print("killed the leader,", *cluster.kill("leader"))
        try:
            inventory.reserve({"apple": 2, "pear": 1})
        except OutOfStock as error:
            print("out of stock:", error)
        print("apples:", inventory.count("apple"))
