"""Classification of merged log lines into heartbeats and messages that carry entries."""

from collections import OrderedDict

from zraft.cluster.logs.merge import Line, Link, received_link, sent_link

REMEMBERED_ANSWERS = 10_000


class HeartbeatClassifier:
    """Recognizes the log lines of heartbeats and of their responses.

    A response's line does not name its request. We assume it answers the last AppendEntries that
    its sender received from that leader. The line of a message that is dropped on arrival does not
    show its content; nearly all of those are heartbeats. Lines must arrive in merged order.
    """

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], bool] = {}
        self._answers: OrderedDict[Link, bool] = OrderedDict()

    def is_one(self, line: Line) -> bool:
        """Return whether the line reports an empty AppendEntries or of the answer to one."""
        fields = line.fields
        beat = fields.get("heartbeat") is True
        kind, peer = fields.get("kind"), str(fields.get("peer"))
        if kind == "AppendEntries" and fields.get("event") == "rpc.received":
            self._last[line.node, peer] = beat
        if fields.get("event") == "rpc.dropped":
            if kind == "AppendEntriesResponse":
                return self._last.get((line.node, peer), True)
            return beat or (kind == "AppendEntries" and "heartbeat" not in fields)
        if kind != "AppendEntriesResponse":
            return beat
        if (link := sent_link(line)) is not None:
            beat = self._answers[link] = self._last.get((line.node, peer), True)
            if len(self._answers) > REMEMBERED_ANSWERS:
                self._answers.popitem(last=False)
        elif (link := received_link(line)) is not None:
            beat = self._answers.pop(link, True)
        return beat
