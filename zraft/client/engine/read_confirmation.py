"""Client-confirmed reads: the client proves by itself that the leader still led (ADR 18).

    client ──reads──────────────▶ leader     ──"unconfirmed, as L in term T"──▶ client
           ──"whom do you follow?"─▶ voters ──"L in term T"────────────────────▶

An answer is valid once the leader and the confirming voters that agree are a majority. If
they are not, the read is repeated with ReadIndex. This module holds everything that safety depends
on, and none of that uses time. `zraft.client.engine.confirmer_choice` decides whom to ask.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from zraft.client.engine.confirmer_choice import ConfirmerChoice
from zraft.client.engine.nodes import SILENCE_MS, NodeTable
from zraft.client.engine.pending import Inquiry, Node, Pending
from zraft.core.records import new_record
from zraft.errors import DecodeError
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request
from zraft.protocol.voters import Voters, decode_voters, incarnation_of

CONFIRM_TIMEOUT_MS = 10  # for the confirming voters, from when the leader has answered

_OK, _QUESTION = int(Code.OK), int(Consistency.QUESTION)
_CLIENT_CONFIRMED = int(Flag.CLIENT_CONFIRMED)

type Verdict = tuple[Pending, Reply | None, str]
"""A read, its confirmed reply or None if it must be repeated, and the node that it was sent to."""


class ReadConfirmation:
    """Asks the voters, and keeps the leader's answers until they are confirmed or dropped."""

    def __init__(self, nodes: NodeTable, new_id: Callable[[], int], counters: Counter[str]) -> None:
        self.choice = ConfirmerChoice(nodes)
        self.holding: dict[Inquiry, int] = {}
        """The inquiries that answers wait for, and until when. The first is due first."""
        self._nodes = nodes
        self._new_id = new_id
        self._counters = counters
        self._voters = Voters(0, frozenset())
        self._term = 0  # the latest in which a node has named a leader
        self._open: dict[int, Inquiry] = {}  # by the id of the question, oldest first

    def begin(self, node: Node, now_ms: int) -> Inquiry:
        """Start the inquiry for the reads that leave for `node` now. No later read may share it."""
        inquiry = Inquiry(self._voters, now_ms)
        confirmers = self.choice.confirmers(node, self._voters, now_ms)
        if confirmers is not None:
            inquiry.flags, inquiry.sequence = _CLIENT_CONFIRMED, self._voters.index
            inquiry.confirmers = confirmers
        asked = self.choice.survey(node, self._voters, now_ms)
        if asked:
            inquiry.is_survey = True
            self._forget_before(now_ms - SILENCE_MS)
        else:
            asked = confirmers
        if asked:
            question_id = self._new_id()
            question = new_record(Request, (question_id, 0, 0, 0, SILENCE_MS, _QUESTION, 0, b"", 0))
            inquiry.frames = [(one.key, [question]) for one in asked]
            inquiry.awaited = set(asked)
            self._open[question_id] = inquiry
        return inquiry

    def _forget_before(self, asked_ms: int) -> None:
        """Stop expecting answers to old questions; a paused node would leave ever more of them."""
        self._open = {key: one for key, one in self._open.items() if one.asked_ms >= asked_ms}

    def on_answer(self, node: Node, reply: Reply, now_ms: int) -> bool:
        """Take a reply if it answers a question; return whether it does."""
        inquiry = self._open.get(reply.request_id)
        if inquiry is None:
            return False
        inquiry.awaited.discard(node)
        if not inquiry.awaited:
            del self._open[reply.request_id]
        if reply.code != _OK:  # its term means nothing: a node with too many clients says 0
            self.choice.on_refusal(node, reply, now_ms)
            return True
        if reply.index != self._nodes.processes.get(reply.member_id) and not self._adopt(reply):
            self.choice.drop(node)
            return True
        inquiry.count(reply)
        if reply.term > self._term and reply.leader:
            self._term = reply.term
            self._nodes.learn_leader(reply.leader, reply.term)
        if inquiry.is_survey:
            self.choice.on_surveyed(node, reply, now_ms - inquiry.asked_ms)
            if reply.body:
                with suppress(DecodeError):  # then reads name voters that the leader does not have
                    self._voters = decode_voters(reply.body)
        return True

    def _adopt(self, reply: Reply) -> bool:
        """Accept another process of a member only if its incarnation is higher, as peers do.

        Otherwise it runs on a rolled-back or copied directory, and may have forgotten a vote.
        """
        known = self._nodes.processes.get(reply.member_id)
        if known is not None and incarnation_of(reply.index) <= incarnation_of(known):
            return False
        self._nodes.processes[reply.member_id] = reply.index
        return True

    def hold(self, inquiry: Inquiry, read: Pending, reply: Reply, via: str, now_ms: int) -> None:
        """Keep an unconfirmed answer until `decide` returns it."""
        if not inquiry.held:
            self.holding[inquiry] = now_ms + CONFIRM_TIMEOUT_MS
        inquiry.held.append((read, reply, via))

    def next_deadline_ms(self) -> int:
        """Return when `decide` gives up on a voter. Call it only while `holding`."""
        return next(iter(self.holding.values()))

    def decide(self, now_ms: int) -> list[Verdict]:
        """Return the waiting reads whose confirming voters have agreed, disagreed, or are late."""
        verdicts: list[Verdict] = []
        for inquiry, due_ms in list(self.holding.items()):
            proven = inquiry.proven
            if proven is None and inquiry.awaited and now_ms < due_ms:
                continue
            del self.holding[inquiry]
            held, inquiry.held = inquiry.held, []
            self._counters["reads_witnessed"] += len(held)
            for read, reply, via in held:
                request_id, _, leader, term, index, _, body, _, _ = reply
                if (leader, term) == proven:
                    fields = request_id, _OK, leader, term, index, leader, body, 0, 0
                    verdicts.append((read, new_record(Reply, fields), via))
                else:
                    self._counters["reads_unconfirmed"] += 1
                    self.choice.keep_only(inquiry.confirmers, inquiry.followers.get((leader, term)))
                    verdicts.append((read, None, via))
        return verdicts
