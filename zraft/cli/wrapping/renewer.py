"""The process that renews a lock while `zraft lock` is suspended with its command (Ctrl-Z).

A shell returns to its prompt only when zraft itself has stopped, and a stopped process renews
nothing. So zraft hands its lease to this process for that time, over two pipes:

    zraft     request ──▶            ends_ms ──▶  stops … continues, closes the pipe
    renewer                 ◀── ready            renews …                ◀── ends_ms

If the lock is lost meanwhile, the renewer kills the command, because `fg` would otherwise resume it
without the lock.
"""

import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec

from zraft import clock
from zraft.client.recipes.keepalive import POLL_S, HeldLease
from zraft.client.sync.client import Client
from zraft.client.sync.locks import Lock
from zraft.client.values.arguments import to_ttl_ms
from zraft.errors import RequestError
from zraft.system.processes import open_pidfd, signal_pidfd

START_TIMEOUT_S = 10


class RenewalRequest(msgspec.Struct):
    """The lease that the renewer keeps alive, and the processes that it kills if that fails."""

    cluster: str
    key: bytes
    lease: int
    ttl_ms: int
    processes: list[int]


def delegate_renewal(
    cluster: str, lock: Lock, processes: Iterable[int], stop: Callable[[], None]
) -> bool:
    """Call `stop` while another process renews the lock; return False if none could start."""
    lease = lock.lease
    order = RenewalRequest(cluster, lock.key, lease.id, to_ttl_ms(lock.ttl), sorted(processes))
    try:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # out of the terminal's reach
        )
    except OSError:
        return False
    with suppress(BrokenPipeError), process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(msgspec.json.encode(order) + b"\n")
        process.stdin.flush()
        # A renewer that hangs must not keep the caller from stopping the command in time.
        timeout_s = min(START_TIMEOUT_S, lock.left)
        if not (_is_readable(process.stdout.fileno(), timeout_s) and process.stdout.readline()):
            process.kill()
            return False
        ends_ms = lease.hand_over()
        try:
            process.stdin.write(b"%d\n" % ends_ms)
            process.stdin.flush()
            stop()
            ends_ms = int(process.communicate()[0] or ends_ms)
        finally:
            lease.take_back(ends_ms)
        return True
    return False


def _is_readable(descriptor: int, within_s: float) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(1000 * within_s))


def _renew_until_eof(client: Client, order: RenewalRequest, ends_ms: int) -> int:
    """Renew until stdin is closed; return the lease's expiry, or 0 as soon as it is lost."""
    hold = HeldLease(order.lease, order.ttl_ms, ends_ms - order.ttl_ms, client.make_event())
    client.run_in_background(hold.renew)
    while left_ms := hold.left_ms():
        timeout_s = min(POLL_S, left_ms / 3000)
        if _is_readable(sys.stdin.fileno(), timeout_s):
            return clock.now_ms() + hold.left_ms()
        with suppress(RequestError):
            if client.kv.get(order.key, timeout=timeout_s) is None:
                break
    return 0


def main() -> None:
    """Run the renewer process."""
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    order = msgspec.json.decode(sys.stdin.readline(), type=RenewalRequest)
    pidfds = []
    for pid in order.processes:
        with suppress(ProcessLookupError):
            pidfds.append(open_pidfd(pid))
    with Client(order.cluster) as client:
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        ends_ms = _renew_until_eof(client, order, int(sys.stdin.readline()))
        if not ends_ms:
            for pidfd in pidfds:
                with suppress(ProcessLookupError, PermissionError):
                    signal_pidfd(pidfd, signal.SIGKILL)
    sys.stdout.write(f"{ends_ms}\n")


if __name__ == "__main__":
    main()
