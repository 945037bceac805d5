"""The path of one request through all nodes, reconstructed from their merged log lines.

Lines about requests carry the request id and the entry that it became. The other lines refer only
to entries, so they are matched by index and term. Exits and leader changes in between are included.

A node logs a forwarded request after it has sent it. If the leader logs it first, the two steps are
swapped here, and their times are wrong by that much; but times never decrease.

A killed node loses its last lines, because lines reach the file after up to 100 ms.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

import msgspec

from zraft.cluster.logs.merge import SLACK_NS, Line

AROUND_NS = 1_000_000_000
"""How long before and after the lines about a request the others may be.

A request that was not answered with OK is followed for longer: its entry may still be replaced.
"""

Kind = Literal[
    "parked",  # it waits until there is a leader
    "forwarded",  # to the leader, `peers`
    "reading",  # it waits until a majority has confirmed its read index
    "asked",  # a follower asks the leader, `peers`, for the read index
    "confirmed",  # the leader replies to a follower, `peers`
    "proposed",  # the leader appends it to its log
    "sent",  # to `peers`
    "lost",  # on its way to `peers`
    "stored",  # it is on this node's disk; `peers`: the leader that sent it
    "committed",  # on the leader: a majority has it on disk
    "applied",  # a follower learns that it is committed
    "truncated",  # the leader, `peers`, has another entry there
    "repeated",  # it arrived again; `index` is that of the first time
    "answered",  # `peers`: the node that had forwarded it; none: the client
    "leads",  # the node became the leader of `term`
    "ended",
    "paused",
]
OF_NODES = frozenset({"leads", "ended", "paused"})


class RequestStep(msgspec.Struct, kw_only=True, omit_defaults=True):
    """Something that happened to a request, or to a node meanwhile."""

    t_ms: float  # since the first step
    node: str
    step: Kind
    peers: list[str] = []
    index: int = 0
    term: int = 0
    code: str = ""  # how it ended, if this is an answer


def request_steps(
    lines: Iterable[Line], request: str, own: Sequence[Line] | None = None
) -> list[RequestStep]:
    """Return what happened to a request, in the order of `lines`; nothing if none has its id.

    Given `own`, the lines that have its id, `lines` are not held in memory.
    """
    if own is None:
        lines = [*lines]
        own = [line for line in lines if line.fields.get("request") == request]
    if not own:
        return []
    begin_ns, end_ns = own[0].mono_ns - AROUND_NS, own[-1].mono_ns + AROUND_NS
    is_over = is_decided(own)
    path = _Path(request, own)
    for line in lines:
        is_near = begin_ns <= line.mono_ns and (line.mono_ns <= end_ns or not is_over)
        if is_near and bool(line.old) == bool(own[0].old):
            path.add(line)
    about = [i for i, step in enumerate(path.steps) if step.step not in OF_NODES]
    if not about:
        return []
    steps = path.steps[about[0] : about[-1] + 1]
    began_ms = now_ms = steps[0].t_ms
    for step in steps:
        now_ms = max(now_ms, step.t_ms)
        step.t_ms = round(now_ms - began_ms, 3)
    return steps


def is_decided(own: Sequence[Line]) -> bool:
    """Return whether a request's own lines decide its outcome, so later lines cannot matter."""
    has_entry = any(line.fields.get("place") == "proposed" for line in own)
    return own[-1].fields.get("code") == "OK" or (not has_entry and "code" in own[-1].fields)


