"""A user's program. It runs on a test host, beside a copy of `tallies.py`.

    python caller.py call KIND SEED     calls until it is killed; prints a line of JSON for each
    python caller.py count NODE...      prints how often each of these nodes has each token
    python caller.py fill BYTES         stores so much, so that a snapshot takes time to send

`orders.json` says where the gateways are, and whether calls are long or come in bursts.
"""

import base64
import contextlib
import http.client
import itertools
import json
import random
import sqlite3
import sys
import time
from pathlib import Path

from tallies import SUM, InMemory, OnDisk

import zraft

TIMEOUT_S = 120  # the test judges how long a call took
GATEWAY_TIMEOUT_S = 2
BURST_CALLS = 40
VALUE_BYTES = 100_000


class Caller:
    """Has a method for each kind of call, which returns the token that it has written, if any."""

    def __init__(self, kind, seed):
        self._call = getattr(self, f"call_{kind}")
        self._rng = random.Random(f"{seed} {kind}")
        self._tokens = (f"{kind}-{number}" for number in itertools.count())
        self._client = zraft.Client(once=True, timeout=TIMEOUT_S)
        self._rows_per_s = measure_rows_per_s()
        self._gateway = 0

    def run(self):
        for number in itertools.count():
            self._orders = json.loads(Path("orders.json").read_text())
            began_s, token, failure = time.monotonic(), None, None
            try:
                token = self._call()
            except zraft.ZraftError as error:
                failure = f"{error!r}: {error.why}"
            print_json([began_s, time.monotonic(), token, failure])
            if self._orders["long"] or not self._orders["bursts"]:
                time.sleep(self._rng.uniform(0.02, 0.3 if self._orders["long"] else 0.8))
            elif number % BURST_CALLS == 0:
                time.sleep(3 - time.monotonic() % 3)  # all callers begin together

    def call_store(self):
        token = next(self._tokens)
        self._client.kv.incr(f"tokens/{token}")
        assert self._client.kv.count(f"tokens/{token}") == 1, f"a read lacks {token}"
        return token

    def call_class(self):
        token = next(self._tokens)
        self._client.proxy(InMemory).add(token)
        return token

    def call_database(self):
        token = next(self._tokens)
        self._client.proxy(OnDisk).add(token, self._rows(0.03, 0.04, 0.05, 0.07))
        return token

    def call_query(self):
        rows = self._rows(0.01, 0.07, 0.12)
        assert self._client.proxy(OnDisk).total(rows) == rows * (rows + 1) // 2

    def call_gateway(self):
        """Go on to the next gateway when one fails, as etcd's clients do."""
        while True:
            token = next(self._tokens)  # the last attempt may have been applied
            gateways = self._orders["gateways"]
            if put_at(gateways[self._gateway % len(gateways)], f"tokens/{token}"):
                return token
            self._gateway += 1
            time.sleep(0.1)

    def _rows(self, *long_s):
        return int(self._rng.choice(long_s) * self._rows_per_s) if self._orders["long"] else 1


def put_at(gateway, key):
    """Return whether the gateway has acknowledged a put."""
    body = json.dumps({"key": base64.b64encode(key.encode()).decode(), "value": "MQ=="})
    with contextlib.closing(http.client.HTTPConnection(gateway, timeout=GATEWAY_TIMEOUT_S)) as web:
        try:
            web.request("POST", "/v3/kv/put", body)
            return web.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False


def measure_rows_per_s():
    began_s = time.process_time()
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.execute(SUM, (100_000,)).fetchall()
    return 100_000 / (time.process_time() - began_s)


def counts_at(client, node):
    where = {"at": node, "consistency": "stale"}
    items = client.kv.scan("tokens/", **where)
    return (
        {item.key.decode().removeprefix("tokens/"): item.version for item in items}
        | client.proxy(InMemory, **where).counts()
        | client.proxy(OnDisk, **where).counts()
    )


def print_json(value):
    sys.stdout.write(json.dumps(value) + "\n")
    sys.stdout.flush()


def main(verb, *words):
    if verb == "call":
        Caller(*words).run()
    with zraft.Client(once=True, timeout=30) as client:
        if verb == "count":
            print_json({node: counts_at(client, node) for node in words})
        else:
            for number in range(int(words[0]) // VALUE_BYTES):
                client.kv.put(f"ballast/{number}", random.Random(number).randbytes(VALUE_BYTES))


if __name__ == "__main__":
    main(*sys.argv[1:])
