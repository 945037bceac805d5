"""Runs the shops in `web/` on one database: their servers, customers, and a queue's worker."""

import json
import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import psutil

from tests.cluster.harness import wait_until
from zraft.sqlite.admin.catalog import turn_of
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.cluster import SharedCluster
from zraft.sqlite.store.database import StoredDatabase

SOURCE = Path(__file__).with_name("web")
PATIENCE_S = 200
SCHEMA = "CREATE TABLE orders (token TEXT PRIMARY KEY, number INTEGER, is_shipped BOOL)"


class WebShop:
    """A new database, and the processes that use it. They end with the `with` block."""

    def __init__(self, python, cluster, directory, first_port):
        self.name = f"shop-{directory.name}"
        self.environ = {**cluster.environ, "SHOP": self.name, "PYTHONPATH": str(SOURCE)}
        self.environ["ZRAFT_CLUSTER"] = cluster.name
        self._python = python
        self._directory = directory
        self._first_port = first_port
        self.ports = []
        self._stack = ExitStack()
        self.client = self._stack.enter_context(cluster.client(timeout=PATIENCE_S))
        self._shared = SharedCluster(self.client)
        self._stack.callback(self._shared.close)
        self._processes = {}

    def __enter__(self):
        self.query(SCHEMA)
        return self

    def __exit__(self, *_):
        self._stack.close()
        for name in self._processes:  # pytest shows this if the test has failed
            sys.stderr.write(f"=== {name}\n{self.output_of(name)[-2500:]}")

    def query(self, sql):
        with closing(open_in(self._shared, self.name, isolation_level=None)) as db:
            return db.execute(sql).fetchall()

    def turn(self):
        """Return which writer has the turn, and how many wait."""
        return turn_of(StoredDatabase(self._shared, self.name))

    # Processes

    def _start(self, name, *words):
        with (self._directory / name).open("w") as output:
            process = subprocess.Popen(
                [self._python, *words],
                cwd=self._directory,
                env=self.environ,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self._stack.enter_context(process)
        self._stack.callback(_kill_with_children, process)
        self._processes[name] = process
        return process

    def output_of(self, name):
        return (self._directory / name).read_text()

    def serve(self, *lines):
        """Start gunicorn or uvicorn for each line, and wait until all answer. Return the last."""
        for number, line in enumerate(lines):
            port = self._first_port + number
            program, *words = line.split()
            if program == "gunicorn":
                words += ["--bind", f"127.0.0.1:{port}", "--no-control-socket"]
            else:
                words += ["--host", "127.0.0.1", "--port", str(port), "--no-access-log"]
            server = self._start(f"server{number}", "-m", program, *words)
            self.ports.append(port)
        for port in self.ports:
            self.wait_until("the server answers", partial(self._is_serving, port))
        return server

    def _is_serving(self, port):
        with suppress(ConnectionRefusedError):
            assert status_of(self.send("GET /orders/none", port)) == 200
            return True
        return False

    def start_worker(self, function):
        words = "queue", "work", self.name, function, "--concurrency", "6", "--backoff", "1s"
        self._start("worker", "-m", "zraft", *words, "--visibility", "10s")

    def start_customers(self):
        self._start("customers", str(SOURCE / "customers.py"), *map(str, self.ports))

    def let_customers_in(self):
        self.start_customers()
        self.sell()

    def send(self, request, port=None):
        """Send a request beside those of the customers; return its socket, for `status_of`."""
        connection = socket.create_connection(("127.0.0.1", port or self._first_port), PATIENCE_S)
        connection.sendall(f"{request} HTTP/1.0\r\nHost: shop\r\n\r\n".encode())
        return self._stack.enter_context(connection)

    # What the customers were told

    def answers(self):
        lines = self.output_of("customers").splitlines(keepends=True)
        return [json.loads(line) for line in lines if line.endswith("\n")]

    def failures(self):
        return [answer for answer in self.answers() if answer["status"] != 200]

    def sold(self):
        return {answer["token"] for answer in self.answers() if answer["status"] == 200}

    def wait_until(self, what, look):
        """Wait until `look` returns something true. No process may end meanwhile."""

        def look_unless_failed():
            assert not [name for name, one in self._processes.items() if one.poll()]
            return look() or None

        return wait_until(what, look_unless_failed, timeout_ms=1000 * PATIENCE_S)

    def sell(self):
        """Wait until each customer has begun another order, and has got it."""
        before = self.sold()

        def is_done():
            orders = Counter(token.partition("-")[0] for token in self.sold() - before)
            return len(orders) == 3 * len(self.ports) and min(orders.values()) >= 2

        self.wait_until("each customer has ordered", is_done)

    def check(self):
        """Send the customers home, and stop the servers. No acknowledged order may be lost."""
        self._processes["customers"].stdin.close()
        assert self._processes["customers"].wait(PATIENCE_S) == 0
        if "worker" in self._processes:
            shipped = "SELECT token FROM orders WHERE is_shipped"
            sold = {(token,) for token in self.sold()}
            self.wait_until("all is shipped", lambda: sold <= set(self.query(shipped)))
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            process.wait(PATIENCE_S)
        assert (self.turn().holder, self.turn().waiting) == (b"", 0)
        assert all(answer.get("found", True) for answer in self.answers()), "a read was stale"
        orders = dict(self.query("SELECT token, number FROM orders"))
        assert self.sold() <= orders.keys()
        assert sorted(orders.values()) == list(range(len(orders)))
        assert self.query("PRAGMA integrity_check") == [("ok",)]
        return orders


def status_of(connection):
    """Wait for the answer to a request, and return its status."""
    with connection.makefile("rb") as answer:
        return int(answer.readline().split()[1])


def _kill_with_children(process):
    if process.poll() is None:
        parent = psutil.Process(process.pid)
        parent.suspend()  # or it would start new workers
        for one in [*parent.children(recursive=True), parent]:
            with suppress(psutil.NoSuchProcess):
                one.kill()
