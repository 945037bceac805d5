"""Reads a node's messages as Raft's, by the paper's names in any usual spelling.

A wrong reading would blame a sound node. So whatever is doubtful stays unknown (None), and the
rules assume the best about it.
"""

import re
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

MAX_NUMBER = 10**9  # a larger term or index stands for "none", as an unsigned -1 does
MAX_DEPTH = 4
MAX_ENTRIES = 5_000  # of a run, whose clients send a few hundred requests
MAX_ENTRY_BYTES = 1 << 15
FOR_CLIENTS = ("read", "write", "cas", "error")

_SPELLINGS = {
    "term": "term currentterm leaderterm candidateterm",
    "vote_term": "voteterm",
    "last_index": "lastlogindex lastlogidx lastindex lastidx",
    "last_term": "lastlogterm lastterm",
    "prev_index": "prevlogindex prevlogidx previndex previdx previouslogindex prefixlen",
    "prev_term": "prevlogterm prevterm previouslogterm prefixterm",
    "entries": "entries logentries suffix",
    "commit": "leadercommit leadercommitindex leadercommitidx commitindex commitidx commit",
    "leader": "leaderid leader",
    "candidate": "candidateid candidate",
    "granted": "votegranted granted",
    "success": "success",
    "match": "matchindex matchidx",
    "id": "msgid inreplyto rpcid requestid reqid id seq",
}
_FIELDS = {word: field for field, words in _SPELLINGS.items() for word in words.split()}
_NAMING = ("type", "kind", "rpc", "method", "msgtype")
_OF_REQUEST = {"src", "dest", "id", "body", "type", "msg_id", "key", "value", "from", "to"}
_REPLY = re.compile(r"(res|resp|response|reply|result|ok|ack|ret|granted|denied|rejected|failed)\b")
_ASKS_VOTE = re.compile(r"requestvotes?(req|request|args|rpc)?\b|vote(req|request)\b")
_APPENDS = re.compile(r"appendentr(y|ies)(req|request|args|rpc)?\b")
_PRE_VOTE = re.compile(r"pre(vote|elect|request|candid)|\b(is)?pre\b")


class _Aspects(NamedTuple):
    """Descriptions of a field's value, from the most exact one to the loosest."""

    text: str
    above_sender: int | None
    above_term: int | None
    is_set: bool


class Shape(NamedTuple):
    """All in a RequestVote that the paper does not name. Any of it may mark a pre-vote."""

    name: str
    fields: dict[str, object]
    term: int
    sender: str

    @property
    def kind(self) -> set[str]:
        """Its type, and the flags that are set."""
        return {self.name, *(key for key, value in self.fields.items() if value is True)}

    def aspects(self, key: str) -> _Aspects:
        """Describe a field. One that is missing may be a zero, as with Go's `omitempty`."""
        value = self.fields.get(key) or 0
        if not isinstance(value, int):
            return _Aspects(str(value), None, None, is_set=True)
        number = int(self.sender.removeprefix("n"))
        return _Aspects(str(value), value - number, value - self.term, bool(value))


class Winners:
    """What the winners' requests share. A sender's name or a time differs, and so drops out."""

    def __init__(self, first: Shape) -> None:
        self._first = first
        self._differing: set[tuple[str, int]] = set()  # a key, and the number of an aspect

    def add(self, shape: Shape) -> None:
        """Learn from a further request that has won."""
        if shape.kind == self._first.kind:
            for key in {*shape.fields, *self._first.fields}:
                pairs = enumerate(zip(shape.aspects(key), self._first.aspects(key), strict=True))
                self._differing |= {(key, number) for number, (a, b) in pairs if a != b}

    def resemble(self, shape: Shape) -> bool:
        """Return whether each field of a request has the most exact aspect that they share."""
        keys = {*shape.fields, *self._first.fields}
        return shape.kind == self._first.kind and all(self._fits(shape, key) for key in keys)

    def _fits(self, shape: Shape, key: str) -> bool:
        for number, aspect in enumerate(self._first.aspects(key)):
            if aspect is not None and (key, number) not in self._differing:
                return shape.aspects(key)[number] == aspect
        return True


class VoteRequest(NamedTuple):
    """A RequestVote, or a pre-vote. `shape` is all else in it, which tells the two apart."""

    term: int
    last_index: int | None
    last_term: int | None
    is_named_pre_vote: bool
    shape: Shape


class VoteReply(NamedTuple):
    """The answer to a `VoteRequest`."""

    term: int | None
    granted: bool | None
    is_named_pre_vote: bool


class Entry(NamedTuple):
    """An entry in an append. `write` is the client's key and value, if it shows them."""

    term: int
    write: tuple[int, int] | None


