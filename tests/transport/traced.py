"""A trace hook that keeps what it is told."""

from zraft.core.messages import Message
from zraft.transport.reports import Direction, FrameInfo


class Traced(list[tuple[Direction, FrameInfo]]):
    """What was told; ask for it with `sockets.trace = traced`."""

    def takes(self, direction: Direction, message: object = None) -> bool:
        """Want everything."""
        del direction, message
        return True

    def __call__(self, direction: Direction, message: Message | None, frame: FrameInfo) -> None:
        """Keep a frame."""
        del message
        self.append((direction, frame))
