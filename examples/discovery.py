"""Service discovery: keep a list of the instances that are healthy.

    python examples/discovery.py announce web 10.0.0.1:8080     # beside each instance
    python examples/discovery.py follow web                     # one JSON line for each change

An instance is listed while it accepts connections. If its whole machine fails, it drops out after
--ttl seconds. Feed the lines of `follow` to whatever configures your load balancer.
"""

import argparse
import asyncio
import json
import sys

import zraft


async def is_healthy(address: str, within_s: float) -> bool:
    """Return whether the instance accepts a connection in time. Put your own check here."""
    host, _, port = address.rpartition(":")
    try:
        _, connection = await asyncio.wait_for(asyncio.open_connection(host, port), within_s)
    except OSError:  # time-outs included
        return False
    connection.close()
    return True


async def announce(client: zraft.AsyncClient, service: str, address: str, ttl: float) -> None:
    """Keep the instance listed while it is healthy."""
    interval_s = ttl / 5
    while True:
        if await is_healthy(address, ttl):
            async with client.party(service, address, ttl=ttl) as listing:
                while not listing.lost.is_set():
                    await asyncio.sleep(interval_s)
                    if not await is_healthy(address, ttl):
                        break
        await asyncio.sleep(interval_s)


async def follow(client: zraft.AsyncClient, service: str) -> None:
    """Print the addresses of a service, now and after each change."""
    async for addresses in client.party(service).observe():
        # An announcer that was killed and started again is listed twice for a while.
        print(json.dumps(sorted(set(addresses))), flush=True)


async def main() -> None:
    """Run the subcommand, and retry it during outages of the cluster."""
    parser = argparse.ArgumentParser(usage=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True, prog=parser.prog)
    verbs.add_parser("follow").add_argument("service")
    announcing = verbs.add_parser("announce")
    announcing.add_argument("service")
    announcing.add_argument("address", metavar="HOST:PORT")
    announcing.add_argument("--ttl", type=float, default=10, metavar="SECONDS")
    arguments = parser.parse_args()
    async with zraft.AsyncClient(timeout=30) as client:
        while True:
            try:
                if arguments.verb == "follow":
                    await follow(client, arguments.service)
                else:
                    await announce(client, arguments.service, arguments.address, arguments.ttl)
            except (zraft.Unavailable, zraft.OutcomeUnknown) as error:
                print(error.what, file=sys.stderr)


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except zraft.ZraftError as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit(130)
