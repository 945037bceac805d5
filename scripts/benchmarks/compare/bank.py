"""The classes of the part `classes`. The nodes import this module, also those of a release."""

from dataclasses import dataclass
from typing import ClassVar

import zraft


@dataclass
class Order:
    customer: str
    cents: int
    paid: bool = False


class Bank(zraft.Replicated):
    accounts: dict[str, int]
    orders: dict[int, Order]

    @zraft.command
    def transfer(self, source: str, target: str, amount: int) -> int:
        self.accounts[source] = self.accounts.get(source, 0) - amount
        self.accounts[target] = self.accounts.get(target, 0) + amount
        return self.accounts[target]

    @zraft.query
    def balance(self, account: str) -> int:
        return self.accounts.get(account, 0)

    @zraft.command
    def fill(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.orders[number] = Order(f"c{number}", number)

    @zraft.query
    def owed(self) -> int:
        return sum(order.cents for order in self.orders.values() if not order.paid)


class Ledger(zraft.Database):
    schema: ClassVar = {
        1: "CREATE TABLE bookings (id INTEGER PRIMARY KEY, account TEXT, cents INT)"
    }

    @zraft.command
    def book(self, account: str, cents: int) -> int:
        return self.db.execute(
            "INSERT INTO bookings VALUES (NULL, ?, ?)", (account, cents)
        ).lastrowid
