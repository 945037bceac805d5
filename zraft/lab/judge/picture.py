"""A run, as a recording that the dashboard's page plays.

The page draws each node's role, term and log. A foreign node tells none of them, so they are what
its messages have shown: a follower's log grows when it acknowledges entries.
"""

from dataclasses import dataclass, field
from typing import Any

from zraft.lab.exercises.wording import Text
from zraft.lab.judge.dialect import Append, AppendReply, VoteReply, VoteRequest, index_of
from zraft.lab.judge.entries import EntryId, prev_of
from zraft.lab.judge.faults import rules, say
from zraft.lab.judge.record import Delivered, Event, Killed, Message, Rewired, Sent, Started, Step
from zraft.lab.judge.report import is_lost, summary
from zraft.lab.judge.verdict import Run
from zraft.testing.log_lines import SUPERVISOR

MAX_EVENTS = 25_000  # the page forgets earlier ones
MAX_INDEX = 100_000


def picture_of(title: str, run: Run, language: str) -> dict[str, Any]:
    """Return a recording. That of a failed run ends with its proof, and opens there."""
    painter = _Painter(run, language)
    for event in run.until_proof():
        painter.take(event)
    texts = [(entry.index, entry.term, str(entry)) for entry in run.entries.known]
    events = [{"event": "entries.read", "entries": texts}, *painter.events[-MAX_EVENTS:]]
    recording = {
        "cluster": title,
        "names": run.names,
        "events": events,
        "values": False,
        "terms": True,
    }
    if run.fault is not None:
        end_ms = painter.now_ms + 1
        text = run.fault.found.pick(language)
        events.append({"t": end_ms, "event": "run.failed", "text": text, "proves": True})
        rule = say("rule", rule=rules()[run.fault.rule].rule.pick(language)).pick(language)
        recording |= {"at": end_ms, "marked": run.fault.entry, "rule": rule}
    return recording


@dataclass(slots=True)
class _Node:
    """What a node's messages have shown of it."""

    role: str = "follower"
    term: int = 0
    leader: str = ""
    commit: int = 0
    log: list[EntryId] = field(default_factory=list)
    campaign: VoteRequest | None = None
    appends: dict[tuple[int, int | None], Append] = field(default_factory=dict)  # by term and end

    @property
    def last(self) -> int:
        return self.log[-1].index if self.log else 0


