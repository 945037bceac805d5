"""Raft's story: the log lines that plain `zraft logs tail` shows, with their repetitions folded.

The story has what happens to the cluster, and leaves out how the nodes tell each other. So a line
belongs to it if it is a warning or an error, or if it changes who runs, who votes, who leads, what
is committed, or what a class has printed, or if it tells of a snapshot or of the end of trouble.
"""

import re
from collections import Counter, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice

from zraft.cluster.logs.blocks import Head
from zraft.cluster.logs.files import SUPERVISOR
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.search import Filters
from zraft.errors import ControlError
from zraft.protocol.request_ids import format_write_id, parse_write_id

COMMIT = "commit.advanced"
TAKEN = "request.taken"
SNAPSHOTS = ("snapshot.taken", "snapshot.send_begun", "snapshot.installed")
TOLD = Filters(
    events=(
        *("process.ready", "process.exited", "process.resumed", "supervisor.stopped"),  # who runs
        *("member.*", "election.*", "vote.*"),  # who votes
        *("transfer.started", "role.changed"),  # who leads
        *(COMMIT, "machine.printed"),
        *SNAPSHOTS,
        "timeouts.restored",
    )
)
TROUBLE = Filters("warning")
STATES = ("peer.silent", "peer.back", "quorum.", "problem.")
"""The prefixes of the events with which several processes tell that a state began or ended."""

TOGETHER_NS = 2_000_000_000
"""Commits this close share a row, and so do equal lines that a class prints."""
AGAIN_NS = 60_000_000_000
"""Other equal lines share a row if they are this close."""
NOTICED_NS = 15_000_000_000
"""All processes notice a silent member or a problem within this time."""
RECENT_ROWS = 256
"""How many rows can still take lines."""
NAMED_WRITES = 5
"""How many of its writes a row of commits names."""
PENDING_WRITES = 1024
"""How many writes can wait for the line of their commit."""

_MEMBER_ID = re.compile("[0-9a-f]{16}")
_DURATION = re.compile(r"\d+(?= ms\b)")


class StoryFilters(Filters):
    """Lets the lines of the story pass."""

    def wants_event(self, event: str, level: str) -> bool:
        """Return whether lines of this event and level can belong to the story."""
        if event in self.not_events:
            return False
        is_told = event.startswith(STATES) or TOLD.wants_event(event, level)
        return is_told or TROUBLE.wants_event(event, level)

    def wants_head(self, head: Head) -> bool:
        """Return whether lines with this head can pass, which spares parsing followers' traces."""
        return super().wants_head(head) and (head.event != COMMIT or head.role == "leader")

    def wants(self, line: Line) -> bool:
        """Return whether the line belongs to the story, and is no consequence of another one."""
        fields = line.fields
        match fields.get("event"):
            case "commit.advanced":  # a follower only learns what its leader has committed
                return fields.get("role") == "leader" and "skipped" not in fields  # leases' ticks
            case "role.changed":  # the election tells of the other changes
                return fields.get("old") == "leader"
            case event if fields.get("pre_vote"):  # if it succeeds, an election follows
                return event == "election.started" and super().wants(line)
            case _:
                return super().wants(line)


STORY = StoryFilters()
PIPED_STORY = StoryFilters(not_events=("snapshot.taken", "snapshot.send_begun"))
"""What a pipe gets without `--story`. Programs read it, so it gains no rows."""


def is_for_folder(head: Head) -> bool:
    """Return whether a line may belong to the story, or tell which entry is a write."""
    return STORY.wants_head(head) or (head.event == TAKEN and head.role == "leader")


@dataclass(slots=True, eq=False)
class Row:
    """A line of the story, and the later lines that are folded into it."""

    first: Line
    last: Line
    says: tuple[object, ...]
    counts: Counter[str]  # the lines of each node
    is_sequel: bool  # it continues a closed row
    is_closed: bool = False
    traced: Counter[str] = field(default_factory=Counter)  # since the last line in a node's log
    # The last entries that are known to be writes.
    writes: deque[int] = field(default_factory=lambda: deque(maxlen=NAMED_WRITES))

    def count(self, line: Line) -> None:
        """Count a line, and those of its run that neither the log nor the trace has shown."""
        self.counts[line.node] += 1
        if line.trace:
            self.traced[line.node] += 1
        elif line.fields.get("pre_vote") and line is not self.first and not self.is_sequel:
            unseen = line.fields.get("skipped", 0) - self.traced.pop(line.node, 0)
            self.counts[line.node] += max(0, unseen)

    def is_within(self, gap_ns: int, line: Line) -> bool:
        """Return whether a line follows this row closely."""
        return abs(line.mono_ns - self.last.mono_ns) <= gap_ns


