"""A process that holds a lock, for tests that kill or pause it. Run as a script.

    lock_holder.py KIND NAME TTL

KIND is `blocking` or `asyncio`. It prints its token once it has the lock, waits for a line on
stdin, and says "held" if it had the lock until then, otherwise "lost".
"""

import asyncio
import sys

import zraft
from zraft.errors import LockLost


def say(what: object) -> None:
    """Print a line now."""
    sys.stdout.write(f"{what}\n")
    sys.stdout.flush()


def hold(name: str, ttl: float) -> None:
    """Hold it with a blocking client."""
    with zraft.Client("c") as client, client.lock(name, ttl=ttl) as lock:
        say(lock.token)
        sys.stdin.readline()


async def hold_async(name: str, ttl: float) -> None:
    """Hold it with a client for asyncio."""
    async with zraft.AsyncClient("c") as client, client.lock(name, ttl=ttl) as lock:
        say(lock.token)
        await asyncio.to_thread(sys.stdin.readline)


if __name__ == "__main__":
    _, kind, name, ttl = sys.argv
    try:
        if kind == "asyncio":
            asyncio.run(hold_async(name, float(ttl)))
        else:
            hold(name, float(ttl))
        say("held")
    except LockLost:
        say("lost")
