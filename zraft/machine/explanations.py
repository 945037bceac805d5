"""What a node tells the caller about an exception, beyond the replicated result.

A result must be the same on every node, so it has no file names, no line numbers, and not the text
of an unintended exception. The node that ran the call keeps a fuller version, the *explanation*,
and sends that in place of the result. An explanation has the format of a result, so every client
reads it. It enters no digest, session or snapshot.

A result is recognized by its identity, because equal bytes may stem from different lines. So a
retry that is answered from a restored snapshot gets the bare result.
"""

from collections import OrderedDict
from operator import attrgetter

from zraft.protocol.client import Reply
from zraft.protocol.wire import MAX_RESULT_BYTES

MAX_KEPT_BYTES = 4 << 20
_OVERHEAD_BYTES = 256  # of the objects that hold one explanation
_BODY = attrgetter("body")


class Explanations:
    """The explanations of the latest failed calls. None is made until a process enables them."""

    def __init__(self) -> None:
        self.is_enabled = False
        # Each entry holds its result too, so that no other object can get the same id.
        self._by_id: OrderedDict[int, tuple[bytes, bytes]] = OrderedDict()
        self._size_bytes = 0

    def add(self, result: bytes, explanation: bytes) -> None:
        """Keep the explanation of a new result, if it fits into a reply; forget the oldest ones."""
        if len(explanation) > MAX_RESULT_BYTES:
            return
        self._by_id[id(result)] = result, explanation
        self._size_bytes += _size(result, explanation)
        while self._size_bytes > MAX_KEPT_BYTES:
            _, oldest = self._by_id.popitem(last=False)
            self._size_bytes -= _size(*oldest)

    def find(self, result: bytes) -> bytes:
        """Return the explanation of a result; empty if it has none."""
        return self._by_id.get(id(result), (b"", b""))[1]

    def put_into(self, replies: list[Reply]) -> None:
        """Replace the results in these replies by their explanations."""
        kept = self._by_id
        if not kept or kept.keys().isdisjoint(map(id, map(_BODY, replies))):
            return
        for position, reply in enumerate(replies):
            if found := kept.get(id(reply.body)):
                replies[position] = reply._replace(body=found[1])


def _size(result: bytes, explanation: bytes) -> int:
    return len(result) + len(explanation) + _OVERHEAD_BYTES


explanations = Explanations()
"""Those of this process."""