class Folder:
    """Folds the lines of the story into rows. Lines must arrive in merged order."""

    def __init__(self, story: StoryFilters) -> None:
        self._story = story
        self._rows: deque[Row] = deque(maxlen=RECENT_ROWS)
        self._pending: deque[tuple[object, int]] = deque(maxlen=PENDING_WRITES)  # term and index
        self._states: dict[str, Row] = {}  # the last row about each subject
        self._changes: dict[str, Line] = {}  # the first line about each change of members

    def add(self, line: Line) -> Row | None:
        """Return the row that a line begins; None if it is folded, or no part of the story."""
        row = self.fold(line)
        return row if row is not None and row.first is line else None

    def fold(self, line: Line) -> Row | None:
        """Return the row that a line begins or joins; None if it is no part of the story."""
        if index := _written_index(line):
            self._pending.append((own_term(line), index))
        if not self._story.wants(line):
            return None
        event = str(line.fields.get("event"))
        if event.startswith(STATES):
            return self._add_state(line, event)
        if line.node == SUPERVISOR:  # after a kill, a start or a fault, the same words are news
            self._rows.clear()
        if event.startswith("member.") and "index" in line.fields:
            # An older version marks nothing, and a node may no longer know a removed member's name.
            first = self._changes.setdefault(f"{event} {line.fields['index']}", line)
            if line.mono_ns - first.mono_ns > TOGETHER_NS:
                line.fields["replayed"] = True
            if _MEMBER_ID.fullmatch(str(line.fields.get("peer"))):
                line.fields["msg"] = first.fields.get("msg")
        says = _says(line)
        writes = self._take_writes(line) if line.fields.get("event") == COMMIT else []
        row = self._row_for(line, says)
        # A row shows the time of its first line, which a reader takes for that of its first write.
        if row is None or row.is_closed or (writes and not row.writes):
            is_sequel = row is not None and (row.is_closed or row.is_sequel)
            row = Row(line, line, says, Counter(), is_sequel)
            self._rows.append(row)
        row.last = line
        row.count(line)
        row.writes.extend(writes)
        return row

    def close(self) -> None:
        """Fold no more lines into the rows so far, because they are printed."""
        for row in (*self._rows, *self._states.values()):
            row.is_closed = True

    def _add_state(self, line: Line, event: str) -> Row:
        """Fold the processes that tell of the same beginning or end, but never two incidents."""
        subject = str([line.fields.get(name) for name in ("peer", "code", "subject")])
        row = self._states.get(subject)
        # A node that has just started does not know the whole duration.
        says = event, line.fields.get("since_start")
        gap_ns = TOGETHER_NS if event.startswith("quorum.") else NOTICED_NS
        if row and row.says == says and not row.is_closed and row.is_within(gap_ns, line):
            row.counts[line.node] = 1
            return row
        if event == "quorum.regained":  # later pre-votes belong to another outage
            self._rows.clear()
        row = self._states[subject] = Row(line, line, says, Counter([line.node]), False)
        self._rows.append(row)
        return row

    def _take_writes(self, commit: Line) -> list[int]:
        """Return the pending writes that a line has committed, and forget them."""
        old, new = commit.fields.get("old"), commit.fields.get("new")
        if not isinstance(old, int) or not isinstance(new, int):
            return []
        writes = []
        while self._pending:
            term, index = self._pending[0]
            if term == own_term(commit):  # an entry of another term may have been replaced
                if index > new:
                    break
                if index > old:
                    writes.append(index)
            self._pending.popleft()
        return writes

    def _row_for(self, line: Line, says: tuple[object, ...]) -> Row | None:
        rows: Iterable[Row] = reversed(self._rows)
        gap_ns = AGAIN_NS
        if line.fields.get("event") == COMMIT:
            # Any other row ends a run, so that the story shows whether commits went on after it.
            rows, gap_ns = islice(rows, 1), TOGETHER_NS
        elif line.fields.get("pre_vote") and (line.trace or "skipped" in line.fields):
            # It continues a run, whatever its reason.
            asking = (row for row in rows if row.first.fields.get("pre_vote"))
            return next((row for row in asking if row.says[:2] == says[:2]), None)
        elif "text" in line.fields:
            rows, gap_ns = self._rows_in_turn(line.node), TOGETHER_NS
        return next((row for row in rows if row.says == says and row.is_within(gap_ns, line)), None)

    def _rows_in_turn(self, node: str) -> list[Row]:
        """Return the rows that a node's next printed line can join without changing its order."""
        later: list[Row] = []
        for row in reversed(self._rows):
            if node in row.counts and "text" in row.first.fields:
                return [*reversed(later), row]
            later.append(row)
        return later[::-1]


def own_term(line: Line) -> object:
    """Return the term of the node that wrote a line. `term` may be that of a pre-vote."""
    return line.fields.get("own_term", line.fields.get("term"))


def _written_index(line: Line) -> int:
    """Return the index of the entry that a line proves to be a client's write, or else 0.

    The trace has no kinds of entries, but only a write has a request id that names a session.
    """
    index, request = line.fields.get("index"), str(line.fields.get("request"))
    if line.fields.get("event") != TAKEN or not isinstance(index, int):
        return 0
    try:
        session, sequence = parse_write_id(request)
    except ControlError:
        return 0
    # A barrier's id may parse too. But a session is an earlier index, and is not padded with zeros.
    return index if session < index and format_write_id((session, sequence)) == request else 0


def _says(line: Line) -> tuple[object, ...]:
    """Return what the lines of one row have in common."""
    event, text = line.fields.get("event"), str(line.fields.get("msg"))
    if event == COMMIT:
        text = line.node
    elif "text" not in line.fields:  # the user's text has to be equal
        text = _DURATION.sub(lambda digits: "#" * len(digits[0]), text)  # the same magnitude
    return event, own_term(line), text, line.fields.get("replayed")
