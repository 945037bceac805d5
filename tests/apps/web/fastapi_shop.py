"""A shop in FastAPI and SQLAlchemy's asyncio, for uvicorn and for `zraft queue work`."""

import os

from fastapi import FastAPI
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from tables import SHOP, Order, add_order, mark_as_shipped

import zraft

asgi = FastAPI()
Session = async_sessionmaker(create_async_engine(f"sqlite+zraft_aio:///{SHOP}"))
shipping = zraft.AsyncClient(lazy=True, once=True).queue(SHOP)


@asgi.get("/orders/{token}")
async def look_up(token: str):
    async with Session() as session:
        return {"found": await session.get(Order, token) is not None, "pid": os.getpid()}


@asgi.post("/orders/{token}")
async def order(token: str):
    async with Session.begin() as session:
        await session.execute(add_order(token))
    await shipping.put(token)
    return await look_up(token)


async def ship(job):
    async with Session.begin() as session:
        await session.execute(mark_as_shipped(job.value))
