"""The traceback of an exception on a node, as text for the caller, with only the user's frames."""

import linecache
import traceback

from zraft.machine.apply import error_text, is_users

MAX_FRAMES = 20  # of one exception: the innermost ones
MAX_CAUSES = 3
MAX_SOURCE_CHARACTERS = 200  # of one line


def format_traceback(error: BaseException) -> str:
    """Return where an exception was raised, and what it was raised from."""
    lines = ["Traceback on the node (most recent call last):", *_frames(error)]
    for _ in range(MAX_CAUSES):
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is None:
            break
        relation = "caused by" if cause is error.__cause__ else "while handling"
        lines += [f"{relation} {type(cause).__name__}: {error_text(cause)}", *_frames(cause)]
        error = cause
    return "\n".join(lines).encode(errors="backslashreplace").decode()


def _frames(error: BaseException) -> list[str]:
    """Python's own formatting takes several times as long, and every node does this."""
    frames = [step for step in traceback.walk_tb(error.__traceback__) if is_users(step[0])]
    lines = []
    if len(frames) > MAX_FRAMES:
        lines.append(f"  [{len(frames) - MAX_FRAMES} earlier calls]")
    for frame, number in frames[-MAX_FRAMES:]:
        code = frame.f_code
        lines.append(f'  File "{code.co_filename}", line {number}, in {code.co_name}')
        if source := linecache.getline(code.co_filename, number or 0).strip():
            lines.append(f"    {source[:MAX_SOURCE_CHARACTERS]}")
    return lines
