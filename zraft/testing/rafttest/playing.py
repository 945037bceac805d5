"""Plays a script of the interaction language, and tells a violation from a mistake in it."""

import traceback
from collections.abc import Iterator
from pathlib import Path

from zraft.core.messages import Message
from zraft.core.ready import Ready
from zraft.errors import ConfigError
from zraft.protocol.results import Result
from zraft.testing.rafttest.core_cluster import ImpossibleCall, Member, Watcher
from zraft.testing.rafttest.interaction import SEPARATOR, Interaction
from zraft.testing.rafttest.notation import ScriptError, message_text, ready_text
from zraft.testing.rafttest.watchdog import CORE, EndlessLoop, watchdog
from zraft.text import printable

FAILURES = (AssertionError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError)
"""A broken property, or an exception that would stop a node."""

_BARE = Path(__file__).parent


class Played(Result, tag="zraft.sim.play/1", kw_only=True):
    """The comments, commands and output of a script, up to the violation that ended it, if any."""

    violation: str | None = None
    differs_at: int | None  # the first line whose recorded output is not what happened
    trace: list[str]


def describe(error: Exception) -> str:
    """Return which property broke, or where the core failed."""
    frames = traceback.extract_tb(error.__traceback__)
    in_core = [frame for frame in frames if Path(frame.filename).parent == CORE]
    if isinstance(error, EndlessLoop):
        return f"the core never returns: it is in {_places(in_core)}"
    if not isinstance(error, AssertionError):
        return f"{type(error).__name__} in {_places(in_core or frames)}: {error}"
    last = frames[-1]
    has_sentence = bool(error.args) and isinstance(error.args[0], str)
    text = str(error).partition("\n")[0] if has_sentence else str(last.line)  # pytest adds lines
    if Path(last.filename).parent == _BARE:
        return text
    return f"an invariant fails in {_places([last])}: {text}"


def _places(frames: list[traceback.FrameSummary]) -> str:
    """Return the three innermost calls."""
    places = [f"{one.name} ({Path(one.filename).name}:{one.lineno})" for one in frames[:-4:-1]]
    return ", called from ".join(places)


def require_asserts() -> None:
    """Refuse to run without `assert`, because every check would pass."""
    if not __debug__:
        raise ConfigError(
            "Python runs without asserts",
            why="the checks are asserts, so none of them would run",
            try_="leave out -O, and unset PYTHONOPTIMIZE",
        )


class Player(Watcher):
    """Runs commands until one ends in a violation, and then shows how far that command got."""

    def __init__(self, watcher: Watcher | None = None) -> None:
        """With another `watcher`, the steps of the last command are told to that one alone."""
        self.interaction = Interaction(watcher=watcher or self)
        self.violation: str | None = None
        self._steps: list[str] = []

    def on_arrived(self, member: Member, message: Message) -> None:
        """Keep the text of a message."""
        self._steps.append(f"deliver {message_text(message)}")

    def on_ready(self, member: Member, ready: Ready) -> None:
        """Keep the text of a Ready."""
        self._steps += ready_text(member.member_id, ready)

    def run(self, command: str) -> list[str]:
        """Return a command's output; after a violation, its last steps and all members' states.

        Raises:
            ScriptError: it is no command, or one that is not possible now.
        """
        self._steps = []
        try:
            return self.interaction.run(command)
        except FAILURES as error:
            if command.startswith("nodes") or not _is_violation(error):
                raise ScriptError("it cannot be run", why=_mistake(error)) from None
            self.violation = describe(error)
        states = [line for shown in ("status", "log") for line in self.interaction.run(shown)]
        return [*self._steps[-50:], *states]


def _is_violation(error: Exception) -> bool:
    if isinstance(error, AssertionError):
        return not isinstance(error, ImpossibleCall)
    frames = traceback.extract_tb(error.__traceback__)
    return any(Path(frame.filename).parent == CORE for frame in frames)


def _mistake(error: Exception) -> str:
    if isinstance(error, KeyError):
        return f"there is no {printable(str(error))}"
    if isinstance(error, ImpossibleCall | ValueError):
        return printable(str(error)[:200])
    return describe(error) if isinstance(error, AssertionError) else "its arguments do not fit"


def play(text: str, watcher: Watcher | None = None) -> Played:
    """Run the commands of a script. Its recorded output may be left out.

    Raises:
        ScriptError: a line is no command, or one that is not possible at that point.
    """
    require_asserts()
    player, lines, differs_at = Player(watcher), [], None
    with watchdog():
        for own, recorded in _blocks(text):
            outputs: list[str] = []
            for number, line in own:
                output = [] if line.startswith("#") else _run(player, number, line)
                lines += [line, *(f"  {one}" for one in output)]
                outputs += map(_plain, output)
                if player.violation is not None:
                    return Played(
                        ok=False, violation=player.violation, differs_at=differs_at, trace=lines
                    )
            if (
                recorded
                and differs_at is None
                and [one for _, one in recorded] != (outputs or ["ok"])
            ):
                pairs = zip(recorded, [*outputs, None], strict=False)
                differs_at = next((n for (n, one), now in pairs if one != now), recorded[-1][0])
    if all(line.startswith("#") for line in lines):
        raise ScriptError("the script has no commands", try_="begin with: nodes 3")
    return Played(differs_at=differs_at, trace=lines)


def _run(player: Player, number: int, line: str) -> list[str]:
    try:
        return player.run(line)
    except ScriptError as error:
        what = f'line {number}, "{printable(line[:80])}": {printable(error.what[:200])}'
        raise ScriptError(what, why=error.why, try_=error.advice) from None


def _blocks(text: str) -> Iterator[tuple[list[tuple[int, str]], list[tuple[int, str]]]]:
    """Yield each block's comments and commands, and its recorded output, with line numbers."""
    parts: list[list[tuple[int, str]]] = [[]]
    for number, line in enumerate(map(_plain, [*text.split("\n"), ""]), 1):
        if not line:
            yield parts[0], parts[1] if len(parts) > 1 else []
            parts = [[]]
        elif line == SEPARATOR and len(parts) == 1:
            parts.append([])
        else:
            parts[-1].append((number, line))


def _plain(line: str) -> str:
    return " ".join(line.split())
