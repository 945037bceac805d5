"""`examples/service` under uvicorn, as its guide starts it, while a node and a worker die."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import psutil
import pytest

import zraft
from examples.service.shop import Shop
from tests.cluster.harness import STEADY
from tests.cluster.supervised import NAME, home

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ROOT = Path(__file__).parents[3]
CALLERS = 32
APPLES = 1_000_000
PATIENCE_S = 240
RETRY_S = 0.1
NOT_APPLIED, UNKNOWN = 503, 504


class Callers:
    """Calls the service, and records what it has answered."""

    def __init__(self, path):
        self.path = path
        self.orders = []
        self.pears = []  # the count that each restock returned
        self.unknown_pears = 0
        self.is_done = False
        self._progress = asyncio.Event()

    async def ask(self, method, url):
        """Return the status and the body; a broken connection counts as UNKNOWN."""
        try:
            reader, writer = await asyncio.open_unix_connection(self.path)
        except ConnectionError, FileNotFoundError:
            return NOT_APPLIED, None
        try:
            writer.write(f"{method} {url} HTTP/1.1\r\nHost: shop\r\n\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
        except ConnectionError, asyncio.IncompleteReadError:
            return UNKNOWN, None
        finally:
            writer.close()
        status = int(head.split()[1])
        assert status in {200, 404, 409, NOT_APPLIED, UNKNOWN}, (url, status, body)
        return status, json.loads(body)

    async def repeat(self, method, url):
        """Send a request that is safe to repeat until its outcome is known."""
        while True:
            status, body = await self.ask(method, url)
            if status not in {NOT_APPLIED, UNKNOWN}:
                return status, body
            await asyncio.sleep(RETRY_S)

    async def call(self, caller):
        """Order through the `def` endpoint and restock through the `async def` one, in turns."""
        for number in count():
            if self.is_done:
                return
            order_id = f"{caller}-{number}"
            status, body = await self.repeat("PUT", f"/orders/{order_id}?sku=apple&count=1")
            assert status == 200, body
            self.orders.append(order_id)
            self._progress.set()
            status, body = await self.ask("POST", "/stock/pear?count=1")
            if status == 200:
                self.pears.append(body)
            self.unknown_pears += status == UNKNOWN

    async def go_on(self):
        """Wait until the callers have placed more orders."""
        target = len(self.orders) + 2 * CALLERS
        while len(self.orders) < target:
            self._progress.clear()
            await self._progress.wait()


@contextmanager
def uvicorn(path, environ):
    words = [sys.executable, "-m", "uvicorn", "examples.service.app:app", "--workers", "3"]
    words += ["--uds", path, "--no-access-log", "--timeout-worker-healthcheck", str(PATIENCE_S)]
    with subprocess.Popen(words, cwd=ROOT, env=environ, process_group=0) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_the_service_loses_and_doubles_nothing_when_the_leader_and_a_worker_die():
    async def main(callers, server, cluster):
        async with asyncio.timeout(PATIENCE_S), cluster.async_client(timeout=PATIENCE_S) as client:
            await run_with_faults(callers, server, cluster, client)
            await check_accounts(callers, client)
            await check_settings(callers, client)

    with home() as place:
        path = str(place.base / "http")
        options = {"directory": place.state / NAME, "settings": STEADY, "environ": place.environ}
        with (
            uvicorn(path, {**place.environ, "ZRAFT_CLUSTER": NAME}) as server,
            zraft.start(objects=[Shop], **options) as cluster,
        ):
            asyncio.run(main(Callers(path), server, cluster))


async def shipper(client):
    """Return the pid of the worker that leads, once all three are candidates."""
    while True:
        holder = await client.election("shipping").holder()
        if holder is not None and await client.kv.count("zraft/election/") == 3:
            return int(holder.owner.split()[1])  # "pid 7 on host"
        await asyncio.sleep(RETRY_S)


async def run_with_faults(callers, server, cluster, client):
    await client.proxy(Shop).restock("apple", APPLES)
    await shipper(client)
    async with asyncio.TaskGroup() as group:
        for caller in range(CALLERS):
            group.create_task(callers.call(caller))
        await callers.go_on()
        await asyncio.to_thread(cluster.kill, "leader")
        await callers.go_on()
        pid = await shipper(client)
        (worker,) = [one for one in psutil.Process(server.pid).children() if one.pid == pid]
        worker.kill()
        await callers.go_on()
        callers.is_done = True


async def check_accounts(callers, client):
    async for waiting in client.watch(Shop).to_ship():
        if not waiting:
            break
    shop, orders = client.proxy(Shop), callers.orders
    assert await callers.repeat("GET", "/stock/apple") == (200, APPLES - len(orders))
    shipped = await asyncio.gather(*map(shop.find, orders))
    assert sorted(one.parcel for one in shipped) == list(range(1, len(orders) + 1))
    pears, told = await shop.count("pear"), callers.pears
    assert CALLERS < len({*told}) == len(told)
    assert max(told) <= pears <= len(told) + callers.unknown_pears
    url = f"/orders/{orders[0]}"
    assert await callers.repeat("PUT", f"{url}?sku=apple&count=1") == await callers.repeat(
        "GET", url
    )
    assert (await callers.repeat("PUT", f"{url}?sku=apple&count=2"))[0] == 409
    assert (await callers.repeat("GET", "/orders/none"))[0] == 404


async def check_settings(callers, client):
    url = "/orders/large?sku=plum&count=3"
    before, after = [(409, {"detail": why}) for why in ("only 0 left", "at most 2 in one order")]
    assert await callers.repeat("PUT", url) == before
    await client.once().kv.put("settings/max_count", "2")
    while (answer := await callers.repeat("PUT", url)) != after:
        assert answer == before
