"""Stopping a watch from outside its loop. With asyncio, the program cancels the loop's task."""

from __future__ import annotations

from typing import TypeVar

Function = TypeVar("Function")


def stoppable(watch: Function) -> Function:
    """Mark a function whose blocking twin returns a watch that any thread may `close`."""
    return watch
