"""A bank in several images, and a writer whose receipts must survive each recipe."""

import contextlib
import json
import re

from tests.cluster.harness import wait_until
from tests.deploy.engine import HOSTS, TIMEOUT_MS, new_engine
from tests.deploy.playing import DEPLOY

# A receipt is a row's id and its fee in cents. No release may change one.
BANK = """
import zraft

class Account(zraft.Database):
    schema = {{1: "CREATE TABLE fees (id INTEGER PRIMARY KEY, fee INT NOT NULL)", {migration}}}

    @zraft.command
    def charge(self) -> int:
        row = self.db.execute("INSERT INTO fees (fee) VALUES ({fee}) RETURNING id").fetchone()
        return row[0] * 10**6 + {fee} * {cents}

    @zraft.query
    def receipts(self) -> list[int]:
        return [row[0] * 10**6 + row[1] * {cents} for row in self.db.execute("SELECT * FROM fees")]
"""
MAIL = """
import zraft

class Outbox(zraft.Replicated):
    sent: int = 0

    @zraft.command
    def send(self) -> int:
        self.sent += 1
        return self.sent
"""
IMAGES = {
    "bank:1.0": BANK.format(fee=1, cents=100, migration=""),
    "bank:2.0": BANK.format(fee=5, cents=100, migration=""),
    "bank:cents": BANK.format(fee=700, cents=1, migration='2: "UPDATE fees SET fee = fee * 100"'),
    "bank:null": BANK.format(fee=700, cents=1, migration='2: "UPDATE fees SET fee = NULL"'),
    "bank:bad": "import a_library_that_is_missing",
}


@contextlib.contextmanager
def new_site(platform, directory):
    """Yield the player of a platform that has all images, and runs nothing yet."""
    teller = (DEPLOY / "bank/teller.py").read_text().replace("sleep(1)", "sleep(0.1)", 1)
    with new_engine() as engine:
        for name, source in IMAGES.items():
            image = engine.images[name] = directory / name.partition(":")[2]
            image.mkdir()
            for module, text in {"bank": source, "mail": MAIL, "teller": teller}.items():
                (image / f"{module}.py").write_text(text)
        yield platform(engine)


def start_writer(site):
    """Start the application in a container that no release restarts."""
    site.engine.start("writer", site.application())
    check(site, fee=100)


def acknowledged(site):
    return {*map(int, re.findall(r"balance: (\d+)\n", site.engine.log("writer").read_text()))}


def call(site, method):
    words = ["zraft", "call", method, "--timeout", "1m"]
    return json.loads(site.engine.exec("writer", words))


def check(site, *, fee):
    """The writer is charged this fee now, and all its earlier receipts stand."""
    before = acknowledged(site)

    def is_charged():
        return any(one % 10**6 == fee for one in acknowledged(site) - before) or None

    wait_until(f"a fee of {fee}", is_charged, timeout_ms=TIMEOUT_MS)
    assert acknowledged(site) - {*call(site, "Account.receipts")} == set()


def release(site, image):
    site.configure(image)
    site.play(*site.recipe(site.release))


def wait_for_logs(site, text, hosts=HOSTS):
    def all_say_it():
        return all(text in site.engine.log(host).read_text() for host in hosts) or None

    wait_until(text, all_say_it, timeout_ms=TIMEOUT_MS)


def restore(site, copy_in):
    """Restore the backup that a line copies in. The last step, a release, is left to the caller."""
    for line in site.recipe("Restore a backup")[:-1]:
        site.play(copy_in if " dd " in line else line)
        if "RESTORE=1" in line or "restore=true" in line:
            wait_for_logs(site, "no host has a cluster")
