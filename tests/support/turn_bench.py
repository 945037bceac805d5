"""A `StoreBench` with the real queues of a leader, whose entries are applied at once."""

from contextlib import suppress
from types import SimpleNamespace

from tests.support.store_clients import StoreBench
from zraft.client.values.results import CallResult
from zraft.core.model import EntryId
from zraft.core.state import FAR_MS
from zraft.machine.base import CommandError
from zraft.machine.levels import NEWEST
from zraft.node.server.requests.tickets import DONE, Ticket
from zraft.node.server.turns.queues import Queues
from zraft.protocol import turns
from zraft.protocol.client import Consistency, Flag, Request


class TurnBench(StoreBench):
    """It also stands in for the core and the replica that the queues use."""

    term, takes_proposals, is_mid_entry, level, rights_digest = 1, True, False, NEWEST, 0

    def __init__(self, kind):
        super().__init__(kind)
        self.machine = self.store
        self._replies, self._alarm, self._is_stepping = _Outcomes(), None, False
        self.queues = Queues(self, self, self._replies)
        self.elect()

    def elect(self):
        """Begin a new leadership, as after the death of a leader."""
        self.term += 1
        leadership = SimpleNamespace(started_ms=self.now_ms, noop_index=0)
        self.state = SimpleNamespace(
            leadership=leadership,
            told_ms=self.now_ms,
            campaign_started_ms=self.now_ms,
            election_min_ms=150,
        )
        self._step()

    def apply(self, command):
        result = super().apply(command)
        self._step()
        return result

    def ask(self, body):
        """Wait for the answer to a request about a turn."""
        request = Request(0, 0, 0, 0, 0, Consistency.LINEARIZABLE, Flag.TURN, body)
        self.queues.received.append(ticket := Ticket(b"", [request], FAR_MS, self.now_ms))
        self._step()
        if ticket.state is not DONE:
            self.pass_time(turns.decode_request(body).wait_ms, until=lambda: ticket.state is DONE)
        return CallResult(self._replies.pop(ticket))

    def is_lent(self, key):
        """Return whether the leader's key has a holder."""
        queue = self.queues.by_prefix.get(key.rpartition(turns.WRITERS)[0])
        return queue is not None and queue.holder is not None

    def _step(self):
        if self._is_stepping:
            return
        self._is_stepping, entries = True, -1
        while entries != self.entries:
            entries = self.entries
            self.queues.step(self.now_ms)
        self._is_stepping = False
        if self._alarm in self.alarms:
            self.alarms.remove(self._alarm)
        self._alarm = max(self.queues.due_ms, self.now_ms + 1), self._step
        self.alarms.append(self._alarm)

    # The core and the replica

    @property
    def applied(self):
        return EntryId(self.entries, self.term)

    last_id = applied

    def expect_proposal(self, now_ms):
        pass

    def propose(self, commands, now_ms):
        first = EntryId(self.entries + 1, self.term)
        for command in commands:
            with suppress(CommandError):
                self.apply(command.body)
        return first


class _Outcomes(dict):
    """The body of each ticket's reply."""

    def finish(self, ticket):
        ticket.state = DONE

    def answer(self, ticket, code, body, index):
        self[ticket] = body
