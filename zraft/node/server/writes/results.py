"""Answers the writes whose entries were applied.

A write has exactly one of three outcomes:

    ok        the entry with the index *and* the term of the proposal was applied
    failed    it was not applied and never will be: refused, or another entry has its index
    unknown   it was given to the log or to a leader, and this node cannot tell

If a leadership ends, its proposals stay undecided until an entry is applied at their index: the
same term means ok, another term means failed. Only the deadline makes such a proposal unknown.
"""

from zraft.events.spec import EventReporter
from zraft.machine.replica import BatchOutcome
from zraft.node.server.requests.admission import Admission
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.writes.proposals import Proposals
from zraft.node.server.writes.renewals import own_result
from zraft.protocol.client import Code


class WriteResults:
    """Matches the results of the state machine with the proposals that wait for them."""

    def __init__(
        self, proposals: Proposals, admission: Admission, outcomes: Outcomes, report: EventReporter
    ) -> None:
        self._proposals = proposals
        self._admission = admission
        self._outcomes = outcomes
        self._report = report

    def on_batch(self, batch: BatchOutcome) -> None:
        """Answer the requests that wait for entries that were applied."""
        if not self._admission.waiting:
            return  # as on most followers
        outcomes = self._outcomes
        first_index, results, last = batch
        end = first_index + len(results)
        for ticket in self._proposals.take(first_index, end):
            if ticket.term != last.term:
                outcomes.refuse(ticket, Code.UNAVAILABLE, "another leader's entry took its place")
                continue
            outcomes.finish(ticket)
            start, count = ticket.index - first_index, len(ticket.requests)
            if ticket.is_merged and (start + 1 < len(results) or last.code == Code.OK):
                outcomes.answer_ok(ticket, [own_result(ticket.request, results[start])])
                continue
            if start + count < len(results):
                outcomes.answer_ok(ticket, results[start : start + count])
                continue
            if count > 1:
                outcomes.answer_ok(ticket.split_off(count - 1), results[start:-1])
            if last.index != end - 1:
                self._report("request.repeated", index=last.index, request=ticket.shown_id)
            outcomes.answer(ticket, last.code, last.result, index=last.index)

    def on_applied(self, applied_index: int) -> None:
        """Record that all entries up to an index are applied and their requests answered."""
        self._proposals.on_applied(applied_index)

    def on_restored(self, applied_index: int) -> None:
        """End the proposals that a restored snapshot covers; their outcome is unknown."""
        self._proposals.split()
        for ticket in [ticket for ticket in self._proposals if ticket.index <= applied_index]:
            self._outcomes.expire(ticket, "a snapshot took the place of its entry")
        self._proposals.on_applied(applied_index)