class Append(NamedTuple):
    """An AppendEntries. If `entries` is None, it has some that the judge cannot place."""

    term: int
    prev_index: int | None
    prev_term: int | None
    entries: tuple[Entry, ...] | None
    commit: int | None
    has_snapshot: bool

    @property
    def last_index(self) -> int | None:
        """The index up to which a node that accepts this has the leader's log."""
        if self.prev_index is None or self.entries is None:
            return None
        return self.prev_index + len(self.entries)


class AppendReply(NamedTuple):
    """The answer to an `Append`."""

    term: int | None
    success: bool | None
    match: int | None


RaftMessage = VoteRequest | VoteReply | Append | AppendReply


class Numbering(NamedTuple):
    """By how much each field exceeds the index of the entry that it means; None if unknown.

    An entry's index follows from `prev_log_index`. Any other field may be a length instead.
    """

    commit: int | None = None
    last_index: int | None = None
    match: int | None = None


def index_of(value: int | None, excess: int | None) -> int | None:
    """Return the index that a field's value means, given its part of a `Numbering`."""
    return None if value is None or excess is None else value - excess


class Dialect:
    """What the judge has learned about a program's messages, in all its runs so far."""

    def __init__(self) -> None:
        self.shows_leader = False  # a new leader sends appends without being asked to write
        self.shows_entries = False
        self.hides_terms = False  # it has sent an entry whose term is not recognised
        self.takes_ids: bool | None = None  # in the envelope; None until a node has started
        self.numbering = Numbering()
        self.is_measured = False
        self.winners: Winners | None = None
        self._names_prev_index = False

    def note_winner(self, request: VoteRequest) -> None:
        """Learn from a request that has won an election."""
        self.winners = self.winners or Winners(request.shape)
        self.winners.add(request.shape)

    def is_real_vote(self, message: RaftMessage | None) -> bool:
        """Return whether a message certainly asks for a vote, and not for a pre-vote."""
        if not isinstance(message, VoteRequest) or message.is_named_pre_vote:
            return False
        return self.winners is not None and self.winners.resemble(message.shape)

    def read(
        self, body: dict[str, Any], request: RaftMessage | None, sender: str, dest: str
    ) -> RaftMessage | None:
        """Return what a body means to Raft. `request` is the one that its `in_reply_to` names."""
        name, fields, rest = _flattened(body)
        if name.removesuffix("ok") in FOR_CLIENTS:
            return None
        term = _number(fields.get("vote_term", fields.get("term")))
        marks = " ".join([name, *(key for key, value in rest.items() if value)])
        is_pre_vote = _PRE_VOTE.search(marks) is not None
        asks_vote, appends = "last_term" in fields, "prev_index" in fields
        is_response = _is_response(name, fields, sender, dest)
        if is_response is None:
            is_paired = request is not None and not asks_vote and not appends
            is_response = is_paired or is_id(body.get("in_reply_to"))
        if is_response:
            is_of_vote = "vote" in name or ("granted" in fields and "success" not in fields)
            if isinstance(request, VoteRequest) or (request is None and is_of_vote):
                granted = _truth(fields.get("granted", fields.get("success")))
                return VoteReply(term, granted, is_pre_vote)
            if isinstance(request, Append) or "append" in name:
                return AppendReply(
                    term, _truth(fields.get("success")), _number(fields.get("match"))
                )
            return None
        if term is None:
            return None
        is_heartbeat = name.endswith("heartbeat") and ("leader" in fields or "commit" in fields)
        if _APPENDS.search(name) or is_heartbeat:
            return self._append(term, fields, rest)
        if _ASKS_VOTE.search(name) or (asks_vote and not appends and "snap" not in name):
            last = _number(fields.get("last_index")), _number(fields.get("last_term"))
            further = {key: value for key, value in rest.items() if value != dest}
            return VoteRequest(term, *last, is_pre_vote, Shape(name, further, term, sender))
        if appends and "entries" in fields and not asks_vote:
            return self._append(term, fields, rest)
        return None

    def _append(self, term: int, fields: dict[str, Any], rest: dict[str, object]) -> Append:
        prev_index, listed = _number(fields.get("prev_index")), fields.get("entries")
        if "prev_index" in fields:
            self._names_prev_index = True
        elif listed and self._names_prev_index:
            prev_index = 0  # Go's `omitempty` leaves a zero out
        may_hold_terms = any(
            "term" in key or key.isdigit() or isinstance(value, list) for key, value in rest.items()
        )
        if isinstance(listed, list) and len(listed) <= MAX_ENTRIES and not may_hold_terms:
            listed = [_named(one, term) for one in listed]
        entries = self._entries(listed, prev_index) if listed else ()
        if entries:
            self.shows_entries = True
        prev_term, commit = _number(fields.get("prev_term")), _number(fields.get("commit"))
        has_snapshot = any("snap" in key and value for key, value in rest.items())
        return Append(term, prev_index, prev_term, entries, commit, has_snapshot)

    def _entries(self, listed: object, prev_index: int | None) -> tuple[Entry, ...] | None:
        self.hides_terms |= not isinstance(listed, list)
        if prev_index is None or not isinstance(listed, list) or len(listed) > MAX_ENTRIES:
            return None
        entries = []
        for index, one in enumerate(listed, prev_index + 1):
            if len(encoded := msgspec.json.encode(one)) > MAX_ENTRY_BYTES:
                return None
            entry, own_index = _entry(encoded)
            self.hides_terms |= entry is None
            if entry is None or own_index not in (None, index):
                return None
            entries.append(entry)
        return tuple(entries)


