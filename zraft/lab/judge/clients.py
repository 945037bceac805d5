"""The clients of a run, and the checks of their answers, which need no knowledge of Raft."""

import re
from dataclasses import dataclass, field
from typing import Any

import msgspec

from zraft.lab.judge.faults import Broken, Fault, fault
from zraft.lab.judge.program import shown
from zraft.lab.judge.record import Message
from zraft.testing.checker.history import Kind, Operation, Status, Value
from zraft.testing.checker.linearizability import check_history

CLIENT = re.compile(r"c\d+")
NO_KEY, OTHER_VALUE = 20, 22
DEFINITE = (1, 10, 11, 12, 14, 20, 21, 22, 30)
"""Maelstrom's codes of errors which promise that the request has no effect."""
CHECK_MS = 5_000
SHOWN_CALLS = 4
_KINDS: dict[str, Kind] = {"read": "get", "write": "put", "cas": "cas"}


@dataclass(slots=True, eq=False)
class Call:
    """A request, and what has become of it."""

    body: dict[str, Any]
    request: Message
    reply: Message | None = None
    status: Status = "unknown"
    output: Value | bool | None = None
    informed: dict[str, Message] = field(default_factory=dict)
    """The nodes that can know of it, each with the first message that may have told it."""

    @property
    def value(self) -> int | None:
        """What it writes."""
        return self.body.get("value", self.body.get("to"))

    @property
    def name(self) -> str:
        """Its client and its id."""
        return f"{self.request.sender}/{self.request.msg_id}"

    def operation(self) -> Operation:
        """Return it for the checker. Positions are its clock."""
        is_open = self.reply is None or self.status == "unknown"
        return Operation(
            process=self.name,
            op=_KINDS[self.request.type],
            key=str(self.body["key"]),
            expected=self.body.get("from"),
            value=self.value,
            output=self.output,
            invoke_ns=self.request.position,
            return_ns=None if is_open or self.reply is None else self.reply.position,
            status=self.status,
        )


class Clients:
    """All calls of a run. Its methods raise `Broken`."""

    def __init__(self, size: int) -> None:
        self.calls: dict[str, Call] = {}
        self.suspicion: Fault | None = None
        """An answer that no client could use. It explains a later stall."""
        self._size = size
        self._latest: dict[str, Call] = {}  # by client
        self._spreading: list[Call] = []  # the writes that no majority can know of yet

    def next_for(self, node: str) -> tuple[str, int]:
        """Return a client for a request to a node, and the request's id.

        As in Maelstrom, a client stays with one node, has one request at a time, and counts its
        ids from 1. One that is left without an outcome sends no more, so a late answer is welcome.
        """
        for client, last in self._latest.items():
            if last.request.dest == node and last.status != "unknown":
                return client, last.body["msg_id"] + 1
        return f"c{len(self._latest) + 1}", 1

    def add(self, body: dict[str, Any], request: Message) -> Call:
        """Note a request that is about to be delivered."""
        call = Call(body, request, informed={request.dest: request})
        self.calls[call.name] = self._latest[request.sender] = call
        if call.value is not None and self._size > 1:
            self._spreading.append(call)
        return call

    def on_delivered(self, message: Message) -> None:
        """Note a message between two nodes. It may tell of any write that its sender knew of."""
        for call in self._spreading:
            told = call.informed.get(message.sender)
            if told is not None and (told.arrived or 0) < message.position:
                call.informed.setdefault(message.dest, message)
        self._spreading = [one for one in self._spreading if 2 * len(one.informed) <= self._size]

    def on_reply(self, reply: Message, body: dict[str, Any]) -> None:
        """Take a message to a client. Only the first answer counts."""
        call = self.calls.get(f"{reply.dest}/{body.get('in_reply_to')}") or self._latest.get(
            reply.dest
        )
        if call is None or call.reply is not None:
            return
        asked, code = call.request.type, body.get("code")
        if body.get("in_reply_to") != call.request.msg_id:
            self.suspicion = fault("answer.id", call.request, reply, node=reply.sender)
            return
        call.reply = reply
        if reply.type == f"{asked}_ok":
            call.status = "ok"
            call.output = {"read": _value(body.get("value")), "cas": True}.get(asked)
            self._check_spread(call, reply)
        elif reply.type.endswith("_ok"):
            raise Broken(fault("answer.type", call.request, reply, node=reply.sender, asked=asked))
        elif reply.type == "error" and code in DEFINITE:
            if (asked, code) in (("read", NO_KEY), ("cas", NO_KEY), ("cas", OTHER_VALUE)):
                call.status, call.output = "ok", False if asked == "cas" else None
            else:
                call.status = "fail"

    def _check_spread(self, call: Call, reply: Message) -> None:
        # A cas that changes nothing is a read, which a leader with a lease answers alone.
        if call in self._spreading and call.body.get("from") != call.value:
            raise Broken(
                fault(
                    "commit-majority.answered",
                    *(*call.informed.values(), reply),
                    node=reply.sender,
                    holders=", ".join(sorted(call.informed)),
                    size=self._size,
                )
            )

    def history_fault(self) -> Fault | None:
        """Return why no single copy of the data could have given these answers, or None."""
        operations = [call.operation() for call in self.calls.values()]
        found = check_history(operations, timeout_ms=CHECK_MS).counterexamples
        if not found:
            return None
        example = min(found, key=lambda one: one.operation.return_ns or 0)
        call = self.calls[str(example.operation.process)]
        assert call.reply is not None
        key, node = call.body["key"], call.reply.sender
        core = [self.calls[str(one.process)] for one in example.core][-SHOWN_CALLS:]
        name = "linearizability.cas" if call.request.type == "cas" else "linearizability.missing"
        if call.request.type == "read" and call.output is not None:
            same_key = [one for one in self.calls.values() if one.body["key"] == key]
            writers = [one for one in same_key if one.value == call.output]
            if not writers:
                name, core = "linearizability.unwritten", []
            elif all(one.status == "fail" or one.output is False for one in writers):
                name, core = "definite-error.applied", writers[:1]
            else:
                name, core = "linearizability.stale", [writers[0], *core]
        elif call.request.type == "read" and any(one.value == 0 for one in core):
            name = "linearizability.zero"
        evidence = [message for one in (*core, call) for message in (one.request, one.reply)]
        return fault(name, *evidence, node=node, key=key, value=call.output)


def _value(value: object) -> Value | None:
    """Return a value that was read. Clients write only small integers; all else becomes text."""
    if value is None:
        return None
    if isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < 1 << 31:
        return int(value) if value == int(value) else str(value)
    return shown(msgspec.json.encode(value))
