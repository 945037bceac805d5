"""Why a node or its supervisor does not answer, in words. Pure functions."""

from itertools import takewhile
from typing import Literal

from zraft.cluster.health.conditions import last_contacts
from zraft.cluster.health.failures import timeout_text
from zraft.cluster.health.quorum import Statuses
from zraft.inputs.units import format_ms
from zraft.protocol.node import PowerLoss
from zraft.protocol.supervisor import LastExit, NodeRow
from zraft.text import join_and, plural

NOT_ASKED = "only an admin's key can ask the supervisors about processes"
UNRESOLVED = "cannot resolve"
SAME_TIME_MS = 1_000

Silence = Literal["listens", "refuses", "unresolved", "unreached"]
"""What has become of a plain connection to a node that does not answer."""


def why_silent(row: NodeRow, statuses: Statuses, wall_ms: int, silence: Silence) -> str:
    """Return why a node does not answer."""
    if row.progress:
        return row.progress
    left = "" if row.until_ms is None else f", {format_ms(row.until_ms)} left"
    match row.state:
        case "unknown":
            return _why_unknown(row, statuses, silence)
        case "paused":
            return f"paused (SIGSTOP){left}"
        case "running":
            return "running, but does not answer"
        case "starting" | "stopping":
            return row.state
        case "foreign":
            return row.message or f"another process uses its directory: pid {row.pid}"
        case _:
            return _why_down(row, wall_ms) + left


def _why_unknown(row: NodeRow, statuses: Statuses, silence: Silence) -> str:
    """Return what is known of a node on a host whose supervisor is silent or was not asked."""
    silent = "host silent" if row.is_asked else "no answer"
    heard = last_contacts(row.name, statuses)
    cause = {
        "listens": "takes connections but does not answer",
        "refuses": "its port refuses connections",
        "unresolved": row.message,
        "unreached": "down or cut off",
    }[silence]
    if not heard:
        return f"{silent}: {cause}"
    last_ms, _, is_bound = min(heard)
    at_least = "at least " if is_bound else ""
    who = join_and([name for contact_ms, name, _ in heard if contact_ms - last_ms < SAME_TIME_MS])
    return f"{silent}; {who} last heard {row.name} {at_least}{format_ms(last_ms)} ago: {cause}"


def _why_down(row: NodeRow, wall_ms: int) -> str:
    ended = how_it_ended(row.current_exit, wall_ms)
    if row.state == "backoff":
        if row.disk_is_full:  # the supervisor starts nothing that it cannot record
            return f"{ended}; waits for free space"
        if row.disk_error:
            return f"{ended}; waits for its disk"
        again = "" if row.retry_ms is None else f"; restarts in {format_ms(row.retry_ms)}"
        return f"{ended}{again}"
    if row.state == "fatal":
        return row.message or f"{ended}; will not be restarted"
    return row.message or (ended if row.last_exit else "not started")


def last_words(stderr: str) -> list[str]:
    """Return the lines with which a process has ended: an exception, or an error and its advice."""
    lines = [line for line in stderr.splitlines() if line.strip()]
    details = [*takewhile(lambda line: line.startswith(("why: ", "try: ")), reversed(lines))]
    return lines[-len(details) - 1 :]


def error_in(stderr: str) -> str:
    """Return the error with which a process has ended, as one line and without its advice."""
    lines = last_words(stderr)
    return ": ".join(line.removeprefix("why: ") for line in lines if not line.startswith("try: "))


def last_error(last: LastExit | None, wall_ms: int) -> str:
    """Return a clause with a failed process's error and its age; empty if it has left none."""
    if last is None or last.expected or not (error := error_in(last.stderr_tail)):
        return ""
    return f"; it said{ago_text(last, wall_ms)}: {error}"


def ago_text(last: LastExit, wall_ms: int) -> str:
    """Return when a process ended, with a leading space; empty if that is unknown."""
    return f" {format_ms(max(0, wall_ms - last.wall_ms))} ago" if last.wall_ms else ""


def how_it_ended(last: LastExit | None, wall_ms: int) -> str:
    """Return why and when a process ended."""
    if last is None:
        return "ended"
    ago = ago_text(last, wall_ms)
    reason = last.reason or ("stopped" if last.expected else "crashed")
    if last.power_loss is not None:
        return f"{reason}{ago}, {loss_text(last.power_loss)}"
    if last.timeout:
        return f"killed{ago}, because {timeout_text(last)}"
    if last.signal:
        reason = "killed" if last.expected else reason
        return f"{reason} ({last.signal}){ago}"
    if last.code:
        return f"{reason} (exit code {last.code}){ago}"
    return f"{reason}{ago}"


def loss_text(loss: PowerLoss | None) -> str:
    """Return what a power cut did to one node."""
    if loss is None:
        return "lost nothing: it did not answer in time, so its writes were not tracked"
    text = f"lost {loss.lost_bytes} of {plural(loss.unsynced_bytes, 'unsynced byte')}"
    if loss.unsynced_names:
        text += f" and {loss.lost_names} of {plural(loss.unsynced_names, 'unsynced name')}"
    return text
