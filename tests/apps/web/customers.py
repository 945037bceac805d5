"""At each server, three customers order and look up their orders, until the input ends.

    python customers.py PORT… > ANSWERS

Each line of the output is a JSON object about one request.
"""

import asyncio
import itertools
import json
import random
import select
import sys
import time

NO_ANSWER = 0


async def ask(port, method, token):
    began_s = time.monotonic()
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(f"{method} /orders/{token} HTTP/1.0\r\nHost: shop\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
    except ConnectionError:
        head = b""
    status = int(head.split()[1]) if head else NO_ANSWER
    answer = {"port": port, "method": method, "token": token, "status": status}
    answer |= json.loads(body) if status == 200 else {}
    answer["seconds"] = round(time.monotonic() - began_s, 3)
    sys.stdout.write(json.dumps(answer) + "\n")
    sys.stdout.flush()
    return status == 200


async def customer(port, name, longest_pause_s):
    pauses = random.Random(name)
    for number in itertools.count():
        if select.select([sys.stdin], [], [], 0)[0]:
            return
        if await ask(port, "POST", f"{name}-{number}"):
            await ask(port, "GET", f"{name}-{number}")
        await asyncio.sleep(pauses.uniform(0, longest_pause_s))


async def main(ports):
    async with asyncio.TaskGroup() as group:
        for (server, port), letter in itertools.product(enumerate(ports), "abc"):
            group.create_task(customer(port, f"{server}{letter}", len(ports) / 2))


if __name__ == "__main__":
    asyncio.run(main([*map(int, sys.argv[1:])]))
