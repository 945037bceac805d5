"""The database of `bench sqlite-large`, and its statements: a mail service, with seeded contents.

Messages of about 1 KB take 60 % of the file, their attachments 30 %, and narrow rows the rest.
"""

import base64
import random
import sqlite3
from contextlib import closing

ACCOUNTS = 2000
HOT_ROWS = 300
MESSAGES_PER_MB = 510
ATTACHMENT_BYTES = 20_000, 60_000
SCHEMA = """
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE messages (
        id INTEGER PRIMARY KEY, token TEXT, account INT REFERENCES accounts, seen INT, body TEXT
    );
    CREATE TABLE labels (
        message INT REFERENCES messages, name TEXT, PRIMARY KEY (message, name)
    ) WITHOUT ROWID;
    CREATE TABLE attachments (id INTEGER PRIMARY KEY, message INT REFERENCES messages, data TEXT);
"""
INDEXES = """
    CREATE UNIQUE INDEX by_token ON messages (token);
    CREATE INDEX by_account ON messages (account);
    CREATE INDEX by_message ON attachments (message);
"""
SCAN = [
    "SELECT sum(length(body)) FROM messages",
    "SELECT count(*) FROM labels WHERE name = 'work'",
    "SELECT sum(length(data)) FROM attachments",
]
COPY = [  # what Django does for a new field with a default
    "BEGIN IMMEDIATE",
    "CREATE TABLE new (id INTEGER PRIMARY KEY, message INT REFERENCES messages, data TEXT)",
    "INSERT INTO new SELECT id, message, data FROM attachments WHERE id % 3 = 0",
    "DROP TABLE IF EXISTS archive",
    "ALTER TABLE new RENAME TO archive",
    "COMMIT",
]


def token_of(message):
    return f"{message * 0x9E3779B97F4A7C15 % 2**64:016x}"


class Mailbox:
    def __init__(self, megabytes, seed):
        self.messages, self._draws = MESSAGES_PER_MB * megabytes, random.Random(seed)

    def create(self, path):
        draws = self._draws
        words = [bytes(draws.choices(range(97, 123), k=draws.randint(2, 10))) for _ in range(3000)]
        prose = b" ".join(draws.choices(words, [1 / n for n in range(1, 3001)], k=300_000)).decode()
        encoded = base64.b64encode(draws.randbytes(1 << 20)).decode()

        def part(text, least, most):
            start = draws.randrange(len(text) - most)
            return text[start : start + draws.randint(least, most)]

        with closing(sqlite3.connect(path)) as db:
            db.executescript(f"PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF; {SCHEMA}")
            db.executemany("INSERT INTO accounts VALUES (?, 'a')", zip(range(ACCOUNTS)))
            for number in range(self.messages):  # in turn, so that the tables' pages alternate
                row = number, token_of(number), draws.randrange(ACCOUNTS), part(prose, 200, 1800)
                db.execute("INSERT INTO messages VALUES (?, ?, ?, 0, ?)", row)
                for name in draws.sample(["inbox", "work", "family", "bills", "travel"], 2):
                    db.execute("INSERT INTO labels VALUES (?, ?)", (number, name))
                if not number % 68:
                    row = number, part(encoded, *ATTACHMENT_BYTES)
                    db.execute("INSERT INTO attachments VALUES (NULL, ?, ?)", row)
            db.executescript(INDEXES)

    def _rows(self, count, among):
        """Draw among all messages, or among so many that are spread over the table."""
        return self._draws.choices(
            range(0, self.messages, self.messages // (among or self.messages)), k=count
        )

    def reads(self, count, among=None):
        tokens = map(token_of, self._rows(count, among))
        return [f"SELECT * FROM messages WHERE token = '{token}'" for token in tokens]

    def by_key(self, count, among=None):
        return ["BEGIN", *self.reads(count, among), "COMMIT"]

    def pages(self, count):
        """Each has a new connection, as in Django."""
        return [sql for _ in range(count) for sql in ("connect", *self.by_key(20, among=HOT_ROWS))]

    def by_index(self, percent):
        count = ACCOUNTS * percent // 100
        first = self._draws.randrange(ACCOUNTS - count)
        accounts = f"account BETWEEN {first} AND {first + count - 1}"
        return [f"SELECT sum(length(body)), sum(seen) FROM messages WHERE {accounts}"]

    def commits(self, count, among=None):
        rows = self._rows(count, among)
        return [f"UPDATE messages SET seen = seen + 1 WHERE id = {row}" for row in rows]
