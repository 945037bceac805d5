"""Orders and stock in a replicated SQLite database. Run it: python -m examples.orders"""

import zraft


class OutOfStock(Exception):
    """There is not enough of an article."""


class Orders(zraft.Database):
    """What is in stock, and who has ordered what. Version 2 has added shipping."""

    schema = {  # noqa: RUF012  # the base declares it as a ClassVar
        1: """
            CREATE TABLE stock (sku TEXT PRIMARY KEY, count INTEGER NOT NULL CHECK (count >= 0));
            CREATE TABLE orders (id INTEGER PRIMARY KEY, customer TEXT NOT NULL);
            CREATE TABLE lines (
                order_id INTEGER REFERENCES orders,
                sku TEXT REFERENCES stock,
                count INTEGER NOT NULL CHECK (count > 0),
                PRIMARY KEY (order_id, sku)
            );
        """,
        2: """
            ALTER TABLE orders ADD COLUMN parcel TEXT;
            CREATE INDEX unshipped ON orders (id) WHERE parcel IS NULL;
        """,
    }

    @zraft.command
    def restock(self, sku: str, count: int) -> int:
        """Put articles on the shelf; return how many are there now."""
        self.db.execute("INSERT OR IGNORE INTO stock VALUES (?, 0)", (sku,))
        self.db.execute("UPDATE stock SET count = count + ? WHERE sku = ?", (count, sku))
        return self.in_stock(sku)

    @zraft.command
    def place(self, customer: str, articles: dict[str, int]) -> int:
        """Order all these articles, or none: an exception rolls the whole command back."""
        order = self.db.execute("INSERT INTO orders (customer) VALUES (?)", (customer,)).lastrowid
        for sku, count in articles.items():
            if self.in_stock(sku) < count:
                raise OutOfStock(sku)
            self.db.execute("UPDATE stock SET count = count - ? WHERE sku = ?", (count, sku))
            self.db.execute("INSERT INTO lines VALUES (?, ?, ?)", (order, sku, count))
        return order

    @zraft.query
    def in_stock(self, sku: str) -> int:
        """Return how many of an article are on the shelf."""
        row = self.db.execute("SELECT count FROM stock WHERE sku = ?", (sku,)).fetchone()
        return row[0] if row else 0

    @zraft.command(version=2)
    def ship(self, order: int, parcel: str) -> bool:
        """Record an order's parcel; return False if it has one already."""
        update = "UPDATE orders SET parcel = ? WHERE id = ? AND parcel IS NULL"
        return self.db.execute(update, (parcel, order)).rowcount == 1

    @zraft.query(version=2)
    def unshipped(self) -> list[tuple[int, str]]:
        """Return the oldest orders that have no parcel, with their customers."""
        select = "SELECT id, customer FROM orders WHERE parcel IS NULL ORDER BY id LIMIT 100"
        return self.db.execute(select).fetchall()


if __name__ == "__main__":
    with zraft.start(objects=[Orders], nodes=3) as cluster:
        orders = cluster.proxy(Orders)
        orders.restock("apple", 5)
        orders.ship(orders.place("ada", {"apple": 2}), "P-1")
        orders.place("bob", {"apple": 1})
        print("killed the leader,", *cluster.kill("leader"))
        try:
            orders.place("cy", {"apple": 2, "pear": 1})
        except OutOfStock as error:
            print("out of stock:", error)
        print("apples:", orders.in_stock("apple"))
        print("unshipped:", orders.unshipped())
