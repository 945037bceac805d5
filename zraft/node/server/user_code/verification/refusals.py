"""The errors with which a node stops if its code computes other results than those that stand."""

from zraft.advice import suggest
from zraft.errors import ChangedResultError, ZraftError
from zraft.machine.build import Build

_UNDO = "to go back, undo the change, then: " + suggest("cluster up")
_OLD_PYTHON = (  # the `up` of an older zraft would keep this node's supervisor
    "to go back: " + suggest("cluster down --here") + ", and up from the old environment"
)
_DEPLOY = "to keep the change, while a majority of the nodes runs: " + suggest("cluster deploy")
_VARIABLE = (
    "no deploy changes a variable: "
    + suggest("cluster down")
    + ", and up with its old value; then down again, and up with the new one"
)
_ACCEPT = "if the old code is lost, this lets earlier results change: " + suggest(
    "cluster up --accept-replay"
)
_UNSEEN = (
    "The code and its libraries seem unchanged. So a data file, an environment variable or an "
    "import inside a method has changed, or a command reads a clock, draws random numbers or has "
    "failed on this host alone"
)


def against_record(entries: str, build: Build, earlier: Build | None) -> ChangedResultError:
    """Return the error for a replay that differs from this node's own verified digest."""
    changes = "" if earlier is None else build.changes_since(earlier)
    undo = _OLD_PYTHON if earlier and earlier.python != build.python else _UNDO
    return ChangedResultError(
        f"the installed code would change the result of {entries}",
        why="this node ran them before with another outcome, which clients may have seen. "
        + (f"Since then, {changes}" if changes else _UNSEEN)
        + ". No data was lost",
        try_=(undo, _DEPLOY, _ACCEPT) if changes else (_UNDO, _VARIABLE, _DEPLOY, _ACCEPT),
    )


def against_peer(
    entries: str, peer: str, build: Build, *, peers_build: Build | None, earlier: Build | None
) -> ChangedResultError:
    """Return the error for results that differ from those of another member."""
    cause = _UNSEEN
    if peers_build is not None and peers_build != build:
        cause = f"Compared with {peer}, here {build.changes_since(peers_build)}"
    elif earlier is not None and earlier != build:
        cause = f"Since this node last ran, {build.changes_since(earlier)}"
    return ChangedResultError(
        f"the code on this node gives {entries} another result than {peer} has",
        why=f"{cause}. This node has answered nothing from that result, and no data was lost",
        try_=(
            f"to get that result, install what {peer} runs, then: " + suggest("cluster up"),
            _DEPLOY,
        ),
    )


def after_power_cut(index: int, name: str) -> ChangedResultError:
    """Return the error for a command that code ahead of its migration may not run or refuse."""
    return ChangedResultError(
        f"the installed code of {name} needs a migration, and entry {index} comes before that",
        why="the host went down, so a client may have got that command's result although no node "
        "has a record of it. No data was lost",
        try_=(_UNDO, _DEPLOY, _ACCEPT),
    )


def add_changes(error: ZraftError, build: Build, earlier: Build) -> None:
    """Add to a failed restore that an edit of `restore` or `digest` may be its cause."""
    error.why += f". Since this node last ran, {build.changes_since(earlier)}"
    error.advice = (
        "if that has changed restore() or digest(), undo it: no data was lost",
        *error.advice,
    )
