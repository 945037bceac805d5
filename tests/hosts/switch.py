"""The network between the hosts of a test: a process that carries their packets, or does not.

    python switch.py FD        orders come from the socket FD as JSON; the answer: in force

Each host gives it the other end of its network device, so whatever a host sends arrives here as an
IP packet. Where it goes is decided by its address; when, and whether at all, by the way from one
host to the other. A firewall that refuses packets answers them with a reset in the name of the host
behind it.
"""

import contextlib
import heapq
import itertools
import json
import os
import random
import selectors
import socket
import struct
import sys
import time
from dataclasses import dataclass
from typing import Any

MOST_BYTES = 65_536
PACKETS_A_TURN = 64
TCP = 6
FIN, SYN, RST, ACK = 1, 2, 4, 16


@dataclass(slots=True)
class Way:
    """What happens to the packets from one host to another; they stay in order."""

    delay_ms: float = 0
    jitter_ms: float = 0
    loss: float = 0
    gate: str = "open"
    most_bytes: int = MOST_BYTES
    last_s: float = 0

    def arrival(self, now_s: float, rng: random.Random) -> float:
        """Return when a packet that leaves now arrives."""
        wait_ms = self.delay_ms + rng.uniform(0, self.jitter_ms)
        self.last_s = max(self.last_s, now_s + wait_ms / 1000)
        return self.last_s


class Switch:
    """Carries packets between the devices of hosts."""

    def __init__(self, orders: socket.socket) -> None:
        self._orders = orders
        self._selector = selectors.DefaultSelector()
        self._selector.register(orders, selectors.EVENT_READ, None)
        self._devices: dict[str, int] = {}
        self._hosts: dict[bytes, str] = {}
        self._ways: dict[tuple[str, str], Way] = {}
        self._under_way: list[tuple[float, int, str, bytes]] = []
        self._numbers = itertools.count()
        self._rng = random.Random(1)

    def run(self) -> None:
        """Carry packets until the socket of the orders is closed."""
        while True:
            timeout_s = self._under_way[0][0] - time.monotonic() if self._under_way else None
            ready = self._selector.select(timeout_s if timeout_s is None else max(0, timeout_s))
            for key, _ in ready:
                if key.data is None:
                    if not self._take_order():
                        return
                    break  # what else was ready may be gone
                self._take_packets(key.data, key.fd)
            self._deliver()

    def _take_order(self) -> bool:
        text, descriptors, _, _ = socket.recv_fds(self._orders, MOST_BYTES, 1)
        if not text:
            return False
        order: dict[str, Any] = json.loads(text)
        getattr(self, order.pop("do"))(*descriptors, **order)
        self._orders.send(b"done")
        return True

    def plug(self, device: int, host: str) -> None:
        """Connect a host by its device, which this process owns from now on."""
        os.set_blocking(device, False)
        self._devices[host] = device
        self._selector.register(device, selectors.EVENT_READ, host)

    def unplug(self, host: str) -> None:
        """Take a host off the network; its device is gone. It may never have had one."""
        device = self._devices.pop(host, None)
        if device is not None:
            self._selector.unregister(device)
            os.close(device)

    def locate(self, host: str, address: str) -> None:
        """Send what is meant for this address to a host, and nothing else."""
        self._hosts = {where: name for where, name in self._hosts.items() if name != host}
        self._hosts[socket.inet_aton(address)] = host

    def set_way(self, source: str, target: str, **how: Any) -> None:
        """Decide what happens to packets from one host to another."""
        self._ways[source, target] = Way(**how)

    def _take_packets(self, host: str, device: int) -> None:
        now_s = time.monotonic()
        for _ in range(PACKETS_A_TURN):
            try:
                packet = os.read(device, MOST_BYTES)
            except BlockingIOError:
                return
            target = self._hosts.get(packet[16:20])
            if target is None or self._hosts.get(packet[12:16]) != host:
                continue  # IPv6, or an address of the past: nobody is there
            way = self._ways.setdefault((host, target), Way())
            if len(packet) > way.most_bytes:
                continue
            if way.gate == "reject":
                if answer := reset(packet):
                    self._send_later(now_s, host, answer)
            elif way.gate == "open" and self._rng.random() >= way.loss:
                self._send_later(way.arrival(now_s, self._rng), target, packet)

    def _send_later(self, at_s: float, host: str, packet: bytes) -> None:
        heapq.heappush(self._under_way, (at_s, next(self._numbers), host, packet))

    def _deliver(self) -> None:
        now_s = time.monotonic()
        while self._under_way and self._under_way[0][0] <= now_s:
            _, _, host, packet = heapq.heappop(self._under_way)
            device = self._devices.get(host)
            if device is not None:
                with contextlib.suppress(OSError):  # its queue is full, or it is off: lost
                    os.write(device, packet)


def reset(packet: bytes) -> bytes | None:
    """Return the TCP reset that refuses an IPv4 packet; None if it is one itself, or not TCP."""
    start = (packet[0] & 15) * 4
    if packet[9] != TCP:
        return None
    from_port, to_port, seq, ack, offset, flags = struct.unpack_from("!HHIIBB", packet, start)
    if flags & RST:
        return None
    if flags & ACK:
        answer = (ack, 0, 5 << 4, RST)
    else:  # RFC 9293, 3.10.7.1
        length = len(packet) - start - (offset >> 4) * 4 + bool(flags & SYN) + bool(flags & FIN)
        answer = (0, (seq + length) % 2**32, 5 << 4, RST | ACK)
    addresses = packet[16:20] + packet[12:16]
    segment = bytearray(struct.pack("!HHIIBBHHH", to_port, from_port, *answer, 0, 0, 0))
    pseudo_header = addresses + struct.pack("!HH", TCP, len(segment))
    struct.pack_into("!H", segment, 16, checksum(pseudo_header + segment))
    header = bytearray(struct.pack("!BBHHHBBH", 0x45, 0, 40, 0, 0, 64, TCP, 0) + addresses)
    struct.pack_into("!H", header, 10, checksum(header))
    return bytes(header + segment)


def checksum(data: bytes | bytearray) -> int:
    """Return the checksum of the Internet protocols over an even number of bytes."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total & 0xFFFF) + (total >> 16)
    return ~(total + (total >> 16)) & 0xFFFF


if __name__ == "__main__":
    Switch(socket.socket(fileno=int(sys.argv[1]))).run()