def is_id(in_reply_to: object) -> bool:
    """Return whether this certainly names a request. Some nodes write 0 or -1 for none."""
    return bool(in_reply_to) and in_reply_to != -1


def _is_response(name: str, fields: dict[str, Any], sender: str, dest: str) -> bool | None:
    """Tell a response from a request by its own fields; return None if they leave it open.

    A shared function for sending may add an `in_reply_to` or an empty result to a request. And a
    response may repeat its request, type and all.
    """
    if _REPLY.search(name):
        return True
    results = [fields[one] for one in ("granted", "success") if fields.get(one) is not None]
    if _APPENDS.search(name):
        author, is_whole = fields.get("leader"), fields.keys() >= {"prev_index", "entries"}
    elif _ASKS_VOTE.search(name) or _PRE_VOTE.search(name):
        author, is_whole = fields.get("candidate"), fields.keys() >= {"last_index", "last_term"}
    else:
        author, is_whole = None, False
    if author == dest:
        return True
    if is_whole and (not results or (author == sender and not any(results))):
        return False
    is_one_struct = "entries" in fields  # with the fields of all types
    return True if results and not is_one_struct else None


def _flattened(body: dict[str, Any]) -> tuple[str, dict[str, Any], dict[str, object]]:
    """Return a body's type, the paper's fields, and its other fields, also from nested objects."""
    names: list[str] = []
    fields: dict[str, Any] = {}
    rest: dict[str, object] = {}
    level = [("", body)]
    for _ in range(MAX_DEPTH):
        inner = []
        for outer, part in level:
            for key, value in part.items():
                word = _plain(key[:40])
                if word in _NAMING and isinstance(value, str):
                    names.append(_plain(value[:40]))
                elif field := _FIELDS.get(outer + word) or _FIELDS.get(word):
                    fields.setdefault(field, value)
                elif isinstance(value, dict) and value and "snap" not in word:
                    inner.append((word, value))
                    if key[:1].isupper():  # a variant of an enum, as Rust's serde writes it
                        names.append(word)
                else:
                    rest[word] = value
        level = inner
    return " ".join(names), fields, rest


def _named(entry: object, leader_term: int) -> object:
    """Return a pair of a term and a request as an object, and any other entry as it is.

    The number might be an index. But a sound node sends each entry's term, so the number is the
    term if the other half has no room for one.
    """
    match entry:
        case [int(term), other] | [other, int(term)] if term <= leader_term and _is_bare(other):
            return {"term": term, "request": other}
        case _:
            return entry


def _is_bare(request: object) -> bool:
    """Return whether this is a no-op, or a client's message or its body with nothing added."""
    if not isinstance(request, dict):
        return request is None
    body = request.get("body", request)
    return (
        isinstance(body, dict)
        and body.get("type") in ("read", "write", "cas")
        and {*request, *body} <= _OF_REQUEST
    )


@lru_cache(maxsize=1024)  # a leader sends the same entries again and again
def _entry(encoded: bytes) -> tuple[Entry | None, object]:
    """Return an entry, and its index if it states one."""
    match value := msgspec.json.decode(encoded):
        case dict():
            named = {_plain(key[:40]): part for key, part in value.items()}
            term, index = _number(named.get("term")), named.get("index")
        case _:
            term = index = None
    return None if term is None else Entry(term, _write_in(value, MAX_DEPTH)), index


def _write_in(value: object, depth: int) -> tuple[int, int] | None:
    if isinstance(value, dict):
        if value.get("type") == "write":
            key, written = _number(value.get("key")), _number(value.get("value"))
            return None if key is None or written is None else (key, written)
        value = [*value.values()]
    if not isinstance(value, list) or depth == 0:
        return None
    writes = [write for part in value if (write := _write_in(part, depth - 1))]
    return writes[0] if len(writes) == 1 else None  # a batch has no order that we know


@lru_cache(maxsize=1024)
def _plain(name: str) -> str:
    """Return `prevlogindex` for `prev_log_index`, `prevLogIndex` and `prev-log-index`."""
    return re.sub(r"[^a-z0-9]", "", name.lower())


def _number(value: object) -> int | None:
    return value if type(value) is int and -1 <= value <= MAX_NUMBER else None


def _truth(value: object) -> bool | None:
    return value if isinstance(value, bool) else None