class _Painter:
    """Turns the record into the events of docs/reference/events.md."""

    def __init__(self, run: Run, language: str) -> None:
        self.events: list[dict[str, Any]] = []
        self.now_ms = 0.0
        self._nodes = {name: _Node() for name in run.names}
        self._record = run.until_proof()
        self._entries = run.entries
        self._evidence = run.fault.evidence if run.fault else ()
        self._language = language
        self._numbering = run.numbering
        self._facts: dict[Message, dict[str, Any]] = {}

    def take(self, event: Event) -> None:
        self.now_ms = max(self.now_ms + 0.001, event.at_ms)  # the page steps by time
        match event:
            case Sent(_, message) if {message.sender, message.dest} <= self._nodes.keys():
                self._on_sent(message)
            case Sent(_, message) if self._is_shown(message) and not message.type.startswith(
                "init"
            ):
                self._add(
                    SUPERVISOR, "client.message", said=summary(message), **self._mark(message)
                )
            case Delivered(_, message) if {message.sender, message.dest} <= self._nodes.keys():
                self._on_delivered(message)
            case Started(_, name):
                self._add(name, "node.ready", say("shown_up", node=name))
            case Killed(_, name):
                node = self._nodes[name]
                node.role, node.leader, node.commit = "follower", "", 0
                self._add(SUPERVISOR, "process.exited", name=name, signal="SIGKILL")
            case Rewired(_, cuts):
                self._add(SUPERVISOR, "fault.cleared", fault=1, said="")
                links = sorted(cuts)
                self._add(
                    SUPERVISOR, "fault.injected", fault=1, rule="one-way", links=links, said=""
                )
            case Step(_, text):
                self._add(SUPERVISOR, "stage.step", text)
            case _:
                pass

    def _is_shown(self, message: Message) -> bool:
        return message.position >= len(self._record) - MAX_EVENTS

    def _mark(self, message: Message) -> dict[str, Any]:
        return {"proves": True} if message in self._evidence else {}

    def _add(self, name: str, event: str, text: Text | None = None, /, **fields: object) -> None:
        line: dict[str, Any] = {"t": round(self.now_ms, 3), "node": name, "event": event}
        if (node := self._nodes.get(name)) is not None:
            line |= {"role": node.role, "term": node.term, "own_term": node.term, "last": node.last}
            line |= {"leader": node.leader, "commit": node.commit, "applied": node.commit}
        if text is not None:
            line["said"] = text.pick(self._language)
        self.events.append(line | fields)

    def _on_delivered(self, message: Message) -> None:
        if isinstance(append := message.raft, Append):
            self._nodes[message.dest].appends[append.term, append.last_index] = append
        if facts := self._facts.get(message):
            self._add(message.dest, "rpc.received", peer=message.sender, **facts)

    def _on_sent(self, message: Message) -> None:
        name, peer = message.sender, message.dest
        match message.raft:
            case VoteRequest() as campaign:
                self._stand(name, campaign)
            case VoteReply(term, granted, is_named_pre_vote=False):
                self._enter(name, term)
                text = say(
                    "shown_vote" if granted else "shown_refusal", node=name, peer=peer, term=term
                )
                event = "vote.granted" if granted else "vote.denied"
                self._add(name, event, text, peer=peer, pre_vote=False)
            case Append() as append:
                self._lead(name, append)
            case AppendReply() as reply:
                self._enter(name, reply.term)
                if reply.success:
                    self._accept(message, reply)
                elif message in self._evidence:
                    self._refuse(message)
            case _:
                pass
        if not self._is_shown(message):
            return
        facts = self._facts[message] = _facts(message)
        self._add(name, "rpc.sent", peer=peer, **facts, **self._mark(message))
        if is_lost(message, self._record):
            self._add(name, "rpc.dropped", peer=peer, reason="sent_dropped", **facts)

    def _become(self, name: str, role: str) -> None:
        node = self._nodes[name]
        old, node.role = node.role, role
        if old != role:
            text = say("shown_follows", node=name) if old == "leader" else None
            self._add(name, "role.changed", text, old=old, new=role)

    def _enter(self, name: str, term: int | None) -> None:
        node = self._nodes[name]
        if term is not None and term != node.term:
            node.term, node.leader = term, ""
            self._become(name, "follower")

    def _stand(self, name: str, campaign: VoteRequest) -> None:
        node, is_pre_vote = self._nodes[name], campaign.is_named_pre_vote
        if node.campaign == campaign:
            return
        node.campaign, node.leader = campaign, ""
        node.term = node.term if is_pre_vote else campaign.term
        if (last := index_of(campaign.last_index, self._numbering.last_index)) is not None:
            self._set_log(name, name, [one for one in node.log if one.index <= last])
        self._become(name, "pre-candidate" if is_pre_vote else "candidate")
        self._add(name, "election.started", term=campaign.term, pre_vote=is_pre_vote)

    def _lead(self, name: str, append: Append) -> None:
        node = self._nodes[name]
        node.term, node.leader = append.term, name
        self._become(name, "leader")
        self._extend(name, name, append)
        if node.commit < (index := self._commit_of(append)) <= node.last:
            node.commit = index
            self._add(
                name, "commit.advanced", say("shown_commit", node=name, index=index), new=index
            )

    def _commit_of(self, append: Append) -> int:
        """Return the commit index. A picture proves nothing, so it may assume the paper's way."""
        return index_of(append.commit, self._numbering.commit or 0) or 0

    def _accept(self, message: Message, reply: AppendReply) -> None:
        name, node = message.sender, self._nodes[message.sender]
        match = index_of(reply.match, self._numbering.match or 0)
        append = message.request.raft if message.request else node.appends.get((node.term, match))
        node.leader = message.dest
        self._become(name, "follower")
        if isinstance(append, Append):
            self._extend(name, message.dest, append)
            node.commit = max(node.commit, min(self._commit_of(append), append.last_index or 0))

    def _refuse(self, message: Message) -> None:
        """Show that a node lacks the entry which a refused append follows."""
        log, append = self._nodes[message.sender].log, message.request and message.request.raft
        if isinstance(append, Append) and (prev := prev_of(append)) and prev in log:
            self._set_log(message.sender, message.dest, log[: log.index(prev)])

    def _extend(self, name: str, leader: str, append: Append) -> None:
        last = self._entries.last_in(append)
        if last is not None and last.index <= MAX_INDEX and last not in self._nodes[name].log:
            log = [
                one for one in self._entries.log(last) if one.index > 0
            ]  # the page counts from 1
            self._set_log(name, leader, log[::-1])

    def _set_log(self, name: str, peer: str, log: list[EntryId]) -> None:
        node = self._nodes[name]
        before, node.log = node.log, log
        kept = {*before} & {*log}
        if gone := [one for one in before if one not in kept]:
            text = say("shown_dropped", node=name, index=gone[0].index)
            span = {"first_index": gone[0].index, "last_index": gone[-1].index}
            self._add(name, "entries.truncated", text, peer=peer, **span)
        if new := [one for one in log if one not in kept]:
            span = {"first_index": new[0].index, "last_index": node.last}
            terms = [(one.term, 1) for one in new]
            said = {} if peer == name else {"said": ""}  # the page's own sentence speaks of a disk
            self._add(name, "entries.appended", peer=peer, terms=terms, **span, **said)


def _facts(message: Message) -> dict[str, object]:
    """Return what the page needs to draw a message, and the message itself as its sentence."""
    facts: dict[str, object] = {"frame_seq": message.position, "detail": summary(message)}
    asked = message.request.raft if message.request else None
    match message.raft:
        case VoteRequest(term, is_named_pre_vote=pre_vote):
            return facts | {"kind": "RequestVote", "message_term": term, "pre_vote": pre_vote}
        case VoteReply(_, granted, pre_vote):
            return facts | {
                "kind": "RequestVoteResponse",
                "ok": bool(granted),
                "pre_vote": pre_vote,
            }
        case Append(term, entries=entries):
            count = len(entries or ())
            facts |= {"kind": "AppendEntries", "message_term": term}
            return facts | {"heartbeat": not count, "count": count}
        case AppendReply(_, success, match):
            if isinstance(asked, Append):
                match = asked.last_index
                facts["heartbeat"] = bool(success) and not asked.entries
            if match is not None:
                facts["match_index"] = match
            return facts | {"kind": "AppendEntriesResponse", "ok": bool(success)}
        case None:
            return facts | {"kind": "Other"}
