"""A user's program: it calls two classes and a key without end, and prints every outcome.

Each line is JSON: what was called, the number of the call, and its result or its error. With the
names of nodes as arguments, it prints their state instead.
"""

import asyncio
import json
import sys
from itertools import count

import zraft

PAUSE_S = 0.04
SOURCE = """
import sys
import zraft

def fee():
    return {fee} + (sum([0.1] * 10) - 1) * 2**50  # Python 3.12 has changed this sum

class Account(zraft.Replicated):
    charges: dict[int, float]

    @zraft.command
    def charge(self, number: int) -> float:
        self.charges[number] = fee()
        return self.charges[number]

    @zraft.query
    def all(self) -> list[float]:
        return [amount for _, amount in sorted(self.charges.items())]

    @zraft.query
    def environment(self) -> str:
        return sys.prefix

class Ledger(zraft.Database):
    schema = {{1: "CREATE TABLE charges (number INTEGER PRIMARY KEY, amount REAL)"}}

    @zraft.command
    def charge(self, number: int) -> float:
        self.db.execute("INSERT INTO charges VALUES (?, ?)", (number, fee()))
        return fee()

    @zraft.query
    def all(self) -> list[float]:
        rows = self.db.execute("SELECT amount FROM charges ORDER BY number")
        return [amount for (amount,) in rows]
"""


async def repeat(name, call):
    for number in count():
        try:
            outcome = await call(number)
        except zraft.ZraftError as error:
            outcome = repr(error)
        sys.stdout.write(json.dumps([name, number, outcome]) + "\n")
        await asyncio.sleep(PAUSE_S)


async def main(nodes):
    import bank

    async def increment(_number):
        return (await client.kv.incr("calls")).value

    async def state_of(node):
        return {
            "Account": await account.all(at=node),
            "Ledger": await ledger.all(at=node),
            "environment": await account.environment(at=node),
        }

    async with zraft.AsyncClient(once=True, timeout=300) as client:
        account = client.proxy(bank.Account)
        ledger = client.proxy(bank.Ledger)
        if nodes:
            sys.stdout.write(json.dumps({node: await state_of(node) for node in nodes}))
            return
        await asyncio.gather(
            repeat("Account", account.charge),
            repeat("Ledger", ledger.charge),
            repeat("key", increment),
        )


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
