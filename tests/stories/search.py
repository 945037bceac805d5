"""Lists the stories, plays them, and compares their verdicts with the pinned ones.

The stories of a *series* differ only in the turn of the loss. Their verdicts are a letter each:

    .   no result has changed, and the nodes beside the victim have answered
    w   those were a quorum, but have waited for the victim, or stopped
    u   the nodes have answered again only once all had the same code, as after an undo
    S   they are stuck even then
    C   a result has changed
    -   not played: no report is lost yet, so it is the story in which the victim is only killed
"""

from contextlib import closing
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.stories.shapes import SHAPES
from tests.stories.stage import Loss, Stage

KINDS = "class", "database"
PINNED = Path(__file__).with_name("pinned.txt")
HEAD = "# Written by `scripts/long stories --rewrite`. search.py explains the letters.\n"


class Series(NamedTuple):
    shape: object
    kind: str
    victim: int
    loss: Loss
    sequel: str

    def __str__(self):
        return f"{self.shape} {self.kind} n{self.victim} {self.loss.value} {self.sequel}"


ALL_SERIES = [
    Series(shape, kind, victim, loss, sequel)
    for kind in KINDS
    for shape in SHAPES
    for victim in shape.victims
    for loss in shape.losses
    for sequel in shape.sequels(victim)
]


def play(series):
    """Return the verdicts for a loss in each turn of the victim, and after its last one."""
    turns = _turns(series._replace(sequel=series.shape.sequels(series.victim)[0]))
    return "".join(
        _verdict(series, turn) if has_lost_report or series.loss is not Loss.MUTED else "-"
        for turn, has_lost_report in enumerate(turns, 1)
    )


@cache
def _turns(series):
    """Count the turns in a rehearsal. No sequel begins before the loss, so one serves for all."""
    with closing(Stage(series.kind, series.victim, series.loss, turn=None)) as stage:
        series.shape.play(stage, series.sequel)
        return [*stage.turns, stage.has_lost_report]


def _verdict(series, turn):
    with closing(Stage(series.kind, series.victim, series.loss, turn)) as stage:
        series.shape.play(stage, series.sequel)
        was_quorum_started = len(stage.running) + len(stage.exited) >= 2
        verdict = "w" if was_quorum_started and not stage.serves() else "."
        stage.bring_back()
        for node in sorted(stage.down):
            stage.start(node)
        if not stage.serves():
            codes = "A", series.shape.edit
            verdict = "u" if any(_serves_with(stage, code) for code in codes) else "S"
        return "C" if stage.has_changed else verdict


def _serves_with(stage, code):
    for node in stage.ids:
        stage.start(node, code)
    return stage.serves()


def is_notable(verdicts):
    return bool(verdicts.strip(".-"))


def breaks_guarantee(verdicts):
    return not {"C", "S"}.isdisjoint(verdicts)


def complaint(series, verdicts, pinned):
    """Return what is wrong with the verdicts of a series, or None."""
    if breaks_guarantee(verdicts):
        return f"{series}: {verdicts} breaks the guarantee"
    if pinned.get(str(series)) != (verdicts if is_notable(verdicts) else None):
        return f"{series}: {verdicts}, and {PINNED.name} has {pinned.get(str(series), 'no line')}"
    return None


def read_pinned():
    lines = PINNED.read_text().removeprefix(HEAD).splitlines()
    return dict(line.rsplit(" ", 1) for line in lines)


def write_pinned(verdicts):
    names = (name for name in map(str, ALL_SERIES) if is_notable(verdicts.get(name, "")))
    PINNED.write_text(HEAD + "".join(f"{name} {verdicts[name]}\n" for name in names))
