"""The messages of a run as text: the few that prove a fault, and all of them for a file."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from zraft.lab.judge.faults import say
from zraft.lab.judge.record import Delivered, Event, Message, Sent, Step
from zraft.lab.judge.verdict import Run
from zraft.text import printable

SHOWN_STEPS = 6
SHOWN_CHARACTERS = 240
VALUE_CHARACTERS = 40
IN_FLIGHT_MS = 20


class Line(NamedTuple):
    """A step of the stage, or a message."""

    at_ms: int
    text: str
    message: Message | None = None


def seconds(at_ms: int) -> str:
    """Return a time of a run."""
    return f"{at_ms / 1000:.3f} s"


def summary(message: Message) -> str:
    """Return a message on one line, with its own names, as text that cannot control a terminal."""
    body: dict[str, Any] = msgspec.json.decode(message.line, type=_Line).body
    words = [message.type[:VALUE_CHARACTERS]] if message.type else []
    entries = getattr(message.raft, "entries", None)
    for name, value in body.items():
        if name == "type" and message.type:
            continue
        if entries and isinstance(value, list) and len(value) == len(entries):
            first = getattr(message.raft, "prev_index", 0) + 1
            ids = [f"{index}/{entry.term}" for index, entry in enumerate(entries, first)]
            text = f"[{', '.join(ids if len(ids) <= 4 else [ids[0], '…', ids[-1]])}]"
        else:
            text = _brief(value)
        words.append(f"{name[:VALUE_CHARACTERS]}={text}")
    text = printable(" ".join(words)[:SHOWN_CHARACTERS])
    return f"{message.sender} → {message.dest[:VALUE_CHARACTERS]}  {text}"


class _Line(msgspec.Struct):
    body: dict[str, Any]


def _brief(value: object) -> str:
    text = str(value) if type(value) is int else msgspec.json.encode(value).decode()
    limit = SHOWN_CHARACTERS if isinstance(value, dict) else VALUE_CHARACTERS
    return text if len(text) <= limit else f"{text[:limit]}…"


def proof(run: Run, language: str) -> list[Line]:
    """Return the messages that prove a run's fault, among the steps that led to it."""
    assert run.fault is not None
    record = run.until_proof()
    steps = [
        (position, Line(event.at_ms, event.text.pick(language)))
        for position, event in enumerate(record)
        if isinstance(event, Step)
    ]
    lines = steps[-SHOWN_STEPS:]
    for message in run.fault.evidence:
        text = summary(message)
        text += _fate(record, message, language)
        lines.append((message.position, Line(message.at_ms, text, message)))
    return [line for _, line in sorted(lines, key=lambda pair: pair[0])]


def _fate(record: list[Event], message: Message, language: str) -> str:
    """Return a remark if a message has not arrived, or did in a later step or a second time."""
    if message.arrived is None:
        if message.position == len(record) - 1:  # the run ends with it
            return ""
        return f"  ({say('lost' if is_lost(message, record) else 'not_yet').pick(language)})"
    later = record[message.position :]
    deliveries = [one for one in later if isinstance(one, Delivered) and one.message is message]
    waited = record[message.position : message.arrived]
    if len(deliveries) > 1 or (deliveries and any(isinstance(one, Step) for one in waited)):
        remark = say(
            "again_at" if len(deliveries) > 1 else "late", at=seconds(deliveries[-1].at_ms)
        )
        return f"  ({remark.pick(language)})"
    return ""


def is_lost(message: Message, record: list[Event]) -> bool:
    """Return whether a message never arrived, although the run went on."""
    return message.arrived is None and message.at_ms + IN_FLIGHT_MS < record[-1].at_ms


def transcript(run: Run, language: str) -> Iterator[bytes]:
    """Yield each message with the times of its deliveries, and each step, as a line of JSON."""
    delivered: dict[Message, list[int]] = {}
    for event in run.record:
        if isinstance(event, Delivered):
            delivered.setdefault(event.message, []).append(event.at_ms)
    for event in run.record:
        if isinstance(event, Step):
            yield msgspec.json.encode({"at_ms": event.at_ms, "step": event.text.pick(language)})
        elif isinstance(event, Sent):
            message = event.message
            times = delivered.get(message, [] if message.arrived is None else [message.at_ms])
            fields = {"at_ms": event.at_ms, "from": message.sender, "delivered_ms": times}
            yield msgspec.json.encode(fields | {"message": msgspec.Raw(message.line)})
