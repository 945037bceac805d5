"""The event and the sentence that `zraft logs` prints for a line.

Most lines show their own `event` and `msg`. Pre-votes and messages get sentences from their fields,
so that the files stay as they are, and older files read the same way.
"""

from collections.abc import Mapping
from typing import Any

from zraft.cli.durations import format_ms

Fields = Mapping[str, Any]

LONG_ELECTION_MS = 5000
_PRE_VOTES = {
    "election.started": "asks whether it could win term {term} ({reason})",
    "election.won": "could win term {term}: {votes} would vote for it",
    "election.lost": "stops asking about term {term} ({reason}): {votes} would vote for it",
    "vote.granted": "would vote for {peer} in term {term}",
    "vote.denied": "would not vote for {peer} in term {term} ({reason})",
}
_DROP_REASONS = {
    "sent_dropped": "no connection, or its queue is full",
    "sent_fault": "injected fault",
    "dropped_fault": "injected fault",
    "sent_too_large": "too large",
    "sent_unknown_member": "not a member",
    "dropped_stale": "from an older process or connection",
}


def event_and_text(fields: Fields) -> tuple[str, str]:
    """Return what to print in the last two columns."""
    event, text = str(fields.get("event")), str(fields.get("msg", ""))
    try:
        if event in _PRE_VOTES and fields.get("pre_vote"):
            # Under the name election.won, two pre-votes would look like two leaders of one term.
            votes = " ".join(fields.get("votes", ()))
            words = {"votes": votes}
            if fields.get("reason") == "hint":
                words["reason"] = "the leader's process is gone"
            event, text = "pre-vote", _PRE_VOTES[event].format_map({**fields, **words})
        elif event in {"rpc.sent", "rpc.received", "rpc.dropped"}:
            text = _message(fields)
        elif remark := _remark(fields):
            text += f" ({remark})"
    except KeyError, TypeError:
        pass  # a line without the usual fields keeps its own sentence
    if fields.get("skipped"):
        text += f" (and {fields['skipped']} like it)"
    if isinstance(elapsed_s := fields.get("elapsed_s"), int) and elapsed_s >= 120:
        text = text.replace(f" {elapsed_s} s", f" {format_ms(elapsed_s * 1000)}")
    return event, f"{text} (replayed)" if fields.get("replayed") else text


def entries(first: int, last: int) -> str:
    """Return `entry 4` or `entries 4..6`."""
    return f"entry {first}" if first == last else f"entries {first}..{last}"


def _remark(fields: Fields) -> str:
    """Return what keeps a reader from taking a harmless line for the cause of an outage."""
    match fields:
        case {"event": "election.won", "elapsed_ms": elapsed_ms} if elapsed_ms >= LONG_ELECTION_MS:
            return "that time includes its failed attempts"
        case {"event": "process.exited", "expected": True, "exit_code": 0}:
            return "on request"
        case {"event": "peer.garbage", "reason": "dropped_src"}:
            return "from no known member, which is normal while one joins"
        case _:
            return ""


def _message(fields: Fields) -> str:
    reason = str(fields.get("reason", ""))
    is_outgoing = fields["event"] == "rpc.sent" or reason.startswith("sent")
    text = f"{fields['kind']} {'to' if is_outgoing else 'from'} {fields['peer']}"
    if content := _content(fields):
        text += f": {content}"
    if fields["event"] == "rpc.dropped":
        return f"dropped {text} ({_DROP_REASONS.get(reason, reason)})"
    return text


def _content(fields: Fields) -> str:
    """Return what a message carries. That is unknown if it was dropped on arrival."""
    match fields:
        case {"kind": "AppendEntries", "count": 0}:
            return "heartbeat"
        case {"kind": "AppendEntries", "first": first, "count": count}:
            return entries(first, first + count - 1)
        case {"kind": "AppendEntriesResponse", "ok": ok, "match_index": index}:
            return f"has the log up to {index}" if ok else "refused"
        case {"kind": "RequestVote", "pre_vote": pre_vote, "message_term": term}:
            return "only a pre-vote" if pre_vote else f"asks for a vote for term {term}"
        case {"kind": "RequestVoteResponse", "pre_vote": pre_vote, "ok": ok}:
            return f"{'yes' if ok else 'no'} to the {'pre-vote' if pre_vote else 'vote'}"
        case _:
            return ""
