"""zraft's own core as a node for Maelstrom's protocol, with pre-votes, stickiness and ReadIndex."""

import json
import os
import random
import re
import sys
import time
from pathlib import Path

from tests.judge.raft_node import SLOWDOWN, Node, serve
from zraft.core import messages
from zraft.core.model import Command, Configuration, Entries, HardState, Recovered, Settings
from zraft.core.raft import Raft
from zraft.protocol.entries import EntryCodec, decode_entry

STATE_FILE = Path(os.environ["ZRAFT_STATE_DIR"], "state")


def now_ms():
    return time.monotonic_ns() // (1_000_000 * SLOWDOWN)


def listed(entries):
    pairs = zip(entries.terms, entries.payloads, strict=True)
    return [{"term": term, "payload": payload.hex()} for term, payload in pairs]


def unlisted(first_index, entries):
    payloads = [bytes.fromhex(entry["payload"]) for entry in entries]
    return Entries(first_index, [entry["term"] for entry in entries], payloads)


class CoreNode:
    execute, reply = Node.execute, Node.reply

    def __init__(self, name, names):
        self.name, self.data, self.reads, self.confirmed, self.waiting = name, {}, {}, [], set()
        saved = json.loads(STATE_FILE.read_text()) if STATE_FILE.exists() else [(0, 0), [], 0]
        self.hard_state, self.log, self.starts = HardState(*saved[0]), saved[1], saved[2] + 1
        voters = Configuration(tuple(int(one[1:]) for one in names))
        self.raft = Raft(
            int(name[1:]),
            Recovered(self.hard_state, voters, unlisted(1, self.log)),
            settings=Settings(),
            codec=EntryCodec(),
            random=random.Random(name + str(now_ms())),
            now_ms=now_ms(),
            incarnation=self.starts,
        )
        self.applied = 0
        self.save()

    def save(self):
        new = STATE_FILE.with_suffix(".new")
        new.write_text(json.dumps([self.hard_state, self.log, self.starts]))
        new.replace(STATE_FILE)

    def send(self, dest, body):
        sys.stdout.write(json.dumps({"src": self.name, "dest": dest, "body": body}) + "\n")

    def send_all(self, outgoing):
        for message in outgoing:
            body = {"type": re.sub(r"(?<=.)([A-Z])", r"_\1", type(message).__name__).lower()}
            body |= {
                name: value
                for name, value in message._asdict().items()
                if name not in ("src", "dst")
            }
            if "entries" in body:
                body["entries"] = listed(message.entries)
            self.send(f"n{message.dst}", body)

    def handle(self, message):
        body, raft = message["body"], self.raft
        request = body | {"src": message["src"]}
        if body["type"] == "read" and (read_id := raft.read(now_ms=now_ms())) is not None:
            self.reads[read_id] = request
        elif body["type"] in ("read", "write", "cas"):
            if entry := raft.propose([Command(json.dumps(request).encode())], now_ms=now_ms()):
                self.waiting.add((entry.index, entry.term))
            else:
                self.reply(request, type="error", code=11)
        else:
            kind = getattr(messages, body.pop("type").title().replace("_", ""))
            if "entries" in body:
                body["entries"] = unlisted(body["prev_log_index"] + 1, body["entries"])
            raft.step(kind(int(message["src"][1:]), int(self.name[1:]), **body), now_ms=now_ms())

    def due_at(self):
        return time.monotonic() + (self.raft.next_deadline_ms() - now_ms()) * SLOWDOWN / 1000

    def on_timer(self):
        self.raft.on_timer(now_ms=now_ms(), inbox_empty=True)

    def flush(self):
        while (ready := self.raft.ready()) is not None:
            self.send_all(ready.messages)
            sys.stdout.flush()
            if ready.must_persist:
                self.hard_state = ready.hard_state or self.hard_state
                if ready.entries is not None:
                    self.log[ready.entries.first_index - 1 :] = listed(ready.entries)
                self.save()
            self.send_all(ready.messages_after_persist)
            self.raft.advance(ready)
            if ready.committed is not None:
                self.apply(ready.committed)
            self.confirmed += ready.reads
            for read in [one for one in self.confirmed if one.index <= self.applied]:
                self.confirmed.remove(read)
                request = self.reads.pop(read.read_id)
                self.reply(request, **self.execute(request))
            self.send_all(ready.messages_after_replies)
        sys.stdout.flush()

    def apply(self, entries):
        for self.applied, payload in enumerate(entries.payloads, entries.first_index):
            entry = decode_entry(payload)
            if entry.body:
                request = json.loads(entry.body)
                result = self.execute(request)
                if (self.applied, entry.term) in self.waiting:
                    self.reply(request, **result)
        self.raft.on_applied(self.applied)


if __name__ == "__main__":
    serve(CoreNode)
