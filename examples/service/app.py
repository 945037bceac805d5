"""A web shop whose workers share one cluster. See examples/web-service.md.

zraft cluster up -n 3 --object examples.service.shop:Shop
uvicorn examples.service.app:app --workers 3
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import FastAPI, HTTPException, Query, Request
from fastapi.responses import JSONResponse

import zraft
from examples.service.shop import Order, Refused, Shop

Count = Annotated[int, Query(gt=0, le=1_000_000)]

client = zraft.Client(lazy=True)  # for all threads; the cluster may start later
shop = client.proxy(Shop)
settings = client.cache("settings/")


def ship_orders(leader: zraft.Election) -> None:
    """Ship orders as they come in, for as long as this worker leads."""
    fenced = client.proxy(Shop, fence=leader)  # refused once another worker has taken over
    while not leader.lost.is_set():
        for order_ids in client.watch(Shop, within=1).to_ship():
            if order_ids:
                fenced.ship(order_ids)


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    """Make this worker a candidate for the job, until it shuts down."""
    with client.election("shipping", ttl=5).in_background(ship_orders):
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}")
def place_order(order_id: str, sku: str, count: Count) -> Order:
    """Take an order. The caller chooses its id, and so can repeat it after any failure."""
    limit = int(settings.get("max_count", 100))
    if count > limit:
        raise Refused(f"at most {limit} in one order")
    return shop.place(order_id, sku, count)


@app.get("/orders/{order_id}")
def find_order(order_id: str) -> Order:
    """Return an order, with its parcel once it is shipped."""
    order = shop.find(order_id)
    if order is None:
        raise HTTPException(404, "no such order")
    return order


@app.post("/stock/{sku}")
async def restock(sku: str, count: Count) -> int:
    """Put articles on the shelf. The client blocks, so it runs outside the event loop."""
    return await asyncio.to_thread(shop.restock, sku, count)


@app.get("/stock/{sku}")
async def count_stock(sku: str) -> int:
    """Return how many of an article are on the shelf."""
    return await asyncio.to_thread(shop.count, sku)


@app.exception_handler(Refused)
def on_refused(_request: Request, error: Refused) -> JSONResponse:
    """Report the shop's own refusal."""
    return JSONResponse({"detail": str(error)}, 409)


@app.exception_handler(zraft.RequestError)
def on_failure(_request: Request, error: zraft.RequestError) -> JSONResponse:
    """Tell the caller whether the request may have taken effect."""
    status = 504 if error.maybe_applied else 503 if error.retryable else 500
    return JSONResponse({"detail": error.what}, status)
