"""Lets one test run on both dialects of SQLAlchemy."""

import asyncio

from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

DRIVERS = ["zraft", "zraft_aio"]


def with_engine(url, work, **options):
    """Call `work(engine)`. For asyncio it runs in a greenlet, as in an `AsyncSession`."""

    def run(engine):
        try:
            work(engine)
        finally:
            engine.dispose()

    if "_aio:" in url:
        asyncio.run(greenlet_spawn(run, create_async_engine(url, **options).sync_engine))
    else:
        run(create_engine(url, **options))
