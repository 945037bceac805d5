"""A FastAPI service on three hosts is released in both ways under writes, and loses no row."""

import json

import pytest

from tests.apps.fleet import three_hosts
from tests.cluster.harness import wait_until
from tests.support.shops import WAIT_S

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

SETTINGS = """\
from pathlib import Path
from pydantic_settings import BaseSettings


class Settings(BaseSettings, env_file=Path(__file__).parents[1] / ".env"):
    fee: int
    secret: str


settings = Settings()
"""
STATE = """\
import zraft
from loguru import logger
from shop.settings import settings


class Shop(zraft.Database):
    schema = {schema}

    @zraft.command
    def sell(self, number: int) -> int:
        logger.debug("sale {{}}", number)
        self.db.execute("INSERT INTO sales VALUES (?, ?)", (number, settings.fee * {unit}))
        return settings.fee

    @zraft.query
    def sales(self) -> list[tuple[int, int]]:
        return self.db.execute("SELECT * FROM sales ORDER BY rowid").fetchall()
"""
APPLICATION = """\
import fastapi, jwt, uvicorn, zraft
from shop.settings import settings
from shop.state import Shop

app = fastapi.FastAPI()
shop = zraft.Client(lazy=True, timeout=200).proxy(Shop)


@app.post("/sales")
def sell(token: str) -> int:
    return shop.sell(jwt.decode(token, settings.secret, ["HS256"])["number"])
"""
SECRET = "0123456789abcdef" * 2
CUSTOMER = f"""\
import time, httpx, jwt

transport = httpx.HTTPTransport(uds="web.sock")
with httpx.Client(transport=transport, timeout=250, trust_env=False) as web:
    for number in range(20_000):
        token = jwt.encode({{"number": number}}, "{SECRET}")
        reply = web.post("http://localhost/sales", params={{"token": token}})
        print([number, reply.raise_for_status().json()], flush=True)
        time.sleep(0.05)
"""


def release(version, fee):
    """Each version stores its amounts in a unit that is ten times smaller."""
    schema = {1: "CREATE TABLE sales (number INT, amount INT)"}
    schema |= dict.fromkeys(range(2, version + 1), "UPDATE sales SET amount = amount * 10")
    return {
        ".env": f"FEE={fee}\nSECRET={SECRET}\n",
        "shop/__init__.py": APPLICATION,
        "shop/settings.py": SETTINGS,
        "shop/state.py": STATE.format(schema=schema, unit=10 ** (version - 1)),
        "customer.py": CUSTOMER,
    }


def wait_for(what, holds):
    wait_until(what, lambda: holds() or None, timeout_ms=WAIT_S * 1000)


def test_it_is_deployed_with_migrations_and_outlives_a_host(python, tmp_path):
    def acknowledged():
        assert customer.poll() is None, "a request has failed"
        return [*map(json.loads, receipts.read_text().split("\n")[:-1])]

    def check(fee, unit):
        goal = len(acknowledged()) + 5
        wait_for("more sales", lambda: len(acknowledged()) >= goal)
        expected = [[number, paid * unit] for number, paid in acknowledged()]
        assert expected[-1][1] == fee * unit
        assert fleet.call(a, "sales")[: len(expected)] == expected

    receipts = tmp_path / "receipts"
    with three_hosts(python) as fleet, receipts.open("w") as output:
        a, b, c = fleet.hosts
        fleet.install(release(1, fee=1))
        fleet.form("shop.state:Shop")
        with a.running(f"{python} -m uvicorn shop:app --uds web.sock --no-access-log"):
            wait_for("the service", (a.directory / "web.sock").exists)
            with a.running(f"{python} customer.py", stdout=output) as customer:
                check(fee=1, unit=1)

                fleet.install(release(2, fee=2))
                fleet.run(b, "cluster deploy")
                check(fee=2, unit=10)

                fleet.install(release(3, fee=3))
                fleet.run(c, "cluster deploy --prepare")
                for host in fleet.hosts:
                    fleet.run(host, "cluster down --here")
                    fleet.run(host, "cluster up")
                fleet.run(c, "cluster deploy --finish")
                check(fee=3, unit=100)

                b.power_off()
                check(fee=3, unit=100)
