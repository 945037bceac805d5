"""The check for free descriptors that comes before each connection of a client."""

from zraft.client.net.threads import original
from zraft.system import wakeups

CONNECTION_DESCRIPTORS = 8 * wakeups.DESCRIPTORS  # for a context's first, which starts two threads


def check_descriptors() -> None:
    """Raise OSError unless a connection can be made: libzmq aborts if its threads lack any."""
    close = original("os", "close")
    held: list[int] = []
    try:  # the loops are in C, so that no interrupt comes between two descriptors
        held.extend(map(wakeups.open_placeholder, [0] * CONNECTION_DESCRIPTORS))
    finally:
        list(map(close, held))