class _Path:
    """Collects steps; their times are those of the lines."""

    def __init__(self, request: str, own: Sequence[Line]) -> None:
        self.steps: list[RequestStep] = []
        self._request = request
        self._forwards = [line for line in own if line.fields.get("place") == "forwarded"]
        proposed = [line.fields for line in own if line.fields.get("place") == "proposed"]
        self._entries = {(fields["index"], fields["term"]) for fields in proposed}
        self._holders: dict[tuple[str, int], int] = {}  # (node, index) → term of the entry there
        self._sent: dict[tuple[str, Kind, int, int], RequestStep] = {}
        self._forwarders: dict[str, str] = {}  # receiving node → forwarding node
        self._readers: set[str] = set()

    def add(self, line: Line) -> None:
        """Add the step that a line reports, if it concerns the request."""
        fields = line.fields
        match fields.get("event"):
            case "request.taken" | "request.answered" | "request.repeated":
                if fields.get("request") == self._request:
                    self._on_request(line, fields)
            case "role.changed" if fields.get("new") == "leader":
                self._add(line, "leads", term=fields["term"])
            case "process.exited":
                self._add(line, "ended", node=fields["name"])
            case "process.paused":
                self._add(line, "paused", node=fields["name"])
            case "rpc.sent" if fields["kind"] == "ReadIndex" and line.node in self._readers:
                self._add(line, "asked", peers=[fields["peer"]])
            case "rpc.sent" if fields["kind"] == "ReadIndexResponse":
                if fields["peer"] in self._readers:
                    self._add(line, "confirmed", peers=[fields["peer"]])
            case "rpc.received" if fields["kind"] == "ReadIndexResponse":
                if line.node in self._readers and self.steps[-1].step == "asked":
                    # To the leader, this was one of a run, and so it wrote no line.
                    self._add(line, "confirmed", node=fields["peer"], peers=[line.node])
            case _:
                for index, term in self._entries:
                    self._on_entry(line, fields, index, term)

    def _add(self, line: Line, kind: Kind, *, node: str = "", **more: Any) -> RequestStep:
        step = RequestStep(t_ms=line.mono_ns / 1e6, node=node or line.node, step=kind, **more)
        self.steps.append(step)
        return step

    def _on_request(self, line: Line, fields: Mapping[str, Any]) -> None:
        index = fields["index"]
        match fields["event"], fields.get("place"):
            case "request.answered", _:
                self._readers.discard(line.node)
                forwarder = self._forwarders.pop(line.node, None)
                peers = [] if forwarder is None else [forwarder]
                self._add(line, "answered", peers=peers, index=index, code=fields["code"])
            case "request.repeated", _:
                self._add(line, "repeated", index=index)
            case _, "proposed":
                self._add_late_forward(line)
                self._holders[line.node, index] = fields["term"]
                self._add(line, "proposed", index=index, term=fields["term"])
            case _, "forwarded" if self._forwarders.get(fields["peer"]) == line.node:
                pass  # added by `_add_late_forward`
            case _, "forwarded":
                self._forwarders[fields["peer"]] = line.node
                self._add(line, "forwarded", peers=[fields["peer"]])
            case _, "reading":
                self._readers.add(line.node)
                self._add(line, "reading")
            case _:
                self._add(line, "parked")

    def _add_late_forward(self, taken: Line) -> None:
        """Add the forwarding step now, if its line comes after the leader's."""
        if taken.node in self._forwarders:
            return
        for line in self._forwards:
            late_ns = line.mono_ns - taken.mono_ns
            if line.fields["peer"] == taken.node and 0 <= late_ns < SLACK_NS:
                self._on_request(line, line.fields)
                return

    def _on_entry(self, line: Line, fields: Mapping[str, Any], index: int, term: int) -> None:
        node, peer = line.node, fields.get("peer")
        holds = self._holders.get((node, index)) == term
        match fields.get("event"):
            case "rpc.sent" if holds and _is_between(index, fields.get("first"), fields):
                self._on_sent(line, "sent", index, term)
            case "rpc.dropped" if holds and _is_between(index, fields.get("first"), fields):
                self._on_sent(line, "lost", index, term)
            case "entries.appended" if _term_at(index, fields) == term:
                self._holders[node, index] = term
                peers = [] if peer == node else [str(peer)]
                self._add(line, "stored", peers=peers, index=index, term=term)
            case "entries.truncated" if holds and fields["first_index"] <= index:
                del self._holders[node, index]
                self._add(line, "truncated", peers=[str(peer)], index=index, term=term)
            case "commit.advanced" if holds and fields["old"] < index <= fields["new"]:
                kind: Kind = "committed" if fields["role"] == "leader" else "applied"
                self._add(line, kind, index=index, term=term)
            case _:
                pass

    def _on_sent(self, line: Line, kind: Kind, index: int, term: int) -> None:
        """Add one step for all receivers: retransmissions add no step."""
        key = line.node, kind, index, term
        if key not in self._sent:
            self._sent[key] = self._add(line, kind, index=index, term=term)
        sent, peer = self._sent[key], str(line.fields["peer"])
        if peer not in sent.peers:
            sent.peers = [*sent.peers, peer]


def _is_between(index: int, first: int | None, fields: Mapping[str, Any]) -> bool:
    """Return whether a message with `count` entries from `first` on has this one."""
    return first is not None and first <= index < first + int(fields["count"])


def _term_at(index: int, fields: Mapping[str, Any]) -> int | None:
    """Return the term of an entry that a node appended; None if it is another one.

    A node of an older version does not log the terms.
    """
    first = fields["first_index"]
    for term, count in fields.get("terms", ()):
        if first <= index < first + count:
            return int(term)
        first += count
    return None
