"""The arguments of a learner's function: plain copies, with the names of the paper's Figure 2.

The tasks in `texts/` describe each field. Learners' files depend on them, so none may be renamed.
"""

import msgspec


class Entry(msgspec.Struct, frozen=True):
    """An entry of a log. Index and term identify it, so its command is left out."""

    index: int
    term: int

    def __repr__(self) -> str:
        return f"{self.index}/{self.term}"


class Voter(msgspec.Struct, tag=True):
    """A node that is asked for its vote."""

    term: int
    voted_for: str | None
    last_log_index: int
    last_log_term: int


class VoteRequest(msgspec.Struct, tag=True):
    """A RequestVote."""

    term: int
    candidate: str
    last_log_index: int
    last_log_term: int


class Follower(msgspec.Struct, tag=True):
    """A node that is sent entries."""

    term: int
    log: list[Entry]


class AppendRequest(msgspec.Struct, tag=True):
    """An AppendEntries."""

    term: int
    prev_log_index: int
    prev_log_term: int
    entries: list[Entry]


class Leader(msgspec.Struct, tag=True):
    """A node that believes that it leads."""

    term: int
    log: list[Entry]
    commit_index: int
    match_index: list[int]


class Read(msgspec.Struct, tag=True):
    """A waiting read, and the last round that each node has answered."""

    round: int
    acked_rounds: list[int]


class Reply(msgspec.Struct, tag=True):
    """A response to a RequestVote or an AppendEntries."""

    kind: str
    ok: bool


class State(msgspec.Struct, tag=True):
    """What a node has in memory, or what it would have after a restart."""

    term: int
    voted_for: str | None
    log: list[Entry]
    commit_index: int


type Argument = Voter | VoteRequest | Follower | AppendRequest | Leader | Read | Reply | State

RESULTS: dict[str, object] = {"bool": bool, "int": int, "log": list[Entry] | None}
"""The types that a function can be asked to return, by name."""
