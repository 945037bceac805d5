"""The machine's baseline figures, which are printed with every measurement.

    round trip      one ZeroMQ message over ipc to an echo process, and back
    sync            one write into zero-filled space, and its fdatasync

Run as a program, this module is the echo process; its argument is the endpoint.
"""

import os
import sys
from pathlib import Path
from statistics import median

import zmq

from scripts.benchmarks.helper import Helper, say_ready
from scripts.benchmarks.latency import percentiles
from scripts.benchmarks.place import describe_host, open_place
from zraft import clock

MODULE = "scripts.benchmarks.machine"
MESSAGE = b"m" * 128
ROUND_TRIPS = 300
SYNCS = 60
SYNC_BYTES = 512
FILE_BYTES = 1 << 20
STDIN = 0


def round_trips_ms(sockets: Path) -> list[float]:
    """Return the sorted times of round trips, over a socket in this directory."""
    endpoint, times_ns = f"ipc://{sockets}/echo", []
    with (
        Helper(MODULE, [endpoint]) as helper,
        zmq.Context() as context,
        context.socket(zmq.DEALER) as socket,
    ):
        helper.wait_ready()
        socket.linger = 0
        socket.connect(endpoint)
        for _ in range(ROUND_TRIPS):
            start_ns = clock.monotonic_ns()
            socket.send(MESSAGE)
            socket.recv()
            times_ns.append(clock.monotonic_ns() - start_ns)
    return sorted(time_ns / 1e6 for time_ns in times_ns)


def syncs_ms(data: Path) -> list[float]:
    """Return the sorted times of syncs, of a file in this directory."""
    times_ns = []
    with (data / "sync").open("wb", buffering=0) as file:
        file.write(bytes(FILE_BYTES))
        os.fsync(file)
        for number in range(SYNCS):
            block, start_ns = os.urandom(SYNC_BYTES), clock.monotonic_ns()
            os.pwrite(file.fileno(), block, number * SYNC_BYTES)
            os.fdatasync(file)
            times_ns.append(clock.monotonic_ns() - start_ns)
    return sorted(time_ns / 1e6 for time_ns in times_ns)


def describe_run(directory: str | None, wakeup_delay_ms: float) -> dict[str, object]:
    """Return `host` and `machine` for the JSON of a run whose data was in this directory."""
    with open_place(directory) as place:
        round_trips, syncs = round_trips_ms(place.sockets), syncs_ms(place.data)
        machine = {
            "round_trip_ms": median(round_trips),
            "round_trip_p99_ms": percentiles(round_trips)[1],
            "fdatasync_ms": median(syncs),
            "fdatasync_p99_ms": percentiles(syncs)[1],
            "wakeup_delay_ms": wakeup_delay_ms,
        }
        return {"host": describe_host(place), "machine": machine}


def echo(endpoint: str) -> None:
    """Echo messages, until standard input is closed."""
    context = zmq.Context()
    socket = context.socket(zmq.ROUTER)
    socket.bind(endpoint)
    poller = zmq.Poller()
    poller.register(STDIN, zmq.POLLIN)
    poller.register(socket, zmq.POLLIN)
    say_ready()
    while True:
        ready = dict(poller.poll())
        if STDIN in ready:
            break
        socket.send_multipart(socket.recv_multipart(zmq.NOBLOCK))
    context.destroy(linger=0)


if __name__ == "__main__":
    echo(sys.argv[1])
